"""The sender of a `LatestValue`."""

from __future__ import annotations

import contextvars
import logging
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import BinaryIO

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.senders.base import Send, Sender
from roleml.core.actor.senders.outlet import Identity, Outcome, confirms, identity_in
from roleml.core.actor.senders.roster import FIRST_PAUSE_S, Roster
from roleml.core.context import RoleInstanceID
from roleml.core.executions import executions_here
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.requests import Pending
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.managers.task")

#: Jobs avoid a member that takes a larger value, and a newer value never restarts such a download.
LARGE_BYTES = 256 << 10
#: The longest `flush` that ``run()`` may begin during its role's stop, for a last value.
LAST_FLUSH_S = 2.0


@dataclass(eq=False)
class Delivery:
    """A value on its way to one member. The request is missing while it is being sent."""

    version: int
    is_large: bool
    #: the process that its member had at the start
    process: str
    task: Pending | None = None
    #: if its member has returned meanwhile: the version that was the latest then
    version_at_return: int = 0
    #: with ``changes=True``: the version on which it builds
    base: int = 0


class ValueSender(Sender):
    """The latest value of one `LatestValue`, and the members that lack it.

    Dicts serve as ordered sets, so that the same seed gives the same run.
    """

    def __init__(self, roster: Roster, attribute: str, channel: str) -> None:
        super().__init__(roster, attribute)
        self._channel = channel
        self._changed = threading.Condition(self._lock)
        self._latest: Message | None = None
        #: counts the published values
        self._version = 0
        self._is_large = False
        self._online: dict[RoleInstanceID, None] = {}
        #: those to lost members stay, since a member may only be cut off
        self._deliveries: dict[RoleInstanceID, Delivery] = {}
        #: the idle members that lack the latest value
        self._due: dict[RoleInstanceID, None] = {}
        #: for each member: the role object that has taken the latest value, if it has told its identity
        self._holders: dict[RoleInstanceID, Identity] = {}
        #: the online members that have failed to take the latest value
        self._failed: set[RoleInstanceID] = set()
        #: for each wait in `flush` outside of handlers: the seconds for which it may outlast `stop_waits`
        self._flushes_of_run: dict[Deadline, float] = {}
        self._expects_stop = self._is_stopping = self._is_closed = False

    def publish(self, message: Message) -> None:
        """See `LatestValue.publish`."""
        message, nbytes = self.outlet.copy(message, self.title)
        with self._lock:
            self._require_open()
            self._latest = message
            self._record_version(self._version + 1, nbytes)
        self._send_one()

    @property
    def has_value(self) -> bool:
        return self._version > 0

    def write_value(self, file: BinaryIO) -> None:
        """Write the latest value as the frame of a message. There must be one."""
        assert self._latest is not None
        file.writelines(self.outlet.encode(self._latest, self.title).parts())

    def _require_open(self) -> None:
        if self._is_closed:
            raise HandlerError(f"{self.title} cannot publish, since its role has ended")

    def _record_version(self, version: int, nbytes: int) -> None:
        """Let all members get a new value of this size."""
        self._version = version
        self._is_large = nbytes > LARGE_BYTES
        self._holders.clear()
        for member in self._online:
            self._mark_outdated(member)
        for member in [member for member in self._deliveries if member not in self._online]:
            self._cancel_if_replaced(member)

    def _mark_outdated(self, member: RoleInstanceID) -> None:
        """Let an online member get the latest value, after any delivery that is on its way."""
        self._failed.discard(member)
        if member not in self._deliveries:
            self._due[member] = None
            if self._is_large:
                self._roster.record_large_value(member, self, has_arrived=False)

    def _has_work(self) -> bool:
        return bool(self._due) or any(member in self._online for member in self._deliveries)

    # deliveries

    def _next_send(self) -> Send | None:
        deliveries = {
            member: Delivery(self._version, self._is_large, self._roster.identity(member).process)
            for member in self._ready_members()
        }
        if not deliveries:
            return None
        self._deliveries |= deliveries
        for member in deliveries:
            del self._due[member]
        return partial(contextvars.Context().run, self._send, self._latest, deliveries)

    def _ready_members(self) -> Iterable[RoleInstanceID]:
        """Return the due members that may get their value now."""
        return self._due

    def _send(self, message: Message | None, deliveries: dict[RoleInstanceID, Delivery]) -> None:
        assert message is not None
        try:
            with self.outlet.ctx.activate():
                tasks = self.outlet.post(list(deliveries), self._channel, message)
        except KeyboardInterrupt:
            self._repeat(deliveries)
            raise
        self._follow(deliveries, tasks)

    def _follow(self, deliveries: dict[RoleInstanceID, Delivery], tasks: list[Pending]) -> None:
        """Await the answers to deliveries that have been sent, and cancel those that are no longer wanted."""
        for (member, delivery), task in zip(deliveries.items(), tasks, strict=True):
            delivery.task = task
            if self._deliveries.get(member) is delivery:  # read after the change: a later `_cancel` sees it
                self._when_ended(task, partial(self._handle_ended_task, member, delivery, task))
                if delivery.is_large:
                    self._follow_download(member, delivery, task)
            else:
                self.outlet.cancel(task)

    def _follow_download(self, member: RoleInstanceID, delivery: Delivery, task: Pending) -> None:
        """Tell the roster once a large value has arrived, so that a job would no longer wait behind it."""
        again = partial(self._in_background, partial(self._follow_download, member, delivery, task))
        if task.add_settled_callback(again, unless_in=Pending.ACCEPTED) or task.done:
            return
        with self._lock:
            if self._deliveries.get(member) is delivery and member in self._online:
                self._roster.record_large_value(member, self, has_arrived=True)

    def _repeat(self, deliveries: dict[RoleInstanceID, Delivery]) -> None:
        """Give up deliveries that may not have left, so that their members are due again."""
        with self._lock:
            for member, delivery in deliveries.items():
                if self._deliveries.get(member) is delivery:
                    del self._deliveries[member]
                    if member in self._online:
                        self._mark_outdated(member)

    def _cancel(self, member: RoleInstanceID) -> None:
        task = self._deliveries.pop(member).task
        if task is not None:
            self._in_background(partial(self.outlet.cancel, task))

    def _cancel_if_replaced(self, member: RoleInstanceID) -> None:
        """Cancel the delivery to a lost member if there is a newer value, unless that wastes a download."""
        delivery = self._deliveries[member]
        if delivery.version < self._version and not delivery.is_large:
            self._cancel(member)

    def _handle_ended_task(self, member: RoleInstanceID, delivery: Delivery, task: Pending) -> None:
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
            if outcome not in (Outcome.DECLINED, Outcome.LOST):
                self._take_answer(member, delivery, task)
            elif delivery.version_at_return and member in self._online:  # the roster has later news
                self._mark_outdated(member)
            else:
                self._roster.pause(member)
            self._changed.notify_all()
        for pool in self._roster.pools:  # these jobs should not wait behind the next value
            pool.send_filled_slots()

    def _take_answer(self, member: RoleInstanceID, delivery: Delivery, task: Pending) -> None:
        is_latest = delivery.version == self._version
        if is_latest and task.error is None and task.role_mark:
            self._holders[member] = identity_in(task)
        if member not in self._online:
            return
        if not delivery.version_at_return:
            self._roster.complete_identity(member, identity_in(task))
        is_from_present_role = not delivery.version_at_return or self._is_present(member, identity_in(task))
        if is_from_present_role and delivery.version >= delivery.version_at_return:
            self._roster.record_value(member, self)
        if is_from_present_role and is_latest:
            if task.error is not None:
                self._failed.add(member)
            return
        if self._is_large:  # otherwise, a member that never catches up would never work
            for pool in self._roster.pools:
                pool.fill_slots()
        self._mark_outdated(member)

    def _is_present(self, member: RoleInstanceID, identity: Identity | None) -> bool:
        """Return True if an identity certainly belongs to the role object that a member has now."""
        return identity is not None and identity.role_mark != 0 and identity == self._roster.identity(member)

    def _report_failure(self, member: RoleInstanceID, error: BaseException) -> None:
        if isinstance(error, Exception):
            error = at_caller(error)
        self.outlet.failures.add(f"{member}.{self._channel}", f"a value of {self.title}", error)
        with self.outlet.ctx.activate():
            logger.error(
                "%s has not taken a value of %s, and gets the next one", member, self.title, exc_info=error
            )

    # members

    def admit(self, member: RoleInstanceID) -> None:
        if self._is_closed:
            return
        self._online[member] = None
        self._changed.notify_all()
        if not self._version or self._is_present(member, self._holders.get(member)):
            return
        delivery = self._deliveries.get(member)
        if delivery is not None:
            delivery.version_at_return = self._version
            has_restarted = delivery.process != self._roster.identity(member).process
            if has_restarted and delivery.version < self._version:
                self._cancel(member)
        self._roster.await_value(member, self)
        self._mark_outdated(member)

    def suspend(self, member: RoleInstanceID) -> None:
        self._online.pop(member, None)
        self._due.pop(member, None)
        self._failed.discard(member)
        self._changed.notify_all()

    def cut_off(self, member: RoleInstanceID) -> None:
        if member in self._deliveries:
            self._cancel_if_replaced(member)

    def drop(self, member: RoleInstanceID) -> None:
        self._holders.pop(member, None)
        if member in self._deliveries:
            self._cancel(member)

    # waiting for the members

    def flush(self, timeout_s: float | None) -> bool:
        """See `LatestValue.flush`."""
        deadline = Deadline(timeout_s)
        task, wake = current_cancellation.get(), self._wake
        if task is not None:
            task.when_cancelled(wake)
        if not executions_here():
            self._flushes_of_run[deadline] = LAST_FLUSH_S if self._expects_stop else 0.0
            if self._is_stopping:
                deadline.shorten(LAST_FLUSH_S)
        try:
            with waiting(self._describe_wait):
                return not self._version or self._await_members(deadline)
        finally:
            self._flushes_of_run.pop(deadline, None)
            if task is not None:
                task.remove_callback(wake)

    def _await_members(self, deadline: Deadline) -> bool:
        while self._await(lambda: not self._has_work(), deadline):
            probes = self._probe_unconfirmed_members()
            if not self._await(partial(_are_done, probes.values()), deadline):
                break
            in_service = [member for member, probe in probes.items() if confirms(probe, member)]
            with self._changed:
                if self._has_work():
                    continue
                if all(map(self._roster.is_confirmed, in_service)):
                    return not self._failed
                if deadline.exhausted:
                    break
                self._changed.wait(min(FIRST_PAUSE_S, deadline.next_wait_s()))
        return False

    def _await(self, condition: Callable[[], bool], deadline: Deadline) -> bool:
        """Wait for a condition, which gets the lock. Return False at the deadline, or when the role ends."""
        while True:
            with self._changed:
                check_cancelled()
                if self._is_closed or condition():
                    return not self._is_closed
                if deadline.exhausted:
                    return False
                self._changed.wait(deadline.next_wait_s())
            deadline.report(logger, "%s", self._describe_wait() or f"{self.title} is looking for its members")

    def _probe_unconfirmed_members(self) -> dict[RoleInstanceID, Pending]:
        """Ask the members that may be in service, although the roster does not know that yet."""
        members = self.outlet.ctx.relationships.optional_members(self.relationship)
        probes = {each: self.outlet.probe(each) for each in members if not self._roster.is_confirmed(each)}
        for probe in probes.values():
            self.outlet.when_done(probe, self._wake)
        return probes

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _describe_wait(self) -> str:
        with self._lock:
            members = sorted(map(str, (*self._due, *self._deliveries.keys() & self._online.keys())))
        return f"the latest value of {self.title} has yet to reach {some_of(members)}" if members else ""

    # the end of the role

    def expect_stop(self) -> None:
        self._expects_stop = True

    def stop_waits(self) -> None:
        self._is_stopping = True
        for deadline, rest_s in self._flushes_of_run.copy().items():
            deadline.shorten(rest_s)
        self._wake()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            tasks = [each.task for member, each in self._deliveries.items() if member not in self._online]
            self._online.clear()
            self._due.clear()
            self._changed.notify_all()
        for task in filter(None, tasks):  # the values for online members may still arrive
            self.outlet.cancel(task)

    def reset_after_fork(self, *, is_copy: bool) -> None:
        super().reset_after_fork(is_copy=is_copy)
        self._changed = threading.Condition(self._lock)


def _are_done(requests: Iterable[Pending]) -> bool:
    return all(request.done for request in requests)
