"""The base of both senders: the order of sending, and members that decline tasks."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial

from roleml.core.actor.senders.outlet import Outlet, confirms
from roleml.core.context import RoleInstanceID
from roleml.messaging.requests import Pending
from roleml.shared.clock import shared_clock
from roleml.shared.executors import Instant, shared_pool
from roleml.shared.forks import REMEDY, renew_locks

#: One call of a task, which a sender has decided on. It may wait for the broker.
Send = Callable[[], None]

#: The time until a member that has declined a task is asked whether it is in service. It doubles each time.
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.25, 30.0


@dataclass(eq=False)
class _Pause:
    """The pauses of a member that counts as online, but has declined tasks."""

    next_s: float = FIRST_PAUSE_S
    is_active: bool = False


class Sender(ABC):
    """The state of one declaration in one role. Thread-safe.

    One thread at a time sends, without the lock. So tasks leave in the order of the decisions.
    """

    def __init__(self, outlet: Outlet, attribute: str, relationship: str) -> None:
        self.outlet = outlet
        self.relationship = relationship
        #: such as ``lab/search.workers``
        self.title = f"{outlet.source}.{attribute}"
        self._lock = threading.Lock()
        self._is_sending = False
        self._pauses: dict[RoleInstanceID, _Pause] = {}
        #: the handlers of tasks that have succeeded, and whether a thread is about to call them
        self._successes: deque[Callable[[], None]] = deque()
        self._is_woken = False
        self._is_forked = False

    # news from `Members`, in order; these methods do not block

    def add_members(self, members: Collection[RoleInstanceID]) -> None:
        """Record that members are online. It is also called for known ones, which may have restarted."""
        with self._lock:
            for member in members:
                self._pauses.pop(member, None)
                self._open(member)
        self.continue_in_background()

    def remove_member(self, member: RoleInstanceID, *, has_crashed: bool) -> None:
        """Record that a member is offline, or has left the relationship."""
        with self._lock:
            self._pauses.pop(member, None)
            self._drop(member, has_crashed=has_crashed)
        self.continue_in_background()

    # the end of the role

    def stop_waits(self) -> None:  # noqa: B027  # optional
        """End the waits of ``run()``, since it must return. Those of handlers go on."""

    @abstractmethod
    def close(self) -> None:
        """Send nothing more, since the role has ended."""

    def reset_after_fork(self, *, is_copy: bool) -> None:
        """Leave all work to the parent, if that has started the actor."""
        renew_locks(self)
        self._is_woken = False
        self._is_forked = is_copy

    def require_own_process(self) -> None:
        """Raise RuntimeError in a forked child."""
        if self._is_forked:
            raise RuntimeError(f"a forked process cannot use {self.title}; {REMEDY}")

    def describe_stall(self) -> tuple[str, float] | None:
        """Return the reason and the seconds, if work waits because no member is online."""
        return None

    # for subclasses, which get these calls with the lock

    @abstractmethod
    def _open(self, member: RoleInstanceID) -> None:
        """Let a member get tasks."""

    @abstractmethod
    def _suspend(self, member: RoleInstanceID) -> None:
        """Give a member no new tasks until `_open`."""

    @abstractmethod
    def _drop(self, member: RoleInstanceID, *, has_crashed: bool) -> None:
        """Forget a member, and cancel its tasks. It may be unknown."""

    @abstractmethod
    def _next_send(self) -> Send | None:
        """Decide on the next call, if one is due."""

    # sending

    def continue_in_background(self) -> None:
        """Let another thread handle the tasks that have succeeded, and make the calls that are due."""
        if not self._is_woken:  # two threads that pass this together only wake one too many
            self._is_woken = True
            shared_pool().submit(self._continue)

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
            shared_pool().submit(partial(self._handle_failure, handle))  # this may wait for its member

    def _handle_failure(self, handle: Callable[[], None]) -> None:
        handle()
        self.continue_in_background()

    def _send_one(self) -> None:
        """Make one call in the user's thread, and leave any others to another thread."""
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

    # members that decline tasks

    def _pause(self, member: RoleInstanceID) -> None:
        """Suspend a member until there is news of it, or it confirms that it is in service. Needs the lock.

        News usually follows within a moment. No news comes if only its role has ended, or is about to start.
        """
        pause = self._pauses.setdefault(member, _Pause())
        if not pause.is_active:
            pause.is_active = True
            self._suspend(member)
            self._probe_later(member, pause)

    def _probe_later(self, member: RoleInstanceID, pause: _Pause) -> None:
        shared_clock().after(pause.next_s, partial(self._probe, member, pause))
        pause.next_s = min(2 * pause.next_s, LONGEST_PAUSE_S)

    def _probe(self, member: RoleInstanceID, pause: _Pause) -> None:
        if self._pauses.get(member) is not pause:
            return
        probe = self.outlet.probe(member)
        probe.wait()
        is_in_service = confirms(probe, member)
        with self._lock:
            if self._pauses.get(member) is not pause:
                return
            if is_in_service:
                pause.is_active = False
                self._open(member)
            else:
                self._probe_later(member, pause)
        self.continue_in_background()
