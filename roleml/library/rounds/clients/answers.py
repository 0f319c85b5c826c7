"""Calls of one task at many clients, whose answers are processed one by one as they arrive."""

from __future__ import annotations

import math
import queue
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import cached_property, partial
from types import TracebackType
from typing import Any, NamedTuple

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.library.rounds.backend import BatchCall, Invocation, backend_of
from roleml.library.rounds.transfers.sent_models import SentModels
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.envelope import STOPPING, remark_of
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting, waiting_in_run
from roleml.shared.units import counted, some_of
from roleml.shared.waiting import poll_s

#: the pause before an unreachable client is called again
ASK_AGAIN_S = 1.0
#: A client that holds the GIL misses its heartbeats, and is lost like a dead one. This takes longer
#: than the first time. A client that is lost so late in its task has the second time to return. So has
#: any client of a pool that expects returns.
MAYBE_BUSY_S = 10.0
RETURN_S = 60.0


def messages_for(
    args: Mapping[RoleInstanceID, Mapping[str, Any]], payloads: Mapping[str, Any]
) -> dict[RoleInstanceID, Message]:
    """Return a message for each client. Clients with the same args get the same one, and share an upload."""
    different: list[Message] = []
    messages: dict[RoleInstanceID, Message] = {}
    for client, own in args.items():
        message = next((each for each in different if each.args == own), None)
        if message is None:
            different.append(message := Message(own, payloads))
        messages[client] = message
    return messages


class Answer(NamedTuple):
    """The outcome of one client's task."""

    client: RoleInstanceID
    #: the message that the client was called with
    message: Message
    value: Any
    error: Exception | None = None
    #: true if there is no value because the client's actor went offline, or could not be reached
    lost: bool = False
    #: the time from the call until the answer arrived
    seconds: float = 0.0

    def result(self) -> Any:
        """Return the value, or raise the error."""
        if self.error is not None:
            raise self.error
        return self.value


type _News = Invocation | BatchCall | MemberChange | None


class _Call(NamedTuple):
    task: Invocation
    message: Message
    since_s: float


def called_tasks(role: Role) -> set[str]:
    """Return the mutable set of the tasks that a role has called through `Answers`."""
    tasks: set[str] = vars(role).setdefault("_roleml_called_tasks", set())
    return tasks


def _is_same(first: Message, second: Message) -> bool:
    """Return True if two messages certainly have the same content. Arrays must be the same objects."""

    def is_same_value(one: Any, other: Any) -> bool:
        return one is other or (
            isinstance(one, str | int | float) and type(one) is type(other) and one == other
        )

    return all(
        part.keys() == others.keys() and all(is_same_value(part[name], others[name]) for name in part)
        for part, others in zip(first, second, strict=True)
    )


def _is_refused_by_stop(error: Exception | None) -> bool:
    """Return True if a stopping actor has refused a task. A broker that keeps tasks would have stored it."""
    return error is not None and remark_of(error) == STOPPING


