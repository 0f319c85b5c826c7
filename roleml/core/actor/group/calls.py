"""Group calls: one message, or one each, to many role instances at once.

A message that targets share is encoded and uploaded once. All requests are sent before the first reply is
awaited, and results are handled as they arrive.
"""

from __future__ import annotations

import contextvars
import logging
import queue
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from roleml.core.actor.calls import Calls
from roleml.core.actor.error_translation import at_caller
from roleml.core.context import RoleInstanceID, as_instance
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError, TaskCancelledError
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import ErrorHandlingStrategy, Message, TaskInvocation
from roleml.core.status import StatusError
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import InvocationCancelledError, MessagingError, MsgConnectionError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.requests import Pending
from roleml.shared.clock import shared_clock
from roleml.shared.deadline import Deadline
from roleml.shared.executors import Instant, waiting

logger = logging.getLogger("roleml.managers.group")

GroupMode = Literal["parallel", "sequential", "disabled"]
ShouldRetry = Callable[[RoleInstanceID, Exception], bool]

#: pauses before the retries of a call under ``RETRY``; after the last one the error is raised
RETRY_PAUSES_S = (0.1, 0.2, 0.4, 0.8, 1.6)
#: time limit for retries of a member that is away or starting; they repeat after the last of these pauses
AWAY_S = 600.0


@dataclass
class _Member:
    """One target of one group call."""

    target: RoleInstanceID
    message: Message
    key: str = ""
    attempts: int = 0
    deadline: Deadline | None = None


