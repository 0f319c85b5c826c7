"""A table that notifies listeners of its changes: in order, and never while the table is locked."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Any, Self

logger = logging.getLogger(__name__)


class ObservableTable[Listener: Callable[..., Any]]:
    """Base of tables under one re-entrant lock; `with table:` holds that lock for a block.

    A subclass changes its content inside `with self:` and calls `_announce` there. For reading, `self._lock`
    is sufficient. Listeners are called after the outermost block of that thread has ended, so they may use
    the table, also from another thread. They are called for one change at a time, in the order of the
    changes. If two threads change the table at once, one of them may call the listeners for both changes.
    Exceptions of listeners are logged and not raised.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._depth = 0
        self._listeners: tuple[Listener, ...] = ()
        self._notices: list[tuple[Listener, tuple[Any, ...]]] = []
        self._telling = threading.Lock()

    def add_listener(self, listener: Listener) -> None:
        """Call `listener` for every change made from now on. Adding it again has no effect."""
        with self._lock:
            if listener not in self._listeners:
                self._listeners = (*self._listeners, listener)

    def remove_listener(self, listener: Listener) -> None:
        """Stop calling `listener`, also for changes that are still pending. Unknown listeners are ignored."""
        with self._lock:
            self._listeners = tuple(each for each in self._listeners if each != listener)

    def __enter__(self) -> Self:
        self._lock.acquire()
        self._depth += 1
        return self

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        outermost = self._depth == 0
        self._lock.release()
        if outermost:
            self._tell()

    def _announce(self, *what: Any) -> None:
        self._notices.extend((listener, what) for listener in self._listeners)

    def _tell(self) -> None:
        # Check again after releasing the lock. Another thread may add a notice just before the release, and
        # leave it to this one because the lock is still taken.
        while self._notices and self._telling.acquire(blocking=False):
            try:
                while self._notices:
                    listener, what = self._notices.pop(0)
                    if listener in self._listeners:
                        self._call(listener, what)
            finally:
                self._telling.release()

    @staticmethod
    def _call(listener: Listener, what: tuple[Any, ...]) -> None:
        try:
            listener(*what)
        except Exception:  # the change itself succeeded, so its caller must not get this error
            logger.exception("listener %r failed on %r", listener, what)
