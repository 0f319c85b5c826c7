"""The conditions of `deliver_if`, and the facts about the model in use that a submission fixes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from roleml.library.conductor.fleet import ALL_CLASSES, MANUAL, NOT_FOUND_WORSE, NOT_WORSE, FleetOptions


class HoldCode(StrEnum):
    """The reasons why a hub holds a model back. Hubs store and send these values, so none may change."""

    MANUAL = "manual"
    NO_TEST = "no-test"
    LIMIT_MISSED = "limit-missed"
    WORSE_THAN_BASELINE = "worse-than-baseline"
    WORSE_THAN_MODEL_IN_USE = "worse-than-model-in-use"
    NOT_COMPARED = "not-compared"
    COMPARED_MODEL_REPLACED = "compared-model-replaced"
    COMPARED_MODEL_UNUSED = "compared-model-unused"
    CLASSES_NOT_TESTED = "classes-not-tested"
    ROLLED_BACK = "rolled-back"


class Objection(NamedTuple):
    """A reason to hold a model back, with its words."""

    code: HoldCode
    text: str


@dataclass(frozen=True)
class Gate:
    """The conditions that a run's model must all meet before the hub delivers it."""

    is_manual: bool
    not_worse: bool
    #: like `not_worse`, but a model passes if it cannot be tested or compared
    not_found_worse: bool
    all_classes: bool
    #: pairs of a score's name and its worst allowed value
    limits: list[tuple[str, float]]

    @staticmethod
    def of(fleet: FleetOptions) -> Gate:
        """Read `deliver_if`'s conditions. A stored run without that key has none, as with `always`."""
        return Gate.parse(fleet.deliver_if)

    @staticmethod
    def parse(given: Any) -> Gate:
        """Read a value of `deliver_if`, which has been validated."""
        conditions = [given] if isinstance(given, str | Mapping) else list(given or ())
        words = {each.lower() for each in conditions if isinstance(each, str)}
        limits = [pair for each in conditions if isinstance(each, Mapping) for pair in each.items()]
        return Gate(
            MANUAL in words, NOT_WORSE in words, NOT_FOUND_WORSE in words, ALL_CLASSES in words, limits
        )

    @property
    def compares(self) -> bool:
        """True if a model that is worse than the baseline, or than the model in use, is held back."""
        return self.not_worse or self.not_found_worse

    @property
    def needs_test(self) -> bool:
        return self.not_worse or self.all_classes or bool(self.limits)


@dataclass(frozen=True)
class ComparedModel:
    """The model that was in use when a run whose `Gate` compares was submitted."""

    #: the number of its run, and its `Offer.checksum`
    number: int
    checksum: str
    #: the reason why the sites do not test it, or an empty text
    obstacle: str = ""
    #: True unless both runs test on later rows than they train on, or on separate data
    may_know_test_set: bool = False
