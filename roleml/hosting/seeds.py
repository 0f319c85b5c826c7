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

from roleml.core.actor.checkpoints import CheckpointError, read_saved_roles
from roleml.core.actor.role_settings import PRESET
from roleml.core.role.naming import to_standardized_name
from roleml.hosting.launch import Launch, SharedSeed
from roleml.runs.settings import settings
from roleml.shared.default_arguments import with_model_seed, with_run_seed
from roleml.shared.paths import exists, is_dir


def with_object_seeds(launch: Launch) -> Launch | None:
    """Return a launch whose objects get their default seed plus the run's, unless they have their own.

    Return None if there is no seed to add, or if the run's checkpoints show that it began with the defaults.

    This imports the application's modules. Raises ConfigError for errors in the form of the configuration.
    """
    if not launch.seeds_objects or (
        launch.shared_seed is None and launch.config.get("seed") in (None, 0, -1)
    ):
        return None
    builder = launch.builder()
    if not is_dir(Path(builder.workdir)):  # building the actor reports that
        return None

    @cache
    def seeded_configs() -> list[Any]:
        if builder.seed != -1:
            random.seed(builder.seed)  # a module may draw numbers, or read files, while it is imported
        with contextlib.chdir(builder.workdir):
            return _seeded_configs(launch.config, max(builder.seed, 0), launch.shared_seed)

    folder = None if builder.checkpoint is None else Path(builder.workdir, builder.checkpoint)
    if folder is not None and _has_begun_without_seeds(launch, folder, seeded_configs):
        return None
    return replace(launch, config=seeded_configs()[0])


def _has_begun_without_seeds(launch: Launch, folder: Path, seeded_configs: Callable[[], list[Any]]) -> bool:
    """Return True if the run's objects began with their default seeds.

    The actor's checkpoint decides. If it cannot tell, the checkpoint of another actor in the list does.
    Release 2.0 did not save `seeded`. It left an empty file beside the checkpoint of a run with seeds.
    """
    has_begun = False
    others = () if launch.shared_seed is None else launch.shared_seed.configs
    for position, config in enumerate([launch.config, *others]):
        saved = _read_roles(folder, config, seeded_configs)
        if not saved:
            continue
        has_begun = True
        if any("settings" not in part for part in saved.values()):  # it is of release 1.x
            return True
        if any(part.get("seeded") for part in saved.values()) or exists(folder / f"{config['name']}.seeded"):
            return False
        if _has_added_seed(saved, config, seeded_configs()[position]):
            return False
        if any("seeded" in part for part in saved.values()):
            return True
    return has_begun


def _read_roles(folder: Path, config: Any, import_modules: Callable[[], object]) -> Mapping[str, Any]:
    """Return the roles in an actor's checkpoint. A damaged one has none, and its own actor reports it."""
    read = partial(read_saved_roles, folder, str(config.get("name")))
    with contextlib.suppress(CheckpointError):
        return read()
    import_modules()  # they may register the class of a saved value
    with contextlib.suppress(CheckpointError):
        return read()
    return {}


def _has_added_seed(saved_roles: Mapping[str, Any], written: Any, seeded: Any) -> bool:
    """Return True if a role's saved settings have a seed that the `written` configuration lacks."""
    added = _seed_paths(seeded) - _seed_paths(written)
    # a role's settings have its preset without the class's name and the key `elements`
    in_presets = {(PRESET, *path[3:]) for path in added if path[0] == PRESET}
    for role, part in saved_roles.items():
        for path in _seed_paths(json.loads(part["settings"] or "{}")):
            if path in in_presets or ("roles", to_standardized_name(role), *path) in added:
                return True
    return False


def _seed_paths(config: Any) -> set[tuple[str, ...]]:
    """Return the keys that lead to each `seed` in a configuration, spelled as the names of elements are."""
    paths = (each.path for each in settings(config) if each.path[-1] == "seed")
    return {tuple(key if key == PRESET else to_standardized_name(str(key)) for key in path) for path in paths}


def _seeded_configs(config: Mapping[str, Any], own_seed: int, shared: SharedSeed | None) -> list[Any]:
    """Return the configurations with seeds: first the actor's own, and then each one in its list."""
    if shared is None or shared.seed != own_seed:
        (config,) = with_model_seed({"profiles": [config]}, own_seed)["profiles"]
    if shared is None:
        return [config]
    # a dataset with a written seed in any actor keeps its default in all the others
    return list(with_run_seed({"profiles": [config, *shared.configs]}, shared.seed)["profiles"])
