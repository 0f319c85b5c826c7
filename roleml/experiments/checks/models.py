"""Check for models that a simulation has to keep in memory."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from roleml.experiments.checks.consistency import Check
from roleml.experiments.checks.findings import Code
from roleml.library.models.bases import ParametersAccessible, can_be_put_away

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


def check_models(check: Check) -> None:
    """Warn if several actors have a model class without `state_dict` and `load_state_dict`.

    A simulation cannot unload such models while they are idle, so they all stay in memory.
    """
    actor_counts: Counter[tuple[KeyPath, type]] = Counter()
    for actor in check.actors.values():
        for role in actor.roles.values():
            for element, impl in role.impls.items():
                cls = impl.constructor or impl.cls
                if isinstance(cls, type) and issubclass(cls, ParametersAccessible):
                    actor_counts[(*role.path, "impl", element), cls] += 1
    for (path, cls), number in actor_counts.items():
        if number > 1 and not can_be_put_away(cls):
            text = (
                f"a simulation keeps the models of all {number} actors in memory, as {cls.__qualname__} has "
                "no 'state_dict' and 'load_state_dict'; add them"
            )
            check.warn(path, text, Code.MODEL)
