"""The end of chosen threads, by an exception where they wait. Unlike a kill, that releases their locks.

If the application's code wakes at the moment of its end, it gets the exception in that turn. All other
threads get it before the clock moves on. This adds no turns, which would change the order of a seed.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from types import CodeType, FrameType
from typing import Any

import gevent
from greenlet import getcurrent, greenlet

from roleml.shared.waiting import SimulatedCrash
from roleml.virtual.callers import is_application, package_of

#: Returns True for a thread that has to end, given its frames. Reading them takes time.
Choice = Callable[[greenlet, Iterator[FrameType]], bool]
#: The application's outermost frame, which tells a thread's jobs apart, and the instruction of each frame.
_Place = tuple[FrameType | None, tuple[tuple[CodeType, int], ...]]
#: These methods of `threading` let others run for a turn. An exception in them would break a pool or a
#: queue, which the remaining threads may share.
_ATOMIC_STEPS = {"start", "_is_owned", "_acquire_restore"}


@dataclass
class _Ending:
    """The threads that end at this moment."""

    choices: list[Choice] = field(default_factory=list)
    #: for each thread that has got the exception: where it has waited then
    places: dict[greenlet, set[_Place]] = field(default_factory=dict)

    def includes(self, thread: greenlet, innermost: FrameType) -> bool:
        if thread.parent is None:  # the main thread, which may already be stopping the run
            return False
        return any(is_chosen(thread, _frames_from(innermost)) for is_chosen in self.choices)


class Unwinder:
    """The observer of all waits that begin after its creation. `unwinder` returns the only one."""

    def __init__(self) -> None:
        self._hub = gevent.get_hub()
        self._switch_to_hub = self._hub.switch
        #: the one that has waited longest is first
        self._waiting: dict[greenlet, None] = {}
        #: the threads that have caught the exception in a loop. They never continue.
        self._frozen: set[greenlet] = set()
        self._ending: _Ending | None = None
        self._show_error_of_thread = threading.excepthook
        threading.excepthook = self._show_error_unless_crash
        vars(self._hub)["switch"] = self._wait  # gevent calls this method for each wait
        self._hub.loop.before_jump = self._interrupt_next

    def end_threads(self, is_chosen: Choice) -> None:
        """Raise `SimulatedCrash` in each wait of the chosen threads, until none of them is left."""
        self._ending = self._ending or _Ending()
        self._ending.choices.append(is_chosen)

    def _wait(self) -> Any:
        thread = getcurrent()
        self._waiting[thread] = None
        try:
            value = self._switch_to_hub()
        finally:
            del self._waiting[thread]
            while thread in self._frozen:
                greenlet.switch(self._hub)
        ending = self._ending
        if ending is not None and thread not in ending.places:  # a `finally` block may wait for a lock
            caller = sys._getframe(1)
            if ending.includes(thread, caller) and _ends_when_woken(caller):
                ending.places[thread] = {_place_of(caller)}
                raise SimulatedCrash
        return value

    def _interrupt_next(self) -> bool:
        """Raise the exception in one chosen thread, while all threads wait. Return False if none is left."""
        ending = self._ending
        if ending is None:
            return False
        for thread in self._waiting:
            caller = thread.gr_frame.f_back  # of `_wait`
            if thread in self._frozen or not ending.includes(thread, caller):
                continue
            place = _place_of(caller)
            places = ending.places.setdefault(thread, set())
            if place in places:
                self._frozen.add(thread)
                continue
            places.add(place)
            thread.throw(SimulatedCrash)
            return True
        self._ending = None
        return False

    def _show_error_unless_crash(self, failure: threading.ExceptHookArgs) -> None:
        if failure.exc_type is not SimulatedCrash:
            self._show_error_of_thread(failure)


@cache
def unwinder() -> Unwinder:
    """Return the unwinder of this process. The first call creates it, which slows all waits a little."""
    return Unwinder()


def _frames_from(innermost: FrameType | None) -> Iterator[FrameType]:
    while innermost is not None:
        yield innermost
        innermost = innermost.f_back


def _place_of(innermost: FrameType) -> _Place:
    frames = list(_frames_from(innermost))
    job = next(filter(is_application, reversed(frames)), None)
    return job, tuple((frame.f_code, frame.f_lasti) for frame in frames)


def _ends_when_woken(innermost: FrameType) -> bool:
    """Return False for a thread that may continue until its next wait, at the same moment.

    RoleML's own handlers notice a crash by themselves, and their turns are part of a seed's order.
    """
    frames = list(_frames_from(innermost))
    steps = {frame.f_code.co_name for frame in frames if package_of(frame) == "threading"}
    return any(map(is_application, frames)) and steps.isdisjoint(_ATOMIC_STEPS)
