"""Services and tasks: outgoing calls of an actor's roles, and incoming calls to them."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeVar

from roleml.core.actor.callers import Callers, require_allowed
from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.error_translation import at_caller, log_failure, of_handler
from roleml.core.actor.handler_stats import HandlerStats, PileUp
from roleml.core.actor.idempotency import TaskName
from roleml.core.actor.kept_payloads import NOT_KEPT, REFERENCE, KeptPayload, KeptVersions, PayloadVersion
from roleml.core.actor.starting import WAIT_KEY, Starting, is_member
from roleml.core.actor.status import RoleStatusManager
from roleml.core.actor.task_children import is_caused_by_stop
from roleml.core.context import Context, RoleInstanceID, as_instance
from roleml.core.role.base import Role
from roleml.core.role.channels import MARK, HandlerProperties
from roleml.core.role.exceptions import (
    CallerError,
    ChannelNotFoundError,
    HandlerError,
    RoleInteractionError,
    TaskResultTimeoutError,
)
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Message, MessageHandler, TaskInvocation, as_message
from roleml.core.status import ExecutionTicket, Status, StatusControl, StatusError
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.envelope import NOT_STARTED, RESTORED, Address, Kind, remark_of, with_remark
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.observers import owner_of
from roleml.messaging.requests import Pending
from roleml.messaging.server import Job, NotTakenError, Request
from roleml.messaging.transport import Absence
from roleml.shared.executors import Instant, Started
from roleml.shared.forks import REMEDY, warn_once_among_siblings
from roleml.shared.process_tree import ended_children
from roleml.shared.suggestions import did_you_mean

T = TypeVar("T")

#: the request for the parameters of a channel
PARAMETERS = "parameters"
_SEPARATE = "ask it through a ClientPool, or remove 'asks_only_pools' from the calling role"

logger = logging.getLogger("roleml.managers.task")
message_logger = logging.getLogger("roleml.managers.service")


class Invocation(TaskInvocation):
    """An accepted task call. See :class:`~roleml.core.role.types.TaskInvocation`.

    If it is garbage-collected before anybody has waited for the outcome, a failure is logged.
    """

    def __init__(self, pending: Pending, mailbox: Mailbox, ctx: Context) -> None:
        self._pending = pending
        self._mailbox = mailbox
        self._ctx = ctx
        self._asked = False

    def __del__(self) -> None:
        if not self._asked:
            self._mailbox.when_done(self._pending, partial(_log_failure, self._pending, self._ctx))

    def __repr__(self) -> str:
        return f"<task {self._pending}, {'done' if self._pending.done else 'running'}>"

    @property
    def has_arrived(self) -> bool:
        """False while the task may be on its way to its actor, even if it was cancelled."""
        return self._pending.accepted or (self._pending.done and not self._pending.forsaken)

    def complete_upload(self) -> None:
        """Let the payloads reach the callee even if the task is cancelled, since it needs them later."""
        self._mailbox.transport.complete_upload(self._pending.id)

    def result(self, timeout: float | None = None) -> Any:
        self._wait(timeout)
        try:
            return self._pending.value()
        except Exception as e:  # noqa: BLE001  # translated, whatever it is
            raise at_caller(e)  # noqa: B904  # it has its cause

    def exception(self, timeout: float | None = None) -> Exception | None:
        self._wait(timeout)
        try:
            self._pending.value()
        except Exception as e:  # noqa: BLE001  # translated, whatever it is
            return at_caller(e)
        return None

    def add_done_callback(self, func: Callable[[TaskInvocation], Any]) -> None:
        callback = Instant(func, self) if isinstance(func, Instant) else partial(self._notify, func)
        self._mailbox.when_done(self._pending, callback)

    def cancel(self) -> bool:
        self._asked = True  # after cancelling, the outcome does not matter
        return self._mailbox.cancel(self._pending)

    def _wait(self, timeout: float | None) -> None:
        self._asked = True  # even if the timeout passes first
        if not self._pending.wait(timeout):
            raise TaskResultTimeoutError(
                f"no result of {self._pending} within {timeout} s; "
                "it is still running, and result() can be called again"
            )

    def _notify(self, func: Callable[[TaskInvocation], Any]) -> None:
        with self._ctx.activate():
            try:
                func(self)
            except Exception:
                logger.exception("a callback for %s failed", self._pending)


def _log_failure(pending: Pending, ctx: Context) -> None:
    """Log the failure of a task whose caller has dropped the invocation."""
    error = pending.error
    if isinstance(error, Exception) and not pending.forsaken:
        with ctx.activate():
            logger.error("%s failed, but its result was never read", pending, exc_info=at_caller(error))


class _Served(NamedTuple):
    role: Role
    address: RoleInstanceID
    control: StatusControl
    #: None if everybody may call it
    callers: Callers | None
    #: for each task channel that was called, or None for one with a limit
    pile_ups: dict[str, PileUp | None]


class Calls:
    """The outgoing and incoming calls of an actor's roles."""

    def __init__(
        self,
        ctx: Context,
        mailbox: Mailbox,
        statuses: RoleStatusManager,
        stats: HandlerStats,
        checkpoints: Checkpoints,
        member_waits: Starting,
    ) -> None:
        self._member_waits = member_waits
        self._ctx = ctx
        self._mailbox = mailbox
        self._statuses = statuses
        self._stats = stats
        self._checkpoints = checkpoints
        self._roles: dict[str, _Served] = {}
        #: calling role and channel, as the role names them -> their standard forms
        self._origins: dict[tuple[str, str], tuple[RoleInstanceID, str]] = {}
        self._kept_payloads: dict[str, KeptPayload] = {}
        self._kept_versions: dict[str, KeptVersions] = {}
        # It has a generator of its own, since a virtual run may seed that of the system for its noise.
        self._process_mark = random.Random().randrange(RESTORED + 1, 2**31)  # a 32-bit header
        self._starting = True
        self._leaving = False
        #: True in a forked child, if the parent has started this actor
        self.is_copy = False
        mailbox.server.accept[Kind.SERVICE] = self._accept
        mailbox.server.accept[Kind.TASK] = self._accept_task
        mailbox.server.check_task = self._check_task
        mailbox.server.on_skipped = self._keep_payload_version

    @property
    def ctx(self) -> Context:
        return self._ctx

    def add_role(self, name: str, role: Role, callers: Callers | None = None) -> None:
        """Serve a role: for everybody, or only for ``callers``, this actor and its managers."""
        address, limits = self.address(name), _concurrency_limits(type(role))
        self._roles[name] = _Served(role, address, self._statuses.ctrl(name), callers, dict.fromkeys(limits))
        self._mailbox.server.limit_tasks(name, limits)
        self._mailbox.transport.bind(name, type(role).services, type(role).tasks)

    def mark_answers(self, name: str, *, restored: bool) -> None:
        """Let callers notice the restarts of a role, if it has tasks that may depend on earlier calls."""
        cls = type(self._roles[name].role)
        tasks = [
            (Kind.TASK, channel)
            for channel, method in cls.tasks.items()
            if not _is_self_contained(getattr(cls, method))
        ]
        if tasks:
            services = [(Kind.SERVICE, channel) for channel in cls.services]
            mark = RESTORED if restored else self._process_mark
            self._mailbox.server.process_marks[name] = dict.fromkeys([*tasks, *services], mark)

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
        self._mailbox.server.process_marks.pop(name, None)
        self._mailbox.server.limit_tasks(name, {})
        self._origins.clear()
        self._mailbox.transport.unbind(name, keep_tasks=keep_tasks)

    # calling

    def resolve(self, target: str | RoleInstanceID) -> RoleInstanceID:
        """Return the role instance that a target refers to (see :class:`~roleml.core.role.base.Role`).

        Raises:
            CallerError: the relationship has no members, and there is no local role of its name.
            TypeError: ``target`` is neither a name nor a role instance.
        """
        if not isinstance(target, str):
            return as_instance(target)
        members = self._ctx.relationships.get_relationship_view(target)
        if members:
            return min(members)
        if target in self._roles:
            return RoleInstanceID(self._ctx.profile.name, target)
        known = [*self._ctx.relationships.all_relationships(), *self._roles]
        hint = (
            "; to address one instance, use RoleInstanceID.of(...)"
            if "/" in target
            else did_you_mean(target, known)
        )
        raise at_caller(  # a handler that calls such a target must not blame its own caller
            CallerError(
                f"actor {self._ctx.profile.name} has no role {target!r}, and no relationship of that name "
                f"that lists any roles{hint}"
            )
        )

    def _prepare(
        self, kind: str, name: str, target: str | RoleInstanceID, channel_name: str, message: Message
    ) -> tuple[RoleInstanceID, RoleInstanceID, str, Message]:
        """Return the source, the target, the channel and the message of a call in their standard forms."""
        instance = target if isinstance(target, RoleInstanceID) else self.resolve(target)
        answering = self._ctx.group_trainers.get(instance[0], instance)
        if answering[0] != instance[0]:
            raise at_caller(CallerError(f"{instance} is not an actor in this simulation; {_SEPARATE}"))
        origin = self._origins.get((name, channel_name)) if type(channel_name) is str else None
        if origin is None:
            origin = self._origins[name, channel_name] = (
                self.address(name),
                to_standardized_name(channel_name),
            )
        source, channel = origin
        try:
            message = as_message(message)
        except TypeError as e:
            raise _not_a_message(e, instance, channel) from None
        if message_logger.isEnabledFor(logging.DEBUG):
            message_logger.debug("calling %s %s.%s with args %s", kind, instance, channel, message.args)
        if self._member_waits.held and instance[1] != "actor":  # a manager may have to deploy the members
            self._member_waits.wait(name)
        return source, instance, channel, message

    def call(self, name: str, target: str | RoleInstanceID, channel_name: str, message: Message) -> Any:
        """See :meth:`roleml.core.role.base.Role.call`."""
        source, instance, channel, message = self._prepare("service", name, target, channel_name, message)
        try:
            return self._mailbox.call(Kind.SERVICE, source, instance, channel, message)
        except Exception as e:  # noqa: BLE001  # translated, whatever it is
            raise self.translate(e, instance)  # noqa: B904  # it has its cause

    def call_task(
        self,
        name: str,
        target: str | RoleInstanceID,
        channel_name: str,
        message: Message,
        key: str = "",
        *,
        wait: bool = True,
        awaits_start: bool = False,
    ) -> Invocation:
        """See :meth:`roleml.core.role.base.Role.call_task`. With `awaits_start`, a member may start later."""
        source, instance, channel, message = self._prepare("task", name, target, channel_name, message)
        try:
            if wait and awaits_start:
                send = partial(self._mailbox.try_task, source, instance, channel, message, key)
                pending = self._member_waits.repeat_until_started(name, instance, send, self._is_early)
                if pending.refused:
                    pending.value()
            elif wait:
                pending = self._mailbox.submit(source, instance, channel, message, key)
            else:
                (pending,) = self._mailbox.post(Kind.TASK, source, [instance], channel, message, key)
        except Exception as e:  # noqa: BLE001  # translated, whatever it is
            raise self.translate(e, instance)  # noqa: B904  # it has its cause
        return self.invocation(pending)

    def _is_early(self, task: Pending) -> bool:
        """Return True if a task has failed, before its handler began, since its role had not started yet.

        On a broker that keeps no tasks, the role must be built already: programs catch the other errors.
        """
        if task.accepted or task.forsaken or not isinstance(task.error, Exception):
            return False
        if self._mailbox.transport.keeps_tasks and task.target[0] != self._mailbox.name:
            return task.refused and isinstance(at_caller(task.error), HandlerError)
        return remark_of(task.error) == NOT_STARTED

    def translate(self, error: Exception, target: RoleInstanceID) -> Exception:
        """Return the error of a call for its caller. If a member is not there, it says how to wait for it."""
        is_absent = remark_of(error) in (NOT_STARTED, Absence.NO_ACTOR.value)
        translated = at_caller(error)
        if is_absent and self._member_waits.timeout_s is None and is_member(self._ctx, target):
            advice = f"; if that member starts later, give {self._mailbox.name} the key {WAIT_KEY!r}"
            translated.args = (f"{str(translated).removesuffix(advice)}{advice}",)
        return translated

    def invocation(self, pending: Pending) -> Invocation:
        """Wrap an accepted task of this actor for its caller."""
        return Invocation(pending, self._mailbox, self._ctx)

    def parameters(
        self,
        name: str,
        targets: Iterable[str | RoleInstanceID],
        channel_name: str,
        timeout_s: float | None = None,
    ) -> list[frozenset[str] | Exception | None]:
        """Return the names that a channel of each target accepts in args and payloads; None if any.

        With this, a caller can use several versions of a role. If a target has no such channel, or cannot be
        reached within `timeout_s`, the list has the error instead.
        """
        me, channel = self.address(name), to_standardized_name(channel_name)
        instances = [self.resolve(target) for target in targets]
        found: list[frozenset[str] | Exception | None] = []
        began_s = time.monotonic()
        for pending in self._mailbox.post(Kind.CONTROL, me, instances, PARAMETERS, channel):
            left_s = None if timeout_s is None else max(0.0, began_s + timeout_s - time.monotonic())
            if not pending.wait(left_s):
                found.append(TimeoutError(f"{pending} did not answer within {timeout_s} s"))
                continue
            try:
                names = pending.value()
                found.append(None if names is None else frozenset(names))
            except Exception as e:  # noqa: BLE001  # translated, whatever it is
                found.append(at_caller(e))
        return found

    def address(self, name: str) -> RoleInstanceID:
        return RoleInstanceID(self._ctx.profile.name, name)

    # serving

    def describe(self, request: Request) -> frozenset[str] | None:
        """Answer a request for the parameters of a service or task."""
        name, channel = request.target[1], request.content
        is_task = name in self._roles and channel in type(self._roles[name].role).tasks
        _, handler = self._find(name, channel, "task" if is_task else "service")
        mark: HandlerProperties | None = getattr(handler, MARK, None)
        return None if mark is None else mark.parameters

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
            f"{self.address(name)}.{channel} has just become available: call again. If this error repeats, "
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

    def _unless_left_to_next_process(self, admit: Callable[[Request], T], task: Request) -> T:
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
        try:
            message = as_message(request.content)
        except TypeError as e:
            if source.actor_name != target.actor_name:  # its sender is not written in Python
                logger.warning(
                    "cannot read a request of %s for %s.%s: %s", source.actor_name, target, channel, e
                )
            raise _not_a_message(e, target, channel) from None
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
        pile_up = self._pile_up(served, channel) if request.kind is Kind.TASK else None
        return partial(self._run, request, ticket, handler, source, message, pile_up)

    def _pile_up(self, served: _Served, channel: str) -> PileUp | None:
        """Return the record of a channel's running tasks. An idle actor has none, to save memory."""
        if channel in served.pile_ups:
            return served.pile_ups[channel]
        return served.pile_ups.setdefault(channel, PileUp(self._ctx, f"{served.address}.{channel}"))

    def _find_for_caller(self, request: Request, kind: str) -> tuple[_Served, MessageHandler]:
        """Return the role and the handler of a request, if its caller may use them now."""
        name, channel = request.target[1], request.channel
        if self._leaving and request.source[0] != self._ctx.profile.name and not self._mailbox.unanswered:
            raise _not_now(f"{self.address(name)} is not open: {self._stopping}")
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
            message = versions.restore(served.role, owner, message) or message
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
                raise _not_now(f"{self._stopping}, and no longer hosts role {name!r}")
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
            error = HandlerError(f"{self.address(control.name)} is not open: {e}")
            is_ending = self._leaving or control.status not in Status.DECLARED_COMPATIBLE
            raise (error if is_ending else with_remark(error, NOT_STARTED)) from e

    def _run(
        self,
        request: Request,
        ticket: ExecutionTicket,
        handler: MessageHandler,
        source: RoleInstanceID,
        message: Message,
        pile_up: PileUp | None,
        started: Started,
    ) -> Any:
        with ticket:
            is_kept = request.kind is Kind.TASK and self._mailbox.transport.keeps_tasks
            children = ended_children() if is_kept else None
            if pile_up is not None:
                pile_up.add((request.source, request.id))
            try:
                return run_handler(self._stats, self._checkpoints, request, handler, source, message, started)
            except (RoleInteractionError, KeyboardInterrupt) as error:
                if is_kept:
                    self._withhold_failure_of_stop(request, error, children)
                raise
            finally:
                if pile_up is not None:
                    pile_up.remove((request.source, request.id))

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