class Answers:
    """Calls of a task at many clients. Yields the outcome of each client.

    The task of a lost client may still be running. Its answer is yielded, too, if it arrives before the end.
    With `waits`, a client that goes offline is not given up, but called again until it is back.

    This is a context manager. On exit, it cancels the calls without an answer. Use it in one thread only,
    except for `record` and `lose`.
    """

    def __init__(self, role: Role, channel: str, *, key: str = "", waits: bool = False) -> None:
        self._role = role
        self._channel = channel
        self._key = key
        self._waits = waits
        self._calls: dict[RoleInstanceID, _Call] = {}
        #: the messages of clients that went offline, and must be called again
        self._lost: dict[RoleInstanceID, Message] = {}
        #: lost clients that are still waited for, with the end of that time
        self._return_by_s: dict[RoleInstanceID, float] = {}
        #: the open calls of lost clients that are no longer waited for
        self._absent: dict[RoleInstanceID, _Call] = {}
        #: clients that have answered a shortened call, and have yet to get the whole message
        self._incomplete: set[RoleInstanceID] = set()
        self._arrived: queue.SimpleQueue[tuple[RoleInstanceID, _News, float]]
        self._arrived = queue.SimpleQueue()
        #: with `waits`, the time for which only offline clients have been missing
        self._stall: Deadline | None = None
        #: ends `_follow_cancellation`
        self._unfollow: Callable[[], None] | None = None
        self.awaits_returns = True
        """If False, `ClientPool.expect_returns` does not hold for these calls."""
        self.warns_of_dropped_work = True
        """If False, `ask` does not warn when it drops a message or an answer, as a round may intend."""

    def __enter__(self) -> Answers:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()

    @property
    def missing(self) -> dict[RoleInstanceID, float]:
        """The clients that have not answered yet, with the seconds since their calls."""
        now = time.monotonic()
        return {client: now - call.since_s for client, call in self._calls.items()}

    @property
    def pending(self) -> Collection[RoleInstanceID]:
        """A live view of the clients that have not answered yet. Unlike `missing`, it copies nothing."""
        return self._calls.keys()

    @property
    def absent(self) -> set[RoleInstanceID]:
        """The clients that were yielded as lost, and whose tasks may still be running."""
        return set(self._absent)

    def ask(self, messages: Mapping[RoleInstanceID, Message]) -> None:
        """Call the task of each client, without waiting. Clients with the same message share an upload.

        A client has one call at a time. An `absent` one does not get the new message: its first call is
        waited for again. The first answer of a `pending` one is dropped. For jobs, use `WorkerPool`.
        """
        if self.warns_of_dropped_work:
            self._warn_of_dropped_work(messages)
        if messages:
            called_tasks(self._role).add(self._channel)
        now = time.monotonic()
        back = {client: self._absent.pop(client) for client in messages if client in self._absent}
        self._calls |= back
        new = {client: message for client, message in messages.items() if client not in back}
        tasks = self._send(new)
        self._calls |= {client: _Call(task, new[client], now) for client, task in tasks.items()}

    def _warn_of_dropped_work(self, messages: Mapping[RoleInstanceID, Message]) -> None:
        advice = "for a queue of jobs, use rml.WorkerPool"
        for client, message in messages.items():
            if client in self._calls:
                warn_once(
                    self._role.logger,
                    f"a client was asked for {self._channel!r} again before it had answered, so its first "
                    f"answer is dropped; ask only clients that are not in `pending`, or {advice}",
                )
            elif client in self._absent and not _is_same(message, self._absent[client].message):
                warn_once(
                    self._role.logger,
                    f"a new message for {self._channel!r} was not sent, since its client was lost during an "
                    f"earlier call, which is waited for again; call cancel_absent() first, or {advice}",
                )

    def _ask_again(self, messages: Mapping[RoleInstanceID, Message]) -> None:
        """Repeat calls that have ended without an answer."""
        warns, self.warns_of_dropped_work = self.warns_of_dropped_work, False
        try:
            self.ask(messages)
        finally:
            self.warns_of_dropped_work = warns

    def _send(self, messages: Mapping[RoleInstanceID, Message]) -> Mapping[RoleInstanceID, Invocation]:
        if self._sent_models is not None:
            return self._sent_models.call(messages, self._key, self._enqueue)
        return backend_of(self._role).call(self._role, self._channel, messages, self._key, self._enqueue)

    @cached_property
    def _sent_models(self) -> SentModels | None:
        """The record of the sent models. Only a pool knows which of them its clients have kept."""
        return None

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Report that a client is lost, back or has left. Any thread may call this."""
        if change in ("lost", "back") or not (self._waits or change == "joined"):
            self._enqueue(client, change)

    def _enqueue(self, client: RoleInstanceID, news: _News) -> None:
        """Queue an ended task or a change of presence for `until`, with its time of arrival."""
        self._arrived.put((client, news, time.monotonic()))

    def interrupt(self, client: RoleInstanceID) -> None:
        """End the current or next `until` early, as there is news of a client. Any thread may call this."""
        self._enqueue(client, None)

    def lose(self, client: RoleInstanceID) -> None:
        """Stop waiting for a client, and cancel its task. May be called from any thread."""
        self.record(client, "left")

    def give_up(self, client: RoleInstanceID) -> None:
        """Work like `lose`, even with `waits`, since the client is offline and no longer a member."""
        self._enqueue(client, "left")

    def until(self, deadline: Deadline) -> Iterator[Answer]:
        """Yield answers as they arrive, until all are there or the deadline has passed."""
        self._send_whole_messages()
        while self._calls:
            if self._incomplete and not deadline.exhausted:  # or else the caller is likely to cancel them
                self._send_whole_messages()
            wait_s = min([deadline.next_wait_s(), *self._timer_delays_s()])
            try:
                with self._waiting():
                    client, news, at_s = self._arrived.get(timeout=wait_s)
            except queue.Empty:
                now = time.monotonic()
                exhausted = deadline.exhausted
                for client, by_s in list(self._return_by_s.items()):
                    if by_s <= now or exhausted:
                        yield self._mark_lost(client, now)
                if exhausted or not self._calls:
                    return
                names = ", ".join(str(client) for client in sorted(self._calls))
                deadline.report(self._role.logger, "waiting for %s of %s", self._channel, names)
                lost = self._lost
                self._lost = {}
                self._ask_again(lost)
                continue
            check_cancelled()  # if the waiting task is cancelled, so are the tasks that it has called
            if news is None:
                return
            if isinstance(news, str):
                yield from self._handle_presence(client, news, at_s)
            elif isinstance(news, BatchCall):
                self._unpack_batch(news, at_s)
            else:
                yield from self._handle_ended_task(client, news, at_s)
            del news  # an answer may be large, and the next one far away

    def _waiting(self) -> AbstractContextManager[object]:
        """Return the context of a wait for news. It has a reason while only offline clients are missing."""
        if not (self._waits and self._calls.keys() <= self._known_away()):
            self._stall = None
            return waiting()
        self._stall = self._stall or Deadline()
        return waiting_in_run(self._describe_absence, self._stall.waited_s)

    def _describe_absence(self) -> str:
        """Return the reason for a wait in which only offline clients are missing, and otherwise ""."""
        missing = set(self._calls)
        if not missing or not missing <= self._known_away():
            return ""
        names = some_of(sorted(client.actor_name for client in missing))
        return (
            f"the task {self._channel} needs {counted(len(missing), 'more answer')}, from offline actors: "
            f"{names}; start them, or set 'wait_for_lost: false'"
        )

    def _send_whole_messages(self) -> None:
        """Repeat the open calls whose shortened messages were not enough."""
        while self._incomplete:
            client = self._incomplete.pop()
            calls = self._absent if client in self._absent else self._calls
            call = calls[client]
            calls[client] = call._replace(task=self._send({client: call.message})[client])

    def _timer_delays_s(self) -> Iterator[float]:
        """Yield the seconds until a lost client is given up, and until lost clients are called again."""
        if self._return_by_s:
            yield max(0.0, min(self._return_by_s.values()) - time.monotonic())
        if self._lost:
            yield poll_s(ASK_AGAIN_S) if self._lost.keys() <= self._known_away() else ASK_AGAIN_S

    def _known_away(self) -> set[RoleInstanceID]:
        """Return the clients that are known to be offline, so that they need not be polled."""
        return set()

    def _expected_back_s(self, client: RoleInstanceID) -> float:
        """Return the monotonic time until which a lost client is expected to return."""
        return -math.inf

    def _unpack_batch(self, call: BatchCall, at_s: float) -> None:
        """Queue the ended tasks of a batch call, and call its moved clients again."""
        for client, task in call.read():
            self._arrived.put((client, task, at_s))
        moved = call.take_moved()
        if moved:
            self._ask_again(
                {client: self._calls[client].message for client in moved if client in self._calls}
            )

    def _handle_presence(self, client: RoleInstanceID, change: MemberChange, at_s: float) -> Iterator[Answer]:
        """Apply a change of a client's presence at the time `at_s`. Yield an answer if the client is lost."""
        if change == "lost" and self._waits:  # it has only woken `until`, whose wait may now have a reason
            return
        call = self._calls.get(client)
        if call is not None and call.since_s <= at_s:  # otherwise, it concerns an earlier call
            if change == "back":
                self._return_by_s.pop(client, None)
                if client in self._lost:
                    self._ask_again({client: self._lost.pop(client)})
            elif change == "lost" and (by_s := self._expected_back_s(client)) > at_s:
                self._return_by_s[client] = by_s
            elif change == "lost" and at_s - call.since_s >= MAYBE_BUSY_S:
                self._return_by_s[client] = at_s + RETURN_S
                self._role.logger.info("%s is offline or busy; waiting up to %.0f s for it", client, RETURN_S)
            else:
                yield self._mark_lost(client, at_s)
        if change == "left" and client in self._absent:
            self._cancel_call(client, self._absent.pop(client))

    def _mark_lost(self, client: RoleInstanceID, at_s: float) -> Answer:
        """Stop waiting for a client, but leave its task open. Return an answer that says it is lost."""
        self._return_by_s.pop(client, None)
        call = self._calls.pop(client)
        if self._lost.pop(client, None) is None:  # otherwise, its task has ended
            self._absent[client] = call
        error = HandlerError(f"{client} was lost")
        error.lost = True
        return Answer(client, call.message, None, error, True, at_s - call.since_s)

    def _handle_ended_task(self, client: RoleInstanceID, task: Invocation, at_s: float) -> Iterator[Answer]:
        """Yield the answer of a task that has ended, unless it is outdated or has to be called again."""
        if client in self._absent:
            calls = self._absent
        else:
            calls = self._calls
        call = calls.get(client)
        if call is None or call.task is not task:  # the end of an earlier call of the same client
            return
        error = task.exception()
        if self._sent_models is not None and self._sent_models.end_call(client, error):
            self._incomplete.add(client)
            return
        is_stopping = _is_refused_by_stop(error)  # its presence will soon say that it is lost
        lost = is_stopping or (isinstance(error, HandlerError) and error.lost)
        if calls is self._calls and (is_stopping or (lost and self._waits)):
            self._lost[client] = call.message
            self._follow_cancellation(client, at_s)
            return
        if lost:
            time.sleep(0)  # let the member handler run, or the caller may ask the same client again and again
        del calls[client]
        self._return_by_s.pop(client, None)
        if calls is self._calls or not lost:  # a loss is yielded once
            value = task.result() if error is None else None
            yield Answer(client, call.message, value, error, lost, at_s - call.since_s)

    def _follow_cancellation(self, client: RoleInstanceID, at_s: float) -> None:
        """Wake `until` if the waiting task is cancelled. No call may be open, whose end would do so."""
        task = current_cancellation.get()
        if task is not None and self._unfollow is None:
            wake = partial(self._arrived.put, (client, "left", at_s))
            task.when_cancelled(wake)
            self._unfollow = partial(task.remove_callback, wake)

    def cancel_client(self, client: RoleInstanceID) -> None:
        """Cancel the task of one `pending` client, which then yields no answer."""
        self._cancel_call(client, self._calls.pop(client))
        self._lost.pop(client, None)
        self._return_by_s.pop(client, None)

    def cancel_absent(self) -> None:
        """Cancel the calls of the `absent` clients."""
        while self._absent:
            self._cancel_call(*self._absent.popitem())

    def cancel_unsent(self) -> None:
        """Cancel the `pending` calls whose clients are idle, since their models have yet to be sent."""
        for client in self._incomplete & self._calls.keys():
            self.cancel_client(client)

    def cancel(self) -> None:
        """Cancel all calls that have no answer yet."""
        self.cancel_absent()
        for client, call in self._calls.items():
            self._cancel_call(client, call)
        self._calls.clear()
        self._lost.clear()
        self._return_by_s.clear()
        self._stall = None
        if self._unfollow is not None:
            self._unfollow()
            self._unfollow = None

    def _cancel_call(self, client: RoleInstanceID, call: _Call) -> None:
        call.task.cancel()
        self._incomplete.discard(client)
        if self._sent_models is not None:
            self._sent_models.cancel_call(client, call.task, call.message)
