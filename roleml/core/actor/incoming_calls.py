"""Incoming calls: admitting requests for the services and tasks of an actor's roles, and running them."""

from __future__ import annotations

import itertools
import logging
import random
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple

from roleml.core.actor.callers import Callers, require_allowed
from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.error_translation import at_caller, log_failure, of_handler
from roleml.core.actor.failures import Failures
from roleml.core.actor.handler_stats import HandlerStats, RunningTasks
from roleml.core.actor.idempotency import TaskName
from roleml.core.actor.kept_payloads import NOT_KEPT, REFERENCE, KeptPayload, KeptVersions, PayloadVersion
from roleml.core.actor.status import RoleStatusManager
from roleml.core.actor.task_children import is_caused_by_stop
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.declarations import HandlerDeclaration, declarations_of
from roleml.core.role.exceptions import (
    CallerError,
    ChannelNotFoundError,
    HandlerError,
    RoleInteractionError,
)
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message, MessageHandler, as_message
from roleml.core.status import ExecutionTicket, Status, StatusControl, StatusError
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.envelope import NOT_STARTED, STOPPING, Address, Kind, with_remark
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.observers import owner_of
from roleml.messaging.server import AnswerMarks, Job, NotTakenError, Request
from roleml.shared.executors import Started
from roleml.shared.forks import REMEDY, warn_once_among_siblings
from roleml.shared.process_tree import ended_children
from roleml.shared.suggestions import did_you_mean

#: the request for the parameters of a channel
PARAMETERS = "parameters"

logger = logging.getLogger("roleml.managers.task")
message_logger = logging.getLogger("roleml.managers.service")


class _Served(NamedTuple):
    role: Role
    address: RoleInstanceID
    control: StatusControl
    #: None if everybody may call it
    callers: Callers | None
    #: for each task channel that was called
    running: dict[str, RunningTasks]


