"""The common base of `WorkerPool` and `LatestValue`, and the senders that an actor gives them."""

from __future__ import annotations

import copy
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import CancelledError
from itertools import chain
from typing import Any, Generic, TypeVar

from roleml.core.actor.senders.base import Sender
from roleml.core.actor.senders.outlet import Outlet
from roleml.core.role.base import Role
from roleml.core.role.types import PluginAttribute

S = TypeVar("S", bound=Sender)


class SenderDeclaration(PluginAttribute, ABC, Generic[S]):
    """An attribute of a role class that sends tasks to the members of a relationship."""

    def __init__(self, relationship: str, example: str) -> None:
        if not relationship or not isinstance(relationship, str):
            raise TypeError(
                f"{type(self).__name__} needs the name of a relationship, not {relationship!r}: {example}"
            )
        self.relationship = relationship
        self._example = example
        self._connected: S | None = None

    def bind(self, role: Any, attribute_name: str) -> Any:
        """Return the role's own copy of this declaration. Called by the actor."""
        return copy.copy(self)

    @abstractmethod
    def _make_sender(self, outlet: Outlet, attribute: str) -> S: ...

    @property
    def _sender(self) -> S:
        if self._connected is None:
            raise RuntimeError(
                f"this {type(self).__name__} belongs to no hosted role; declare it in the class's body, as "
                f"in '{self._example}', and use it in run() or in a handler"
            )
        self._connected.require_own_process()
        return self._connected


def declared_senders(cls: type[Role]) -> dict[str, SenderDeclaration[Any]]:
    """Return the `WorkerPool` and `LatestValue` declarations of a role class, by attribute."""
    attributes = cls.plugin_attributes.get(SenderDeclaration.PLUGIN_NAME, ())
    return {attribute: getattr(cls, attribute) for attribute in attributes}


class Senders:
    """The senders of an actor's roles."""

    def __init__(self, make_outlet: Callable[[str], Outlet]) -> None:
        self._make_outlet = make_outlet
        #: only for the roles that have any
        self._by_role: dict[str, list[Sender]] = {}
        self._stopping: set[str] = set()

    def add_role(self, name: str, role: Role) -> list[Sender]:
        """Give the declarations of a new role their senders, and return these."""
        self._stopping.discard(name)
        for attribute in declared_senders(type(role)):
            declaration: SenderDeclaration[Sender] = getattr(role, attribute)
            declaration._connected = declaration._make_sender(self._make_outlet(name), attribute)
            self._by_role.setdefault(name, []).append(declaration._connected)
        return self._by_role.get(name, [])

    def stop_waits(self, name: str) -> None:
        """See `Sender.stop_waits`."""
        if name in self._by_role:
            self._stopping.add(name)
            for sender in self._by_role[name]:
                sender.stop_waits()

    def is_caused_by_stop(self, name: str, error: BaseException) -> bool:
        """Return True if `stop_waits` explains the error with which a role's ``run()`` has ended."""
        return name in self._stopping and isinstance(error, CancelledError)

    def remove_role(self, name: str) -> None:
        for sender in self._by_role.pop(name, ()):
            sender.close()

    def reset_after_fork(self, *, is_copy: bool) -> None:
        for sender in chain.from_iterable(self._by_role.values()):
            sender.reset_after_fork(is_copy=is_copy)

    def describe_waits(self) -> list[dict[str, Any]]:
        """Return an entry of a report's `waits` for each sender whose work waits for an online member."""
        return [
            {"role": name, "channel": "", "reason": stall[0], "for_s": stall[1], "lacks_quorum": True}
            for name, senders in list(self._by_role.items())
            for sender in senders
            if (stall := sender.describe_stall()) is not None
        ]
