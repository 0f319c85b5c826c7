"""The topology of a configuration, before anything runs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from roleml.experiments.checks.calls import calls_of, has_computed_calls
from roleml.experiments.checks.consistency import ActorView
from roleml.runs import topology
from roleml.runs.topology import Drawing, Edge, Group, Party

__all__ = ["Edge", "Group", "Party", "Topology"]


class Topology(topology.Topology):
    """A topology that can also be found in a configuration, and in the code of its roles."""

    @staticmethod
    def of(actors: Mapping[str, ActorView]) -> topology.Topology:
        """Return the graph of calls, events and relationships between the actors of a checked configuration.

        The calls are found in the source code of the role classes.
        """
        drawing = Drawing([_party_of(actor) for actor in actors.values()])
        # hundreds of clients have the same classes
        classes = {role.cls for actor in actors.values() for role in actor.roles.values()}
        calls = {cls: calls_of(cls) for cls in classes if cls is not None}
        with_computed_calls = {cls for cls in calls if has_computed_calls(cls)}
        for actor in actors.values():
            explained: set[str] = set()
            subscribed: set[str] = set()
            for name, role in actor.roles.items():
                if role.cls is None:
                    continue
                for relationship, channel in calls[role.cls]:
                    for target in _targets(actor, relationship, actors):
                        drawing.add((actor.name, name), target, channel, "call")
                        explained.add(actor.links.get(relationship, (relationship, ()))[0])
                for subscription in role.cls.event_handlers.values():
                    for target in _targets(actor, subscription.relationship, actors):
                        drawing.add(target, (actor.name, name), subscription.channel_name, "event")
                        subscribed.add(
                            actor.links.get(subscription.relationship, (subscription.relationship, ()))[0]
                        )
            if not any(role.cls in with_computed_calls for role in actor.roles.values()):
                explained |= subscribed  # otherwise, the actor may also call these roles
            for relationship in actor.relationships:
                if relationship not in explained and relationship != "manager":
                    for target in _targets(actor, relationship, actors):
                        drawing.add((actor.name, ""), target, relationship, "relationship")
        return drawing.done()


def _targets(
    actor: ActorView, relationship: str, actors: Mapping[str, ActorView]
) -> Iterable[tuple[str, str]]:
    """Return `(actor name, role name)` for each existing role that an actor's relationship refers to.

    A relationship without members refers to the actor's own role of that name, if there is one.
    """
    instances = [member.instance for member in actor.members(relationship)]
    known = [(name, role) for name, role in instances if name in actors and role in actors[name].roles]
    if not instances and relationship in actor.roles:
        return [(actor.name, relationship)]
    return known


def _party_of(actor: ActorView) -> Party:
    """Convert a configured actor to a node of the topology: its name, role classes and relationships."""
    return Party(
        actor.name,
        {name: role.cls.__name__ if role.cls else "" for name, role in actor.roles.items()},
        {name: [member.instance for member in members] for name, members in actor.relationships.items()},
    )
