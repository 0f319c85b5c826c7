"""The declaration `LatestValue`, and its sender."""

from __future__ import annotations

import contextvars
import logging
import threading
from dataclasses import dataclass
from functools import partial

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.senders.base import FIRST_PAUSE_S, Send, Sender
from roleml.core.actor.senders.declaration import SenderDeclaration
from roleml.core.actor.senders.outlet import Outcome, Outlet, confirms
from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, Message, Payloads
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.requests import Pending, Restarts
from roleml.shared.deadline import Deadline
from roleml.shared.executors import shared_pool, waiting
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.managers.task")

_EXAMPLE = "policy = rml.LatestValue('worker', 'adopt')"


@dataclass(eq=False)
class _Delivery:
    """A value on its way to one member. The request is missing while it is being sent."""

    task: Pending | None = None


class ValueSender(Sender):
    """The latest value of one `LatestValue`, and the members that lack it.

    Dicts serve as ordered sets, so that the same seed gives the same run.
    """

    def __init__(self, outlet: Outlet, attribute: str, relationship: str, channel: str) -> None:
        super().__init__(outlet, attribute, relationship)
        self._channel = channel
        self._changed = threading.Condition(self._lock)
        self._latest: Message | None = None
        self._online: dict[RoleInstanceID, None] = {}
        self._deliveries: dict[RoleInstanceID, _Delivery] = {}
        #: the idle members that lack the latest value
        self._due: dict[RoleInstanceID, None] = {}
        #: the members that need the latest value after their current delivery
        self._behind: set[RoleInstanceID] = set()
        #: the online members that have failed to take the latest value
        self._failed: set[RoleInstanceID] = set()
        self._is_closed = False

    def publish(self, message: Message) -> None:
        """See `LatestValue.publish`."""
        message = self.outlet.copy(message, self.title)
        with self._lock:
            if self._is_closed:
                raise HandlerError(f"{self.title} cannot publish, since its role has ended")
            self._latest = message
            for member in self._online:
                self._mark_outdated(member)
        self._send_one()

    def _mark_outdated(self, member: RoleInstanceID) -> None:
        self._failed.discard(member)
        if member in self._deliveries:
            self._behind.add(member)
        elif self._latest is not None:
            self._due[member] = None

    # deliveries

    def _next_send(self) -> Send | None:
        if not self._due:
            return None
        assert self._latest is not None
        deliveries = {member: _Delivery() for member in self._due}
        self._deliveries |= deliveries
        self._due.clear()
        return partial(contextvars.Context().run, self._send, self._latest, deliveries)

    def _send(self, message: Message, deliveries: dict[RoleInstanceID, _Delivery]) -> None:
        try:
            with self.outlet.ctx.activate():
                tasks = self.outlet.post(list(deliveries), self._channel, message, Restarts.IGNORE)
        except KeyboardInterrupt:
            self._repeat(deliveries)
            raise
        for (member, delivery), task in zip(deliveries.items(), tasks, strict=True):
            delivery.task = task
            if self._deliveries.get(member) is delivery:  # read after the change: a later `_drop` sees it
                self._when_ended(task, partial(self._handle_ended_task, member, delivery, task))
            else:
                self.outlet.cancel(task)

    def _repeat(self, deliveries: dict[RoleInstanceID, _Delivery]) -> None:
        """Give up deliveries that may not have left, so that their members are due again."""
        with self._lock:
            for member, delivery in deliveries.items():
                if self._deliveries.get(member) is delivery:
                    del self._deliveries[member]
                    self._behind.discard(member)
                    self._open(member)

    def _handle_ended_task(self, member: RoleInstanceID, delivery: _Delivery, task: Pending) -> None:
        if self._deliveries.get(member) is not delivery:
            return
        outcome = self.outlet.outcome_of(task)
        if outcome is Outcome.ANSWERED and task.error is not None:
            self._report_failure(member, task.error)
        elif outcome is Outcome.LOST and not self.outlet.is_down(member):
            with self.outlet.ctx.activate():
                logger.warning("%s will send its value to %s again: %s", self.title, member, task.error)
        with self._changed:
            if self._deliveries.get(member) is not delivery:
                return
            del self._deliveries[member]
            if outcome in (Outcome.DECLINED, Outcome.LOST):
                self._pause(member)
            elif member in self._behind:
                self._behind.remove(member)
                self._due[member] = None
            elif task.error is not None:
                self._failed.add(member)
            self._changed.notify_all()

    def _report_failure(self, member: RoleInstanceID, error: BaseException) -> None:
        if isinstance(error, Exception):
            error = at_caller(error)
        self.outlet.failures.add(f"{member}.{self._channel}", f"a value of {self.title}", error)
        with self.outlet.ctx.activate():
            logger.error(
                "%s has not taken a value of %s, and gets the next one", member, self.title, exc_info=error
            )

    # members

    def _open(self, member: RoleInstanceID) -> None:
        if not self._is_closed:
            self._online[member] = None
            self._mark_outdated(member)
            self._changed.notify_all()

    def _suspend(self, member: RoleInstanceID) -> None:
        self._online.pop(member, None)
        self._due.pop(member, None)
        self._behind.discard(member)
        self._failed.discard(member)

    def _drop(self, member: RoleInstanceID, *, has_crashed: bool) -> None:
        self._suspend(member)
        delivery = self._deliveries.pop(member, None)
        if delivery is not None and delivery.task is not None:
            shared_pool().submit(partial(self.outlet.cancel, delivery.task))
        self._changed.notify_all()

    # waiting for the members

    def flush(self, timeout_s: float | None) -> bool:
        """See `LatestValue.flush`."""
        deadline = Deadline(timeout_s)
        task, wake = current_cancellation.get(), self._wake
        if task is not None:
            task.when_cancelled(wake)
        try:
            with waiting(self._describe_wait):
                return self._latest is None or self._await_members(deadline)
        finally:
            if task is not None:
                task.remove_callback(wake)

    def _await_members(self, deadline: Deadline) -> bool:
        while self._await_deliveries(deadline):
            if not self._lacks_online_member(deadline):
                with self._lock:
                    if not (self._due or self._deliveries):
                        return not self._failed
            elif deadline.exhausted:
                break
            else:
                with self._changed:
                    if not (self._due or self._deliveries):
                        self._changed.wait(min(FIRST_PAUSE_S, deadline.next_wait_s()))
        return False

    def _await_deliveries(self, deadline: Deadline) -> bool:
        """Wait until no value is on its way. Return False at the deadline, or at the end of the role."""
        while True:
            with self._changed:
                check_cancelled()
                if self._is_closed or not (self._due or self._deliveries):
                    return not self._is_closed
                if deadline.exhausted:
                    return False
                self._changed.wait(deadline.next_wait_s())
            deadline.report(logger, "%s", self._describe_wait())

    def _lacks_online_member(self, deadline: Deadline) -> bool:
        """Return True if a member may be in service, although its news has not arrived yet."""
        members = self.outlet.ctx.relationships.optional_members(self.relationship)
        probes = {member: self.outlet.probe(member) for member in members if member not in self._online}
        for member, probe in probes.items():
            while not probe.wait(deadline.next_wait_s()):
                if deadline.exhausted:
                    return True
            if confirms(probe, member):
                return True
        return False

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _describe_wait(self) -> str:
        with self._lock:
            members = sorted(map(str, (*self._due, *self._deliveries)))
        return f"the latest value of {self.title} has yet to reach {some_of(members)}" if members else ""

    def close(self) -> None:
        with self._changed:
            self._is_closed = True  # the values that are on their way may still arrive
            self._pauses.clear()
            self._online.clear()
            self._due.clear()
            self._behind.clear()
            self._changed.notify_all()


