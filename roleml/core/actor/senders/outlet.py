"""The connection between a sender and its actor."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from roleml.core.actor.calls import Calls
from roleml.core.actor.error_translation import at_caller, is_unreachable
from roleml.core.actor.starting import Starting
from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import CallerError, TaskResultTimeoutError
from roleml.core.role.types import Message, as_message
from roleml.messaging.codec import Body
from roleml.messaging.envelope import NOT_STARTED, STOPPING, Kind, addressee_mark, remark_of
from roleml.messaging.exceptions import CodecError, InvocationFailedError, MsgConnectionError
from roleml.messaging.mailbox import Mailbox, roles_in_service
from roleml.messaging.requests import Pending
from roleml.messaging.transport import Absence
from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool


class Outcome(Enum):
    """The ways in which a task of a sender ends."""

    ANSWERED = auto()
    """With a value, or with an error that another attempt would repeat."""
    DECLINED = auto()
    """Its member was not in service, or has stopped cleanly."""
    LOST = auto()
    """With a crash of its member, or at the broker."""
    ABANDONED = auto()
    """With the stop of the sender's own role."""


class Identity(NamedTuple):
    """The process of a member, and the mark of its role object. A member need not tell them."""

    process: str
    role_mark: int


class TaskFailure:
    """The error of a failed task. If nobody reads it, it is reported like that of any task."""

    def __init__(self, task: Pending, calls: Calls) -> None:
        assert task.error is not None
        self.error = at_caller(task.error) if isinstance(task.error, Exception) else task.error
        self._task = task
        self._unread = calls.failures.unread
        self._invocation = calls.invocation(task)  # it reports the failure when it is collected

    def mark_as_read(self) -> None:
        self._unread.pop(self._task, None)


