"""Cancellation of tasks, at the actor that runs them."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from roleml.messaging.envelope import Address

#: Limit for remembered cancellations of tasks that have not arrived yet: one may overtake its task.
MOST_EARLY = 10_000


class Cancellation:
    """The state of one running task: whether it is cancelled, usually by its caller."""

    __slots__ = ("_callbacks", "_lock", "cancelled", "channel", "key", "owner", "reason", "source", "target")

    def __init__(self, source: Address, target: Address, channel: str, key: str, owner: str = "") -> None:
        self.source = source
        self.target = target
        self.channel = channel
        self.key = key
        #: for a pool's job: the id of the calling process, which alone can use the result
        self.owner = owner
        self.cancelled = False
        self.reason = ""
        self._lock = threading.Lock()
        self._callbacks: list[Callable[[], object]] = []

    def __str__(self) -> str:
        return self.reason or f"{'/'.join(self.source)} cancelled {'/'.join(self.target)}.{self.channel}"

    def is_same_task(self, other: Cancellation) -> bool:
        """Return true if the caller gave both calls the same key."""
        mine = (self.source, self.target, self.channel, self.key)
        return self.key != "" and mine == (other.source, other.target, other.channel, other.key)

    def cancel(self, reason: str = "") -> None:
        """Cancel the task. Without a reason, its caller wanted it."""
        with self._lock:
            self.reason = self.reason or reason
            self.cancelled = True
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            callback()

    def when_cancelled(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` in the thread that cancels, or at once if it is cancelled. It must not block."""
        with self._lock:
            if not self.cancelled:
                self._callbacks.append(callback)
                return
        callback()

    def remove_callback(self, callback: Callable[[], object]) -> None:
        """Undo `when_cancelled`, so that a long task does not collect the callbacks of its past waits."""
        with self._lock:
            self._callbacks = [each for each in self._callbacks if each is not callback]

    @contextmanager
    def here(self) -> Iterator[None]:
        """Mark the code of the block, and code that runs in a copy of its context, as work on the task."""
        token = current_cancellation.set(self)
        try:
            yield
        finally:
            current_cancellation.reset(token)


#: The cancellation of the task that the calling code works on; ``None`` outside of tasks.
current_cancellation: ContextVar[Cancellation | None] = ContextVar("roleml_cancellation", default=None)


class Tasks:
    """The tasks that other actors have called here, by calling actor and id of the call."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tasks: dict[tuple[str, str], Cancellation] = {}
        self._early: OrderedDict[tuple[str, str], None] = OrderedDict()

    def __contains__(self, call: tuple[str, str]) -> bool:
        """Return true while the caller waits for the task."""
        return call in self._tasks

    def add(self, call: tuple[str, str], cancellation: Cancellation) -> None:
        with self._lock:
            if call not in self._early:
                self._tasks[call] = cancellation
                return
            del self._early[call]
        cancellation.cancel()

    def remove(self, call: tuple[str, str]) -> None:
        """Remove a task that is done."""
        with self._lock:
            self._tasks.pop(call, None)

    def cancel_all(self) -> None:
        """Cancel all tasks."""
        with self._lock:
            tasks, self._tasks = self._tasks, {}
        for cancellation in tasks.values():
            cancellation.cancel()

    def owners(self, actor: str) -> set[str]:
        """Return the ids of an actor's processes that have jobs here."""
        with self._lock:
            return {each.owner for each in self._tasks.values() if each.owner and each.source[0] == actor}

    def called_by(self, actors: Collection[str]) -> list[Cancellation]:
        """Return the tasks of these calling actors, except for the cancelled ones."""
        with self._lock:
            return [each for each in self._tasks.values() if each.source[0] in actors and not each.cancelled]

    def interrupt(self, chosen: Callable[[Cancellation], bool], reason: str) -> None:
        """Cancel the chosen tasks. Their callers still wait for an answer."""
        with self._lock:
            tasks = [each for each in self._tasks.values() if chosen(each)]
        for cancellation in tasks:
            cancellation.cancel(reason)

    def cancel(self, call: tuple[str, str], task: Cancellation) -> None:
        """Cancel the task of a call, now or when it arrives, and other calls with its key."""
        with self._lock:
            cancelled = self._tasks.pop(call, None)
            if cancelled is None:
                self._early[call] = None
                if len(self._early) > MOST_EARLY:
                    self._early.popitem(last=False)
            same = [each for each in self._tasks.values() if each.is_same_task(task)] if task.key else []
        for each in same if cancelled is None else (cancelled, *same):
            each.cancel()