class LatestValue(SenderDeclaration[ValueSender]):
    """Declare a value for all members of a relationship: ``policy = rml.LatestValue("worker", "adopt")``.

    Each value is a call of the members' task. At most one is on its way to each member, so a busy member
    skips values, and ends with the latest. Members that are idle together share one upload. A member that
    joins or returns gets the latest value, even if it has had it before. If its handler fails, that is
    logged, and it gets the next value.

    Args:
        relationship: the relationship whose members get the values.
        channel_name: their task. It needs ``concurrency=1``, or else an older value may follow a newer one.
    """

    def __init__(self, relationship: str, channel_name: str) -> None:
        super().__init__(relationship, _EXAMPLE)
        self.channel_name = to_standardized_name(channel_name)

    def _make_sender(self, outlet: Outlet, attribute: str) -> ValueSender:
        return ValueSender(outlet, attribute, self.relationship, self.channel_name)

    def publish(
        self, args: Args | None = None, payloads: Payloads | None = None, *, message: Message | None = None
    ) -> None:
        """Replace the value, without waiting for any member. The content is copied, so you may change it.

        Raises:
            CallerError: the content cannot be sent.
            HandlerError: the role has ended.
            RuntimeError: the role was not added to an actor.
        """
        self._sender.publish(message or Message(args or {}, payloads or {}))

    def flush(self, timeout_s: float | None = None) -> bool:
        """Wait until each online member has handled the latest value, and return True.

        Returns False after `timeout_s`, if a member's handler has failed on it, or if this role ends first.
        """
        return self._sender.flush(timeout_s)