class Outlet:
    """The services of an actor for the senders of its role `name`."""

    def __init__(self, mailbox: Mailbox, starting: Starting, calls: Calls, name: str) -> None:
        self.source = calls.address(name)
        self.ctx = calls.ctx
        self.failures = calls.failures
        self._mailbox = mailbox
        self._starting = starting
        self._calls = calls

    @property
    def is_held(self) -> bool:
        """True while the role's calls wait for ``wait_for_members_s``."""
        return self.source.instance_name in self._starting.held

    def await_release(self) -> None:
        """Wait while the role is held."""
        self._starting.wait(self.source.instance_name)

    def copy(self, message: Message, where: str) -> tuple[Message, int]:
        """Return a message that shares no memory with this one, and its size in bytes.

        Raises:
            CallerError: it cannot be sent.
        """
        return _convert(self._mailbox.copy_with_size, message, where)

    def encode(self, message: Message, where: str) -> Body:
        """Return the body of a message, which shares its memory. Raises like `copy`."""
        return _convert(self._mailbox.encode, message, where)

    def post(
        self,
        members: list[RoleInstanceID],
        channel: str,
        message: Message,
        addressee: Identity | None = None,
        *,
        needs_sender: bool = False,
    ) -> list[Pending]:
        """Call a task of each member, with one upload. The requests deliver all errors.

        A member in this actor gets a copy, since the message may be sent again. With an `addressee`, a
        restarted member declines the task. For `needs_sender`, see `Envelope`.
        """
        mark = addressee_mark(*addressee) if addressee is not None and addressee.process else 0
        me = self.source.actor_name
        post = partial(self._post, channel=channel, message=message, needs_sender=needs_sender)
        if all(member.actor_name != me for member in members):
            return post(members, mark)
        remote = [member for member in members if member.actor_name != me]
        tasks = dict(zip(remote, post(remote, mark), strict=True))
        return [tasks.get(member) or post([member], 0)[0] for member in members]

    def _post(
        self, members: list[RoleInstanceID], mark: int, *, channel: str, message: Message, needs_sender: bool
    ) -> list[Pending]:
        try:
            if members and members[0].actor_name == self.source.actor_name:
                message, _ = self._mailbox.copy_with_size(message)
            return self._mailbox.post(
                Kind.TASK, self.source, members, channel, message, addressee=mark, needs_sender=needs_sender
            )
        except Exception as error:  # noqa: BLE001  # the thread that sends has nobody to tell
            failed = [self.failed_task(member, channel, error) for member in members]
            for task in failed:
                task.forsaken = self._mailbox.is_released(self.source.instance_name)
            return failed

    def when_done(self, request: Pending, callback: Callable[[], None]) -> None:
        self._mailbox.when_done(request, callback)

    @property
    def is_killed(self) -> bool:
        return self._mailbox.is_killed

    def cancel(self, task: Pending) -> None:
        """Cancel a task, unless this actor was killed: a dead process tells its members nothing."""
        if not self._mailbox.is_killed:
            self._mailbox.cancel(task)

    def is_down(self, member: RoleInstanceID) -> bool:
        return self._mailbox.is_down(member.actor_name)

    def process_of(self, member: RoleInstanceID) -> str:
        """Return the id of the process that has last spoken for a member, or an empty string."""
        return self._mailbox.process_of(member.actor_name)

    def probe(self, member: RoleInstanceID) -> Pending:
        """Ask whether a member is in service. `confirms` and `identity_in` read the answer."""
        return self._mailbox.probe_role(member)

    def ask_identity(self, member: RoleInstanceID, take: Callable[[Identity | None], None]) -> None:
        """Probe a member, and pass its identity to `take`, or None unless it is in service."""
        probe = self.probe(member)
        self.when_done(probe, lambda: take(identity_in(probe) if confirms(probe, member) else None))

    def after(self, delay_s: float, step: Callable[[], None]) -> Callable[[], None]:
        """Let another thread take a step after a delay. Return a function that cancels it."""
        return shared_clock().after(delay_s, step)

    def soon(self, step: Callable[[], None]) -> None:
        """Let another thread take a step."""
        shared_pool().submit(step)

    def outcome_of(self, task: Pending, process: str = "") -> Outcome:
        """Classify a task that is done, and was meant for a `process`. This may wait for its member."""
        if is_from_successor(task, process):
            return self._outcome_at_ended_process(task, process)
        error = task.error
        if error is None or is_answer(task):
            return Outcome.ANSWERED
        if task.forsaken:
            return Outcome.ABANDONED
        remark = remark_of(error)
        if remark in (NOT_STARTED, STOPPING, Absence.NO_ACTOR.value):
            return Outcome.DECLINED
        if isinstance(error, MsgConnectionError):
            has_left = not remark  # otherwise, the broker has returned the task
            is_clean_stop = has_left and not self._mailbox.has_crashed(task.target[0])
            return Outcome.DECLINED if is_clean_stop else Outcome.LOST
        if _is_failure_of_transport(error):
            return Outcome.LOST
        if self._is_in_service(RoleInstanceID(*task.target)):
            return Outcome.ANSWERED
        return Outcome.DECLINED  # its role was removed from an actor that still runs

    def _outcome_at_ended_process(self, task: Pending, process: str) -> Outcome:
        """Classify a task whose answer by a successor has overtaken the news of the restart."""
        actor = task.target[0]
        if self._mailbox.has_stopped(actor, process):
            return Outcome.DECLINED
        return Outcome.LOST if task.accepted or self._mailbox.has_crashed(actor) else Outcome.DECLINED

    def _is_in_service(self, member: RoleInstanceID) -> bool:
        probe = self.probe(member)
        probe.wait()
        return confirms(probe, member)

    def failure_of(self, task: Pending) -> TaskFailure:
        return TaskFailure(task, self._calls)

    def loss(self, member: RoleInstanceID, channel: str, text: str) -> TaskFailure:
        """Return a failure with a `HandlerError` whose `lost` is True."""
        return self.failure_of(self.failed_task(member, channel, MsgConnectionError(text)))

    def failed_task(self, member: RoleInstanceID, channel: str, error: BaseException) -> Pending:
        """Return a task that was never sent, and has failed with this error."""
        task = Pending("", Kind.TASK, self.source, member, channel)
        task.fail(error)
        return task


def _convert[T](convert: Callable[[Message], T], message: Message, where: str) -> T:
    """Return ``convert(message)``. Raises CallerError if the message cannot be sent."""
    try:
        message = as_message(message)
    except TypeError as error:
        raise at_caller(CallerError(f"{where}: {error}")) from None
    try:
        return convert(message)
    except CodecError as error:
        raise at_caller(CallerError(str(error))) from error


def is_answer(task: Pending) -> bool:
    """Return True if a task has ended with its handler's value or error."""
    if not task.done:
        return False
    error = task.error
    if error is None:
        return True
    is_lost = isinstance(error, MsgConnectionError) or _is_failure_of_transport(error)
    return task.accepted and not (is_lost or task.forsaken or remark_of(error) in (NOT_STARTED, STOPPING))


def is_from_successor(task: Pending, process: str) -> bool:
    """Return True if a task was meant for a process, and another one has declined it, or even run it."""
    return process != "" and task.process not in ("", process)


def has_failed_in_call(task: Pending) -> bool:
    """Return True if a task's handler has failed since a call of its own was lost, or has timed out."""
    error = task.error
    if error is None:
        return False
    return is_unreachable(error) or getattr(error, "remote_type", None) == TaskResultTimeoutError.__name__


def identity_in(request: Pending) -> Identity:
    """Return who has answered a task or a probe."""
    return Identity(request.process, request.role_mark)


def _is_failure_of_transport(error: BaseException) -> bool:
    return isinstance(error, InvocationFailedError) and not error.remote_type


def confirms(probe: Pending, member: RoleInstanceID) -> bool:
    """Return True if the answer to `Outlet.probe` says that the member is in service."""
    return member.instance_name in roles_in_service(probe)