class IncomingCalls:
    """The incoming calls of an actor's roles."""

    def __init__(
        self,
        ctx: Context,
        mailbox: Mailbox,
        statuses: RoleStatusManager,
        stats: HandlerStats,
        checkpoints: Checkpoints,
        failures: Failures,
    ) -> None:
        self._failures = failures
        self._ctx = ctx
        self._mailbox = mailbox
        self._statuses = statuses
        self._stats = stats
        self._checkpoints = checkpoints
        self._roles: dict[str, _Served] = {}
        self._kept_payloads: dict[str, KeptPayload] = {}
        self._kept_versions: dict[str, KeptVersions] = {}
        # It has a generator of its own, since a virtual run may seed that of the system for its noise.
        self._process_mark = random.Random().randrange(2, 2**31)  # a 32-bit header
        self._role_marks = itertools.count(1)
        self._starting = True
        self._leaving = False
        #: True in a forked child, if the parent has started this actor
        self.is_copy = False
        mailbox.server.accept[Kind.SERVICE] = self._accept
        mailbox.server.accept[Kind.TASK] = self._accept_task
        mailbox.server.check_task = self._check_task
        mailbox.server.on_skipped = self._keep_payload_version

    @property
    def role_names(self) -> Collection[str]:
        """A live view of the names of the roles that are served."""
        return self._roles.keys()

    def add_role(self, name: str, role: Role, callers: Callers | None = None) -> None:
        """Serve a role: for everybody, or only for ``callers``, this actor and its managers."""
        address, cls = self._address(name), type(role)
        table = declarations_of(cls)
        limits = {
            channel: limit for channel, method in cls.tasks.items() if (limit := table.of(method).concurrency)
        }
        self._roles[name] = _Served(role, address, self._statuses.ctrl(name), callers, {})
        self._mailbox.server.limit_tasks(name, limits)
        self._mailbox.server.role_marks[name] = next(self._role_marks)
        self._mailbox.transport.bind(name, cls.services, cls.tasks)

    def mark_answers(self, name: str, *, restored: bool) -> None:
        """Let callers notice the restarts of a role, if it has tasks that may depend on earlier calls."""
        cls = type(self._roles[name].role)
        tasks = [
            (Kind.TASK, channel)
            for channel, method in cls.tasks.items()
            if not declarations_of(cls).of(method).self_contained
        ]
        if tasks:
            services = [(Kind.SERVICE, channel) for channel in cls.services]
            last_checkpoint = partial(self._checkpoints.last_number, name)
            self._mailbox.server.answer_marks[name] = AnswerMarks(
                channels=frozenset([*tasks, *services]),
                process=self._process_mark,
                restored_checkpoint=last_checkpoint() if restored else 0,
                last_checkpoint=last_checkpoint,
            )

    def started(self) -> None:
        """Note that all initial roles exist: from now on, a missing role is an error of the caller."""
        self._starting = False

    def leaving(self) -> None:
        """Accept no new work from other actors, because this actor is stopping.

        Where the broker keeps tasks, new ones are left to the next process of this actor. Other
        requests are still served while a handler here waits for another actor, which may need to call back.
        """
        self._leaving = True

    def remove_role(self, name: str, *, keep_tasks: bool) -> None:
        """Stop serving the role. With ``keep_tasks``, its tasks stay queued until the actor is back."""
        self._roles.pop(name, None)
        self._kept_payloads.pop(name, None)
        self._kept_versions.pop(name, None)
        self._mailbox.server.answer_marks.pop(name, None)
        self._mailbox.server.role_marks.pop(name, None)
        self._mailbox.server.limit_tasks(name, {})
        self._mailbox.transport.unbind(name, keep_tasks=keep_tasks)

    def drop_stored_tasks(self, name: str) -> None:
        """Drop the tasks that the broker keeps for the next role of a name. A hosted role keeps its own."""
        transport = self._mailbox.transport
        if transport.keeps_tasks and name not in self._roles:
            # A transport drops tasks only with an endpoint that has been open for some.
            transport.bind(name, (), ["none"])
            transport.open(name)
            transport.unbind(name)
            self._mailbox.cancel_tasks_of(name)  # those that have arrived, and are not refused yet

    def describe(self, request: Request) -> frozenset[str] | None:
        """Answer a request for the parameters of a service or task."""
        name, channel = request.target[1], request.content
        is_task = name in self._roles and channel in type(self._roles[name].role).tasks
        kind = "task" if is_task else "service"
        served, _ = self._find(name, channel, kind)
        return _declaration(served.role, channel, kind).parameters

    def keep_payload(self, request: Request) -> None:
        """Answer the request of a caller to keep one payload of its calls of a task."""
        channel, payload = request.content
        name = request.target[1]
        served, _ = self._find(name, channel, "task")
        caller = _as_caller(request.source)
        if served.callers is not None:
            require_allowed(self._ctx, served.callers, caller, served.address, channel)
        kept = self._kept_payloads.get(name)
        if kept is None or (kept.caller, kept.channel, kept.name) != (caller, channel, payload):
            self._kept_payloads[name] = KeptPayload(caller, channel, payload)

    def explain(self, request: Request) -> None:
        """Raise the error that explains why a request to this actor was unroutable."""
        try:
            kind, name, channel = request.content
        except (TypeError, ValueError) as e:
            raise CallerError(f"cannot explain {request.content!r}") from e
        self._find(name, channel, kind)
        raise _not_now(
            f"{self._address(name)}.{channel} has just become available: call again. If this error repeats, "
            "the broker refuses the role's queue, and 'roleml doctor' tells why"
        )

    def _accept_task(self, request: Request) -> Job:
        return self._unless_left_to_next_process(self._accept, request)

    def _check_task(self, task: Request) -> None:
        """Raise the error with which a task would be refused, apart from errors in its content."""

        def check(request: Request) -> None:
            served, _ = self._find_for_caller(request, "task")
            self._admit_request(served.control, request).stop()

        self._unless_left_to_next_process(check, task)

    def _keep_payload_version(self, cancelled: Request) -> None:
        """Keep the payload of a task that came too late, so that the next task needs only its changes."""
        with suppress(RoleInteractionError, TypeError):  # it would have been refused
            message = as_message(cancelled.content)
            if isinstance(message.payloads.get(REFERENCE), PayloadVersion):
                served, _ = self._find_for_caller(cancelled, "task")
                self._with_kept_payload(served, _as_caller(cancelled.source), cancelled.channel, message)

    def _unless_left_to_next_process[T](self, admit: Callable[[Request], T], task: Request) -> T:
        """Return ``admit(task)``. Raises ``NotTakenError`` if the next process should run the task."""
        if not self._mailbox.transport.keeps_tasks or task.source[0] == self._ctx.profile.name:
            return admit(task)
        if self._leaving:
            raise NotTakenError(self._stopping)
        try:
            return admit(task)
        except RoleInteractionError as e:
            if self._leaving:  # the request waited for a paused role
                raise NotTakenError(str(e)) from e
            raise

    @property
    def _stopping(self) -> str:
        return f"actor {self._ctx.profile.name} is stopping"

    def _accept(self, request: Request) -> Job:
        """Admit a request if its role is open and has the channel. Blocks while the role is paused."""
        name, channel = request.target[1], request.channel
        kind = "service" if request.kind is Kind.SERVICE else "task"
        served, handler = self._find_for_caller(request, kind)
        source, target = _as_caller(request.source), served.address
        message: Message = request.content
        try:
            if type(message) is not Message or not type(message[0]) is type(message[1]) is dict:  # rare
                message = as_message(message)
        except TypeError as e:
            if source.actor_name != target.actor_name:  # its sender is not written in Python
                logger.warning(
                    "cannot read a request of %s for %s.%s: %s", source.actor_name, target, channel, e
                )
            raise not_a_message_error(e, target, channel) from None
        if name in self._kept_payloads or REFERENCE in message.payloads:
            message = self._with_kept_payload(served, source, channel, message)
        if self.is_copy:
            warn_once_among_siblings(
                logger,
                f"a forked process calls {name}.{channel}, and reaches only its own copy of that role. "
                f"If the call changes the role or needs its latest state, {REMEDY}",
            )
        ticket = self._admit_request(served.control, request)
        if message_logger.isEnabledFor(logging.DEBUG):
            message_logger.debug(
                "serving %s for %s: %s.%s with args %s", kind, source, target, channel, message.args
            )
        running = self._running_tasks(served, request, handler) if request.kind is Kind.TASK else None
        save = self._checkpoints.path is not None and _declaration(served.role, channel, kind).checkpoint
        return partial(self._run, request, ticket, handler, source, message, running, save)

    def _address(self, name: str) -> RoleInstanceID:
        return RoleInstanceID(self._ctx.profile.name, name)

    def _running_tasks(self, served: _Served, task: Request, handler: MessageHandler) -> RunningTasks | None:
        """Return the record of the tasks on a task's channel, or None if a stored result will answer it.

        An idle actor has no such records, to save memory.
        """
        name, channel = task.target[1], task.channel
        if task.key and self._checkpoints.has_done(
            TaskName(_as_caller(task.source), name, channel, task.key)
        ):
            return None
        if channel in served.running:
            return served.running[channel]
        running = RunningTasks(
            self._ctx,
            f"{served.address}.{channel}",
            has_limit=self._mailbox.server.limit_of(task) is not None,
            is_users_code=not str(handler.__module__).startswith("roleml."),
        )
        return served.running.setdefault(channel, running)

    def _find_for_caller(self, request: Request, kind: str) -> tuple[_Served, MessageHandler]:
        """Return the role and the handler of a request, if its caller may use them now."""
        name, channel = request.target[1], request.channel
        if self._leaving and request.source[0] != self._ctx.profile.name and not self._mailbox.unanswered:
            raise with_remark(_not_now(f"{self._address(name)} is not open: {self._stopping}"), STOPPING)
        served, handler = self._find(name, channel, kind)
        if served.callers is not None:
            require_allowed(self._ctx, served.callers, _as_caller(request.source), served.address, channel)
        return served, handler

    def _with_kept_payload(
        self, served: _Served, caller: RoleInstanceID, channel: str, message: Message
    ) -> Message:
        """Return the whole message for a role, and keep the payload that the caller wants kept."""
        name = served.address.instance_name
        kept = self._kept_payloads.get(name)
        if isinstance(message.payloads.get(REFERENCE), PayloadVersion):
            versions = self._kept_versions.setdefault(name, KeptVersions())
            owner = caller if served.callers is None else None
            message = versions.restore(served.role, caller, owner, message) or message
        elif kept is not None and (kept.caller == caller or served.callers is not None):
            if REFERENCE in message.payloads:
                message = kept.restore(message) or message
            else:
                kept.observe(channel, message)
        if REFERENCE in message.payloads:
            raise _not_now(NOT_KEPT)
        return message

    def _find(self, name: str, channel: str, kind: str) -> tuple[_Served, MessageHandler]:
        """Return the role of that name, and the handler of the channel."""
        served = self._roles.get(name)
        if served is None:
            if control := self._statuses.ctrls.get(name):  # it failed to be added, or is about to end
                self._admit(control).stop()
            if self._starting:
                error = _not_now(
                    f"actor {self._ctx.profile.name} is starting, and hosts no role {name!r} yet"
                )
                raise with_remark(error, NOT_STARTED)
            if self._leaving:
                raise with_remark(_not_now(f"{self._stopping}, and no longer hosts role {name!r}"), STOPPING)
            raise CallerError(
                f"actor {self._ctx.profile.name} hosts no role named {name!r}"
                f"{did_you_mean(name, self._roles)}"
            )
        return served, find_handler(served.role, channel, kind)

    def _admit_request(self, control: StatusControl, request: Request) -> ExecutionTicket:
        """Work like `_admit`. A task that waits for a paused role does not block its channel's limit."""
        limit, task = self._mailbox.server.limit_of(request), request.cancellation
        if limit is None or task is None:
            return self._admit(control)
        with suppress(StatusError):
            return control.acquire_execution(timeout=0)
        with limit.lending_place(task):
            return self._admit(control)

    def _admit(self, control: StatusControl) -> ExecutionTicket:
        try:
            return control.acquire_execution()
        except StatusError as e:
            error = HandlerError(f"{self._address(control.name)} is not open: {e}")
            if self._leaving:
                raise with_remark(error, STOPPING) from e
            is_ending = control.status not in Status.DECLARED_COMPATIBLE
            raise (error if is_ending else with_remark(error, NOT_STARTED)) from e

    def _run(
        self,
        request: Request,
        ticket: ExecutionTicket,
        handler: MessageHandler,
        source: RoleInstanceID,
        message: Message,
        running: RunningTasks | None,
        save: bool,
        started: Started,
    ) -> Any:
        with ticket:
            is_kept = request.kind is Kind.TASK and self._mailbox.transport.keeps_tasks
            children = ended_children() if is_kept else None
            if running is not None:
                running.add(request)
            try:
                return run_handler(
                    self._stats, self._checkpoints, request, handler, source, message, started, save=save
                )
            except BaseException as error:
                if is_kept and isinstance(error, RoleInteractionError | KeyboardInterrupt):
                    self._withhold_failure_of_stop(request, error, children)
                if request.cancellation is not None and (
                    self._failures.counts_cancelled_tasks or not request.cancellation.cancelled
                ):
                    task = f"{'/'.join(request.target)}.{request.channel}"
                    self._failures.add_failed_task(request.id, task, str(source), error)
                raise
            finally:
                if running is not None:
                    running.remove(request)

    def _withhold_failure_of_stop(self, request: Request, error: BaseException, children: object) -> None:
        """Leave a failed task to the next process, if the signal that stops this actor may have caused that.

        `children` is the value of `ended_children` at the start of the task.
        """
        cancellation = current_cancellation.get()
        if cancellation is not None and cancellation.cancelled:
            return
        if not is_caused_by_stop(error, children, lambda: self._leaving):
            return
        if request.source[0] != self._ctx.profile.name:
            raise NotTakenError(f"the stop has also ended its child processes ({error})") from error
        # A local caller must get the error, so what it makes of that must not last.
        text = "the stop has also ended child processes, so %s sends no more answers and saves no state: %s"
        logger.warning(text, self._ctx.profile.name, error)
        self._mailbox.server.fall_silent()
        self._checkpoints.close()


