"""The values and the files with which the hub delivers the model of a finished run to sites.

The hub's orders have an `Offer`. A site downloads the run's submission, and judges it as it would a queued
run. It then downloads the model, and reports a `Receipt` in each check-in.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from roleml.shared.collections.nested import value_at

#: The file of an offer by which a site judges it: the run's submission, without the content of its weights.
SUBMISSION = "submission"
#: An offer has one of these files, and `predictor.json`. None of these formats can hold code.
WEIGHT_FILES = ("model.safetensors", "model.npz", "model.json")
#: The states of a `Receipt`.
FETCHING = "fetching"
UNAPPROVED = "unapproved"
STORED = "stored"
REFUSED = "refused"
FAILED = "failed"
#: The start of a run's `delivery` if the hub has no model to offer.
UNDELIVERABLE = "the model cannot be delivered"
#: The keys of `predictor.json` that a prediction needs.
_FOR_PREDICTING = (
    "format",
    "model",
    "options",
    "schema",
    "styles",
    "of_files",
    "keeps_shares",
    "column_scales",
    "marks_column",
    "whole_steps_only",
    "step",
    "fingerprint",
)


def model_key(number: int, digest: str) -> str:
    """Return the name of a run's offer, and of the folder in which a site stores its model."""
    return f"run-{number}-{digest[:8]}"


def number_in_key(key: str) -> int:
    """Return the number of the run in a `model_key`."""
    return int(key.split("-")[1])


@dataclass(frozen=True)
class OfferedFile:
    """The size and the SHA-256 of a file."""

    nbytes: int
    sha256: str

    @staticmethod
    def of(file: Path) -> OfferedFile:
        """Read a file, and describe it."""
        digest = hashlib.sha256()
        with file.open("rb") as stream:
            while block := stream.read(1 << 20):
                digest.update(block)
            return OfferedFile(stream.tell(), digest.hexdigest())


@dataclass(frozen=True)
class Offer:
    """The model of a finished run, which a site may fetch."""

    number: int
    owner: str
    #: the run's `deliver_as`
    name: str
    #: the digest of the run's submission
    digest: str
    #: the time of that submission, or of `roleml deliver`, in seconds since 1970. Sites use the model with
    #: the latest time, so a hub never lets it fall, even if its clock does
    submitted: float
    files: dict[str, OfferedFile] = field(default_factory=dict)

    @property
    def key(self) -> str:
        """A name for the offer. A hub that was set up again repeats its numbers, but not this name."""
        return model_key(self.number, self.digest)

    @property
    def age_order(self) -> tuple[float, int]:
        """A value that is greater for a model that takes precedence."""
        return self.submitted, self.number

    @property
    def checksum(self) -> str:
        """The SHA-256 of the file with the weights."""
        return next(each.sha256 for name, each in self.files.items() if name in WEIGHT_FILES)


@dataclass(frozen=True)
class Receipt:
    """The state of an offer at a site."""

    state: str
    #: the cause of a refusal or a failure
    reason: str = ""
    #: the `Offer.key` of the model with which the site predicts under this name, or an empty text if it has
    #: no such model. None if that is unknown
    in_use: str | None = None


def description_for_sites(description: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of a run's `predictor.json` without the facts that a prediction does not need."""
    options = {
        "reader": value_at(description, "short_form", "federated", "reader"),
        "start_from": bool(value_at(description, "short_form", "federated", "start_from")),
    }
    needed = {key: description[key] for key in _FOR_PREDICTING if key in description}
    return {**needed, "short_form": {"federated": options}}


def names_same_code(description: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Return True if two contents of `predictor.json` agree in all values that can name code."""

    def names(content: Mapping[str, Any]) -> str:
        reader = value_at(content, "short_form", "federated", "reader")
        return json.dumps([content.get("model"), content.get("options"), reader])

    return names(description) == names(other)
