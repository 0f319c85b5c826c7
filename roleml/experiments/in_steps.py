"""The configurations whose data are read without a search for the end of their streams."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from roleml.library.data.common.options import IF_SLOW, IN_STEPS, SOUGHT_END
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.runs.settings import replaced, settings
from roleml.shared.collections.nested import value_at


def has_local_steps(config: Mapping[str, Any]) -> bool:
    """Return True if the roles of a complete configuration train a number of steps, and not whole epochs."""
    return any(each.names[-1] == LOCAL_STEPS for each in settings(config))


def leaves_reading_to_fit(config: Mapping[str, Any]) -> bool:
    """Return True if a model has the user's `fit`, which need not finish an epoch, and no `in_steps`."""
    ends = {each.names[-3:] for each in settings(config) if each.value is not None}
    return ("model", "constructor_args", "fit") in ends and all(names[-1] != IN_STEPS for names in ends)


def began_in_steps(saved_roles: Mapping[str, Any]) -> bool:
    """Return True if a checkpoint has a stream whose end was not sought, like each stream of 2fab5f2."""
    return any(
        {"pass", "position"} <= state.keys() and SOUGHT_END not in state for state in _states_in(saved_roles)
    )


def with_reading_of_site(config: Any, saved_roles: Mapping[str, Any]) -> Any:
    """Return the configuration of a site's actor, which reads its streams as its checkpoint has begun to."""
    if began_in_steps(saved_roles):
        return with_reading_in_steps(config)
    return config if _states_in(saved_roles) else with_reading_for_fit(config, IF_SLOW)


def _states_in(saved_roles: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    states = (each.get("object") for role in saved_roles.values() for each in role["elements"].values())
    return [state for state in states if isinstance(state, Mapping)]


def with_reading_for_fit(config: Any, rule: bool | str) -> Any:
    """Return a configuration whose elements `data` have `in_steps: rule`, if it `leaves_reading_to_fit`."""
    return with_reading_in_steps(config, rule) if leaves_reading_to_fit(config) else config


def with_reading_in_steps(config: Any, rule: bool | str = True) -> Any:
    """Return a configuration in which each element `data` has `in_steps`, unless it reads plain files."""
    for setting in list(settings(config)):
        element = setting.value
        if value_at(element, "constructor") != "data":
            continue
        source = value_at(element, "constructor_args", "source")
        is_file = isinstance(source, str) and (source.startswith("$") or os.path.exists(source))
        if value_at(element, "constructor_args", "reader") or not is_file:
            config = replaced(config, (*setting.path, "constructor_args", IN_STEPS), rule)
    return config
