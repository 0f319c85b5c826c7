"""The sender of a ``LatestValue(..., changes=True)``.

A member gets the patches since its version. If it refuses them, it gets the whole value in the same format.
If it refuses that too, as one without NumPy does, its process gets ordinary messages from then on.
"""

from __future__ import annotations

import logging
import threading
import uuid
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.kept_payloads import NOT_KEPT, REFERENCE
from roleml.core.actor.senders.outlet import is_from_successor
from roleml.core.actor.senders.roster import Roster
from roleml.core.actor.senders.value_sender import Delivery, ValueSender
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


class _Holding(NamedTuple):
    """The version that one process of a member is known to have."""

    process: str
    base: int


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
        self._holdings: dict[RoleInstanceID, _Holding] = {}
        #: the members for which a value is being uploaded, even if its delivery has been cancelled
        self._uploading: set[RoleInstanceID] = set()

    def publish(self, message: Message) -> None:
        body = self.outlet.encode(message, self.title)
        if body.pickled:
            text = (
                f"{self.title} cannot send the changes of a pickle, which {', '.join(body.pickles)} needs; "
                "publish plain data such as a state_dict, or leave out changes=True"
            )
            raise at_caller(CallerError(text))
        try:
            with self._history_lock:
                with self._lock:
                    self._require_open()
                    oldest_base = self._oldest_base()
                try:
                    self._history.add(body, oldest_base)
                finally:  # the history has the new version even after Ctrl-C
                    with self._lock:
                        self._record_version(self._history.version, body.nbytes)
        finally:
            self._send_one()

    def write_value(self, file: BinaryIO) -> None:
        from roleml.messaging.codec.versions import whole_body

        with self._history_lock:
            entries, _ = self._history.entries(_NOTHING)
            file.writelines(whole_body(self._history.header, entries).parts())

    def _oldest_base(self) -> int:
        """Return the oldest version that a member has, or is about to get."""
        held = [holding.base for holding in self._holdings.values() if holding.base > _NOTHING]
        coming = [delivery.version for delivery in self._deliveries.values()]
        return min(held + coming, default=self._version)

    # deliveries

    def _ready_members(self) -> list[RoleInstanceID]:
        """Leave out those with an unfinished upload, whose older value could arrive after the newer one."""
        return [member for member in self._due if member not in self._uploading]

    def _send(self, _: Message | None, deliveries: dict[RoleInstanceID, Delivery]) -> None:
        groups: dict[int, dict[RoleInstanceID, Delivery]] = {}
        with self._history_lock:
            with self._lock:
                self._uploading.update(deliveries)
                for member, delivery in deliveries.items():
                    delivery.version, delivery.is_large = self._version, self._is_large  # may be newer now
                    holding = self._holdings.get(member)
                    # The roster does not know the process of a simulated member that was dormant.
                    if holding is not None and delivery.process in (holding.process, ""):
                        delivery.base = holding.base
                    groups.setdefault(delivery.base, {})[member] = delivery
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

    def _upload(
        self, deliveries: dict[RoleInstanceID, Delivery], version: ValueVersion, buffers: list[Buffer]
    ) -> None:
        is_ordinary = any(delivery.base == _ORDINARY for delivery in deliveries.values())
        try:
            with waiting(), self.outlet.ctx.activate():
                tasks = self._post(list(deliveries), version, is_ordinary=is_ordinary)
            self._follow(deliveries, tasks)
        finally:
            for buffer in buffers:
                buffer.readers.pop()
            with self._changed:
                self._uploading.difference_update(deliveries)
                self._changed.notify_all()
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

    def _handle_ended_task(self, member: RoleInstanceID, delivery: Delivery, task: Pending) -> None:
        base = _base_after(delivery, task)
        with self._lock:
            if self._deliveries.get(member) is not delivery:
                return
            if base is not None:
                self._holdings[member] = _Holding(task.process or delivery.process, base)
        if base == _ORDINARY:
            with self.outlet.ctx.activate():
                text = "%s gets whole values of %s, since it cannot read changes: %s"
                logger.warning(text, member, self.title, task.error)
        if base in (_NOTHING, _ORDINARY):
            self._repeat({member: delivery})
        else:
            super()._handle_ended_task(member, delivery, task)

    def drop(self, member: RoleInstanceID) -> None:
        self._holdings.pop(member, None)
        super().drop(member)

    # the end of the role

    def finish_uploads(self, deadline: Deadline) -> bool:
        with self._lock:
            last = self._version

        def is_unsent() -> bool:
            if self._due and self._version == last:
                return True
            return any(
                delivery.task is None and delivery.version <= last and member in self._online
                for member, delivery in self._deliveries.items()
            )

        while True:
            with self._changed:
                if not is_unsent():
                    return True
                if deadline.exhausted:
                    return False
                self._changed.wait(min(CHECK_S, deadline.next_wait_s()))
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
