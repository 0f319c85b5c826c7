"""The number of tasks that compute at a time in a simulation."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool

__all__ = ["TaskLimit", "are_short"]

#: The interval at which the limit is chosen.
INTERVAL_S = 0.1
#: Tasks are short if at least this many end in an interval, and each needs less than this processor time.
SEVERAL, SHORT_S = 4, 0.015


def are_short(ended: int, processor_s: float) -> bool:
    """Tell whether the tasks of an interval were short, from their number and the time of the process."""
    return ended >= SEVERAL and processor_s < ended * SHORT_S


class TaskLimit:
    """Lets long tasks use all cores, and runs short ones one after the other.

    Short tasks consist of Python and small operations. Side by side, they would hand over Python's lock at
    each operation of torch, which takes longer than the operation.

    Args:
        ended: returns the number of tasks that have ended so far.
    """

    def __init__(self, ended: Callable[[], int]) -> None:
        self._ended = ended
        self._lock = threading.Lock()
        self._cores: int | None = None  # only between `begin` and `end`
        self._short = False

    def begin(self, cores: int) -> None:
        """Limit the tasks of this process."""
        self._cores = shared_pool().limit = cores
        if cores > 1:
            self._choose(self._ended(), time.process_time())

    def end(self) -> None:
        """Remove the limit."""
        with self._lock:
            self._cores = shared_pool().limit = None

    def _choose(self, ended_before: int, before_s: float) -> None:
        ended, now_s = self._ended(), time.process_time()
        short = are_short(ended - ended_before, now_s - before_s)
        with self._lock:
            if self._cores is None:
                return
            if short != self._short:  # otherwise, keep a limit that the pool has raised
                self._short, shared_pool().limit = short, 1 if short else self._cores
        shared_clock().after(INTERVAL_S, lambda: self._choose(ended, now_s))
