"""The configurations of the actors in an experiment with a Conductor."""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterable, Iterator, Mapping
from itertools import chain, filterfalse, groupby, islice
from typing import Any

from roleml.core.actor.starting import WAIT_KEY, with_listeners
from roleml.core.context import RoleInstanceID
from roleml.library.conductor.deployment import listeners_in, members_of
from roleml.library.conductor.expansion import RolesByActor
from roleml.library.conductor.helpers import addresses_in
from roleml.shared.collections.name_index import NameIndex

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
        self._listeners = {} if shared.get(WAIT_KEY) is None else listeners_in(spec)
        profiles = spec.get("profiles") or ()
        if not isinstance(profiles, Mapping):
            profiles = dict(addresses_in(profiles))
        self._profile_names = NameIndex(list(profiles))
        self._addresses = {name: address for name, address in profiles.items() if address}
        self._roles, self._connections, self._relationships, self._links = (
            spec.get(key) or {} for key in ("roles", "connections", "relationships", "relationship_links")
        )
        # An actor with many members finds them ready if it starts after them. That saves many messages.
        self._first = dict.fromkeys((CONDUCTOR, *(spec.get("deployment_order") or ())))
        sizes = {
            name: self._number_of_members(name) for name in self._relationships if name not in self._first
        }
        self._last = sorted(filter(sizes.get, self._profile_names), key=sizes.__getitem__)

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the actors, in the order in which they start."""
        placed = {*self._first, *self._last}
        return chain(self._first, filterfalse(placed.__contains__, self._profile_names), self._last)

    def __len__(self) -> int:
        """Return the number of actors, including the Conductor's."""
        return len(self._profile_names) + sum(name not in self._profile_names for name in self._first)

    def __getitem__(self, name: str) -> dict[str, Any]:
        """Build the configuration of the actor `name`. Raises KeyError if there is no such actor."""
        return self.of(name)

    def of(self, name: str, unknown: Container[str] = ()) -> dict[str, Any]:
        """Build the configuration of the actor `name`, leaving the `unknown` actors out of its contacts."""
        if name not in self:
            raise KeyError(name)
        if name == CONDUCTOR:
            contacts: Iterable[str] = self._profile_names
        else:
            contacts = self._connections.get(name) or ()
        relationships, links = self.relationships_of(name)
        return {
            **with_listeners(self._shared, self._listeners.get(name, ())),
            "name": name,
            "contacts": {
                other: self._addresses.get(other) or ""
                for other in filterfalse(unknown.__contains__, contacts)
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
        return name in self._profile_names or name in self._first

    def relationships_of(self, name: str) -> tuple[dict[str, list[RoleInstanceID]], dict[str, str] | None]:
        """Return the members of each relationship of the actor `name`, and its aliases of relationships."""
        relationships = {"manager": [MANAGER]}
        for relationship, members in (self._relationships.get(name) or {}).items():
            instances = members_of(relationship, members, name)
            if relationship == "manager":
                instances = [MANAGER, *instances]
            relationships[relationship] = instances
        return relationships, self._links.get(name)

    def alike(self) -> list[list[str]]:
        """Group the names of actors that have the same roles, as all clients usually have.

        Actors in a group differ only in their contacts, the members of their relationships, and the arguments
        of their models and datasets. There are no groups if the roles did not come from a template.
        """
        if not isinstance(self._roles, RolesByActor):
            return []
        kinds: dict[str, Any] = self._roles.kinds()
        for name in {*self._relationships, *self._links}:
            links = self._links.get(name, {})
            kinds[name] = (kinds.get(name), *self._relationships.get(name, ()), *links.items())
        groups: dict[Hashable, list[str]] = {}
        after_conductor = islice(self, 1, None)
        for kind, names in groupby(after_conductor, kinds.get):
            groups.setdefault(kind, []).extend(names)
        return list(groups.values())

    def _number_of_members(self, name: str) -> int:
        """Count the members of all relationships of the actor `name`."""
        relationships = self._relationships.get(name)
        if relationships:
            return sum(1 if isinstance(members, str) else len(members) for members in relationships.values())
        return 0
