"""The progress of large bodies on their way to or from the broker: its measurement, and its words."""

from __future__ import annotations

from collections.abc import Iterable
from time import monotonic
from typing import NamedTuple

from roleml.shared.units import ago, size, size_out_of

#: Transfers are shown only after this time, so that quick ones add no lines.
NOTICEABLE_S = 3.0
#: From this time on, a transfer is a phase of its own in the account of a call.
ACCOUNTED_S = 0.25
#: A transfer without a chunk for this time is shown as stalled, and not with its last rate.
STANDSTILL_S = 45.0
#: The rate is the mean since a chunk that is between one and two of these periods old.
RATE_PERIOD_S = 30.0


class TransferProgress(NamedTuple):
    """A body that has arrived in part, or that the broker has confirmed in part."""

    #: the sending actor
    source: str
    nbytes: int
    total: int | None
    #: the recent rate, or 0 before the second chunk
    bytes_per_s: float = 0.0
    #: the time since the transfer began, and since it last advanced
    for_s: float = 0.0
    idle_s: float = 0.0
    #: one more than the number of lost connections that have interrupted it
    attempt: int = 1

    def describe(self) -> str:
        """Return a text such as "5 of 12 MB, 0.25 Mbit/s, 4 min left"."""
        facts = [size_out_of(self.nbytes, self.total) if self.total else size(self.nbytes)]
        if self.idle_s >= STANDSTILL_S:
            facts.append(f"stalled for {ago(self.idle_s)}")
        elif self.bytes_per_s > 0:
            megabits = self.bytes_per_s / 125_000
            facts.append(f"{megabits:.0f} Mbit/s" if megabits >= 10 else f"{megabits:.2g} Mbit/s")
            if self.total:
                facts.append(f"{ago(max(1, (self.total - self.nbytes) / self.bytes_per_s))} left")
        if self.attempt > 1:
            facts.append(f"attempt {self.attempt}")
        return ", ".join(facts)


def transfer_to_show(transfers: Iterable[TransferProgress]) -> TransferProgress | None:
    """Return the one of a line's incomplete transfers that is moving, unless it has only just begun."""
    incomplete = [each for each in transfers if each.nbytes < (each.total or 0)]
    moving = min(incomplete, key=lambda each: (not each.nbytes, each.idle_s), default=None)
    return moving if moving is not None and moving.for_s >= NOTICEABLE_S else None


class _Mark(NamedTuple):
    """The bytes that a transfer had reached at a time."""

    at_s: float
    nbytes: int


class Gauge:
    """The measurement of one transfer. One thread advances it, and any may read it."""

    def __init__(self) -> None:
        self.attempt = 1
        self._began_s = monotonic()
        self._first = self._last = _Mark(self._began_s, 0)
        self._rate_base = self._next_rate_base = self._first

    def advance(self, nbytes: int) -> None:
        """Count a chunk of this size, which has just arrived or been confirmed."""
        mark = _Mark(monotonic(), self._last.nbytes + nbytes)
        if not self._last.nbytes:  # nobody knows when the first chunk began to move
            self._first = self._rate_base = self._next_rate_base = mark
        elif mark.at_s - self._next_rate_base.at_s >= RATE_PERIOD_S:
            self._rate_base = self._next_rate_base
            self._next_rate_base = mark
        self._last = mark

    @property
    def seconds(self) -> float:
        """The time that the chunks have taken. That of the first one is estimated from the others."""
        first, last = self._first, self._last
        later_bytes = max(last.nbytes - first.nbytes, first.nbytes, 1)
        return (last.at_s - first.at_s) * (1 + first.nbytes / later_bytes)

    def read(self, source: str, total: int | None) -> TransferProgress:
        """Return the current progress of a body from `source` that has `total` bytes."""
        base, last = self._rate_base, self._last
        rate = (last.nbytes - base.nbytes) / (last.at_s - base.at_s) if last.at_s > base.at_s else 0.0
        now_s = monotonic()
        return TransferProgress(
            source, last.nbytes, total, rate, now_s - self._began_s, now_s - last.at_s, self.attempt
        )
