"""The base of both senders: the order of sending."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from roleml.core.actor.senders.roster import Roster
from roleml.messaging.requests import Pending
from roleml.shared.deadline import Deadline
from roleml.shared.executors import Instant, shared_pool
from roleml.shared.forks import REMEDY

#: One call of a task, which a sender has decided on. It may wait for the broker.
Send = Callable[[], None]


class Sender(ABC):
    """The state of one declaration in one role. Thread-safe, with the lock of its roster.

    One thread at a time sends, without the lock. So tasks leave in the order of the decisions.
    """

    def __init__(self, roster: Roster, attribute: str) -> None:
        self.outlet = roster.outlet
        self.relationship = roster.relationship
        #: such as ``lab/search.workers``
        self.title = f"{self.outlet.source}.{attribute}"
        self._roster = roster
        roster.wakers.append(self.continue_in_background)
        self._lock = roster.lock
        self._is_sending = False
        #: the handlers of tasks that have succeeded, and whether a thread is about to call them
        self._successes: deque[Callable[[], None]] = deque()
        self._is_woken = False
        #: has an item for each unfinished step of `_in_background`
        self._steps: list[None] = []
        self._is_forked = False

    @property
    def is_busy(self) -> bool:
        """True while it has work that needs no further member. The callbacks of futures count."""
        with self._lock:
            return self._has_work() or bool(self._steps)

    def unfinished_futures(self) -> list[Future[Any]]:
        """Return the futures of its waiting and running jobs."""
        return []

    def repeated_offers(self) -> list[Pending]:
        """Return its tasks for members that have failed to take the same value. Nothing waits for them."""
        return []

    # the end of the role

    def expect_stop(self) -> None:  # noqa: B027  # optional
        """Record that the role's ``stop()`` is about to be called. `stop_waits` follows that."""

    def record_return_of_run(self) -> None:  # noqa: B027  # optional
        """Record that the role's ``run()`` has returned by itself."""

    @abstractmethod
    def stop_waits(self) -> None:
        """End the waits of ``run()``, since it must return. Those of handlers go on."""

    def finish_uploads(self, deadline: Deadline) -> bool:
        """Wait for the background uploads of what has been published. Return False at the deadline."""
        return True

    @abstractmethod
    def close(self) -> None:
        """Send nothing more, since the role has ended."""

    def reset_after_fork(self, *, is_copy: bool) -> None:
        """Leave all work to the parent, if that has started the actor."""
        self._lock = self._roster.lock
        self._is_woken = False
        self._is_forked = is_copy

    def require_own_process(self) -> None:
        """Raise RuntimeError in a forked child."""
        if self._is_forked:
            raise RuntimeError(f"a forked process cannot use {self.title}; {REMEDY}")

    def describe_stall(self) -> dict[str, object] | None:
        """Return the fields of an entry in a report's `waits`, if work waits because no member is ready."""
        return None

    # for subclasses, which get these calls with the lock

    @abstractmethod
    def _has_work(self) -> bool:
        """Return True if a task for an admitted member is unanswered, or has yet to be sent."""

    @abstractmethod
    def _next_send(self) -> Send | None:
        """Decide on the next call, if one is due."""

    # sending

    def _in_background(self, step: Callable[[], object]) -> None:
        """Let another thread take a step that may block, or run the user's code."""
        self._steps.append(None)
        shared_pool().submit(partial(self._take_step, step))

    def _take_step(self, step: Callable[[], object]) -> None:
        try:
            step()
        finally:
            self._steps.pop()

    def continue_in_background(self) -> None:
        """Let another thread handle the tasks that have succeeded, and make the calls that are due."""
        if not self._is_woken:  # two threads that pass this together only wake one too many
            self._is_woken = True
            self._in_background(self._continue)

    def _continue(self) -> None:
        self._is_woken = False
        while self._successes:
            try:
                handle = self._successes.popleft()
            except IndexError:  # another thread has taken it
                break
            handle()
        self._send_from(self._begin_sending())

    def _when_ended(self, task: Pending, handle: Callable[[], None]) -> None:
        """Call `handle` in a thread of the pool when a task has ended. Due calls follow."""
        self.outlet.when_done(task, Instant(self._pass_on, task, handle))

    def _pass_on(self, task: Pending, handle: Callable[[], None]) -> None:
        """Let tasks that succeed together share a thread, which saves a tenth of a tiny job's CPU time."""
        if task.error is None:
            self._successes.append(handle)
            self.continue_in_background()
        else:
            self._in_background(partial(self._handle_failure, handle))  # this may wait for its member

    def _handle_failure(self, handle: Callable[[], None]) -> None:
        handle()
        self.continue_in_background()

    def _send_one(self) -> None:
        """Make one call in this thread, and leave any others to another thread."""
        send = self._begin_sending()
        if send is None:
            return
        try:
            send()
        finally:  # also after Ctrl-C
            following = self._continue_sending()
            if following is not None:
                shared_pool().submit(partial(self._send_from, following))

    def _send_from(self, send: Send | None) -> None:
        while send is not None:
            send()
            send = self._continue_sending()

    def _begin_sending(self) -> Send | None:
        """Return the next call, unless another thread sends. Whoever gets one must continue until None."""
        with self._lock:
            if self._is_sending:
                return None
            if self.outlet.is_held:
                self._is_sending = True
                shared_pool().submit(partial(self._send_from, self.outlet.await_release))
                return None
            send = self._next_send()
            self._is_sending = send is not None
            return send

    def _continue_sending(self) -> Send | None:
        with self._lock:
            send = self._next_send()
            self._is_sending = send is not None
            return send
