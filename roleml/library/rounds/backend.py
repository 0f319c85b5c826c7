"""The backend through which a `ClientPool` reaches its clients. A simulation may supply a faster one."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.shared.executors import Instant

Messages = Mapping[RoleInstanceID, Message]


class Invocation(Protocol):
    """A task that has been called at one client, with the methods of a future."""

    def exception(self) -> Exception | None: ...
    def result(self) -> Any: ...
    def cancel(self) -> object: ...


class BatchCall(ABC):
    """One call that carries the tasks of many clients. Only the thread that made the call reads it."""

    @abstractmethod
    def read(self) -> Iterator[tuple[RoleInstanceID, Invocation]]:
        """Yield each client whose task has ended since the last call, with that task."""

    @abstractmethod
    def take_moved(self) -> list[RoleInstanceID]:
        """Return the clients that have moved to another machine, and have to be called again."""


Notify = Callable[[RoleInstanceID, Invocation | BatchCall], object]


class PoolBackend:
    """The default backend: each client is an actor, which gets a task of its own."""

    #: True if the actors client1, client2 and so on are certain to have the coordinator's kind of model, and
    #: their shares of its test part
    clients_mirror_server = False

    def call(
        self, role: Role, channel: str, messages: Messages, key: str, notify: Notify
    ) -> Mapping[RoleInstanceID, Invocation]:
        """Let `role` call the task `channel` of each client, and return the invocations without waiting.

        `notify` gets each invocation that ends, or a `BatchCall` that has results. Any thread may call it.
        """
        if not messages:
            return {}
        return role.call_task_group(
            messages, channel, message_map=messages, on_result=Instant(notify), key=key, wait=False
        )

    def is_actor(self, client: RoleInstanceID) -> bool:
        """Return True if the client can also be called directly, without a pool."""
        return True

    def allow_sums(
        self, requests: Messages, arrays: Mapping[str, Any], get_terms: Callable[[], Mapping[str, Any] | None]
    ) -> Messages:
        """Return training requests whose updates may come back as a `Summed`, if that saves bytes.

        Args:
            arrays: the entries of the model that are averaged.
            get_terms: returns the terms for `PartialSum.from_terms`, or None if single updates are needed.
        """
        return requests


def backend_of(role: Role) -> PoolBackend:
    """Return the backend that a simulation has put into the role's context, or else the default one."""
    supplied = role.ctx.group_trainers
    if isinstance(supplied, PoolBackend):
        return supplied
    return PoolBackend()


@dataclass
class Summed:
    """The placeholder for the `update` in all answers that a backend has added to one partial sum."""

    #: the result of that sum's `to_message`; None once the server has added it to its own sum
    message: Mapping[str, Any] | None


def answers_in_sum(message: Mapping[str, Any]) -> dict[RoleInstanceID, dict[str, Any]]:
    """Return the answer of each client in a `PartialSum.to_message()`, with a `Summed` as its update."""
    summed = Summed(message)
    return {client: {**answer, "update": summed} for client, answer in message["answers"].items()}


def is_summed(answer: Any) -> bool:
    """Return True if a client's answer is one of `answers_in_sum`."""
    return isinstance(answer, dict) and isinstance(answer.get("update"), Summed)
