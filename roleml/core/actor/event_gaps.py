"""The values that describe events which a subscriber has missed.

A *stream* is the events of one channel from the start of its role to its end. It has a random number, and its
events are numbered from 1. A subscriber's `Position` sees gaps in these numbers. Only the source can know
of the events between two processes of a subscriber, so it tells of them in its `Receipt`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class Certainty(IntEnum):
    """The meaning of a number of missed events. The values travel between actors."""

    EXACT = 0
    AT_LEAST = 1
    #: some events may be missing, or none
    UNKNOWN = 2


class Gap(NamedTuple):
    """Events that have not reached a subscriber."""

    number: int = 0
    certainty: Certainty = Certainty.EXACT

    def __bool__(self) -> bool:
        return self.number > 0 or self.certainty is Certainty.UNKNOWN


POSSIBLE_GAP = Gap(0, Certainty.UNKNOWN)


class Receipt(NamedTuple):
    """The details of a source's answer to a subscription. The protocol lets a source omit them."""

    stream: int = 0
    #: the number of the last inlet with which the same actor has subscribed to this stream, or 0
    earlier_inlet: int = 0
    #: the events since that inlet got its last one
    gap: Gap = Gap()

    def extended_by(self, events: int) -> Receipt:
        """Return the receipt for a role that has subscribed this many events later."""
        return self._replace(gap=Gap(self.gap.number + events, self.gap.certainty))

    def to_text(self) -> str:
        return f"{self.stream} {self.earlier_inlet} {self.gap.number} {self.gap.certainty.value}"

    @staticmethod
    def from_text(text: str) -> Receipt:
        """Read a receipt. Anything else gives an empty one, since another actor may send any text."""
        try:
            stream, earlier_inlet, number, certainty = map(int, text.split()[:4])
            return Receipt(stream, earlier_inlet, Gap(number, Certainty(certainty)))
        except ValueError:
            return Receipt()
