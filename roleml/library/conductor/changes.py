"""The changes that a Conductor has made to a running deployment. A restarted actor gets them again."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.core.actor.deployed import DeploymentState
from roleml.core.actor.native import as_members
from roleml.core.context import RoleInstanceID

#: The channels of a native role whose effects last.
CHANGING_CHANNELS = frozenset(
    {"update-relationship", "add-relationship-link", "assign-role", "terminate-role", "change-role-status"}
)


@dataclass
class Changes:
    """The differences between one actor and its part of the deployed file."""

    #: the last operation, "add" or "remove", by relationship and member; the latest one is last
    members: dict[tuple[str, RoleInstanceID], str] = field(default_factory=dict)
    #: the relationship of each alias
    links: dict[str, str] = field(default_factory=dict)
    #: the configuration of each assigned role, and None for one that has ended
    roles: dict[str, Any] = field(default_factory=dict)
    #: the last status that each role was given
    statuses: dict[str, Any] = field(default_factory=dict)

    def record_call(self, channel: str, args: Mapping[str, Any]) -> None:
        """Record a successful call of one of the `CHANGING_CHANNELS`."""
        match channel:
            case "update-relationship":
                op = "add" if args["op"] == "add" else "remove"
                for member in as_members(args["instances"]):
                    self._record_member(args["relationship_name"], member, op)
            case "add-relationship-link":
                self.links[args["from_relationship_name"]] = args["to_relationship_name"]
            case "assign-role" | "terminate-role":
                self.roles[args["name"]] = args.get("spec")
                self.statuses.pop(args["name"], None)
            case "change-role-status":
                self.statuses[args["name"]] = args["status"]

    def record_state(self, state: DeploymentState) -> None:
        """Record the ended roles and removed members that the actor remembers, also across Conductors."""
        self.roles.update(dict.fromkeys(state["ended"]))
        for relationship, member in state["removed"]:
            self._record_member(relationship, RoleInstanceID.of(member), "remove")

    def _record_member(self, relationship: str, member: RoleInstanceID, op: str) -> None:
        self.members.pop((relationship, member), None)
        self.members[relationship, member] = op

    def removed_from(self, relationship: str, links: Mapping[str, str]) -> set[RoleInstanceID]:
        """Return the members that were removed from a relationship, also under an alias in `links`."""
        links = {**links, **self.links}

        def resolve(name: str) -> str:
            for _ in links:  # a wrong file may have a circle of links
                name = links.get(name, name)
            return name

        wanted = resolve(relationship)
        last = {member: op for (name, member), op in self.members.copy().items() if resolve(name) == wanted}
        return {member for member, op in last.items() if op == "remove"}
