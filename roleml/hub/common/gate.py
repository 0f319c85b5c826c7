"""The conditions of `deliver_if`, and the facts about the model in use that a submission fixes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from roleml.library.conductor.fleet import MANUAL, NOT_WORSE, FleetOptions


@dataclass(frozen=True)
class Gate:
    """The conditions that a run's model must all meet before the hub delivers it."""

    is_manual: bool
    not_worse: bool
    #: pairs of a score's name and its worst allowed value
    limits: list[tuple[str, float]]

    @staticmethod
    def of(fleet: FleetOptions) -> Gate:
        """Read the key `deliver_if`, which has been validated. Without it, there are no conditions."""
        given = fleet.deliver_if
        conditions = [given] if isinstance(given, str | Mapping) else list(given or ())
        words = {each.lower() for each in conditions if isinstance(each, str)}
        limits = [pair for each in conditions if isinstance(each, Mapping) for pair in each.items()]
        return Gate(MANUAL in words, NOT_WORSE in words, limits)

    @property
    def needs_test(self) -> bool:
        return self.not_worse or bool(self.limits)


@dataclass(frozen=True)
class ComparedModel:
    """The model that was in use when a run with `deliver_if: not-worse` was submitted."""

    #: the number of its run, and its `Offer.checksum`
    number: int
    checksum: str
    #: the reason why the sites do not test it, or an empty text
    obstacle: str = ""
    #: True unless both runs test on later rows than they train on, or on separate data
    may_know_test_set: bool = False
