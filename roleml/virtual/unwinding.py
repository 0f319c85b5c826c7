"""The end of chosen threads, by an exception where they wait. Unlike a kill, that releases their locks.

A thread that wakes at the moment of its end gets the exception in that turn. The others get it before the
clock moves on. This takes no turns, so the order of the remaining threads stays the same.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from types import CodeType, FrameType
from typing import Any

import gevent
from greenlet import getcurrent, greenlet

from roleml.shared.waiting import SimulatedCrash

#: Returns True for a thread that has to end, given its frames.
Choice = Callable[[greenlet, list[FrameType]], bool]
#: The instruction of each frame of a waiting thread.
_Place = tuple[tuple[CodeType, int], ...]


@dataclass
class _Ending:
    """The threads that end at this moment."""

    choices: list[Choice] = field(default_factory=list)
    #: for each thread that has got the exception: where it has waited then
    places: dict[greenlet, set[_Place]] = field(default_factory=dict)

    def includes(self, thread: greenlet, frames: list[FrameType]) -> bool:
        return any(is_chosen(thread, frames) for is_chosen in self.choices)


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
            frames = _frames_from(sys._getframe())
            if ending.includes(thread, frames) and not _starts_thread(frames):
                ending.places[thread] = {_place_of(frames)}
                raise SimulatedCrash
        return value

    def _interrupt_next(self) -> bool:
        """Raise the exception in one chosen thread, while all threads wait. Return False if none is left."""
        ending = self._ending
        if ending is None:
            return False
        for thread in self._waiting:
            frames = _frames_from(thread.gr_frame)
            if thread in self._frozen or not ending.includes(thread, frames):
                continue
            places = ending.places.setdefault(thread, set())
            if _place_of(frames) in places:
                self._frozen.add(thread)
                continue
            places.add(_place_of(frames))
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


def _frames_from(innermost: FrameType | None) -> list[FrameType]:
    """Return the frames of a thread that is in `Unwinder._wait`, from the caller of that method outwards."""
    return [frame for frame, _ in traceback.walk_stack(innermost)][1:]


def _place_of(frames: list[FrameType]) -> _Place:
    return tuple((frame.f_code, frame.f_lasti) for frame in frames)


def _starts_thread(frames: list[FrameType]) -> bool:
    """Return True within `Thread.start`. An exception there would break the pool that all actors share."""
    return any(frame.f_code is threading.Thread.start.__code__ for frame in frames)
