"""The sender of a ``LatestValue(..., changes=True)``.

A member gets the patches since its version. If it refuses them, it gets the whole value in the same format.
If it refuses that too, as one without NumPy does, its process gets ordinary messages from then on.
"""

from __future__ import annotations

import logging
import threading
import uuid
from functools import partial
from typing import TYPE_CHECKING, BinaryIO

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.kept_payloads import NOT_KEPT, REFERENCE
from roleml.core.actor.senders.member import LACKING, Delivery
from roleml.core.actor.senders.outlet import is_from_successor
from roleml.core.actor.senders.roster import Roster
from roleml.core.actor.senders.value_sender import LARGE_BYTES, ValueSender
from roleml.core.actor.value_version import ValueVersion
from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import QUEUED
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.requests import Pending
from roleml.shared.deadline import CHECK_S, Deadline
from roleml.shared.executors import waiting

if TYPE_CHECKING:
    from roleml.messaging.codec.versions import Buffer

logger = logging.getLogger("roleml.managers.task")

#: The bases of a member that has no version, and of one that needs ordinary messages.
_NOTHING, _ORDINARY = 0, -1
#: The errors of a member that does not know the format, and of one without NumPy.
_CANNOT_DECODE = (DecodeError.__name__, ModuleNotFoundError.__name__)


class ChangeSender(ValueSender):
    """A `ValueSender` that sends only changes, and uploads in the background, to each group separately."""

    def __init__(self, roster: Roster, attribute: str, channel: str) -> None:
        from roleml.messaging.codec.versions import History  # it needs NumPy

        super().__init__(roster, attribute, channel)
        self._attribute = attribute
        self._series = uuid.uuid4().hex
        self._history = History()
        #: guards the history, and is taken before the roster's lock
        self._history_lock = threading.Lock()
        #: the members for which a value is being uploaded, even if its delivery has been cancelled
        self._uploading: set[RoleInstanceID] = set()

    def _replace_value(self, message: Message) -> None:
        body = self.outlet.encode(message, self.title)
        if body.pickled:
            text = (
                f"{self.title} cannot send the changes of a pickle, which {', '.join(body.pickles)} needs; "
                "publish plain data such as a state_dict, or leave out changes=True"
            )
            raise at_caller(CallerError(text))
        with self._history_lock:
            with self._lock:
                self._require_open()
                oldest_base = self._oldest_base()
            try:
                self._history.add(body, oldest_base)
            finally:  # the history has the new version even after Ctrl-C
                with self._lock:
                    self.recipients.record_version(self._history.version, is_large=body.nbytes > LARGE_BYTES)

    def write_value(self, file: BinaryIO) -> None:
        from roleml.messaging.codec.versions import whole_body

        with self._history_lock:
            entries, _ = self._history.entries(_NOTHING)
            file.writelines(whole_body(self._history.header, entries).parts())

    def _oldest_base(self) -> int:
        """Return the oldest version that a member has, or is about to get."""
        bases = (member.copies[self.title].base for member in self._roster.members.values())
        held = [base for base in bases if base > _NOTHING]
        coming = [delivery.version for delivery in self.recipients.deliveries()]
        return min(held + coming, default=self.recipients.version)

    # deliveries

    def _ready_members(self) -> list[RoleInstanceID]:
        """Leave out those with an unfinished upload, whose older value could arrive after the newer one."""
        return [member for member in self.recipients.due if member not in self._uploading]

    def _send(self, _: Message | None, deliveries: list[Delivery]) -> None:
        groups: dict[int, list[Delivery]] = {}
        with self._history_lock:
            with self._lock:
                for delivery in deliveries:
                    self._uploading.add(delivery.member)
                    delivery.version = self.recipients.version  # it may be newer now
                    delivery.is_large = self.recipients.is_large
                    groups.setdefault(delivery.base, []).append(delivery)
            for base, group in groups.items():
                self._in_background(partial(self._upload, group, *self._lend_version(base)))

    def _lend_version(self, base: int) -> tuple[ValueVersion, list[Buffer]]:
        """Return the latest version for members with a base, and the buffers that its upload must release."""
        history, base = self._history, max(base, _NOTHING)
        entries, buffers = history.entries(base)
        for buffer in buffers:
            buffer.readers.append(None)
        version = ValueVersion(
            self._attribute, self._series, history.version, base, history.header, entries, history.crc
        )
        return version, buffers

    def _upload(self, deliveries: list[Delivery], version: ValueVersion, buffers: list[Buffer]) -> None:
        is_ordinary = any(delivery.base == _ORDINARY for delivery in deliveries)
        members = [delivery.member for delivery in deliveries]
        try:
            with waiting(), self.outlet.ctx.activate():
                tasks = self._post(members, version, is_ordinary=is_ordinary)
            self._follow(deliveries, tasks)
        finally:
            for buffer in buffers:
                buffer.readers.pop()
            with self._lock:
                self._uploading.difference_update(members)
                self._roster.changed.notify_all()
            self.continue_in_background()

    def _post(
        self, members: list[RoleInstanceID], version: ValueVersion, *, is_ordinary: bool
    ) -> list[Pending]:
        from roleml.messaging.codec.versions import whole_body

        message = Message({}, {REFERENCE: version})
        if is_ordinary:
            try:
                message = Codec().decode(whole_body(version.header, version.entries))
            except DecodeError as error:
                return [self.outlet.failed_task(member, self._channel, error) for member in members]
        return self.outlet.post(members, self._channel, message, needs_sender=True)

    def _handle_ended_task(self, delivery: Delivery, task: Pending) -> None:
        base = _base_after(delivery, task)
        with self._lock:
            if not delivery.is_open:
                return
            if base is not None:
                copy = self._roster.members[delivery.member].copies[self.title]
                copy.base, copy.process_of_base = base, task.process or delivery.process
        if base == _ORDINARY:
            with self.outlet.ctx.activate():
                text = "%s gets whole values of %s, since it cannot read changes: %s"
                logger.warning(text, delivery.member, self.title, task.error)
        if base in (_NOTHING, _ORDINARY):
            with self._lock:
                self.recipients.repeat(delivery)
        else:
            super()._handle_ended_task(delivery, task)

    # the end of the role

    def finish_uploads(self, deadline: Deadline) -> bool:
        recipients = self.recipients
        last = recipients.version

        def is_unsent() -> bool:
            if recipients.version == last and recipients.due.keys() & recipients.lacking:
                return True
            return any(each.task is None and each.version <= last for each in recipients.deliveries(LACKING))

        while True:
            with self._lock:
                if self._roster.is_closed or not is_unsent():
                    return True
                if deadline.exhausted:
                    return False
                self._roster.changed.wait(min(CHECK_S, deadline.next_wait_s()))
            deadline.report(logger, "stopping; waiting for the upload of %s", self.title)

    def reset_after_fork(self, *, is_copy: bool) -> None:
        super().reset_after_fork(is_copy=is_copy)
        self._history_lock = threading.Lock()


def _base_after(delivery: Delivery, task: Pending) -> int | None:
    """Return the base of a member's next value, or None if its ended task tells nothing about that."""
    if delivery.base == _ORDINARY:
        return None
    has_started = task.accepted and task.remark != QUEUED
    # a successor may refuse a task that its predecessor has started
    if task.error is None or (has_started and not is_from_successor(task, delivery.process)):
        return delivery.version
    if NOT_KEPT in str(task.error):
        return _ORDINARY if delivery.base == _NOTHING else _NOTHING
    return _ORDINARY if getattr(task.error, "remote_type", None) in _CANNOT_DECODE else None
