"""The link between a group trainer on another machine and the simulation, which may outlive that machine."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any, Protocol
from weakref import WeakSet


class _Follower(Protocol):
    def wake(self) -> object: ...


class Lifeline:
    """The fate of one remote group, for the calls that wait for it. Any thread may use it.

    Args:
        store: gets the states of clients, by their names, before their answers count.
        on_failure: gets the error if a task of the group itself fails. It must lead to `end`.
    """

    def __init__(
        self, store: Callable[[Mapping[str, Any]], object], on_failure: Callable[[Exception], object]
    ) -> None:
        self._store, self.on_failure = store, on_failure
        self._lock = threading.Lock()
        self._is_cut = False
        self._followers: WeakSet[_Follower] = WeakSet()
        #: None until the end. Then True if other groups have the clients.
        self.has_moved: bool | None = None

    def follow(self, call: _Follower) -> None:
        """Wake a call at the end, or now if that is past."""
        with self._lock:
            self._followers.add(call)
            has_ended = self.has_moved is not None
        if has_ended:
            call.wake()

    def keep(self, states: Mapping[str, Any]) -> bool:
        """Store the states in a reply. Return False if it is too late, so that the reply must not count."""
        with self._lock:
            if not self._is_cut:
                self._store(states)
            return not self._is_cut

    def cut(self) -> bool:
        """Accept no more replies. Return True the first time."""
        with self._lock:
            was_cut, self._is_cut = self._is_cut, True
        return not was_cut

    def end(self, *, has_moved: bool) -> None:
        """Tell the calls whether other groups have the clients."""
        with self._lock:
            self.has_moved, followers = has_moved, list(self._followers)
        for each in followers:
            each.wake()
