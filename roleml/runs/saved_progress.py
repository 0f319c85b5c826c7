"""The roles of an application that continue from checkpoints, and those that begin again."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.actor.actor import BaseActor
from roleml.core.actor.checkpoints import CheckpointError, read_saved_roles
from roleml.core.actor.unsaved import has_nothing_to_save
from roleml.core.advisories import OptionalSearch
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.errors import ConfigError
from roleml.core.role.base import Role
from roleml.core.role.types import Stateful
from roleml.library.conductor.base import Conductor
from roleml.library.initiator.client import ClientInitiator
from roleml.library.initiator.server import ServerInitiator
from roleml.shared.interfaces import Runnable
from roleml.shared.paths import exists

logger = logging.getLogger("roleml.actor")

HOW_TO_SAVE = (
    "make sure that it has state_dict and load_state_dict, and calls save_checkpoint() after each round"
)

#: Their `run()` only begins the work of others.
_STARTERS = (Conductor, ClientInitiator, ServerInitiator)
#: The suffix of an empty file that shows that a process has begun without any progress to continue.
_BEGUN = ".begun"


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
        has_own_loop = _has_own_loop(cls)
        is_single = len(hosts[role]) == 1
        checkpoints = (saved_roles_of(config["name"]).get(role) for config in hosts[role])
        saved = next(filter(None, checkpoints), None)
        if saved is not None and saved.has_state:
            starters = runnables if is_single else conductors
            works_for_others = saved.callers and saved.callers.isdisjoint(starters)
            may_lead = is_single or role in commanded
            if has_own_loop or (may_lead and not works_for_others):
                continues = True
        elif _must_save_progress(cls) or ((saved is None or is_single) and _must_save_model(cls)):
            unsaved.append(role)
    return SavedProgress(continues, unsaved)


def _has_own_loop(cls: type[Role]) -> bool:
    """Return True if a role has a `run()` that does more than start the work of others."""
    return issubclass(cls, Runnable) and not issubclass(cls, _STARTERS)


def _must_save_progress(cls: type[Role]) -> bool:
    """Return True if a resume loses the work of a role's `run()`, unless a checkpoint has its state."""
    return _has_own_loop(cls) and not has_nothing_to_save(cls)


def _must_save_model(cls: type[Role]) -> bool:
    """Return True if a resume loses a role's model, unless a checkpoint has it."""
    return "model" in cls.elements and not getattr(cls, "needs_no_checkpoint", False)


class ProgressWatch:
    """A check of one actor, which warns once of each `run()` whose progress is not in the checkpoint.

    A role without `state_dict` is named at the start. Any other role may still save, so it is named when its
    `run()` returns, or when the next process resumes.
    """

    def __init__(self, actor: BaseActor, folder: Path, *, resumes: bool) -> None:
        self._actor = actor
        self._resumes = resumes
        self._folder = folder
        self._begun = folder / f"{actor.profile.name}{_BEGUN}"
        self._named: set[str] = set()
        self._saved: set[str] = set()
        self._has_never_run = False

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the actor. Start it within this context, and stop it afterwards."""
        self._check_start()
        self._actor.when_returned(self._check_return)
        try:
            yield
        finally:
            self._check_stop()

    @OptionalSearch("the saved progress of roles")
    def _check_start(self) -> None:
        roles = self._actor.roles
        unsaved = self._find_unsaved(roles)
        may_save = [name for name in unsaved if isinstance(roles[name], Stateful)]
        is_restart = self._resumes and exists(self._begun)
        self._warn([name for name in unsaved if is_restart or name not in may_save])
        if may_save:
            self._folder.mkdir(parents=True, exist_ok=True)
            self._begun.touch()
        else:
            self._begun.unlink(missing_ok=True)

    @OptionalSearch("the saved progress of roles")
    def _check_return(self, name: str, error: BaseException | None) -> None:
        if error is None and not self._has_never_run:
            self._warn(self._find_unsaved([name]))

    @OptionalSearch("the saved progress of roles")
    def _check_stop(self) -> None:
        self._has_never_run = bool(self._actor.report().get("missing_members"))
        if self._has_never_run or not self._find_unsaved(self._actor.roles):
            self._begun.unlink(missing_ok=True)

    def _find_unsaved(self, names: Iterable[str]) -> list[str]:
        """Return the named roles that must save their progress, and have not."""
        roles = dict(self._actor.roles)
        runnables = [name for name in names if name in roles and _must_save_progress(type(roles[name]))]
        if not self._saved.issuperset(runnables):  # the checkpoint may be large
            found = _read_saved_roles(self._folder, self._actor.profile.name)
            self._saved.update(name for name, saved in found.items() if saved.has_state)
        return [name for name in runnables if name not in self._saved]

    def _warn(self, names: Iterable[str]) -> None:
        for name in sorted(set(names) - self._named):
            self._named.add(name)
            if isinstance(self._actor.roles.get(name), Stateful):
                advice = "It has not saved its state so far; it should call save_checkpoint() in each round"
            else:
                advice = f"To continue it, {HOW_TO_SAVE}"
            with self._actor.ctx.activate():
                logger.warning(
                    "the checkpoints have no progress of %s, so a resume cannot continue its run(). %s. "
                    "If it has nothing to save, set needs_no_checkpoint = True in its class",
                    name,
                    advice,
                )


def _read_saved_roles(folder: Path | None, actor: str) -> dict[str, _SavedRole]:
    """Read an actor's checkpoint, and summarise it for each role. Return {} if there is no checkpoint."""
    if folder is None:
        return {}
    return {
        role: _SavedRole(
            bool(saved["answers"]) or "state" in saved,
            frozenset(caller[1] for caller, _, _ in saved["answers"]) - {role},
        )
        for role, saved in read_saved_roles(folder, actor).items()
    }


def _checked_builder(config: Mapping[str, Any]) -> ActorBuilder:
    """Return a builder with an actor's configuration loaded. Raises ConfigError if that is invalid."""
    builder = ActorBuilder()
    builder.load_config(config)
    builder.check()
    return builder
