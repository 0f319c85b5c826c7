"""The holder of an element's current object. It does not know how objects are made."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Any, NamedTuple

#: Constructs or brings back an object.
Get = Callable[[], Any]


class Held(NamedTuple):
    """An object and its state."""

    #: None while the object is stored elsewhere, or on its way there
    object: Any
    initialised: bool = False
    #: constructs such an object again, if that is possible
    again: Get | None = None
    #: set while the object is stored elsewhere
    bring_back: Get | None = None


_probe = Held(object())
#: The value of `sys.getrefcount` for an attribute that nothing else refers to, in this version of Python.
_UNSHARED = sys.getrefcount(_probe.object)


class Holder:
    """A place for at most one object. Each method is atomic, and runs no code of the application."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._held: Held | None = None

    def get(self) -> Held | None:
        with self._lock:
            return self._held

    def replace(self, held: Held | None) -> Held | None:
        """Hold another object, or none. Return the previous one."""
        with self._lock:
            before, self._held = self._held, held
        return before

    def take_if_unshared(self) -> Held | None:
        """Take out an initialised object that no other code refers to, and leave `Held(None)` in its place.

        A role may keep `self.model()` in a variable and never gives it back, so only Python's reference count
        shows that an object is unused. A weak reference would show it only after the object is destroyed.
        """
        placeholder = Held(None)
        with self._lock:
            if self._held is None or not self._held.initialised:
                return None
            if max(sys.getrefcount(self._held), sys.getrefcount(self._held.object)) > _UNSHARED:
                return None
            taken, self._held = self._held, placeholder
        return taken
