"""The registry of this process's running passes over batches, which progress displays poll.

A pass is one epoch of a client, or one test. Counting a batch sends no message, and writes no record.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple


class PassState(NamedTuple):
    """The progress of a pass at one moment."""

    actor: str
    #: "training" or "testing"
    activity: str
    #: the number of the current batch, from 1
    batch: int
    #: the number of all batches, or 0 if it is unknown
    batches: int
    #: the estimated time until the pass ends, or 0 if it is unknown
    left_s: float


class RunningPass:
    """A context in which `count_batch` counts for one pass."""

    def __init__(
        self, actor: str, activity: str, count: Callable[[], int], *, is_public: bool = False
    ) -> None:
        """
        Args:
            count: returns the number of all batches, or 0. Any thread may call it.
            is_public: True if other machines may learn the number of batches.
        """
        self.actor = actor
        self.is_public = is_public
        self._activity = activity
        self._count = count
        self._batch = 0
        self._first_s = self._last_s = 0.0

    def __enter__(self) -> None:
        self._token = _current.set(self)
        self._began_s = time.perf_counter()
        _running.add(self)

    def __exit__(self, *_: object) -> None:
        _running.discard(self)
        _current.reset(self._token)
        _seconds["passes"] += time.perf_counter() - self._began_s

    def advance(self) -> None:
        """Count a batch. The pace is measured from the first one, before which workers may have to start."""
        self._last_s = time.perf_counter()
        if not self._batch:
            self._first_s = self._last_s
        self._batch += 1

    def state(self) -> PassState:
        """Return the progress. If the user's code reads the batches several times, their total is unknown."""
        batch = self._batch
        batches = self._count()
        if batch > batches:
            batches = 0
        left_s = 0.0
        if batch > 1 and batches:
            left_s = (self._last_s - self._first_s) / (batch - 1) * (batches - batch + 1)
        return PassState(self.actor, self._activity, batch, batches, left_s)


_running: set[RunningPass] = set()  # without a lock: each use is a single operation
#: the duration of all passes so far, and the part of it in which they have read items without workers
_seconds = {"passes": 0.0, "waiting": 0.0}
_current: ContextVar[RunningPass | None] = ContextVar("roleml_pass", default=None)


def count_batch() -> None:
    """Tell the current pass, if there is one, that the model gets its next batch."""
    current = _current.get()
    if current is not None:
        current.advance()


def all_passes() -> list[PassState]:
    """Return the progress of all passes in this process, for a simulation's own display."""
    return [each.state() for each in _running.copy()]


def public_passes(actor: str) -> list[PassState]:
    """Return the progress of those passes of an actor that its report may have."""
    return [each.state() for each in _running.copy() if each.is_public and each.actor == actor]


def add_wait_for_data(seconds: float) -> None:
    """Count a time in which a pass has read items itself. Threads may lose a count."""
    if _current.get() is not None:
        _seconds["waiting"] += seconds


class WaitingMeter:
    """A measure of how long this process's passes have waited for data since it was made."""

    def __init__(self) -> None:
        self._before = dict(_seconds)

    def has_mostly_waited(self, least_s: float) -> bool:
        """Return True if they have waited for most of their time, and for at least `least_s` in all."""
        passes_s, waiting_s = (_seconds[name] - self._before[name] for name in ("passes", "waiting"))
        return waiting_s >= max(least_s, passes_s / 2)
