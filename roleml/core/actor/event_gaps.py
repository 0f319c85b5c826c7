"""The detection of events that a subscriber has missed: decisions only, without I/O.

A *stream* is the events of one channel from the start of its role to its end. It has a random number, and its
events are numbered from 1. A subscriber sees gaps in these numbers. Only the source can know of the events
between two processes of a subscriber, so it tells of them in its `Receipt`.
"""

from __future__ import annotations

import threading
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
    """The details of a source's answer to a subscription. Sources of earlier releases send none."""

    stream: int = 0
    #: the number of the last inlet with which the same actor has subscribed to this stream, or 0
    earlier_inlet: int = 0
    #: the events since that inlet got its last one
    gap: Gap = Gap()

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


class Position:
    """The place of one subscribing actor in the stream of a channel."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: the stream that has accepted the subscription last; None before the first
        self.stream: int | None = None
        #: the highest number of an event that has arrived, or that needs no further report
        self.last = 0
        #: true once the broker was told to leave out events, so that gaps in their numbers mean nothing
        self.is_filtered = False
        self._is_accepted = False
        self._was_interrupted = False
        #: true from an outage of this actor until the stream has told how far it has got
        self._is_in_doubt = False
        #: the number of the latest event; events may overtake the answer to a subscription
        self._newest = 0

    def arrive(self, sequence: int) -> int:
        """Record an event, and return the number of missing ones just before it."""
        with self._lock:
            self._newest = sequence
            if not self._is_accepted or sequence <= self.last:
                return 0
            missing = sequence - self.last - 1
            self.last = sequence
        return 0 if self.is_filtered else missing

    def doubt(self) -> None:
        """Record that this actor was disconnected."""
        with self._lock:
            self._is_in_doubt = self._is_accepted

    def interrupt(self) -> Gap:
        """Record that the source is absent or lost. After an outage, its last events may be missing."""
        with self._lock:
            self._is_accepted = False
            self._was_interrupted = True
            self._newest = 0
            was_in_doubt, self._is_in_doubt = self._is_in_doubt, False
        return POSSIBLE_GAP if was_in_doubt else Gap()

    def accept(self, stream: int, emitted: int, last_before: int, while_away: Gap) -> Gap:
        """Record that a stream has accepted the subscription after `emitted` events. Return the missed ones.

        Args:
            last_before: the value of `last` when the request was sent.
            while_away: the events that this actor has missed before its process began.
        """
        with self._lock:
            was_in_doubt, self._is_in_doubt = self._is_in_doubt, False
            # All streams of an earlier release have the number 0.
            is_same_stream = stream == self.stream and (stream != 0 or emitted >= last_before)
            if self._is_accepted and is_same_stream:
                return Gap()
            if self._is_accepted:  # the binding has outlived a killed source, so some may have arrived
                gap = POSSIBLE_GAP if emitted or was_in_doubt else Gap()
            elif is_same_stream:
                gap = Gap(emitted - self.last, Certainty.EXACT if stream else Certainty.AT_LEAST)
            else:
                gap = Gap(emitted) if self._was_interrupted else while_away
            is_newest_of_old_stream = self._is_accepted and self._newest == last_before
            self.last = emitted if is_newest_of_old_stream else max(emitted, self._newest)
            self.stream = stream
            self._is_accepted = True
            return gap

    def give_up_until(self, stream: int, sequence: int) -> Gap:
        """Return the events of a stream up to this number that have not arrived, and never will."""
        with self._lock:
            if stream != self.stream or sequence <= self.last:
                return Gap()
            gap = Gap(sequence - self.last)
            self.last = sequence
        return POSSIBLE_GAP if self.is_filtered else gap