def find_handler(role: Role, channel: str, kind: str) -> MessageHandler:
    """Return the handler of a `service` or a `task`. Raises ChannelNotFoundError."""
    channels = type(role).services if kind == "service" else type(role).tasks
    attribute_name = channels.get(channel)
    if attribute_name is None:
        raise missing_channel_error(type(role), role.id, channel, kind)
    handler: MessageHandler = getattr(role, attribute_name)
    return handler


def _declaration(role: Role, channel: str, kind: str) -> HandlerDeclaration:
    """Return the options of a `service` or a `task` that the role has."""
    cls = type(role)
    channels = cls.services if kind == "service" else cls.tasks
    return declarations_of(cls).of(channels[channel])


def run_handler(
    stats: HandlerStats,
    checkpoints: Checkpoints,
    request: Request,
    handler: MessageHandler,
    source: RoleInstanceID,
    message: Message,
    started: Started,
    *,
    save: bool,
) -> Any:
    """Run the handler of an admitted request, and count it. Raises its error as the caller gets it.

    With `save`, a checkpoint follows the handler.
    """
    name, channel, key = request.target[1], request.channel, request.key
    is_local_service = request.kind is Kind.SERVICE and request.source[0] == request.target[0]
    with stats.handling(name, channel, handler, message, is_in_callers_thread=is_local_service) as began_s:
        cancellation = current_cancellation.get()
        try:
            if cancellation is not None and cancellation.cancelled:  # while it was queued
                check_cancelled()
            started()
            if save or key:
                is_task = request.kind is Kind.TASK
                task = TaskName(source, name, channel, key or request.id) if is_task else None
                work = partial(_unless_cancelled, handler, source, message)
                value = checkpoints.serve(name, work, save=save, task=task, task_id=request.id)
            else:
                value = handler(source, *message)
                if checkpoints.path is not None:
                    checkpoints.note_unsaved_call(name, channel)
            stats.done(name, channel, began_s)
            return value  # noqa: TRY300  # only errors of the handler itself are caught here
        except (Exception, SystemExit) as e:  # a handler that exits ends neither its actor nor its caller
            raise record_failure(stats, RoleInstanceID(*request.target), channel, e) from e


