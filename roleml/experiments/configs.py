"""The configurations of the actors in an experiment with a Conductor."""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterable, Iterator, Mapping
from itertools import filterfalse
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.library.conductor.deployment import members_of
from roleml.library.conductor.expansion import RolesByActor
from roleml.library.conductor.helpers import addresses_in

#: the name of the Conductor's actor, and of its role there
CONDUCTOR = "conductor"
MANAGER = RoleInstanceID(CONDUCTOR, CONDUCTOR)


class DeployedConfigs(Mapping[str, dict[str, Any]]):
    """The configuration of each actor, as if it had been deployed to. Each is made when it is read.

    The names are in the order in which the actors start.

    Args:
        spec: the run configuration, or its `outline`.
        shared: the keys for every actor.
        conductor: the configuration of the Conductor's role.
    """

    def __init__(self, spec: Mapping[str, Any], shared: Mapping[str, Any], conductor: Any) -> None:
        """Keep the sections of the run configuration `spec`, and work out the order in which actors start."""
        self._shared = shared
        self._conductor = conductor
        profiles = spec.get("profiles") or ()
        if isinstance(profiles, Mapping):
            self._addresses = profiles
        else:
            self._addresses = dict(addresses_in(profiles))
        self._roles, self._connections, self._relationships, self._links = (
            spec.get(key) or {} for key in ("roles", "connections", "relationships", "relationship_links")
        )
        # An actor with many members finds them ready if it starts after them. That saves many messages.
        self._first = dict.fromkeys((CONDUCTOR, *(spec.get("deployment_order") or ())))
        rest = list(filterfalse(self._first.__contains__, self._addresses))
        sizes = {name: size for name in self._relationships if (size := self._number_of_members(name))}
        last = sorted(filter(sizes.__contains__, rest), key=sizes.__getitem__)
        self._names = [*self._first, *filterfalse(sizes.__contains__, rest), *last]

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the actors, in the order in which they start."""
        return iter(self._names)

    def __len__(self) -> int:
        """Return the number of actors, including the Conductor's."""
        return len(self._names)

    def __getitem__(self, name: str) -> dict[str, Any]:
        """Build the configuration of the actor `name`. Raises KeyError if there is no such actor."""
        return self.of(name)

    def of(self, name: str, unknown: Container[str] = ()) -> dict[str, Any]:
        """Build the configuration of the actor `name`, leaving the `unknown` actors out of its contacts."""
        if name not in self:
            raise KeyError(name)
        if name == CONDUCTOR:
            contacts: Iterable[str] = self._addresses
        else:
            contacts = self._connections.get(name) or ()
        relationships, links = self.relationships_of(name)
        return {
            **self._shared,
            "name": name,
            "contacts": {
                other: self._addresses.get(other) or "" for other in contacts if other not in unknown
            },
            "relationships": relationships,
            "relationship_links": links,
            "roles": self.roles_of(name),
        }

    def roles_of(self, name: str) -> dict[str, Any]:
        """Return the configurations of the roles of the actor `name`, by role name."""
        roles = {}
        if name == CONDUCTOR:
            roles[CONDUCTOR] = self._conductor
        roles.update(self._roles.get(name) or {})
        return roles

    def __contains__(self, name: object) -> bool:
        """Return True if an actor has this name, without building its configuration."""
        return name in self._addresses or name in self._first

    def relationships_of(self, name: str) -> tuple[dict[str, list[RoleInstanceID]], dict[str, str] | None]:
        """Return the members of each relationship of the actor `name`, and its aliases of relationships."""
        relationships = {"manager": [MANAGER]}
        for relationship, members in (self._relationships.get(name) or {}).items():
            relationships.setdefault(relationship, []).extend(members_of(relationship, members, name))
        return relationships, self._links.get(name)

    def alike(self) -> list[list[str]]:
        """Group the names of actors that have the same roles, as all clients usually have.

        Actors in a group differ only in their contacts, the members of their relationships, and the arguments
        of their models and datasets. There are no groups if the roles did not come from a template.
        """
        if not isinstance(self._roles, RolesByActor):
            return []
        groups: dict[Hashable, list[str]] = {}
        for name in self._names:
            if name != CONDUCTOR:
                signature = self._roles.kind_of(name)
                if name in self._relationships or name in self._links:
                    signature = (
                        signature,
                        *self._relationships.get(name, ()),
                        *self._links.get(name, {}).items(),
                    )
                groups.setdefault(signature, []).append(name)
        return list(groups.values())

    def _number_of_members(self, name: str) -> int:
        """Count the members of all relationships of the actor `name`."""
        relationships = self._relationships.get(name)
        if relationships:
            return sum(1 if isinstance(members, str) else len(members) for members in relationships.values())
        return 0
