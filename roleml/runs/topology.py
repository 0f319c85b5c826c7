"""The graph of actors, roles and their connections, for diagrams. Equivalent actors become one node."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from roleml.core.actor.native import NATIVE_ROLE_NAME


@dataclass(frozen=True)
class Edge:
    """A connection to a role from another role, or from an actor (``""``). Both are ``(group, role)``."""

    source: tuple[str, str]
    target: tuple[str, str]
    #: the called channels, the events, or the relationship if nothing else is known
    labels: tuple[str, ...]
    #: ``call``, ``event`` (to the listener), or ``relationship``
    kind: str


@dataclass
class Group:
    """One actor, or several with the same roles, whose relationships to others are also the same."""

    names: list[str]
    #: role names to the names of their classes
    roles: dict[str, str] = field(default_factory=dict)

    @property
    def key(self) -> str:
        """The name of the group's first actor, by which edges refer to the group."""
        return self.names[0]

    @property
    def label(self) -> str:
        """The caption of this group of actors in a diagram, such as "client1 ... client9 (9 actors)"."""
        if len(self.names) < 3:
            return ", ".join(self.names)
        return f"{self.names[0]} ... {self.names[-1]} ({len(self.names)} actors)"

    def describe_role(self, role: str) -> str:
        """Return "server/coordinator" for one actor, or "trainer at client1, client2" for several."""
        return f"{role} at {self.label}" if self.names[1:] else f"{self.label}/{role}"


@dataclass
class Party:
    """An actor to draw, with the class names of its roles, and the members of its relationships."""

    name: str
    roles: dict[str, str] = field(default_factory=dict)
    relationships: dict[str, list[tuple[str, str]]] = field(default_factory=dict)


@dataclass
class Topology:
    """The groups and edges to draw."""

    groups: list[Group]
    edges: list[Edge]

    @staticmethod
    def live(reports: Mapping[str, Mapping[str, Any]]) -> Topology:
        """Build the graph of running actors from their status reports (`roleml.core.actor.reports`), by name.

        Its edges are the calls made so far, with their counts, the subscriptions, and unused relationships.
        Each actor's built-in role is left out, and so are actors that only observe.
        """
        parties = [party for party in map(_party_from_report, reports.values()) if party.roles]
        existing = {(party.name, role) for party in parties for role in party.roles}
        drawing = Drawing(parties)
        for party in parties:
            report = reports[party.name]
            connected = set()
            for call in report["calls"]:
                target = _split_instance_name(call["target"])
                if {target, (party.name, call["role"])} <= existing:
                    drawing.add((party.name, call["role"]), target, call["channel"], "call", call["number"])
                    connected.add(target)
            for subscription in report["subscriptions"]:
                source = _split_instance_name(subscription["source"])
                if source in existing:
                    drawing.add(source, (party.name, subscription["role"]), subscription["channel"], "event")
                    connected.add(source)
            for relationship, members in party.relationships.items():
                others = [member for member in members if member in existing and member[0] != party.name]
                if relationship != "manager" and not connected.intersection(members):
                    for member in others:
                        drawing.add((party.name, ""), member, relationship, "relationship")
        return drawing.done()


class Drawing:
    """A builder of a `Topology`, which merges equivalent actors and their edges."""

    def __init__(self, parties: Iterable[Party]) -> None:
        """Start a graph without edges, in which equivalent actors among `parties` share one node."""
        self._groups = _groups(list(parties))
        self._group_of = {name: group for group in self._groups for name in group.names}
        self._edges: dict[tuple[tuple[str, str], tuple[str, str], str], Counter[str]] = {}

    def add(
        self, source: tuple[str, str], target: tuple[str, str], label: str, kind: str, number: int = 0
    ) -> None:
        """Add a labelled edge between two (actor, role) pairs, or add to the count of an existing one.

        `kind` is "call", "event" or "relationship". `number` is the number of calls, or 0 to show no count.
        """
        ends = [(self._group_of[actor].key, role) for actor, role in (source, target)]
        self._edges.setdefault((ends[0], ends[1], kind), Counter())[label] += number

    def done(self) -> Topology:
        """Return the finished graph, with its edges sorted and the call counts in their labels."""
        edges = []
        for (source, target, kind), counts in sorted(self._edges.items()):
            labels = tuple(_label_with_count(label, count) for label, count in sorted(counts.items()))
            edges.append(Edge(source, target, labels, kind))
        return Topology(self._groups, edges)


def _label_with_count(label: str, number: int) -> str:
    """Return an edge label such as "train (5 times)", or only the label if the number is 0."""
    if number:
        return f"{label} ({number} {'time' if number == 1 else 'times'})"
    return label


def _party_from_report(report: Mapping[str, Any]) -> Party:
    """Extract an actor's name, roles and relationships from its status report."""
    roles = {
        name: role.get("class", "").rpartition(".")[2]
        for name, role in report["roles"].items()
        if name != NATIVE_ROLE_NAME
    }
    relationships = {
        name: [_split_instance_name(member) for member in members]
        for name, members in report["relationships"].items()
        if name not in ("/", *roles)  # these refer to the actor's own roles
    }
    return Party(report["actor"], roles, relationships)


def _split_instance_name(instance: str) -> tuple[str, str]:
    """Split "actor/role" into the two names."""
    actor, _, role = instance.partition("/")
    return actor, role


def _groups(parties: Sequence[Party]) -> list[Group]:
    """Group the actors that have the same roles and relationships, and the same name but for a number."""
    incoming: dict[str, set[tuple[str, str, str]]] = {party.name: set() for party in parties}
    for party in parties:
        for relationship, members in party.relationships.items():
            for other, role in members:
                if other in incoming and other != party.name:
                    incoming[other].add((party.name, relationship, role))
    groups: dict[object, Group] = {}
    for party in parties:
        outgoing = frozenset(
            (relationship, "" if other == party.name else other, role)
            for relationship, members in party.relationships.items()
            for other, role in members
        )
        stem = re.sub(r"\d+$", "", party.name)
        signature = (stem, tuple(party.roles.items()), outgoing, frozenset(incoming[party.name]))
        groups.setdefault(signature, Group([], party.roles)).names.append(party.name)
    return list(groups.values())
