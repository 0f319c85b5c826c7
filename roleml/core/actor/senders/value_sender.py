"""The sender of a `LatestValue`."""

from __future__ import annotations

import contextvars
import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import BinaryIO

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.senders.base import Send, Sender
from roleml.core.actor.senders.member import FAILING, Delivery, Uptake
from roleml.core.actor.senders.outlet import Outcome, confirms
from roleml.core.actor.senders.recipients import Recipients
from roleml.core.actor.senders.roster import PAUSES_S, Roster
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


class ValueSender(Sender):
    """The latest value of one `LatestValue`. It carries out the decisions of its `recipients`."""

    def __init__(self, roster: Roster, attribute: str, channel: str) -> None:
        super().__init__(roster, attribute)
        self.recipients = Recipients(roster, self.title, self._cancel_in_background)
        #: returns the context within which `publish` replaces the value, before any member gets it
        self.replacing: Callable[[], AbstractContextManager[object]] = nullcontext
        self._channel = channel
        self._latest: Message | None = None
        #: for each wait in `flush` outside of handlers: the seconds for which it may outlast `stop_waits`
        self._flushes_of_run: dict[Deadline, float] = {}
        self._expects_stop = self._is_stopping = False

    def publish(self, message: Message) -> None:
        """See `LatestValue.publish`."""
        try:
            with self.replacing():
                self._replace_value(message)
        finally:
            self._send_one()

    def restore(self, message: Message) -> None:
        """Publish the value of an earlier process, without the context of `replacing`."""
        self._replace_value(message)
        self.continue_in_background()

    def _replace_value(self, message: Message) -> None:
        message, nbytes = self.outlet.copy(message, self.title)
        with self._lock:
            self._require_open()
            self._latest = message
            self.recipients.record_version(self.recipients.version + 1, is_large=nbytes > LARGE_BYTES)

    @property
    def has_value(self) -> bool:
        return self.recipients.version > 0

    def write_value(self, file: BinaryIO) -> None:
        """Write the latest value as the frame of a message. There must be one."""
        assert self._latest is not None
        file.writelines(self.outlet.encode(self._latest, self.title).parts())

    def _require_open(self) -> None:
        if self._roster.is_closed:
            raise HandlerError(f"{self.title} cannot publish, since its role has ended")

    def _has_work(self) -> bool:
        return bool(self.recipients.lacking)

    def repeated_offers(self) -> list[Pending]:
        with self._lock:
            return [each.task for each in self.recipients.deliveries(FAILING) if each.task is not None]

    # deliveries

    def _next_send(self) -> Send | None:
        members = [] if self._roster.is_closed else self._ready_members()
        if not members:
            return None
        deliveries = [self.recipients.begin_delivery(member) for member in members]
        return partial(contextvars.Context().run, self._send, self._latest, deliveries)

    def _ready_members(self) -> list[RoleInstanceID]:
        """Return the due members that may get their value now."""
        return list(self.recipients.due)

    def _send(self, message: Message | None, deliveries: list[Delivery]) -> None:
        assert message is not None
        try:
            with self.outlet.ctx.activate():
                tasks = self.outlet.post([each.member for each in deliveries], self._channel, message)
        except KeyboardInterrupt:
            with self._lock:
                for delivery in deliveries:
                    self.recipients.repeat(delivery)
            raise
        self._follow(deliveries, tasks)

    def _follow(self, deliveries: list[Delivery], tasks: list[Pending]) -> None:
        """Await the answers to deliveries that have been sent, and cancel those that are no longer wanted."""
        for delivery, task in zip(deliveries, tasks, strict=True):
            delivery.task = task
            if delivery.is_open:  # read after the change: whoever cancels it later sees the task
                self._when_ended(task, partial(self._handle_ended_task, delivery, task))
                if delivery.is_large:
                    self._follow_download(delivery, task)
            else:
                self.outlet.cancel(task)

    def _follow_download(self, delivery: Delivery, task: Pending) -> None:
        again = partial(self._in_background, partial(self._follow_download, delivery, task))
        if not (task.add_settled_callback(again, unless_in=Pending.ACCEPTED) or task.done):
            with self._lock:
                self.recipients.record_arrival(delivery)

    def _cancel_in_background(self, task: Pending) -> None:
        self._in_background(partial(self.outlet.cancel, task))

    def _handle_ended_task(self, delivery: Delivery, task: Pending) -> None:
        if not delivery.is_open:
            return
        member, outcome = delivery.member, self.outlet.outcome_of(task)
        if outcome is Outcome.ANSWERED and task.error is not None:
            error = at_caller(task.error) if isinstance(task.error, Exception) else task.error
            text = "%s has not taken a value of %s, and is offered the latest one again"
            with self.outlet.ctx.activate():
                logger.error(text, member, self.title, exc_info=error)
        elif outcome is Outcome.LOST and not self.outlet.is_down(member):
            with self.outlet.ctx.activate():
                logger.warning("%s will send its value to %s again: %s", self.title, member, task.error)
        with self._lock:
            if delivery.is_open:  # it may have been cancelled meanwhile
                if outcome in (Outcome.DECLINED, Outcome.LOST):
                    self.recipients.record_refusal(delivery)
                else:
                    self.recipients.record_answer(delivery, task)
        for pool in self._roster.pools:  # these jobs should not wait behind the next value
            pool.send_filled_slots()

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
                return not self.has_value or self._await_members(deadline)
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
            with self._lock:
                if self._has_work():
                    continue
                if all(map(self._roster.is_confirmed, in_service)):
                    return not self.recipients.members_in(FAILING)
                if deadline.exhausted:
                    break
                self._roster.changed.wait(min(PAUSES_S[0], deadline.next_wait_s()))
        return False

    def _await(self, condition: Callable[[], bool], deadline: Deadline) -> bool:
        """Wait for a condition, which gets the lock. Return False at the deadline, or when the role ends."""
        while True:
            with self._lock:
                check_cancelled()
                if self._roster.is_closed or condition():
                    return not self._roster.is_closed
                if deadline.exhausted:
                    return False
                self._roster.changed.wait(deadline.next_wait_s())
            deadline.report(logger, "%s", self._describe_wait() or f"{self.title} is looking for its members")

    def _probe_unconfirmed_members(self) -> dict[RoleInstanceID, Pending]:
        """Ask the members that may be in service, although the roster does not know that yet."""
        members = self.outlet.ctx.relationships.optional_members(self.relationship)
        probes = {each: self.outlet.probe(each) for each in members if not self._roster.is_confirmed(each)}
        for probe in probes.values():
            self.outlet.when_done(probe, self._wake)
        return probes

    def _wake(self) -> None:
        with self._lock:
            self._roster.changed.notify_all()

    def _describe_wait(self) -> str:
        with self._lock:
            members = sorted(map(str, self.recipients.lacking))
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
        with self._lock:
            unwanted = self.recipients.deliveries({Uptake.ABSENT, *FAILING})  # the others may still arrive
            self._roster.changed.notify_all()
        for task in filter(None, (delivery.task for delivery in unwanted)):
            self.outlet.cancel(task)


def _are_done(requests: Iterable[Pending]) -> bool:
    return all(request.done for request in requests)
