"""Outgoing calls: the services and tasks that an actor's roles call."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.failures import Failures, is_passed_on
from roleml.core.actor.incoming_calls import PARAMETERS, not_a_message_error
from roleml.core.actor.starting import WAIT_KEY, Starting, is_member
from roleml.core.context import Context, RoleInstanceID, as_instance
from roleml.core.role.exceptions import (
    CallerError,
    HandlerError,
    TaskResultTimeoutError,
)
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Message, TaskInvocation, as_message
from roleml.messaging.envelope import NOT_STARTED, Kind, remark_of
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.requests import Pending
from roleml.messaging.transport import Absence
from roleml.shared.executors import Instant
from roleml.shared.suggestions import did_you_mean

_SEPARATE = "ask it through a ClientPool, or remove 'asks_only_pools' from the calling role"

logger = logging.getLogger("roleml.managers.task")
message_logger = logging.getLogger("roleml.managers.service")


class Invocation(TaskInvocation):
    """An accepted task call. See :class:`~roleml.core.role.types.TaskInvocation`.

    If it is garbage-collected before anybody has read the outcome, a failure is logged.
    """

    def __init__(self, pending: Pending, mailbox: Mailbox, ctx: Context, failures: Failures) -> None:
        self._pending = pending
        self._mailbox = mailbox
        self._ctx = ctx
        self._failures = failures
        failures.unread[pending] = None

    def __del__(self) -> None:
        if self._pending in self._failures.unread:
            record = partial(_record_unread, self._pending, self._ctx, self._failures)
            self._mailbox.when_done(self._pending, record)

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
        is_cancelled = self._mailbox.cancel(self._pending)
        if not _has_failed_by_itself(self._pending):  # any other outcome no longer matters
            self._failures.unread.pop(self._pending, None)
        return is_cancelled

    def _wait(self, timeout: float | None) -> None:
        if not self._pending.wait(timeout, describe=self._mailbox.describe_task):
            raise TaskResultTimeoutError(
                f"no result of {self._pending} within {timeout} s; "
                f"{self._mailbox.describe_task(self._pending)}, and result() can be called again"
            )
        self._failures.unread.pop(self._pending, None)

    def _notify(self, func: Callable[[TaskInvocation], Any]) -> None:
        with self._ctx.activate():
            try:
                func(self)
            except BaseException as error:
                if is_passed_on(error):
                    logger.info("a callback for %s failed: %s", self._pending, error)
                    return
                self._failures.add(
                    f"a callback of {'/'.join(self._pending.source)}", str(self._pending), error
                )
                if not isinstance(error, Exception):
                    raise
                logger.exception("a callback for %s failed", self._pending)


def _has_failed_by_itself(task: Pending) -> bool:
    """Return True if a task has failed, and not since its caller gave up or its actor was lost."""
    return task.error is not None and not task.forsaken and not isinstance(task.error, MsgConnectionError)


def _record_unread(pending: Pending, ctx: Context, failures: Failures) -> None:
    """Record and log the failure of a task whose caller has dropped the invocation."""
    failures.drop_unread(pending)
    error = pending.error
    if isinstance(error, Exception) and not pending.forsaken:
        with ctx.activate():
            logger.error("%s failed, but its result was never read", pending, exc_info=at_caller(error))


class Calls:
    """The outgoing calls of an actor's roles. `local_roles` is a live view of the names of those roles."""

    def __init__(
        self,
        ctx: Context,
        mailbox: Mailbox,
        member_waits: Starting,
        local_roles: Collection[str],
        failures: Failures,
    ) -> None:
        self.failures = failures
        self._member_waits = member_waits
        self._ctx = ctx
        self._mailbox = mailbox
        self._local_roles = local_roles
        #: calling role and channel, as the role names them -> their standard forms
        self._origins: dict[tuple[str, str], tuple[RoleInstanceID, str]] = {}

    @property
    def ctx(self) -> Context:
        return self._ctx

    def clear_cache(self) -> None:
        """Forget the standard forms of names, so that removed roles use no memory."""
        self._origins.clear()

    def resolve(self, target: str | RoleInstanceID) -> RoleInstanceID:
        """Return the role instance that a target refers to (see :class:`~roleml.core.role.base.Role`).

        Raises:
            CallerError: the relationship has no members, and there is no local role of its name.
            TypeError: ``target`` is neither a name nor a role instance.
        """
        if not isinstance(target, str):
            return as_instance(target)
        members = self._ctx.relationships.optional_members(target)
        if members:
            return min(members)
        if target in self._local_roles:
            return RoleInstanceID(self._ctx.profile.name, target)
        known = {*self._ctx.relationships.all_relationships(), *self._local_roles} - {target}
        hint = (
            "; to address one instance, use RoleInstanceID.of(...)"
            if "/" in target
            else did_you_mean(target, sorted(known))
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
            if type(message) is not Message or not type(message[0]) is type(message[1]) is dict:  # rare
                message = as_message(message)
        except TypeError as e:
            raise not_a_message_error(e, instance, channel) from None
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
        return Invocation(pending, self._mailbox, self._ctx, self.failures)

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
