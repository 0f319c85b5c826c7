"""Mutual exclusion of threads, without a lock that is held during their work."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from roleml.shared.deadline import Deadline
from roleml.shared.waiting import LOOK_S, poll_s

logger = logging.getLogger("roleml.turns")

#: the turns that this call chain holds, to detect a turn that waits for itself rather than another thread
_held: ContextVar[tuple[threading.Lock, ...]] = ContextVar("roleml_turns_held", default=())


class Turns:
    """Exclusive turns at some work that runs foreign code, such as constructing a shared object.

    Only the foreign code knows how long it needs. So a waiting thread logs every `report_every_s` seconds
    what it waits for.
    """

    def __init__(self, work: str, *, report_every_s: float = 60.0) -> None:
        self._work = work
        self._report_every_s = report_every_s
        self._lock = threading.Lock()
        #: locked until the current turn is over; quicker than an event
        self._current: threading.Lock | None = None

    @contextmanager
    def take(self, deadline: Deadline | None = None) -> Iterator[bool]:
        """Wait for a turn, and hold it for the block. Yields False, without a turn, after the deadline.

        Raises:
            RuntimeError: the calling code already holds the turn, so it would wait for itself.
        """
        over = threading.Lock()
        over.acquire()
        while (other := self._claim(over)) is not None:
            if not self._wait_for(other, deadline):
                yield False
                return
        token = _held.set((*_held.get(), over))
        try:
            yield True
        finally:
            _held.reset(token)
            with self._lock:
                self._current = None
            over.release()

    def reset_after_fork(self) -> None:
        """End the turn of a thread that the child lacks."""
        self._lock = threading.Lock()
        if self._current not in _held.get():
            self._current = None

    def _claim(self, over: threading.Lock) -> threading.Lock | None:
        with self._lock:
            if self._current is not None:
                return self._current
            self._current = over
            return None

    def _wait_for(self, other: threading.Lock, deadline: Deadline | None) -> bool:
        if other in _held.get():
            raise RuntimeError(f"{self._work} needs its own result: it was started again from within")
        if deadline is not None:
            # another thread may shorten the deadline
            while not other.acquire(timeout=min(poll_s(LOOK_S), deadline.next_wait_s())):
                if deadline.exhausted:
                    return False
                deadline.report(logger, "%s: waiting for another thread", self._work)
            other.release()
            return True
        waited_s = 0.0
        while not other.acquire(timeout=self._report_every_s):
            waited_s += self._report_every_s
            logger.warning("%s: waiting for another thread, for %.0f s", self._work, waited_s)
        other.release()  # for the next thread that waits
        return True
