"""The roles of an application that continue from checkpoints, and those that begin again."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.actor.checkpoints import SUFFIX, CheckpointError, Checkpoints
from roleml.core.actor.elements import Elements
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import ConfigError
from roleml.core.role.base import Role
from roleml.core.role.types import Stateful
from roleml.library.conductor.base import Conductor
from roleml.library.initiator.client import ClientInitiator
from roleml.library.initiator.server import ServerInitiator
from roleml.shared.interfaces import Runnable

HOW_TO_SAVE = "give it state_dict and load_state_dict, and call save_checkpoint() after each round"

#: Their `run()` only begins the work of others.
_STARTERS = (Conductor, ClientInitiator, ServerInitiator)


@dataclass(frozen=True)
class SavedProgress:
    """The finding whether a resumed run will continue from its checkpoints, or repeat its rounds."""

    #: false if no role that leads the work has saved its state, so the work begins again
    continues: bool = True
    #: the names of the roles that have a model or `run()`, and have not saved their state
    unsaved: list[str] = field(default_factory=list)

    def warning(self) -> str | None:
        """Return a warning that resuming restarts all rounds or some roles, or None if all roles continue."""
        names = ", ".join(self.unsaved)
        if not self.continues:
            return (
                "resume cannot continue the run, as the checkpoints have no progress of "
                f"{names or 'its roles'}: all rounds begin again, with whatever other roles have saved. To "
                f"continue the role that runs the rounds, {HOW_TO_SAVE}"
            )
        if names:
            return (
                f"the checkpoints have no state of {names}, which resume restarts from scratch while other "
                f"roles continue. If such a role has state, {HOW_TO_SAVE}"
            )
        return None


class _SavedRole(NamedTuple):
    """A summary of what a checkpoint holds for one role."""

    #: false if it only has elements
    has_state: bool
    #: the other roles for which it has finished tasks
    callers: frozenset[str]


def saved_progress(actors: Iterable[Mapping[str, Any]], folders: Mapping[str, Path]) -> SavedProgress:
    """Find out whether a resumed run will continue from its checkpoints, and which roles will start anew.

    A configuration or checkpoint with errors counts as continuing, since its actor will report them. So
    does the checkpoint of an actor whose roles are deployed later.

    Args:
        actors: the configuration of each actor, with its roles.
        folders: the checkpoint folder of each actor, by its name.
    """
    hosts: dict[str, list[Mapping[str, Any]]] = defaultdict(list)
    without_roles = []
    for config in actors:
        if not config.get("roles"):
            without_roles.append(config["name"])
        for role in config.get("roles") or ():
            hosts[role].append(config)
    with suppress(CheckpointError, ConfigError):
        if any(_read_saved_roles(folders.get(name), name) for name in without_roles):
            return SavedProgress()
        return _assess_checkpoints(hosts, cache(lambda actor: _read_saved_roles(folders.get(actor), actor)))
    return SavedProgress()


def _assess_checkpoints(
    hosts: Mapping[str, Sequence[Mapping[str, Any]]],
    saved_roles_of: Callable[[str], Mapping[str, _SavedRole]],
) -> SavedProgress:
    """Find out whether the role that drives the rounds has a checkpoint, and which roles lack one.

    A role may drive the rounds if it has `run()`, if only one actor has it, or if a Conductor commands it. It
    does not if its saved tasks show that it works for another role, as a trainer does.

    Args:
        hosts: for each role name, the configurations of the actors that have this role.
        saved_roles_of: returns the roles in the checkpoint of the actor with a given name.
    """
    builders = {role: _checked_builder(configs[0]) for role, configs in hosts.items()}
    classes = {role: builder.roles[role].role_class or Role for role, builder in builders.items()}
    conductors = {role for role, cls in classes.items() if issubclass(cls, Conductor)}
    runnables = {role for role, cls in classes.items() if issubclass(cls, Runnable)}
    commanded = {
        str(member).rpartition("/")[2]
        for role in conductors
        for members in builders[role].relationships.values()
        for member in members
    }
    continues = False
    unsaved = []
    for role, cls in classes.items():
        has_own_loop = role in runnables and not issubclass(cls, _STARTERS)
        is_single = len(hosts[role]) == 1
        checkpoints = (saved_roles_of(config["name"]).get(role) for config in hosts[role])
        saved = next(filter(None, checkpoints), None)
        if saved is not None and saved.has_state:
            starters = runnables if is_single else conductors
            works_for_others = saved.callers and saved.callers.isdisjoint(starters)
            may_lead = is_single or role in commanded
            if has_own_loop or (may_lead and not works_for_others):
                continues = True
        elif saved is None or has_own_loop or is_single:
            loses_state = "model" in cls.elements or (has_own_loop and not issubclass(cls, Stateful))
            if loses_state and not getattr(cls, "needs_no_checkpoint", False):
                unsaved.append(role)
    return SavedProgress(continues, unsaved)


def _read_saved_roles(folder: Path | None, actor: str) -> dict[str, _SavedRole]:
    """Read an actor's checkpoint, and summarise it for each role. Return {} if there is no checkpoint."""
    if folder is None or not (folder / f"{actor}{SUFFIX}").exists():
        return {}
    return {
        role: _SavedRole(
            bool(saved["answers"]) or "state" in saved,
            frozenset(caller[1] for caller, _, _ in saved["answers"]) - {role},
        )
        for role, saved in Checkpoints(folder, actor, {}, Elements(), resume=True).waiting.items()
    }


def _checked_builder(config: Mapping[str, Any]) -> ActorBuilder:
    """Return a builder with an actor's configuration loaded. Raises ConfigError if that is invalid."""
    builder = ActorBuilder()
    builder.load_config(config)
    builder.check()
    return builder
