"""The submitter's copy of a model in use, for `start_from: {delivered: NAME}` and for the comparison."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.hub.at_user.client import HubClient
from roleml.hub.common.delivery import SUBMISSION, WEIGHT_FILES, Offer
from roleml.hub.common.submission import Submission
from roleml.library.conductor.fleet import FleetOptions
from roleml.runs.folder import PREDICTOR
from roleml.shared.usage import CommandError


@dataclass(frozen=True)
class DeliveredModel:
    """A model that the hub offers to sites, with the submission of its run."""

    offer: Offer
    submission: Submission
    #: the content of its `predictor.json`. Only the fingerprint is the hub's word, and not the submitter's
    description: dict[str, Any]
    weights_file: str
    weights: bytes

    @staticmethod
    def fetch(client: HubClient, name: str, fleet: FleetOptions) -> DeliveredModel | None:
        """Download the user's model with a name that the sites of `fleet` use. Return None without one.

        Raises:
            CommandError: the hub's copy is damaged, or has been replaced during the download.
        """
        offer = client.get_model_in_use(name, fleet.devices, fleet.labels)
        if offer is None:
            return None
        weights_file = next(file for file in WEIGHT_FILES if file in offer.files)
        try:
            submission = Submission.unpack(_download(client, offer, SUBMISSION), has_weights=False)
            fingerprint = json.loads(_download(client, offer, PREDICTOR)).get("fingerprint")
            weights = _download(client, offer, weights_file)
        except ValueError as error:
            raise CommandError(
                f"the model in use, from run {offer.number}, cannot be read: {error}; to offer a fresh copy: "
                f"roleml deliver {offer.number}"
            ) from error
        study = submission.study
        description = {**(study.predictor or {}), "short_form": study.short, "fingerprint": fingerprint}
        return DeliveredModel(offer, submission, description, weights_file, weights)

    def write_into(self, parent: Path) -> Path:
        """Store the model in a new folder that the option `start_from` can name, and return that folder."""
        folder = parent / f"model-of-run-{self.offer.number}"
        folder.mkdir()
        (folder / self.weights_file).write_bytes(self.weights)
        (folder / PREDICTOR).write_text(json.dumps(self.description), encoding="utf-8")
        return folder


def _download(client: HubClient, offer: Offer, name: str) -> bytes:
    """Return a file of an offer. Raises ValueError if it does not match its checksum."""
    content = bytearray()
    while len(content) < offer.files[name].nbytes:
        piece = client.ask("read-model-in-use", number=offer.number, name=name, offset=len(content))
        if not piece:
            break
        content += piece
    if hashlib.sha256(content).hexdigest() != offer.files[name].sha256:
        raise ValueError(f"the hub's copy of {name} is damaged")
    return bytes(content)
