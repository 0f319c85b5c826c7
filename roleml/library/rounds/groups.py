"""Calls of clients that a simulation's group trainer stands for: one task for all of them.

The group trainer answers when all clients are done, or earlier if their answers take much memory. The caller
then asks for the rest.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from roleml.core.actor.error_translation import at_caller
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import Message, TaskInvocation
from roleml.messaging.envelope import Failure
from roleml.shared.executors import Instant

__all__ = ["GroupCall", "Outcome", "by_group"]


def by_group(
    role: Role, messages: Mapping[RoleInstanceID, Message]
) -> dict[RoleInstanceID | None, dict[RoleInstanceID, Message]]:
    """Sort messages by the group trainers of their clients. Clients that are actors have None."""
    found: dict[RoleInstanceID | None, dict[RoleInstanceID, Message]] = {}
    groups = role.ctx.group_trainers
    for client, message in messages.items():
        found.setdefault(groups.get(client[0]), {})[client] = message
    return found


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


class GroupCall:
    """A call of one task at several clients of a group trainer. Use it in one thread only.

    Args:
        on_reply: called with this object in any thread, when it has a reply to `read`. It must not block.
    """

    def __init__(self, role: Role, group: RoleInstanceID, on_reply: Callable[[GroupCall], object]) -> None:
        self._role, self.group, self._on_reply = role, group, on_reply
        self._id = uuid.uuid4().hex
        self._open: dict[RoleInstanceID, Outcome] = {}
        #: None between a reply and the request for the next one
        self._task: TaskInvocation | None = None

    def begin(
        self, channel: str, messages: Mapping[RoleInstanceID, Message], key: str
    ) -> dict[RoleInstanceID, Outcome]:
        """Send the messages, and return the outcomes that `read` will fill. Equal payloads travel once."""
        self._open = {client: Outcome(self, client) for client in messages}
        different = {id(each.payloads): each.payloads for each in messages.values()}
        numbers = {identity: number for number, identity in enumerate(different)}
        calls = [(*client, dict(each.args), numbers[id(each.payloads)]) for client, each in messages.items()]
        payloads = {"calls": calls, "payloads": list(map(dict, different.values()))}
        self._send("ask", {"channel": channel, "key": key}, payloads)
        return dict(self._open)

    def read(self) -> Iterator[Outcome]:
        """Yield the outcomes in the last reply. The next `read`, which follows them, asks for the others."""
        if not self._open:
            return
        task, self._task = self._task, None
        if task is None:
            self._send("continue", {}, {})
        elif (error := task.exception()) is not None:
            while self._open:
                outcome = self._open.pop(next(iter(self._open)))
                outcome.error = error
                yield outcome
        else:
            for actor, name, value, failure in task.result():
                if (own := self._open.pop(RoleInstanceID(actor, name), None)) is not None:
                    own.value, own.error = value, failure and at_caller(Failure.of_parts(failure).to_error())
                    yield own
            if self._open:
                self._on_reply(self)

    def give_up(self, client: RoleInstanceID) -> None:
        """Stop waiting for a client. After the last one, cancel the group's task."""
        if self._open.pop(client, None) is not None and not self._open:
            (self._task or self._send("continue", {}, {})).cancel()

    def _send(self, task: str, args: Mapping[str, Any], payloads: Mapping[str, Any]) -> TaskInvocation:
        self._task = self._role.call_task(self.group, task, {"call": self._id, **args}, payloads, wait=False)
        self._task.add_done_callback(Instant(lambda _: self._on_reply(self)))
        return self._task
