"""The number of tasks that compute at a time in a simulation."""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable

from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool
from roleml.shared.resources import cpu_quota

#: The interval at which the limit is chosen.
INTERVAL_S = 0.1
#: Tasks are short if at least this many end in an interval, and each needs less than this processor time.
SEVERAL = 4
SHORT_S = 0.015
#: Below this share of a processor, tasks sleep or wait. They would take longer one after the other.
BUSY = 1 / 3


def cores() -> int:
    """Return the number of cores that this process may use. A container's quota is rounded up."""
    if hasattr(os, "sched_getaffinity"):
        count = len(os.sched_getaffinity(0))
    else:
        count = os.cpu_count() or 1
    return math.ceil(min(count, cpu_quota()))


def cores_for_worker(workers: int) -> int:
    """Return the number of tasks that each of `workers` processes may compute at a time.

    That is twice its share of the cores. A cohort is rarely divided evenly, and a worker with many of its
    clients can then use the cores of the workers that have finished.
    """
    return max(1, min(cores(), 2 * cores() // workers))


def are_short(ended: int, processor_s: float, interval_s: float) -> bool:
    """Return True if an interval was filled with tasks that are too short to gain from threads.

    In the interval, `ended` tasks have finished, and the process has computed for `processor_s`.
    """
    return ended >= SEVERAL and BUSY * interval_s <= processor_s < ended * SHORT_S


class TaskLimit:
    """A controller that lets long tasks use all cores, and runs short ones one after the other.

    Short tasks consist of Python and small operations. Side by side, they would hand over the GIL at
    each operation of torch, which takes longer than the operation. A limit that the pool has raised stays,
    because such tasks wait for each other.

    Args:
        ended: returns the number of tasks that have ended so far.
    """

    def __init__(self, ended: Callable[[], int]) -> None:
        #: the number of tasks that fit into memory, if it is known; set this before `begin`
        self.memory_limit: int | None = None
        self._ended = ended
        self._lock = threading.Lock()
        self._cores: int | None = None  # only between `begin` and `end`
        self._cancel_timer: Callable[[], None] = lambda: None

    def begin(self, cores: int) -> None:
        """Let at most `cores` tasks compute at a time in this process, and keep adapting that limit."""
        shared_pool().memory_limit = self.memory_limit
        self._cores = shared_pool().limit = cores
        if cores > 1:
            self._adapt_limit(self._ended(), time.process_time(), time.monotonic())

    def end(self) -> None:
        """Remove the limit."""
        with self._lock:
            self._cores = shared_pool().limit = None
            shared_pool().memory_limit = None
            self._cancel_timer()

    def _adapt_limit(self, ended_before: int, used_before_s: float, before_s: float) -> None:
        """Set the limit from the tasks and processor time since the last call, and schedule the next call."""
        ended = self._ended()
        used_s = time.process_time()
        now_s = time.monotonic()
        short = are_short(ended - ended_before, used_s - used_before_s, now_s - before_s)
        pool = shared_pool()
        with self._lock:
            if self._cores is None or pool.limit is None or pool.limit > self._cores:
                return
            limit = 1 if short else self._cores
            if pool.limit != limit:
                pool.limit = limit
            self._cancel_timer = shared_clock().after(
                INTERVAL_S, lambda: self._adapt_limit(ended, used_s, now_s)
            )
