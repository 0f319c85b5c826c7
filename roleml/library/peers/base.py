"""The base class of roles that work without a server. It tracks the presence of the peers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.executions import ExecutionTicket, executions_here
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Service
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import ErrorHandlingStrategy, Message
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.shared.deadline import Deadline
from roleml.shared.executors import shared_pool, waiting_in_run
from roleml.shared.waiting import poll_s

#: The interval at which a waiting peer checks whether it should stop, and retries failed calls.
LOOKS_EVERY_S = 0.5


class Peers(Role):
    """One of several equal roles. The others are in the relationship ``peer``, and may come and go."""

    def __init__(self) -> None:
        super().__init__()
        #: Held while the state of the peers changes, and notified of each change.
        self.changed = threading.Condition()
        self._stopped = False
        self._lost: set[RoleInstanceID] = set()
        #: The executions whose end also ends this role's work; () means those of the calling code.
        self._executions: tuple[ExecutionTicket, ...] = ()
        #: The task whose cancellation ends a wait.
        self._waiter: Cancellation | None = None

    def others(self) -> list[RoleInstanceID]:
        """Return the other peers that are online, sorted by name."""
        return [peer for peer in self.there() if peer != self.id]

    def there(self) -> list[RoleInstanceID]:
        """Return all peers that are online, including this one, sorted by name."""
        known = self.known()
        with self.changed:
            return sorted(known - self._lost | {self.id})

    def known(self) -> set[RoleInstanceID]:
        """Return all peers, including this one and those that are offline."""
        return {self.id, *self.ctx.members("peer")}

    def greet_all(self) -> dict[RoleInstanceID, Any]:
        """Introduce this role to all peers, and to the peers that they know. Return their answers."""
        answers: dict[RoleInstanceID, Any] = {}
        while new := [peer for peer in self.others() if peer not in answers]:
            answers.update(dict.fromkeys(new))
            for peer, answer in self.tell(new, "greet"):
                answers[peer] = answer
                if unknown := sorted(set(answer["known"]) - self.known()):
                    self.ctx.relationships.add_to_relationship("peer", *unknown)
        return {peer: answer for peer, answer in answers.items() if answer is not None}

    @Service(expand=True)
    def greet(self, caller: RoleInstanceID) -> dict[str, Any]:
        """Add a peer that begins its work. Return the peers that are known here."""
        known = self.known()
        if caller not in known:
            self.ctx.relationships.add_to_relationship("peer", caller)
        with self.changed:
            self._lost.discard(caller)
            self.changed.notify_all()
        return {"known": sorted(known)}

    @MemberHandler("peer")
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        """Continue without a peer that went offline, and include one that is back."""
        with self.changed:
            (self._lost.add if change in ("lost", "left") else self._lost.discard)(peer)
            self.changed.notify_all()

    def stop(self) -> None:
        """End `run()` of a `Runnable` subclass by SystemExit, while it waits for peers."""
        with self.changed:
            self._stopped = True
            self.changed.notify_all()

    def is_stopped(self) -> bool:
        """Return True if this role should end its work."""
        return self._stopped or any(
            execution.should_stop for execution in self._executions or executions_here()
        )

    # For subclasses

    def tell(
        self,
        peers: Iterable[RoleInstanceID],
        channel: str,
        args: Mapping[str, Any] | None = None,
        payloads: Mapping[str, Any] | None = None,
        messages: Mapping[RoleInstanceID, Message] | None = None,
    ) -> list[tuple[RoleInstanceID, Any]]:
        """Call a service of these peers, with retries, until each has answered or is offline.

        A peer may therefore get the same call twice. ``messages`` has one message for each peer.

        Returns:
            The peers that have answered, with their answers.
        """
        answers: list[tuple[RoleInstanceID, Any]] = []
        deadline, left = Deadline(), list(peers)
        message = None if messages else Message(args or {}, payloads or {})
        while left:
            failed: dict[RoleInstanceID, Exception] = {}
            for peer, answer in self.call_group(
                left, channel, message=message, message_map=messages, on_error=ErrorHandlingStrategy.KEEP
            ):
                if isinstance(answer, CallerError | ChannelNotFoundError):
                    self.logger.warning("continuing without %s: %s", peer, answer)
                    self.on_peer(peer, "lost")
                elif isinstance(answer, Exception):
                    failed[peer] = answer
                else:
                    answers.append((peer, answer))
            if not failed or self.is_stopped():
                break
            peer, error = next(iter(failed.items()))
            reason = (
                f"{len(failed)} of {len(left)} calls of {channel!r} have failed; fix or stop {peer}: {error}"
            )
            with waiting_in_run(reason, deadline.waited_s, lacks_quorum=False), self.changed:
                self.changed.wait(LOOKS_EVERY_S)
            left = [peer for peer in self.there() if peer in failed]
            for peer in left:
                deadline.report(self.logger, "waiting for %s: %s", peer, failed[peer])
        return answers

    def wait_until(self, ready: Callable[[], object], whom: Callable[[], str]) -> None:
        """Wait until ``ready()`` returns true. It is called after each notification of `changed`.

        Args:
            whom: returns the names of the missing peers, for the log and for `roleml status`.

        Raises:
            SystemExit: this role is `Runnable`, and was stopped.
            RuntimeError: the waiting task must stop, because its role stops.
            TaskCancelledError: the waiting task was cancelled.
        """
        deadline, task = Deadline(), current_cancellation.get()
        for execution in self._executions or executions_here():
            execution.on_stopping = self._wake
        if task is not None and task is not self._waiter:
            self._waiter = task
            task.when_cancelled(self._wake)
        missing = "its peers"

        def reason() -> str:
            return f"it needs {missing}, and {self._describe_presence()}; check their logs"

        while True:
            check_cancelled()
            with waiting_in_run(reason, deadline.waited_s, lacks_quorum=False), self.changed:
                self.changed.wait_for(
                    lambda: ready() or self.is_stopped() or (task and task.cancelled), poll_s(LOOKS_EVERY_S)
                )
                if self._stopped:
                    raise SystemExit  # ends the thread without a traceback
                if self.is_stopped():
                    raise RuntimeError(f"{self.id} was stopped in the middle of an operation")
                if ready():
                    return
                missing = whom()
            deadline.report(self.logger, "waiting for %s; %s", missing, self._describe_presence())

    def _describe_presence(self) -> str:
        """Return a phrase such as "2 of 3 peers are online". This takes no lock."""
        known = self.known()
        return f"{len(known - self._lost | {self.id})} of {len(known)} peers are online"

    def _wake(self) -> None:
        def notify() -> None:
            with self.changed:
                self.changed.notify_all()

        shared_pool().submit(notify)  # the caller may hold a lock that `ready()` needs
