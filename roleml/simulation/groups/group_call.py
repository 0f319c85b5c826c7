"""A server's call of many clients as one task of their group trainer.

The group trainer answers when all clients are done, or earlier if their answers take much memory. The caller
then asks for the rest. If the group is lost with its machine, the caller asks the groups that take over.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.meter import account_of
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import TaskInvocation
from roleml.library.rounds.backend import BatchCall, Messages, answers_in_sum
from roleml.messaging.envelope import Failure
from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.accounting.notes import Note
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import Call, working_for
from roleml.shared.allocator import LARGE_BYTES, return_freed_memory
from roleml.shared.executors import Instant
from roleml.simulation.groups.lifeline import Lifeline
from roleml.simulation.groups.loops import ClientOutcome


class SummablePayloads(dict[str, Any]):
    """The payloads of requests whose updates may come back as one sum: see `PartialSum.from_terms`."""

    def __init__(self, payloads: Mapping[str, Any], terms: Mapping[str, Any]) -> None:
        super().__init__(payloads)
        self.terms = terms


class ClientInvocation:
    """One client's part of a `GroupCall`. It stands in for the invocation of that client's task."""

    __slots__ = ("_call", "_client", "error", "value")

    def __init__(self, call: GroupCall, client: RoleInstanceID) -> None:
        self._call = call
        self._client = client
        self.value: Any = None
        self.error: Exception | None = None

    def exception(self) -> Exception | None:
        return self.error

    def result(self) -> Any:
        return self.value

    def cancel(self) -> None:
        self._call.cancel_client(self._client)


_Ended = Iterator[tuple[RoleInstanceID, ClientInvocation]]


class GroupCall(BatchCall):
    """A call of one task at several clients of a group trainer. Use it in one thread only.

    Args:
        role: the caller.
        on_reply: called with this object in any thread, when it has a reply to `read`. It must not block.
        lifeline: None, unless the group is on another machine.
    """

    def __init__(
        self,
        role: Role,
        group: RoleInstanceID,
        on_reply: Callable[[GroupCall], object],
        lifeline: Lifeline | None,
    ) -> None:
        self._role = role
        self._group = group
        self._on_reply = on_reply
        self._lifeline = lifeline
        self._id = uuid.uuid4().hex
        self._pending: dict[RoleInstanceID, ClientInvocation] = {}
        #: None between a reply and the request for the next one
        self._group_task: TaskInvocation | None = None
        self._account = account_of(role)
        #: the entries that the account would have if each client were an actor
        self._account_entries: dict[tuple[str, str], Call] = {}

    def begin(self, channel: str, messages: Messages, key: str) -> dict[RoleInstanceID, ClientInvocation]:
        """Send the messages, and return the invocations that `read` will complete."""
        self._pending = {client: ClientInvocation(self, client) for client in messages}
        if self._account.is_active:
            self._begin_account_entries(channel, messages)
        self._call_group("ask", {"channel": channel, "key": key}, _pack_messages(messages))
        if self._lifeline is not None:
            self._lifeline.wake_at_end(self)
        return dict(self._pending)

    def wake(self) -> None:
        """Tell the caller that it should `read` this call. Any thread may do this."""
        self._on_reply(self)

    def read(self) -> _Ended:
        """Yield the clients in the last reply. The next `read`, which follows them, asks for the others."""
        if not self._pending:
            return
        task = self._group_task
        self._group_task = None
        if self._lifeline is not None and self._lifeline.has_moved is not None:
            if task is not None:
                task.cancel()
            if not self._lifeline.has_moved:
                yield from self._fail_pending(at_caller(MsgConnectionError(f"{self._group} was lost")))
            return
        if task is None:
            self._call_group("continue", {}, {})
            return
        error = task.exception()
        if error is None:
            yield from self._unpack_reply(task.result())
        elif self._lifeline is None or isinstance(error, CallerError):
            yield from self._fail_pending(error)
        else:
            self._lifeline.on_failure(error)

    def take_moved(self) -> list[RoleInstanceID]:
        """Return the clients without an outcome, if other groups have them. The caller asks them there."""
        if not (self._pending and self._lifeline and self._lifeline.has_moved):
            return []
        moved = list(self._pending)
        self._pending = {}
        self._abandon_account_entries(moved, delivered=False)
        if self._group_task is not None:
            self._group_task.cancel()
        return moved

    def cancel_client(self, client: RoleInstanceID) -> None:
        """Stop waiting for a client. After the last one, cancel the group's task."""
        self._abandon_account_entries([client])
        was_pending = self._pending.pop(client, None) is not None
        if was_pending and not self._pending:
            task = self._group_task or self._call_group("continue", {}, {})
            task.cancel()

    def _call_group(
        self, channel: str, args: Mapping[str, Any], payloads: Mapping[str, Any]
    ) -> TaskInvocation:
        """Call a task of the group trainer, and wake the caller when it ends."""
        with working_for(None, None):  # the account has the calls of the single clients
            task = self._role.call_task(
                self._group, channel, {"call": self._id, **args}, payloads, wait=False
            )
        self._group_task = task
        task.add_done_callback(Instant(lambda _: self.wake()))
        return task

    def _unpack_reply(self, reply: Mapping[str, Any]) -> _Ended:
        """Store the states in a reply. Then complete and yield the invocation of each client in it."""
        if self._lifeline is not None:
            states = {name: reply["states"][name] for name, _ in self._pending if name in reply["states"]}
            if not self._lifeline.store_unless_cut(states):
                return
        summed_answers = {}
        for total in reply["sums"]:
            summed_answers.update(answers_in_sum(total))
        for outcome in map(ClientOutcome._make, reply["outcomes"]):
            if outcome.answer_bytes >= LARGE_BYTES:
                return_freed_memory()  # the group has just freed its own copy
            client = RoleInstanceID(outcome.actor_name, outcome.role_name)
            self._end_account_entry(client, outcome)
            invocation = self._pending.pop(client, None)
            if invocation is None:  # it was cancelled
                continue
            invocation.value = summed_answers.get(client, outcome.answer)
            if outcome.failure is not None:
                invocation.error = at_caller(Failure.of_parts(outcome.failure).to_error())
            yield client, invocation
        if self._pending:
            self.wake()

    def _fail_pending(self, error: Exception) -> _Ended:
        """Give each client without an outcome this error, and yield its invocation."""
        failed = self._pending
        self._pending = {}
        self._abandon_account_entries(failed)
        for client, invocation in failed.items():
            invocation.error = error
            yield client, invocation

    def _begin_account_entries(self, channel: str, messages: Messages) -> None:
        """Count a request for each client, in place of the one message to their group."""
        clients_by_message: dict[tuple[int, int], list[RoleInstanceID]] = {}
        for client, message in messages.items():
            clients_by_message.setdefault((id(message.args), id(message.payloads)), []).append(client)
        for clients in clients_by_message.values():
            request_bytes = payload_bytes(messages[clients[0]])
            for entry in self._account.begin_calls(self._role.id, clients, channel, request_bytes):
                entry.is_grouped = True
                self._account_entries[entry.target] = entry

    def _end_account_entry(self, client: RoleInstanceID, outcome: ClientOutcome) -> None:
        entry = self._account_entries.pop(client, None)
        if entry is not None:
            note = Note(
                queued_s=outcome.queued_s, handled_s=outcome.handled_s, has_trained=outcome.has_trained
            )
            self._account.end_call(entry, note, outcome.answer_bytes)

    def _abandon_account_entries(
        self, clients: Collection[RoleInstanceID], *, delivered: bool = True
    ) -> None:
        """Tell the account that these clients will not answer this call."""
        for client in clients:
            if client in self._account_entries:
                self._account.abandon_call(self._account_entries.pop(client), delivered=delivered)


def _pack_messages(messages: Messages) -> dict[str, Any]:
    """Return the payloads of `GroupTrainer.ask`. Payloads that several clients share are in them once."""
    requests = []
    payloads: list[dict[str, Any]] = []
    terms = {}
    index_by_identity: dict[int, int] = {}
    for client, message in messages.items():
        index = index_by_identity.setdefault(id(message.payloads), len(payloads))
        if index == len(payloads):
            payloads.append(dict(message.payloads))
            if isinstance(message.payloads, SummablePayloads):
                terms[index] = message.payloads.terms
        requests.append((*client, dict(message.args), index))
    return {"requests": requests, "payloads": payloads, "terms": terms}
