"""The check of `experiment.result`, which `roleml check`, a simulation and a submission share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from roleml.core.context import RoleInstanceID
from roleml.experiments.checks.findings import Code
from roleml.experiments.configs import MANAGER
from roleml.shared.collections.nested import value_at
from roleml.shared.interfaces import Runnable
from roleml.shared.suggestions import did_you_mean

if TYPE_CHECKING:
    from roleml.experiments.checks.consistency import Check


def check_result(check: Check) -> None:
    """Add an error to a check without errors if its configuration names an unsuitable role for the result."""
    name = value_at(check.config, "experiment", "result")
    if name is None:
        return
    runs = {
        actor.name: {
            key: role.cls is None or issubclass(role.cls, Runnable) for key, role in actor.roles.items()
        }
        for actor in check.actors_with_roles.values()
    }
    if text := result_problem(RoleInstanceID.of(name), runs):
        check.error(("experiment", "result"), text, Code.MEMBER, at_value=True)


def result_problem(role: RoleInstanceID, runs: Mapping[str, Mapping[str, bool]]) -> str:
    """Return why a role cannot give a run its result, or "".

    `runs` has the roles of each actor, and for each role whether it has `run()`.
    """
    own_roles = runs.get(role.actor_name, {})
    if role.instance_name not in own_roles or role == MANAGER:
        known = [f"{actor}/{name}" for actor, roles in runs.items() for name in roles]
        return f"the run has no role {role}{did_you_mean(str(role), set(known) - {str(MANAGER)})}"
    if not own_roles[role.instance_name]:
        return f"{role} has no run() that could return a result; name a role whose class is Runnable"
    return ""
