"""The seeds of the models and datasets of an actor that `roleml run` or `roleml batch` starts.

Models follow the actor's seed. Datasets follow only a seed that all actors of a file share: with different
seeds, a client and its server would divide the same data differently, and the test rows would be trained on.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor.checkpoints import SUFFIX
from roleml.hosting.launch import Launch, SharedSeed
from roleml.shared.default_arguments import with_model_seed, with_run_seed
from roleml.shared.paths import exists, is_dir

#: The suffix of an empty file beside a checkpoint. Without it, the run began with the objects' own defaults.
_SEEDED = ".seeded"


def with_object_seeds(launch: Launch) -> Launch:
    """Return a launch whose objects get their default seed plus the run's, unless they have their own.

    This imports the application's modules. Raises ConfigError for errors in the form of the configuration.
    """
    if not launch.seeds_objects or (
        launch.shared_seed is None and launch.config.get("seed") in (None, -1, 0)
    ):
        return launch
    builder = launch.builder()
    if not is_dir(Path(builder.workdir)):  # building the actor reports that
        return launch
    folder = None if builder.checkpoint is None else Path(builder.workdir, builder.checkpoint)
    if folder is not None and _has_begun_without_seeds(launch, folder):
        return launch
    if builder.seed != -1:
        random.seed(builder.seed)  # a module may draw numbers, or read files, while it is imported
    with contextlib.chdir(builder.workdir):
        config = _seeded_config(launch.config, max(builder.seed, 0), launch.shared_seed)
    if folder is not None:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{launch.name}{_SEEDED}").touch()
    return replace(launch, config=config)


def _has_begun_without_seeds(launch: Launch, folder: Path) -> bool:
    """Return True if the actor, or another that divides the data with it, has a checkpoint of such a run."""
    others = () if launch.shared_seed is None else launch.shared_seed.configs
    names = [launch.name, *(config.get("name") for config in others)]
    return any(
        exists(folder / f"{name}{SUFFIX}") and not exists(folder / f"{name}{_SEEDED}") for name in names
    )


def _seeded_config(config: Mapping[str, Any], own_seed: int, shared: SharedSeed | None) -> Any:
    if shared is None or shared.seed != own_seed:
        (config,) = with_model_seed({"profiles": [config]}, own_seed)["profiles"]
    if shared is None:
        return config
    # a dataset with a written seed in any actor keeps its default in all the others
    return with_run_seed({"profiles": [config, *shared.configs]}, shared.seed)["profiles"][0]
