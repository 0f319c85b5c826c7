"""The settings that only some versions of RoleML have, such as a new argument of a model.

Nobody has set them, so they do not make another run. Comparisons, resumed runs and sweeps share this rule.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import reduce
from typing import Any

from roleml.library.rounds.schedules import is_on_demand, needs_function
from roleml.runs.compare.differences import (
    MISSING,
    canonical_json,
    differing_settings,
    relevant_settings,
    without_seeds,
)
from roleml.runs.folder import CONFIG
from roleml.runs.options import OPTIONS, compared_options
from roleml.runs.run import Run
from roleml.shared.yaml_files import YAMLError, load_yaml

#: the keys that lead to a setting, as `differing_settings` yields them
Names = tuple[str, ...]


def keys_of_one_version(
    given: Sequence[Any], settings: Sequence[Any], *, has_same_options: bool = False
) -> list[Names]:
    """Return the key paths in which runs differ only because of their versions.

    Args:
        given: the configuration of each run, as the user or RoleML has written it.
        settings: the same configurations with all defaults. A default that some of them lack is such a key.
        has_same_options: True if RoleML has generated all configurations from the same options. A key of the
            roles that only some of them have is then such a key, too.
    """
    written = dict(differing_settings(given))
    keys = [names for names, values in written.items() if has_same_options and _is_generated(names, values)]
    for names, values in differing_settings(settings):
        known_values = {canonical_json(value) for value in values if value is not MISSING}
        if MISSING in values and len(known_values) == 1 and not overlaps(names, written):
            keys.append(names)
    return keys


def _is_generated(names: Names, values: Sequence[Any]) -> bool:
    """Return True if a difference between generated configurations comes from the way they are written.

    An argument of a dataset is a decision about the samples, and so counts unless it is None.
    """
    if names[0] != "roles":
        return False
    if any(name.startswith("dataset") for name in names):
        return all(value is MISSING or value is None for value in values)
    has_values = any(isinstance(value, list) for value in values)
    has_function = any(is_on_demand(value) and needs_function(value) for value in values)
    return MISSING in values or (has_values and has_function)


def overlaps(path: Names, others: Collection[Names]) -> bool:
    """Return True if a key path is one of the `others`, lies inside one, or contains one."""
    return any(path[: len(other)] == other[: len(path)] for other in others)


def align_versions(runs: Sequence[Run], configs: Sequence[Any]) -> list[Any]:
    """Return the `comparable_configs` of these runs, in which the `keys_of_one_version` no longer differ."""
    if len({(run.versions.get("roleml"), run.versions.get("build")) for run in runs}) < 2:
        return list(configs)  # reading each run's configuration would take long
    given = [_given_config(run, config) for run, config in zip(runs, configs, strict=True)]
    never_set = set(keys_of_one_version(given, configs))
    aligned = [_without_keys(config, never_set) for config in configs]
    # A key that one run has set stays. The repetitions of another experiment may still differ in it.
    for positions in _repetitions(runs, given):
        for group in _equal_except_for_version(positions, given, aligned):
            merged = reduce(_with_missing_keys, [aligned[position] for position in group])
            for position in group:
                aligned[position] = merged
    return aligned


def _equal_except_for_version(
    positions: Sequence[int], given: Sequence[Any], settings: Sequence[Any]
) -> list[list[int]]:
    """Group the positions of repetitions whose settings differ only in `keys_of_one_version`."""
    groups: list[list[int]] = []
    for position in positions:
        for group in groups:
            pair = [settings[group[0]], settings[position]]
            keys = keys_of_one_version([given[group[0]], given[position]], pair, has_same_options=True)
            if all(overlaps(names, keys) for names, _ in differing_settings(pair)):
                group.append(position)
                break
        else:
            groups.append([position])
    return groups


def _with_missing_keys(config: Any, other: Any) -> Any:
    """Return a configuration that also has the keys which only `other` has, at any depth."""
    if not (isinstance(config, Mapping) and isinstance(other, Mapping)):
        return config
    own = {key: _with_missing_keys(value, other.get(key)) for key, value in config.items()}
    return own | {key: value for key, value in other.items() if key not in own}


def _given_config(run: Run, settings: Any) -> Any:
    """Return a run's configuration without defaults and seeds. If it is unreadable, all `settings` count."""
    try:
        return without_seeds(relevant_settings(load_yaml(run.folder / CONFIG)), run.folder)
    except OSError, YAMLError:
        return settings


def _repetitions(runs: Sequence[Run], given: Sequence[Any]) -> list[list[int]]:
    """Group the positions of the runs that have the same options, or the same handwritten configuration."""
    with_options = [position for position, run in enumerate(runs) if OPTIONS in run.details]
    all_options = compared_options([runs[position] for position in with_options]) or []
    options = dict(zip(with_options, all_options, strict=True))
    groups = defaultdict(list)
    for position, config in enumerate(given):
        groups[canonical_json(options.get(position, config))].append(position)
    return list(groups.values())


def _without_keys(config: Any, paths: Collection[Names], names: Names = ()) -> Any:
    """Return a configuration without the keys at these paths. `names` are the keys that lead to `config`."""
    if isinstance(config, Mapping):
        return {
            key: _without_keys(value, paths, (*names, str(key)))
            for key, value in config.items()
            if (*names, str(key)) not in paths
        }
    if names == ("profiles",) and isinstance(config, list):
        return [_without_keys(each, paths, (*names, str(each.get("name")))) for each in config]
    return config
