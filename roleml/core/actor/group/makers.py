"""Groups of role instances to call."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable

from roleml.core.context import Context, RoleInstanceID, as_instance
from roleml.shared.collections.frozen import OrderedFrozenSet


class ActorGroup(ABC):
    """Base class of objects that determine the members of a group."""

    @property
    @abstractmethod
    def targets(self) -> Iterable[RoleInstanceID]:
        """The current members."""


class Relationship(ActorGroup):
    """The members of a relationship of one actor.

    Without a context, it is the relationship of the actor whose handler constructs this object. Outside of
    handlers, it is that of the actor constructed last (see `Context.active_context`).
    """

    def __init__(self, name: str, context: Context | None = None) -> None:
        self.name = name
        self._relationships = (Context.active_context() if context is None else context).relationships

    @property
    def targets(self) -> OrderedFrozenSet[RoleInstanceID]:
        """An immutable snapshot, new each time; empty for an unknown relationship."""
        return self._relationships.get_relationship_view(self.name)


class RoleInstances(ActorGroup):
    """Role instances given one by one, as ids or plain tuples; the group keeps their order."""

    def __init__(self, instances: Iterable[tuple[str, str]]) -> None:
        self._targets = OrderedFrozenSet(map(as_instance, instances))

    @property
    def targets(self) -> OrderedFrozenSet[RoleInstanceID]:
        return self._targets
