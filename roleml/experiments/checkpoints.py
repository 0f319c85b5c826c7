"""The checkpoints of a run on this machine: whether it continues from them, and with which seed."""

from __future__ import annotations

import logging
import os
import secrets
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor.checkpoints import SUFFIX, CheckpointError
from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import with_all_defaults
from roleml.experiments.outcome import Outcome
from roleml.runs.folder import IN_RUN, RUN, holds_run
from roleml.runs.inputs import DATA_CHECKSUM, data_checksum
from roleml.runs.lock import LOCK, locked
from roleml.runs.resuming import NOTE, Saved, commands_of
from roleml.runs.run import Run, set_aside
from roleml.runs.saved_progress import HOW_TO_SAVE, SavedProgress, saved_progress
from roleml.runs.settings import replaced
from roleml.runs.values import plain

__all__ = ["Start", "checkpoint_folder", "is_in_run", "move_back", "with_checkpoint_warnings"]

logger = logging.getLogger("roleml.simulation")


class Start:
    """An experiment with a definite seed, and the checkpoints from which it starts."""

    def __init__(self, experiment: Experiment, run_folder: Path | None, seed: int | None = None) -> None:
        actor = _saving_actor(experiment)
        #: the folder of the checkpoints, and its note if the experiment resumes
        self.folder = checkpoint_folder(experiment, run_folder)
        self.saved: Saved | None = None
        self.resumes = False
        # checkpoints in `$run/` move away with an earlier run
        if self.folder is not None and (actor.get("resume") or not is_in_run(actor["checkpoint"])):
            self.resumes = any(
                os.path.exists(self.folder / f"{name}{SUFFIX}") for name in experiment.actor_names
            )
            if self.resumes and not actor.get("resume"):
                raise CheckpointError(
                    f"there is a checkpoint in {self.folder}: continue from it with --resume or "
                    "'resume: true', or delete it to start again"
                )
            self.saved = Saved.read(self.folder) if self.resumes else None
        if -1 in (experiment.seed, experiment.actor.get("seed")):
            if seed is None:
                seed = secrets.randbits(31) if self.saved is None else self.saved.seed
            section = {key: value for key, value in experiment.actor.items() if (key, value) != ("seed", -1)}
            config = replaced(experiment.config, ("experiment", "actor"), section)
            experiment = experiment.with_config(replaced(config, ("experiment", "seed"), seed))
        self.experiment = experiment
        self._seeds_objects = not self.resumes if self.saved is None else self.saved.seeds_objects
        #: the experiment in which objects have the seed of the run
        self.seeded = experiment.with_run_seed() if self._seeds_objects else experiment

    def describe(self) -> Saved:
        """Return the note for the checkpoints. Raises CommandError if they have other settings."""
        complete = with_all_defaults(self.seeded.config)
        if (checksum := data_checksum(self.seeded.config)) is not None:
            complete[DATA_CHECKSUM] = checksum
        now = Saved(plain(self.experiment.config), plain(complete), self.experiment.seed, self._seeds_objects)
        if self.saved is not None and self.folder is not None:
            self.saved.require_same(now, self.folder)
        return now

    def progress(self) -> SavedProgress:
        """Find out which roles continue from the checkpoints."""
        if self.folder is None or not self.resumes:
            return SavedProgress()
        configs = self.experiment.actor_configs()
        return saved_progress(configs.values(), dict.fromkeys(configs, self.folder))

    def files(self) -> list[Path]:
        """Return the files from which the experiment resumes. They may be in the folder of an earlier run."""
        if self.folder is None or not self.resumes:
            return []
        return [self.folder / NOTE, *self.folder.glob(f"*{SUFFIX}")]

    def after(self) -> list[str]:
        """Return the commands that have led to the state with which a new run begins."""
        if self.saved is None:
            return ["a checkpoint"]
        last = [" ".join(words) for words in commands_of(self.saved.settings)]
        return [*self.saved.after, *(last or ["a checkpoint"])]

    def own_folder(self, now: Saved, wanted: Path | None) -> Path | None:
        """Return the folder of the run to continue, unless the command or the `wanted` folder is new."""
        run = None
        if self.saved is not None and self.folder is not None:
            run = self.saved.find_run(self.folder)
        elif self.resumes and wanted is not None and holds_run(wanted) and not (wanted / RUN).exists():
            run = Run.read(wanted)  # both are of an earlier version
        if run is None or commands_of(run.settings) != commands_of(now.settings):
            return None
        own = run.folder.resolve()
        return run.folder if wanted is None or wanted.resolve() in (own, own.with_suffix("")) else None


def _saving_actor(experiment: Experiment) -> Mapping[str, Any]:
    """Return the keys of the first actor that has checkpoints, or none."""
    profiles = [{}] if experiment.conducted else experiment.config["profiles"]
    actors = [{**experiment.actor, **each} for each in profiles]
    return next((each for each in actors if each.get("checkpoint") is not None), {})


def checkpoint_folder(experiment: Experiment, run_folder: Path | None) -> Path | None:
    """Return the folder of the checkpoints, unless it is in the folder of a run that has none yet."""
    if not (actor := _saving_actor(experiment)):
        return None
    if is_in_run(path := actor["checkpoint"]):
        return run_folder and Path(os.path.abspath(run_folder / path.removeprefix(IN_RUN)))
    return Path(os.path.abspath(Path(actor.get("workdir") or "", path)))


def is_in_run(value: Any) -> bool:
    """Tell whether a value of a configuration is a path in the folder of the run."""
    return isinstance(value, str) and value.startswith(IN_RUN)


def move_back(own: Path, folder: Path, keep: Collection[Path]) -> Path | None:
    """Move a run back to the folder that a later run has taken. Return the new place of that run."""
    with locked(folder):
        earlier = set_aside(folder, keep)
        (own / LOCK).unlink(missing_ok=True)
        for entry in list(own.iterdir()):
            entry.replace(folder / entry.name)
        own.rmdir()
    return earlier


def with_checkpoint_warnings(outcome: Outcome, experiment: Experiment, of_start: str | None) -> Outcome:
    """Add the warnings about its checkpoints to the outcome of an experiment, and log the new ones."""
    run = outcome.run
    found, folder = [], checkpoint_folder(experiment, None if run is None else run.folder)
    if folder is not None and not any(folder.glob(f"*{SUFFIX}")):
        found.append(
            f"no role has saved a checkpoint, so resume would begin again. To continue a role, {HOW_TO_SAVE}"
        )
    if run is not None and run.repeats():
        found.append(
            "this run was complete with the same settings, and resume has changed its result. If it has "
            "trained again, let the Conductor's command call its task with key=self.key_of(...)"
        )
    for text in found:
        logger.warning("%s", text)
    found = [of_start, *found] if of_start else found
    return replace(outcome, warnings=[*found, *outcome.warnings]) if found else outcome
