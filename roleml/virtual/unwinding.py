"""The end of chosen threads, by an exception where they wait. Unlike a kill, that releases their locks.

A thread that wakes at the moment of its end gets the exception in that turn. All other threads get it before
the clock moves on. This adds no turns, which would change the order of a seed.

A second exception would skip the rest of a `finally` block. So the sleeps and timeouts of a cleanup expire
immediately instead, and its other waits are interrupted last.
"""

from __future__ import annotations

import math
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from types import CodeType, FrameType
from typing import Any, NamedTuple

import gevent
from greenlet import getcurrent, greenlet

from roleml.shared.waiting import SimulatedCrash
from roleml.virtual.callers import is_application, package_of
from roleml.virtual.loop import Watcher

#: Returns True for a thread that has to end, given its frames. Reading them takes time.
Choice = Callable[[greenlet, Iterator[FrameType]], bool]
#: A thread and the application's outermost frame in it, which tells the thread's jobs apart.
_Job = tuple[greenlet, FrameType | None]
#: A job gets this many expired timeouts, and this many exceptions. After that, it seems to loop for ever.
MOST_REPEATS = 100
#: These methods of `threading` let others run for a turn. An exception in them would break a pool or a
#: queue, which the remaining threads may share.
_ATOMIC_STEPS = {"start", "_is_owned", "_acquire_restore"}

#: The threads that have caught the exception `MOST_REPEATS` times. They never continue.
frozen_threads: set[greenlet] = set()


class _Wait(NamedTuple):
    """The wait of one thread."""

    thread: greenlet
    innermost: FrameType
    timeout: Watcher | None
    #: the exception that the thread is handling, as in a `finally` block
    handled: BaseException | None

    def frames(self) -> Iterator[FrameType]:
        frame: FrameType | None = self.innermost
        while frame is not None:
            yield frame
            frame = frame.f_back

    @property
    def job(self) -> _Job:
        return self.thread, next(filter(is_application, reversed(list(self.frames()))), None)

    @property
    def is_atomic(self) -> bool:
        steps = {frame.f_code.co_name for frame in self.frames() if package_of(frame) == "threading"}
        return not steps.isdisjoint(_ATOMIC_STEPS)


@dataclass
class _Ending:
    """The threads that end at this moment."""

    choices: list[Choice] = field(default_factory=list)
    cleanup_functions: set[CodeType] = field(default_factory=set)
    exceptions: Counter[_Job] = field(default_factory=Counter)
    expired_timeouts: Counter[_Job] = field(default_factory=Counter)

    def includes(self, wait: _Wait) -> bool:
        is_main = wait.thread.parent is None  # it may already be stopping the run
        if is_main or wait.thread in frozen_threads:
            return False
        return any(is_chosen(wait.thread, wait.frames()) for is_chosen in self.choices)

    def is_cleanup(self, wait: _Wait) -> bool:
        error = wait.handled
        while error is not None and not isinstance(error, SimulatedCrash):
            error = error.__context__
        return error is not None or self._is_in_cleanup_function(wait)

    def _is_in_cleanup_function(self, wait: _Wait) -> bool:
        return any(frame.f_code in self.cleanup_functions for frame in wait.frames())

    def choose_next(self, waits: Iterable[_Wait]) -> _Wait | None:
        """Return the wait to end next. Cleanups are last, since the others may release what they wait for."""
        cleanups = []
        for wait in filter(self.includes, waits):
            if not self.is_cleanup(wait):
                return wait
            cleanups.append(wait)
        cleanups.sort(key=self._is_in_cleanup_function)
        return min(cleanups, key=self.timeout_s, default=None)

    def timeout_s(self, wait: _Wait) -> float:
        """Return the length of a wait's timeout, or infinity if it has none that may expire."""
        if wait.timeout is None or not wait.timeout.active or self.expired_timeouts[wait.job] == MOST_REPEATS:
            return math.inf
        return wait.timeout.after_s

    def count_or_freeze(self, wait: _Wait) -> bool:
        """Count an exception for a thread. If it has had too many, freeze it and return False."""
        if self.exceptions[wait.job] == MOST_REPEATS:
            frozen_threads.add(wait.thread)
            return False
        self.exceptions[wait.job] += 1
        return True


class Unwinder:
    """The observer of all waits that begin after its creation. `unwinder` returns the only one."""

    def __init__(self) -> None:
        self._hub = gevent.get_hub()
        self._switch_to_hub = self._hub.switch
        #: the one that has waited longest is first
        self._waits: dict[greenlet, _Wait] = {}
        self._ending: _Ending | None = None
        self._show_error_of_thread = threading.excepthook
        threading.excepthook = self._show_error_unless_crash
        vars(self._hub)["switch"] = self._wait  # gevent calls this method for each wait
        self._hub.loop.before_jump = self._interrupt_next

    def end_threads(self, is_chosen: Choice, cleanup: CodeType) -> None:
        """Raise `SimulatedCrash` in the chosen threads, until none of them is left.

        A thread within the function `cleanup` is treated like one that is unwinding already.
        """
        self._ending = self._ending or _Ending()
        self._ending.choices.append(is_chosen)
        self._ending.cleanup_functions.add(cleanup)

    def _wait(self) -> Any:
        thread = getcurrent()
        wait = _Wait(thread, sys._getframe(1), self._hub.loop.take_latest_timer(), sys.exc_info()[1])
        self._waits[thread] = wait
        try:
            value = self._switch_to_hub()
            ending = self._ending
            if ending is not None and ending.includes(wait):
                may_continue = wait.is_atomic or ending.is_cleanup(wait)
                if not may_continue and ending.count_or_freeze(wait):
                    raise SimulatedCrash
            return value
        finally:
            del self._waits[thread]
            while thread in frozen_threads:
                greenlet.switch(self._hub)

    def _interrupt_next(self) -> bool:
        """End the wait of one chosen thread, while all threads wait. Return False if none is left."""
        ending = self._ending
        if ending is None:
            return False
        wait = ending.choose_next(self._waits.values())
        if wait is None:
            self._ending = None
            return False
        if wait.timeout is not None and ending.is_cleanup(wait) and ending.timeout_s(wait) < math.inf:
            ending.expired_timeouts[wait.job] += 1
            self._hub.loop.expire(wait.timeout)
        elif ending.count_or_freeze(wait):
            wait.thread.throw(SimulatedCrash)
        return True

    def _show_error_unless_crash(self, failure: threading.ExceptHookArgs) -> None:
        if failure.exc_type is not SimulatedCrash:
            self._show_error_of_thread(failure)


@cache
def unwinder() -> Unwinder:
    """Return the unwinder of this process. The first call creates it, which slows all waits a little."""
    return Unwinder()
