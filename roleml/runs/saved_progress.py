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

__all__ = ["HOW_TO_SAVE", "SavedProgress", "saved_progress"]

HOW_TO_SAVE = "give it state_dict and load_state_dict, and call save_checkpoint() after each round"

#: Their `run()` only begins the work of others.
_STARTERS = (Conductor, ClientInitiator, ServerInitiator)


@dataclass(frozen=True)
class SavedProgress:
    """The answer to the question whether a run can continue."""

    #: false if no role that leads the work has saved its state, so the work begins again
    continues: bool = True
    #: the names of the roles that have a model or `run()`, and have not saved their state
    unsaved: list[str] = field(default_factory=list)

    def warning(self) -> str | None:
        """Return what a user who resumes must know, if anything."""
        names = ", ".join(self.unsaved)
        if not self.continues:
            return (
                "resume cannot continue the run, as the checkpoints have no progress of "
                f"{names or 'its roles'}: all rounds begin again, with whatever other roles have saved. To "
                f"continue the role that runs the rounds, {HOW_TO_SAVE}"
            )
        if names:
            return (
                f"the checkpoints have no state of {names}, which resume begins anew while other roles "
                f"continue. If such a role has state, {HOW_TO_SAVE}"
            )
        return None


class _Part(NamedTuple):
    """The saved part of a role."""

    #: false if it only has elements
    has_state: bool
    #: the other roles for which it has finished tasks
    callers: frozenset[str]


def saved_progress(actors: Iterable[Mapping[str, Any]], folders: Mapping[str, Path]) -> SavedProgress:
    """Compare the roles in the complete configurations of actors with the checkpoints in their `folders`.

    A configuration or checkpoint with errors counts as continuing, since its actor will report them. So
    does the checkpoint of an actor whose roles are deployed later.
    """
    hosts: dict[str, list[Mapping[str, Any]]] = defaultdict(list)
    bare = []
    for config in actors:
        bare += [] if config.get("roles") else [config["name"]]
        for role in config.get("roles") or ():
            hosts[role].append(config)
    with suppress(CheckpointError, ConfigError):
        if any(_parts(folders.get(name), name) for name in bare):
            return SavedProgress()
        return _compare(hosts, cache(lambda actor: _parts(folders.get(actor), actor)))
    return SavedProgress()


def _compare(
    hosts: Mapping[str, Sequence[Mapping[str, Any]]], parts_of: Callable[[str], Mapping[str, _Part]]
) -> SavedProgress:
    """Find out whether a role that leads the work has saved its state.

    A role may lead if it has `run()`, if only one actor has it, or if it is a member of a Conductor. It does
    not if its saved tasks show that it works for another role, as a trainer does.
    """
    builders = {role: _checked(configs[0]) for role, configs in hosts.items()}
    classes = {role: builder.roles[role].role_class or Role for role, builder in builders.items()}
    conductors = {role for role, cls in classes.items() if issubclass(cls, Conductor)}
    runnables = {role for role, cls in classes.items() if issubclass(cls, Runnable)}
    commanded = {
        str(member).rpartition("/")[2]
        for role in conductors
        for members in builders[role].relationships.values()
        for member in members
    }
    continues, unsaved = False, []
    for role, cls in classes.items():
        runs, is_single = role in runnables and not issubclass(cls, _STARTERS), len(hosts[role]) == 1
        part = next(filter(None, (parts_of(config["name"]).get(role) for config in hosts[role])), None)
        if part is not None and (part.has_state or not (runs or is_single)):
            works_for_others = part.callers and part.callers.isdisjoint(
                runnables if is_single else conductors
            )
            continues |= part.has_state and (
                runs or ((is_single or role in commanded) and not works_for_others)
            )
        elif "model" in cls.elements or (runs and not issubclass(cls, Stateful)):
            unsaved += [] if getattr(cls, "needs_no_checkpoint", False) else [role]
    return SavedProgress(continues, unsaved)


def _parts(folder: Path | None, actor: str) -> dict[str, _Part]:
    if folder is None or not (folder / f"{actor}{SUFFIX}").exists():
        return {}
    return {
        role: _Part(
            bool(part["answers"]) or "state" in part,
            frozenset(caller[1] for caller, _, _ in part["answers"]) - {role},
        )
        for role, part in Checkpoints(folder, actor, {}, Elements(), resume=True).waiting.items()
    }


def _checked(config: Mapping[str, Any]) -> ActorBuilder:
    builder = ActorBuilder()
    builder.load_config(config)
    builder.check()
    return builder
