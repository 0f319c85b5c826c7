"""The locks of the application. They know their holder, so that the error for a deadlock can name it."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Any

from greenlet import getcurrent, greenlet

from roleml.virtual.callers import is_application


class HeldLock:
    """A lock of any kind, and the thread that has acquired it last."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock
        self.holder: greenlet | None = None

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if acquired := bool(self.lock.acquire(blocking, timeout)):
            self.holder = getcurrent()
        return acquired

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.lock.release()

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "lock"), name)


def replace_locks() -> None:
    """Let `threading` give the application a `HeldLock`. RoleML and Python keep the faster kind."""
    for name in ("Lock", "RLock"):
        setattr(threading, name, _kind(getattr(threading, name)))


def _kind(make: Callable[[], Any]) -> type:
    class Lock(HeldLock):  # a class, since annotations such as `threading.Lock | None` need one
        def __new__(cls) -> Any:
            return super().__new__(cls) if is_application(sys._getframe(1)) else make()

        def __init__(self) -> None:
            super().__init__(make())

    return Lock
