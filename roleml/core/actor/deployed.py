"""The roles and relationships that managers have deployed to an actor. A later deployment replaces them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from datetime import date
from functools import partial
from itertools import product
from typing import Any, NamedTuple, TypedDict

from roleml.core.context import Relationships, RoleInstanceID
from roleml.shared.default_arguments import with_run_seed


class Step(NamedTuple):
    """One call of a native role within its task `deploy`."""

    #: the name for messages, such as "roles 'trainer'"
    name: str
    channel: str
    args: Mapping[str, Any]


class RunSeed(TypedDict):
    """The seed of a deployed file."""

    value: int
    #: the classes and functions that have their own seed anywhere in the file: see `with_shared_seeds`
    seeded_definitions: list[Any]


class DeploymentState(TypedDict):
    """An actor's answer to `describe-deployment`."""

    #: the names of all its roles
    hosted: list[str]
    #: those of them that no manager has assigned
    own: list[str]
    #: the `fingerprint` of each role that a manager has assigned
    fingerprints: dict[str, str]
    #: the roles that a manager has assigned, and that have ended since
    ended: list[str]
    #: by the name under which a new role would continue from the checkpoint: the `checksum` at its saving
    saved: dict[str, str | None]
    #: the deployed roles that are running, and have a checkpoint
    saving: list[str]
    #: the checksum of the file that is deployed to this process
    checksum: str | None
    #: the seed that is deployed to this process
    seed: int | None
    #: the name of the step at which the last `deploy` has failed
    failed_step: str | None
    #: True if this process has received a part of its deployment from the caller
    is_deployed: bool
    #: by relationship and `actor/role`: True if the caller has added that member
    members: dict[str, dict[str, bool]]
    #: the relationship and `actor/role` of each member that the deploying manager has removed
    removed: list[tuple[str, str]]


def with_seed(name: str, spec: Any, seed: RunSeed | None) -> Any:
    """Return the configuration of the role `name`, in which objects follow the seed as in a simulation."""
    if seed is None or not seed["value"]:
        return spec
    others = [{"type": each, "options": {"seed": 0}} for each in seed["seeded_definitions"]]
    config = {"roles": {"": {name: spec}}, "others": others}
    return with_run_seed(config, seed["value"])["roles"][""][name]


def fingerprint(spec: object) -> str:
    """Return a checksum of a role's configuration. Of objects that YAML cannot hold, only the type counts."""
    return hashlib.sha256(repr(_canonical(spec)).encode()).hexdigest()


def _canonical(value: object) -> object:
    if isinstance(value, Mapping):
        return {key: _canonical(value[key]) for key in sorted(value, key=repr)}
    if isinstance(value, set | frozenset):
        return sorted(repr(_canonical(each)) for each in value)
    if isinstance(value, list | tuple):
        return [_canonical(each) for each in value]
    return value if isinstance(value, str | bytes | int | float | date | None) else type(value)


class Deployed:
    """The changes of one actor that belong to a deployment."""

    def __init__(self, me: str, relationships: Relationships) -> None:
        self._me = me
        self._relationships = relationships
        self.roles: list[str] = []
        #: the last fingerprint of each assigned role, also of those that have ended
        self.fingerprints: dict[str, str] = {}
        #: the managers that have sent contacts, relationships or roles
        self.managers: set[RoleInstanceID] = set()
        #: the manager that has called `deploy`
        self.deployer: RoleInstanceID | None = None
        self.seed: RunSeed | None = None
        self.failed_step: str | None = None
        #: the relationship and member of each removal by the `deployer`
        self.removed: set[tuple[str, RoleInstanceID]] = set()
        #: the names of relationships that managers have created
        self._created: set[str] = set()
        #: who changed a relationship, and how to undo it; guarded by the lock of the relationships
        self._changes: list[tuple[RoleInstanceID, partial[None]]] = []

    def __bool__(self) -> bool:
        return bool(self.roles or self._changes or self.deployer)

    def declare(self, name: str) -> None:
        """Create a relationship without members, unless it exists."""
        with self._relationships:
            self._record_if_new(name)
            self._relationships.declare_relationship(name)

    def _record_if_new(self, name: str) -> None:
        if not self._relationships.has_relationship(name):
            self._created.add(name)

    def add_members(self, caller: RoleInstanceID, name: str, members: Iterable[RoleInstanceID]) -> None:
        """Add members to a relationship, and remember those that are new."""
        members = list(members)
        self.managers.add(caller)
        with self._relationships:
            self._record_if_new(name)
            known = self._relationships.optional_members(name)
            self._relationships.add_to_relationship(name, *members)
            if self.removed:
                self.removed -= set(product(self._relationships.names_of(name), members))
            if new := [member for member in members if member not in known]:
                undo = partial(self._relationships.remove_from_relationship, name, *new)
                self._changes.append((caller, undo))

    def remove_members(self, name: str, members: Iterable[RoleInstanceID]) -> None:
        """Remove members from a relationship, and forget the additions that this has undone."""
        with self._relationships:
            self._relationships.remove_from_relationship(name, *members)
            remaining = self._relationships.optional_members(name)

            def is_undone(undo: partial[None]) -> bool:
                relationship, *added = undo.args
                return relationship == name and bool(added) and remaining.isdisjoint(added)

            self._changes = [(caller, undo) for caller, undo in self._changes if not is_undone(undo)]

    def describe_members(self, caller: RoleInstanceID) -> dict[str, dict[str, bool]]:
        """Return the members of all relationships, each with True if `caller` has added it."""
        with self._relationships:
            table = self._relationships.all_relationships()
            changes = [undo.args for source, undo in self._changes if source == caller]
        added = {(name, member) for name, *members in changes for member in members}
        return {name: {str(each): (name, each) in added for each in table[name]} for name in table}

    def link(self, caller: RoleInstanceID, alias: str, original: str) -> None:
        """Make `alias` another name of a relationship, and remember it if it is new."""
        self.managers.add(caller)
        with self._relationships:
            self._record_if_new(original)
            known = alias in self._relationships.names_of(original)
            self._relationships.link_relationship(alias, original)
            if not known:
                self._changes.append((caller, partial(self._relationships.unlink_relationship, alias)))

    def end(self, caller: RoleInstanceID) -> None:
        """Forget the deployment, whose roles have ended, and undo its relationships."""
        self.undo_relationships(caller)
        for name in self._created:  # a remaining name would hide a misspelling, or look like one
            self._relationships.discard_if_unused(name)
        self._created.clear()
        self.roles.clear()
        self.fingerprints.clear()
        self.managers.clear()
        self.removed.clear()
        self.deployer = self.seed = self.failed_step = None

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
