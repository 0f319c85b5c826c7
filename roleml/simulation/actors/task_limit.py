"""The number of tasks that compute at a time in a simulation."""

from __future__ import annotations

import linecache
import logging
import math
import os
import re
import sys
import threading
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple

from roleml.core.logs import warn_once
from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool
from roleml.shared.resources import cpu_quota, is_starved
from roleml.shared.tracebacks import own_frames_of

logger = logging.getLogger("roleml.simulation")

#: The interval at which the limit is chosen.
INTERVAL_S = 0.1
#: Tasks are short if at least this many end in an interval, and each needs less than this processor time.
SEVERAL = 4
SHORT_S = 0.015
#: Below this share of a processor, tasks sleep or wait. They would take longer one after the other.
BUSY = 1 / 3
#: The modules and functions with which a handler waits for another thread's news.
_WAITING_MODULES = {"threading", "queue", "concurrent.futures._base"}
_WAITING_FUNCTIONS = {"wait", "wait_for", "result", "exception", "get", "acquire"}
#: The waits of a lock and of a `SimpleQueue` have no frame of their own.
_COMPILED_WAIT = re.compile(r"\.(acquire|get)\((timeout=[^()]*)?\)")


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


def unmarked_wait(frame: FrameType) -> str | None:
    """Return the place at which the user's code waits for a future, event, queue or lock, if it does.

    `frame` is the innermost one of a sleeping thread. Waits within RoleML and other packages do not count.
    """
    called = None
    for caller, _ in traceback.walk_stack(frame):
        if caller.f_globals.get("__name__") not in _WAITING_MODULES:
            break
        called = caller.f_code.co_name
    if called is None:
        line = linecache.getline(caller.f_code.co_filename, caller.f_lineno or 0)
        waits = bool(_COMPILED_WAIT.search(line))
    else:
        waits = called in _WAITING_FUNCTIONS
    return next(iter(own_frames_of([caller])), None) if waits else None


class _Jam(NamedTuple):
    """A moment at which tasks were queued, although all running ones only waited."""

    place: str
    limit: int | None
    ended: int


class TaskLimit:
    """A controller that lets long tasks use all cores, and runs short ones one after the other.

    Short tasks consist of Python and small operations. Side by side, they would hand over the GIL at
    each operation of torch, which takes longer than the operation. A limit that the pool has raised stays,
    because such tasks wait for each other.

    It warns once if tasks wait without `rml.waiting()`, and end before the queued ones could join them. That
    limits a dynamic batch to the number of cores, which a deployment would not do.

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
        self._jam: _Jam | None = None
        self._has_warned = False

    def begin(self, cores: int) -> None:
        """Let at most `cores` tasks compute at a time in this process, and keep adapting that limit."""
        shared_pool().memory_limit = self.memory_limit
        self._cores = shared_pool().limit = cores
        self._adapt_limit(self._ended(), time.process_time(), time.monotonic())

    def end(self) -> None:
        """Remove the limit."""
        self._warn_of_jam(self._ended())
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
        self._warn_of_jam(ended)
        self._jam = None if self._has_warned else _find_jam(ended)
        with self._lock:
            if self._cores is None or pool.limit is None:
                return
            limit = 1 if short else self._cores
            if pool.limit != limit and pool.limit <= self._cores:
                pool.limit = limit
            self._cancel_timer = shared_clock().after(
                INTERVAL_S, lambda: self._adapt_limit(ended, used_s, now_s)
            )

    def _warn_of_jam(self, ended: int) -> None:
        """Warn if tasks have ended since the last jam, without a higher limit that would have resolved it."""
        jam = self._jam
        if jam is not None and ended > jam.ended and shared_pool().limit == jam.limit:
            self._jam = None
            self._has_warned = True
            warn_once(
                logger,
                f"tasks that wait at {jam.place} keep further tasks from starting, since a simulation runs "
                "one task per core; a dynamic batch cannot fill up. Put the wait into 'with rml.waiting():'",
            )


def _find_jam(ended: int) -> _Jam | None:
    """Return the present moment if tasks are queued, and all running ones wait in the user's code."""
    pool = shared_pool()
    limit = pool.limit
    places = []
    for thread in pool.threads_before_queue():
        frame = _frame_of(thread) if _seems_to_wait(thread) else None
        place = None if frame is None else unmarked_wait(frame)
        if place is None or is_starved(thread):
            return None
        places.append(place)
    return _Jam(min(places), limit, ended) if places else None


def _frame_of(thread: threading.Thread | None) -> FrameType | None:
    return None if thread is None else sys._current_frames().get(thread.ident or 0)


def _seems_to_wait(thread: threading.Thread | None) -> bool:
    """Return True if a thread's current line looks like a wait.

    This holds its frame only for a moment. The frame of a thread that goes on would keep its variables alive,
    and a group trainer does not share a model that seems to be kept.
    """
    frame = _frame_of(thread)
    if frame is None:
        return False
    module, file, number = frame.f_globals.get("__name__"), frame.f_code.co_filename, frame.f_lineno or 0
    del frame
    return module in _WAITING_MODULES or bool(_COMPILED_WAIT.search(linecache.getline(file, number)))
