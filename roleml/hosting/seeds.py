"""The seeds of the models and datasets of an actor that `roleml run` or `roleml batch` starts.

Models follow the actor's seed. Datasets follow only a seed that all actors of a file share: with different
seeds, a client and its server would divide the same data differently, and the test rows would be trained on.
"""

from __future__ import annotations

import contextlib
import json
import random
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from roleml.core.actor.checkpoints import CheckpointError, began_in_1x, read_saved_roles
from roleml.core.actor.role_settings import PRESET
from roleml.core.role.naming import to_standardized_name
from roleml.hosting.launch import Launch, SharedSeed
from roleml.runs.settings import settings
from roleml.shared.default_arguments import with_model_seed, with_run_seed
from roleml.shared.paths import is_dir


def with_object_seeds(launch: Launch) -> Launch:
    """Return a launch whose objects get their default seed plus the run's, unless they have their own.

    A run that has begun with the default seeds keeps them. The actor's checkpoint tells that, or else the
    checkpoint of another actor that divides the data with it.

    This imports the application's modules. Raises ConfigError for errors in the form of the configuration.
    """
    if not launch.seeds_objects or (
        launch.shared_seed is None and launch.config.get("seed") in (None, -1, 0)
    ):
        return launch
    builder = launch.builder()
    if not is_dir(Path(builder.workdir)):  # building the actor reports that
        return launch

    @cache
    def seeded_configs() -> list[Any]:
        if builder.seed != -1:
            random.seed(builder.seed)  # a module may draw numbers, or read files, while it is imported
        with contextlib.chdir(builder.workdir):
            return _seeded_configs(launch.config, max(builder.seed, 0), launch.shared_seed)

    if builder.checkpoint is not None:
        others = () if launch.shared_seed is None else launch.shared_seed.configs
        for position, config in enumerate([launch.config, *others]):
            saved = _read_roles(Path(builder.workdir, builder.checkpoint), config, seeded_configs)
            if began_in_1x(saved):
                return launch
            if found := _find_seeds(saved, config, seeded_configs()[position]):
                return replace(launch, config=seeded_configs()[0]) if any(found) else launch
    return replace(launch, config=seeded_configs()[0])


def _read_roles(folder: Path, config: Any, import_modules: Callable[[], object]) -> Mapping[str, Any]:
    """Return the roles in an actor's checkpoint. A damaged one has none, and its own actor reports it."""
    read = partial(read_saved_roles, folder, str(config.get("name")))
    with contextlib.suppress(CheckpointError):
        return read()
    import_modules()  # they may register the class of a saved value
    with contextlib.suppress(CheckpointError):
        return read()
    return {}


def _find_seeds(saved_roles: Mapping[str, Any], written: Any, seeded: Any) -> list[bool]:
    """Return for each saved object that gets a seed in the configuration `seeded` whether it had one."""
    added = _seed_paths(seeded) - _seed_paths(written)
    found = []
    for role, part in saved_roles.items():
        saved = json.loads(part["settings"] or "{}")
        for section, owner, *path in added:
            if section == PRESET and path[1] in saved.get(PRESET, ()):
                found.append((PRESET, *path[1:]) in _seed_paths(saved))
            elif saved and (section, owner) == ("roles", to_standardized_name(role)):
                found.append(tuple(path) in _seed_paths(saved))
    return found


def _seed_paths(config: Any) -> set[tuple[str, ...]]:
    """Return the keys that lead to each `seed` in a configuration, spelled as the names of elements are."""
    paths = (each.path for each in settings(config) if each.path[-1] == "seed")
    return {tuple(key if key == PRESET else to_standardized_name(str(key)) for key in path) for path in paths}


def _seeded_configs(config: Mapping[str, Any], own_seed: int, shared: SharedSeed | None) -> list[Any]:
    """Return an actor's configuration with seeds, followed by those of the actors that share its seed."""
    if shared is None or shared.seed != own_seed:
        (config,) = with_model_seed({"profiles": [config]}, own_seed)["profiles"]
    if shared is None:
        return [config]
    # a dataset with a written seed in any actor keeps its default in all the others
    return list(with_run_seed({"profiles": [config, *shared.configs]}, shared.seed)["profiles"])
