"""The old code and old checkpoints that a deployment may inherit from the actors' past."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from roleml.shared.units import some_of
from roleml.shared.user_modules import ModuleState

logger = logging.getLogger("roleml.conductor")

#: The maximum number of actors in one list of a warning.
MOST_NAMES = 20


@dataclass
class Leftovers:
    """The user's choice of which leftovers one deployment removes, and the messages about the others."""

    #: the configuration's file, if it has one
    file: str | None = None
    reload: bool = True
    fresh: bool = False
    #: the modules of each actor at its last deployment
    _modules: dict[str, Mapping[str, ModuleState]] = field(default_factory=dict)

    def warn_of_checkpoints(self, roles: Iterable[str]) -> None:
        """Name the roles that continue from a checkpoint with their settings, but perhaps of another run."""
        if names := some_of(sorted(roles), MOST_NAMES):
            text = "the checkpoints of %s continue, but may not belong to this run. To start afresh, use %s"
            logger.warning(text, names, self._command("fresh"))

    def describe_other_settings(self, role: str, changes: Iterable[str]) -> str:
        """Return the error for a role whose checkpoint has other settings."""
        return (
            f"the checkpoint of {role} was saved with other settings: {'; '.join(changes)}. Restore these "
            f"settings to resume. To start afresh, use {self._command('fresh')}"
        )

    def describe_partial_resume(self, resumed: Iterable[str], running: Iterable[str]) -> str:
        """Return the error for a deployment in which only the roles of restarted actors would continue."""
        return (
            f"{some_of(sorted(resumed), MOST_NAMES)} would continue from a checkpoint, but "
            f"{some_of(sorted(running), MOST_NAMES)} would begin afresh. To continue the run, use 'attach' "
            f"instead. To start afresh, use {self._command('fresh')}"
        )

    def find_old_code(self, modules: Mapping[str, Mapping[str, ModuleState]]) -> list[tuple[str, str]]:
        """Record the modules of some actors. Describe each that differs between any actors, or is outdated.

        Each text comes with one of the actors that it names. Without `reload`, no module is outdated.
        """
        self._modules.update(modules)
        edited = defaultdict[tuple[str, bool], list[str]](list)
        versions = defaultdict[str, dict[str, list[str]]](dict)
        for actor in sorted(self._modules):
            for module, state in self._modules[actor].items():
                if state["checksum"] is not None:
                    versions[module].setdefault(state["checksum"], []).append(actor)
                elif self.reload:
                    edited[module, state["is_reloadable"]].append(actor)
        found = []
        for (module, is_reloadable), actors in edited.items():
            names = some_of(actors, MOST_NAMES)
            remedy = "'configure' reloads it"
            if not is_reloadable:
                remedy = "restart each actor, since it imported that at its start"
            text = f"module {module} was edited, but its old code still runs on {names}; {remedy}"
            found.append((actors[0], text))
        for module, groups in versions.items():
            if len(groups) > 1:
                names = "; another on ".join(some_of(actors, MOST_NAMES) for actors in groups.values())
                text = f"module {module} differs: one version is on {names}. Give all the same file"
                found.append((min(groups.values(), key=len)[0], f"{text}, and use 'configure'"))
        return found

    def _command(self, flag: str) -> str:
        if self.file is None:
            return f"a file instead of deploy(), with configure(file, {flag}=True)"
        return f"'configure {self.file} --{flag}'"


def warn_of_members(actor: str, relationship: str, members: Iterable[str], op: str) -> None:
    """Name the members that `attach` does not add to a running actor, or does not remove from it."""
    if names := some_of(sorted(members), MOST_NAMES):
        difference = "lacks this file's members" if op == "add" else "keeps members that this file lacks"
        change = f"call {actor}/actor update-relationship relationship_name={relationship} op={op}"
        text = "relationship %r of %s %s: %s. Use '%s instances=MEMBER', or end the run with 'configure'"
        logger.warning(text, relationship, actor, difference, names, change)