class GroupCalls:
    """The group calls of one actor.

    ``parallel`` calls all targets at once, ``sequential`` one after the other in group order, and
    ``disabled`` raises an error.
    """

    def __init__(self, calls: Calls, mailbox: Mailbox, mode: GroupMode = "parallel") -> None:
        self._calls = calls
        self._mailbox = mailbox
        self._mode = mode

    def call(
        self,
        name: str,
        group: Iterable[tuple[str, str]],
        channel_name: str,
        *,
        message_map: Mapping[RoleInstanceID, Message] | None = None,
        message: Message | None = None,
        messages: Iterable[Message] | None = None,
        on_result: Callable[[RoleInstanceID, Any], Any] | None = None,
        on_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
        should_retry: ShouldRetry | None = None,
    ) -> list[tuple[RoleInstanceID, Any]]:
        """See :meth:`roleml.core.role.base.Role.call_group`."""
        on_error = ErrorHandlingStrategy(on_error)
        members = self._members(group, message_map, message, messages)
        results: dict[RoleInstanceID, Any] = {}
        channel = to_standardized_name(channel_name)
        for member, pending in self._answers(name, Kind.SERVICE, channel, members, on_error, should_retry):
            value, error = self._outcome(pending)
            if error is not None and on_error is ErrorHandlingStrategy.IGNORE:
                logger.warning("%s is excluded from the results: %s", member.target, error)
                continue
            if error is not None and on_error is not ErrorHandlingStrategy.KEEP:
                raise error
            results[member.target] = value if error is None else error
            if on_result is not None:
                self._notify(name, channel, on_result, member.target, results[member.target])
        return [(member.target, results[member.target]) for member in members if member.target in results]

    def call_task(
        self,
        name: str,
        group: Iterable[tuple[str, str]],
        channel_name: str,
        *,
        message_map: Mapping[RoleInstanceID, Message] | None = None,
        message: Message | None = None,
        messages: Iterable[Message] | None = None,
        on_call_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
        on_result: Callable[[RoleInstanceID, TaskInvocation], Any] | None = None,
        key: str = "",
        wait: bool = True,
        should_retry: ShouldRetry | None = None,
    ) -> dict[RoleInstanceID, TaskInvocation]:
        """See :meth:`roleml.core.role.base.Role.call_task_group`."""
        on_call_error = ErrorHandlingStrategy(on_call_error)
        if on_call_error is ErrorHandlingStrategy.KEEP:
            raise ValueError("KEEP makes no sense for task calls: there is no result yet to keep an error in")
        if not wait and on_call_error is not ErrorHandlingStrategy.RAISE_FIRST:
            raise ValueError(
                "without `wait`, errors come through the invocations: leave out either it or `on_call_error`"
            )
        members = self._members(group, message_map, message, messages, key)
        channel = to_standardized_name(channel_name)
        invocations: dict[RoleInstanceID, TaskInvocation] = {}
        called = (
            self._answers(name, Kind.TASK, channel, members, on_call_error, should_retry)
            if wait
            else self._post(name, Kind.TASK, channel, members)
        )
        for member, pending in called:
            if wait and pending.refused:
                _, error = self._outcome(pending)
                if on_call_error is not ErrorHandlingStrategy.IGNORE and error is not None:
                    raise error
                logger.warning("%s did not accept %s: %s", member.target, channel, error)
                continue
            invocation = invocations[member.target] = self._calls.invocation(pending)
            if on_result is not None:
                invocation.add_done_callback(_result_callback(on_result, member.target))
        return {
            member.target: invocations[member.target] for member in members if member.target in invocations
        }

    def _notify(
        self,
        name: str,
        channel: str,
        on_result: Callable[[RoleInstanceID, Any], Any],
        target: RoleInstanceID,
        value: Any,
    ) -> None:
        with self._calls.ctx.activate():
            try:
                on_result(target, value)
            except Exception as error:
                callback = f"a callback of {self._calls.address(name)}"
                self._calls.failures.add(callback, f"{target}.{channel}", error)
                logger.exception("on_result failed for %s", target)

    def _members(
        self,
        group: Iterable[tuple[str, str]],
        message_map: Mapping[RoleInstanceID, Message] | None,
        message: Message | None,
        messages: Iterable[Message] | None,
        key: str = "",
    ) -> list[_Member]:
        if self._mode == "disabled":
            raise RuntimeError(
                "group calls are disabled on this actor; "
                "remove 'collective_implementor' from its configuration"
            )
        if isinstance(group, str):  # type: ignore[unreachable]  # a common mistake, worth a clear error
            raise TypeError(
                f"a group is a collection of role instances, not the name {group!r}; "
                f"use self.ctx.relationships.get_relationship_view({group!r})"
            )
        if isinstance(group, RoleInstanceID):
            raise TypeError(f"a group is a collection of role instances, not one of them: use [{group!r}]")
        if message is not None and messages is not None:
            raise ValueError("give either one message for the whole group or `messages` for each, not both")
        shared = message if message is not None else Message.empty()
        scattered = iter(messages) if messages is not None else None
        targets = Counter(map(as_instance, group))
        twice = [target for target, count in targets.items() if count > 1]
        if twice and scattered is not None:
            raise ValueError(
                f"{twice[0]} is in the group twice, and gets one message: call it by itself again"
            )
        members = []
        for target in targets:
            own = message_map.get(target) if message_map else None
            if own is None and scattered is not None:
                own = next(scattered, None)
                if own is None:
                    raise RuntimeError(
                        f"there are fewer messages than group members; none is left for {target}"
                    )
            members.append(_Member(target, own if own is not None else shared, key))
        return members

    def _answers(
        self,
        name: str,
        kind: Kind,
        channel: str,
        members: list[_Member],
        strategy: ErrorHandlingStrategy,
        should_retry: ShouldRetry | None,
    ) -> Iterator[tuple[_Member, Pending]]:
        """Yield each member with its request, once it is answered, or the task accepted or refused."""
        ready: queue.SimpleQueue[tuple[_Member, Pending]] = queue.SimpleQueue()
        batches = [[member] for member in members] if self._mode == "sequential" else [members]
        for batch in batches:
            self._ask(name, kind, channel, batch, ready)
            missing = len(batch)
            while missing:
                with waiting():
                    member, pending = ready.get()
                if isinstance(pending.error, InvocationCancelledError | TaskCancelledError):
                    raise at_caller(pending.error)  # the task that makes this group call was cancelled
                if strategy is ErrorHandlingStrategy.RETRY and self._worth_repeating(
                    member, pending, should_retry
                ):
                    self._post_later(name, kind, channel, member, ready)
                    continue
                missing -= 1
                yield member, pending

    def _ask(
        self, name: str, kind: Kind, channel: str, members: list[_Member], ready: queue.SimpleQueue[Any]
    ) -> None:
        """Send the request to each member, and put it into ``ready`` when it is settled."""
        for member, pending in self._post(name, kind, channel, members):
            _when_settled(pending, ready, member)

    def _post(
        self, name: str, kind: Kind, channel: str, members: list[_Member]
    ) -> list[tuple[_Member, Pending]]:
        posted: list[tuple[_Member, Pending]] = []
        by_message: dict[int, list[_Member]] = {}
        for member in members:
            by_message.setdefault(id(member.message), []).append(member)
        for sharing in by_message.values():
            targets, message, key = [member.target for member in sharing], sharing[0].message, sharing[0].key
            try:
                pendings = self._mailbox.post(kind, self._calls.address(name), targets, channel, message, key)
            except Exception as e:  # noqa: BLE001  # translated, whatever it is
                raise at_caller(e)  # noqa: B904  # it has its cause
            posted += zip(sharing, pendings, strict=True)
        return posted

    def _post_later(
        self, name: str, kind: Kind, channel: str, member: _Member, ready: queue.SimpleQueue[Any]
    ) -> None:
        pause_s = RETRY_PAUSES_S[min(member.attempts, len(RETRY_PAUSES_S) - 1)]
        member.attempts += 1

        def again() -> None:
            try:
                self._ask(name, kind, channel, [member], ready)
            except Exception as e:  # noqa: BLE001  # the group waits for it
                failed = Pending("", kind, self._calls.address(name), member.target, channel)
                failed.fail(e)
                ready.put((member, failed))

        context = contextvars.copy_context()  # keeps the request linked to the handler that waits for it
        shared_clock().after(pause_s, lambda: context.run(again))

    def _outcome(self, pending: Pending) -> tuple[Any, Exception | None]:
        try:
            return pending.value(), None
        except Exception as e:  # noqa: BLE001  # translated, whatever it is
            return None, self._calls.translate(e, RoleInstanceID(*pending.target))

    def _worth_repeating(self, member: _Member, pending: Pending, should_retry: ShouldRetry | None) -> bool:
        if pending.kind is Kind.TASK and (pending.accepted or not (pending.refused or _is_away(pending))):
            return False
        _, error = self._outcome(pending)
        if error is None or isinstance(error, CallerError | ChannelNotFoundError):
            return False
        if _is_away(pending):
            member.deadline = member.deadline or Deadline(AWAY_S)
            member.deadline.report(logger, "waiting for %s: %s", member.target, error)
            if member.deadline.exhausted:
                return False
        elif member.attempts >= len(RETRY_PAUSES_S):
            return False
        return should_retry is None or should_retry(member.target, error)


def _is_away(pending: Pending) -> bool:
    """Return True if the member's actor was not online, or had not started its roles yet."""
    error = pending.error
    if isinstance(error, MessagingError):
        return isinstance(error, MsgConnectionError) or error.remote_type == StatusError.__name__
    return error is not None and isinstance(error.__cause__, StatusError)  # a role of this actor


def _when_settled(pending: Pending, ready: queue.SimpleQueue[Any], member: _Member) -> None:
    """Put the pair into ``ready`` when the service is done, or when the task was accepted or refused."""
    if not pending.add_settled_callback(lambda: ready.put((member, pending))):
        ready.put((member, pending))


def _result_callback(
    on_result: Callable[[RoleInstanceID, TaskInvocation], Any], target: RoleInstanceID
) -> Callable[[TaskInvocation], Any]:
    return (Instant if isinstance(on_result, Instant) else partial)(on_result, target)