def _concurrency_limits(cls: type[Role]) -> dict[str, int]:
    """Return the limits of a role's tasks, by channel. An override without a decorator inherits its limit."""
    limits = {}
    for channel, method in cls.tasks.items():
        marks = (getattr(vars(each).get(method), MARK, None) for each in cls.__mro__)
        declaration = next((mark for mark in marks if isinstance(mark, HandlerProperties)), None)
        if declaration is not None and declaration.concurrency is not None:
            limits[channel] = declaration.concurrency
    return limits


def _is_self_contained(handler: MessageHandler) -> bool:
    declaration: HandlerProperties | None = getattr(handler, MARK, None)
    return declaration is not None and declaration.self_contained


def find_handler(role: Role, channel: str, kind: str) -> MessageHandler:
    """Return the handler of a `service` or a `task`. Raises ChannelNotFoundError."""
    channels = type(role).services if kind == "service" else type(role).tasks
    attribute_name = channels.get(channel)
    if attribute_name is None:
        raise missing_channel_error(type(role), role.id, channel, kind)
    handler: MessageHandler = getattr(role, attribute_name)
    return handler


def run_handler(
    stats: HandlerStats,
    checkpoints: Checkpoints,
    request: Request,
    handler: MessageHandler,
    source: RoleInstanceID,
    message: Message,
    started: Started = lambda: None,
) -> Any:
    """Run the handler of an admitted request, and count it. Raises its error as the caller gets it."""
    name, channel, key = request.target[1], request.channel, request.key
    save = checkpoints.path is not None and getattr(handler, MARK).checkpoint
    with stats.handling(name, channel) as began_s:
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


def _not_a_message(error: TypeError, target: RoleInstanceID, channel: str) -> Exception:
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
