"""The roles and relationships that managers have deployed to an actor. A later deployment replaces them."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from roleml.core.context import Relationships, RoleInstanceID


class Deployed:
    """The changes of one actor that belong to a deployment."""

    def __init__(self, me: str, relationships: Relationships) -> None:
        self._me = me
        self._relationships = relationships
        self.roles: list[str] = []
        #: who changed a relationship, and how to undo it; guarded by the lock of the relationships
        self._changes: list[tuple[RoleInstanceID, partial[None]]] = []

    def __bool__(self) -> bool:
        return bool(self.roles or self._changes)

    def add_members(self, caller: RoleInstanceID, name: str, members: Iterable[RoleInstanceID]) -> None:
        """Add members to a relationship, and remember those that are new."""
        members = list(members)
        with self._relationships:
            known = self._relationships.optional_members(name)
            self._relationships.add_to_relationship(name, *members)
            if new := [member for member in members if member not in known]:
                undo = partial(self._relationships.remove_from_relationship, name, *new)
                self._changes.append((caller, undo))

    def remove_members(self, name: str, members: Iterable[RoleInstanceID]) -> None:
        """Remove members from a relationship, and forget the additions that this has undone."""
        with self._relationships:
            self._relationships.remove_from_relationship(name, *members)
            remaining = self._relationships.get_relationship_view(name)

            def is_undone(undo: partial[None]) -> bool:
                relationship, *added = undo.args
                return relationship == name and bool(added) and remaining.isdisjoint(added)

            self._changes = [(caller, undo) for caller, undo in self._changes if not is_undone(undo)]

    def link(self, caller: RoleInstanceID, alias: str, original: str) -> None:
        """Make `alias` another name of a relationship, and remember it if it is new."""
        with self._relationships:
            known = alias in self._relationships.names_of(original)
            self._relationships.link_relationship(alias, original)
            if not known:
                self._changes.append((caller, partial(self._relationships.unlink_relationship, alias)))

    def undo_relationships(self, caller: RoleInstanceID) -> None:
        """Undo the changes of relationships, the latest first.

        Those that a role of this actor made stay, such as the registrations of clients, unless `caller` made
        them, or a role that was deployed, too.
        """
        remaining = []
        for source, undo in reversed(self._changes):
            if source.actor_name == self._me and source != caller and source.instance_name not in self.roles:
                remaining.append((source, undo))
            else:
                undo()
        self._changes = remaining[::-1]
