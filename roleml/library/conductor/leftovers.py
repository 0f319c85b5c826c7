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
    """The user's choice of which leftovers one deployment removes, and the warnings of the others."""

    #: the configuration's file, if it has one
    file: str | None = None
    reload: bool = False
    fresh: bool = False
    #: the modules of each actor at its last deployment
    _modules: dict[str, Mapping[str, ModuleState]] = field(default_factory=dict)

    def warn_of_checkpoints(self, actor: str, roles: Iterable[str]) -> None:
        """Name the roles that will continue from a checkpoint. Their actor cannot tell whose it is."""
        for role in roles:
            text = "%s/%s continues from its checkpoint. If that is from another experiment, use %s"
            logger.warning(text, actor, role, f"{self._command('fresh')} to start afresh")

    def warn_of_old_code(self, modules: Mapping[str, Mapping[str, ModuleState]]) -> None:
        """Record the modules of some actors. Name those that were edited, or differ between any actors."""
        self._modules.update(modules)
        edited = defaultdict[tuple[str, bool], list[str]](list)
        versions = defaultdict[str, dict[str, list[str]]](dict)
        for actor in sorted(self._modules):
            for module, state in self._modules[actor].items():
                if state["checksum"] is None:
                    edited[module, state["is_reloadable"]].append(actor)
                else:
                    versions[module].setdefault(state["checksum"], []).append(actor)
        reload = f"use {self._command('reload')}"
        for (module, is_reloadable), actors in edited.items():
            remedy = reload if is_reloadable else "restart each actor, since it imported that at its start"
            text = "module %s was edited, but its old code still runs on %s; %s"
            logger.warning(text, module, some_of(actors, MOST_NAMES), remedy)
        for module, groups in versions.items():
            if len(groups) > 1:
                names = "; another on ".join(some_of(actors, MOST_NAMES) for actors in groups.values())
                text = "module %s differs: one version runs on %s. Give all the same file, and %s"
                logger.warning(text, module, names, reload)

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