def record_failure(
    stats: HandlerStats, target: RoleInstanceID, channel: str, error: BaseException
) -> Exception:
    """Count and log a handler's error, unless its task was cancelled. Return the error for the caller."""
    where = f"{target}.{channel}"
    cancellation = current_cancellation.get()
    if cancellation is not None and cancellation.cancelled:
        logger.info("%s has ended: %s", where, cancellation)
    else:
        stats.failed(target.instance_name, where, error)
        logger.debug("%s failed; the caller gets the error", where, exc_info=error)
        log_failure(error, where)
    return of_handler(error, where)


@lru_cache(4096)
def _as_caller(source: Address) -> RoleInstanceID:
    """Return the source of a request as handlers see it."""
    return RoleInstanceID(owner_of(source[0]), source[1])


def _unless_cancelled(handler: MessageHandler, source: RoleInstanceID, message: Message) -> Any:
    check_cancelled()  # it may have been cancelled while it waited for a lock of its role
    return handler(source, *message)


def _not_now(text: str) -> HandlerError:
    """Make an error for a role that may be available later. Its cause tells callers to retry."""
    error = HandlerError(text)
    error.__cause__ = StatusError(text)
    return error


def not_a_message_error(error: TypeError, target: RoleInstanceID, channel: str) -> Exception:
    """Return the error for a call whose content is not a message."""
    return at_caller(CallerError(f"{target}.{channel}: {error}"))


def missing_channel_error(cls: type[Role], target: RoleInstanceID, channel: str, kind: str) -> Exception:
    """Return the error for a call of a `service` or a `task` that the target's class does not have."""
    channels = {"service": cls.services, "task": cls.tasks}
    other, verb = ("task", "call_task") if kind == "service" else ("service", "call")
    if channel in channels[other]:
        return ChannelNotFoundError(f"{target}.{channel} is a {other}, not a {kind}: use {verb}")
    return ChannelNotFoundError(
        f"{target} has no {kind} named {channel!r}{did_you_mean(channel, channels[kind])}"
    )
