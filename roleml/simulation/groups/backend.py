"""Calls of clients that a simulation's group trainer stands for: one task for all of them.

The group trainer answers when all clients are done, or earlier if their answers take much memory. The caller
then asks for the rest. If the group is lost with its machine, the caller asks those that have taken over.
"""

from __future__ import annotations

import math
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cached_property, partial
from typing import Any

from roleml.core.actor.error_translation import at_caller
from roleml.core.actor.meter import account_of
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message, TaskInvocation
from roleml.library.rounds.backend import BatchCall, Invocation, Messages, Notify, PoolBackend, Summed
from roleml.messaging.envelope import Failure
from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.accounting.notes import Note
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import Call, working_for
from roleml.shared.executors import Instant
from roleml.simulation.groups.lifeline import Lifeline

#: the size of one number in an exact sum
_EXACT_BYTES = 16


class Summable(dict[str, Any]):
    """The payloads of requests whose updates may come back as one sum, with the `terms` of a `GroupSum`."""

    def __init__(self, payloads: Mapping[str, Any], terms: Mapping[str, Any]) -> None:
        super().__init__(payloads)
        self.terms = terms


class Placement(dict[str, RoleInstanceID], PoolBackend):
    """The group trainer of each client, by the client's name, and the pools' backend that calls them."""

    #: the group trainers that are in another process than their callers
    away: Collection[RoleInstanceID] = ()

    @cached_property
    def lifelines(self) -> dict[RoleInstanceID, Lifeline]:
        """For each group trainer on another machine."""
        return {}

    def is_actor(self, client: RoleInstanceID) -> bool:
        return client[0] not in self

    def call(
        self, role: Role, channel: str, messages: Messages, key: str, notify: Notify
    ) -> Mapping[RoleInstanceID, Invocation]:
        by_group: dict[RoleInstanceID | None, dict[RoleInstanceID, Message]] = {}
        for client, message in messages.items():
            by_group.setdefault(self.get(client[0]), {})[client] = message
        tasks: dict[RoleInstanceID, Invocation] = {}
        for group, own in by_group.items():
            if group is None:
                tasks.update(super().call(role, channel, own, key, notify))
            else:
                call = GroupCall(role, group, partial(notify, group), self.lifelines.get(group))
                tasks.update(call.begin(channel, own, key))
        return tasks

    def allow_sums(
        self, requests: Messages, arrays: Mapping[str, Any], get_terms: Callable[[], Mapping[str, Any] | None]
    ) -> Messages:
        if not self.away:
            return requests
        from roleml.library.models.parameters import size_of  # needs NumPy

        sum_bytes = _EXACT_BYTES * sum(math.prod(getattr(each, "shape", ())) for each in arrays.values())
        update_bytes = size_of(arrays)
        sizes = Counter(self.get(client[0]) for client in requests)
        groups = {group for group in self.away if sizes[group] * update_bytes >= sum_bytes}
        terms = get_terms() if groups else None
        if terms is None:
            return requests
        distinct = {id(each.payloads): each.payloads for each in requests.values()}
        marked = {identity: Summable(payloads, terms) for identity, payloads in distinct.items()}
        summable = dict(requests)
        for client, message in requests.items():
            if self.get(client[0]) in groups:
                summable[client] = Message(message.args, marked[id(message.payloads)])
        return summable


class Outcome:
    """One client's part of a `GroupCall`. It stands in for the invocation of that client's task."""

    __slots__ = ("_call", "client", "error", "value")

    def __init__(self, call: GroupCall, client: RoleInstanceID) -> None:
        self._call, self.client = call, client
        self.value: Any = None
        self.error: Exception | None = None

    def exception(self) -> Exception | None:
        return self.error

    def result(self) -> Any:
        return self.value

    def cancel(self) -> None:
        self._call.give_up(self.client)


