"""The topology of a configuration, before anything runs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from roleml.experiments.checks.calls import calls_of, has_computed_calls
from roleml.experiments.checks.fitting import ActorView
from roleml.runs import topology
from roleml.runs.topology import Drawing, Edge, Group, Party

__all__ = ["Edge", "Group", "Party", "Topology"]


class Topology(topology.Topology):
    """A topology that can also be found in a configuration, and in the code of its roles."""

    @staticmethod
    def of(actors: Mapping[str, ActorView]) -> topology.Topology:
        """Return the topology of a configuration that was read by `roleml.experiments.checks.files.read`."""
        drawing = Drawing([_party_of(actor) for actor in actors.values()])
        # hundreds of clients have the same classes
        classes = {hosted.cls for actor in actors.values() for hosted in actor.roles.values()}
        calls = {cls: calls_of(cls) for cls in classes if cls is not None}
        computing = {cls for cls in calls if has_computed_calls(cls)}
        for actor in actors.values():
            explained: set[str] = set()
            heard: set[str] = set()
            for name, hosted in actor.roles.items():
                if hosted.cls is None:
                    continue
                for relationship, channel in calls[hosted.cls]:
                    for target in _targets(actor, relationship, actors):
                        drawing.add((actor.name, name), target, channel, "call")
                        explained.add(actor.links.get(relationship, (relationship, ()))[0])
                for wanted in hosted.cls.event_handlers.values():
                    for target in _targets(actor, wanted.relationship, actors):
                        drawing.add(target, (actor.name, name), wanted.channel_name, "event")
                        heard.add(actor.links.get(wanted.relationship, (wanted.relationship, ()))[0])
            if not any(hosted.cls in computing for hosted in actor.roles.values()):
                explained |= heard  # otherwise, the actor may also call these roles
            for relationship in actor.relationships:
                if relationship not in explained and relationship != "manager":
                    for target in _targets(actor, relationship, actors):
                        drawing.add((actor.name, ""), target, relationship, "relationship")
        return drawing.done()


def _targets(
    actor: ActorView, relationship: str, actors: Mapping[str, ActorView]
) -> Iterable[tuple[str, str]]:
    instances = [member.instance for member in actor.members(relationship)]
    known = [(a, r) for a, r in instances if a in actors and r in actors[a].roles]
    if not instances and relationship in actor.roles:
        return [(actor.name, relationship)]
    return known


def _party_of(actor: ActorView) -> Party:
    return Party(
        actor.name,
        {name: hosted.cls.__name__ if hosted.cls else "" for name, hosted in actor.roles.items()},
        {name: [member.instance for member in members] for name, members in actor.relationships.items()},
    )
