"""The link between a group trainer on another machine and the simulation, which may outlive that machine."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any, Protocol
from weakref import WeakSet


class _WaitingCall(Protocol):
    def wake(self) -> object: ...


class Lifeline:
    """The record of whether a remote group is lost, for the calls that wait for it. It is thread-safe.

    Args:
        store: gets the states of clients, by their names, before their answers count.
        on_failure: gets the error if a task of the group itself fails. It must lead to `end`.
    """

    def __init__(
        self, store: Callable[[Mapping[str, Any]], object], on_failure: Callable[[Exception], object]
    ) -> None:
        self._store = store
        self.on_failure = on_failure
        self._lock = threading.Lock()
        self._is_cut = False
        self._waiting_calls: WeakSet[_WaitingCall] = WeakSet()
        #: None while the group runs. After its loss, True if other groups have taken over its clients.
        self.has_moved: bool | None = None

    def wake_at_end(self, call: _WaitingCall) -> None:
        """Wake a call when the group has ended, or at once if it has already."""
        with self._lock:
            self._waiting_calls.add(call)
            has_ended = self.has_moved is not None
        if has_ended:
            call.wake()

    def store_unless_cut(self, states: Mapping[str, Any]) -> bool:
        """Store the states in a reply. Return False if it is too late, so that the reply must not count."""
        with self._lock:
            if not self._is_cut:
                self._store(states)
            return not self._is_cut

    def cut(self) -> bool:
        """Accept no more replies. Return True the first time."""
        with self._lock:
            was_cut = self._is_cut
            self._is_cut = True
        return not was_cut

    def end(self, *, has_moved: bool) -> None:
        """Record that the group is lost, and whether other groups have its clients. Wake its calls."""
        with self._lock:
            self.has_moved = has_moved
            calls = list(self._waiting_calls)
        for call in calls:
            call.wake()