class GroupCall(BatchCall):
    """A call of one task at several clients of a group trainer. Use it in one thread only.

    Args:
        on_reply: called with this object in any thread, when it has a reply to `read`. It must not block.
    """

    def __init__(
        self,
        role: Role,
        group: RoleInstanceID,
        on_reply: Callable[[GroupCall], object],
        lifeline: Lifeline | None,
    ) -> None:
        self._role, self.group, self._on_reply = role, group, on_reply
        self._id = uuid.uuid4().hex
        self._open: dict[RoleInstanceID, Outcome] = {}
        #: None between a reply and the request for the next one
        self._task: TaskInvocation | None = None
        self._lifeline = lifeline
        self._account = account_of(role)
        #: the entries that the account would have if each client were an actor
        self._entries: dict[tuple[str, str], Call] = {}

    def begin(
        self, channel: str, messages: Mapping[RoleInstanceID, Message], key: str
    ) -> dict[RoleInstanceID, Outcome]:
        """Send the messages, and return the outcomes that `read` will fill. Equal payloads travel once."""
        self._open = {client: Outcome(self, client) for client in messages}
        different = {id(each.payloads): each.payloads for each in messages.values()}
        numbers = {identity: number for number, identity in enumerate(different)}
        calls = [(*client, dict(each.args), numbers[id(each.payloads)]) for client, each in messages.items()]
        terms = {i: each.terms for i, each in enumerate(different.values()) if isinstance(each, Summable)}
        payloads = {"calls": calls, "payloads": list(map(dict, different.values())), "terms": terms}
        if self._account.is_active:
            self._enter_in_account(channel, messages)
        self._send("ask", {"channel": channel, "key": key}, payloads)
        if self._lifeline is not None:
            self._lifeline.follow(self)
        return dict(self._open)

    def _enter_in_account(self, channel: str, messages: Mapping[RoleInstanceID, Message]) -> None:
        """Count a request for each client, in place of the one message to their group."""
        sharing: dict[tuple[int, int], list[RoleInstanceID]] = {}
        for client, message in messages.items():
            sharing.setdefault((id(message.args), id(message.payloads)), []).append(client)
        for clients in sharing.values():
            nbytes = payload_bytes(messages[clients[0]])
            for entry in self._account.begin_calls(self._role.id, clients, channel, nbytes):
                entry.is_grouped = True
                self._entries[entry.target] = entry

    def _abandon(self, clients: Collection[RoleInstanceID], *, delivered: bool = True) -> None:
        """Tell the account that these clients will not answer this call."""
        for client in clients:
            if client in self._entries:
                self._account.abandon_call(self._entries.pop(client), delivered=delivered)

    def wake(self) -> None:
        self._on_reply(self)

    def take_moved(self) -> list[RoleInstanceID]:
        """Return the clients without an outcome, if other groups have them. The caller asks them there."""
        if not (self._open and self._lifeline and self._lifeline.has_moved):
            return []
        moved, self._open = list(self._open), {}
        self._abandon(moved, delivered=False)
        if self._task is not None:
            self._task.cancel()
        return moved

    def read(self) -> Iterator[tuple[RoleInstanceID, Outcome]]:
        """Yield the outcomes in the last reply. The next `read`, which follows them, asks for the others."""
        if not self._open:
            return
        task, self._task, lifeline = self._task, None, self._lifeline
        if lifeline is not None and lifeline.has_moved is not None:
            if task is not None:
                task.cancel()
            if not lifeline.has_moved:
                yield from self._failed(at_caller(MsgConnectionError(f"{self.group} was lost")))
        elif task is None:
            self._send("continue", {}, {})
        elif (error := task.exception()) is None:
            yield from self._outcomes(task.result())
        elif lifeline is None or isinstance(error, CallerError):
            yield from self._failed(error)
        else:
            lifeline.on_failure(error)

    def _outcomes(self, reply: Mapping[str, Any]) -> Iterator[tuple[RoleInstanceID, Outcome]]:
        if self._lifeline is not None:
            states = reply["states"]
            if not self._lifeline.keep({name: states[name] for name, _ in self._open if name in states}):
                return
        summed = _summed(reply["sums"])
        for actor, name, value, failure, nbytes, queued_s, handled_s, has_trained in reply["outcomes"]:
            entry = self._entries.pop((actor, name), None)
            if entry is not None:
                note = Note(queued_s=queued_s, handled_s=handled_s, has_trained=has_trained)
                self._account.end_call(entry, note, nbytes)
            if (own := self._open.pop(RoleInstanceID(actor, name), None)) is not None:
                own.value, own.error = value, failure and at_caller(Failure.of_parts(failure).to_error())
                if own.client in summed:
                    own.value = {**value, "update": summed[own.client]}
                yield own.client, own
        if self._open:
            self.wake()

    def _failed(self, error: Exception) -> Iterator[tuple[RoleInstanceID, Outcome]]:
        failed, self._open = self._open, {}
        self._abandon(failed)
        for outcome in failed.values():
            outcome.error = error
            yield outcome.client, outcome

    def give_up(self, client: RoleInstanceID) -> None:
        """Stop waiting for a client. After the last one, cancel the group's task."""
        self._abandon([client])
        if self._open.pop(client, None) is not None and not self._open:
            (self._task or self._send("continue", {}, {})).cancel()

    def _send(self, task: str, args: Mapping[str, Any], payloads: Mapping[str, Any]) -> TaskInvocation:
        with working_for(None, None):  # the account has the calls of the single clients
            self._task = self._role.call_task(
                self.group, task, {"call": self._id, **args}, payloads, wait=False
            )
        self._task.add_done_callback(Instant(lambda _: self.wake()))
        return self._task


def _summed(sums: list[Mapping[str, Any]]) -> dict[RoleInstanceID, Summed]:
    """Return what stands for the update of each client in the sums of a reply."""
    found = {}
    for total in sums:
        weights, pending = dict[RoleInstanceID, float](), [total]
        for actor, name, weight, nbytes in total["clients"]:
            weights[client := RoleInstanceID(actor, name)] = weight
            found[client] = Summed(nbytes, weights, pending)
    return found
