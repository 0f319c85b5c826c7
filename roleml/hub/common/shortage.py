"""The advice for a run that needs more sites than its hub has invited, and so would wait for ever."""

from __future__ import annotations

from roleml.hub.common.submission import Study
from roleml.runs.config_reader import type_of
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import value_at
from roleml.shared.units import counted

#: the options that set a least number of sites
_MINIMUMS = ("per_round", "enough", "at_least", "threshold", "degree")


def smaller_run_advice(study: Study) -> str:
    """Return the changes with which a run needs fewer sites, such as "a lower 'at_least'", or ""."""
    if study.actors:
        return "a lower 'at_least' in 'fleet'"
    written = study.short or {}
    names = {each.names[-1] for each in values_in(written) if isinstance(each.value, int) and each.value > 1}
    changes = [f"a lower {name!r}" for name in _MINIMUMS if name in names]
    architecture = value_at(written, "federated", "architecture")
    if type_of(architecture) == "hierarchy":
        changes.append("fewer 'aggregators' or 'architecture: server'")
    return ", and ".join(changes)


def shortage_advice(needed: int, fitting: int, invited: int, smaller_run: str) -> str:
    """Say what would start a run that `fitting` of the `invited` sites fit, or return "" if they suffice.

    `smaller_run` is the result of `smaller_run_advice`.
    """
    if fitting >= needed:
        return ""
    changes = [smaller_run] if smaller_run and fitting else []
    if invited >= needed:
        changes.append("other 'labels' or 'devices' in 'fleet'")
    more = counted(needed - fitting, "more site" if fitting == invited else "more fitting site")
    advice = f"to start it, the hub's operator must invite {more} (roleml hub init FOLDER --sites NAME)"
    if changes:
        advice += f"; or stop it, and submit it with {', or with '.join(changes)}"
    return advice
