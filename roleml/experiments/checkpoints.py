"""The checkpoints of a run on this machine: whether it continues from them, and with which seed."""

from __future__ import annotations

import logging
import os
import secrets
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor.checkpoints import SUFFIX, CheckpointError
from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import with_all_defaults
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.decisions import DECISIONS, Decisions
from roleml.experiments.short_form.options import form_of
from roleml.library.data.options import STORED_DECISIONS
from roleml.runs.folder import IN_RUN, RUN, holds_run
from roleml.runs.input_files import DATA_CHECKSUM, data_checksum
from roleml.runs.json_values import plain
from roleml.runs.lock import LOCK, locked
from roleml.runs.resuming import NOTE, Saved, cannot_continue, commands_of
from roleml.runs.run import Run, set_aside
from roleml.runs.saved_progress import HOW_TO_SAVE, SavedProgress, saved_progress
from roleml.runs.settings import replaced

__all__ = ["Start", "is_in_run", "move_back", "with_checkpoint_warnings"]

logger = logging.getLogger("roleml.simulation")

#: the settings that a short form derives from the data and the model, besides the options that it assumes
_DERIVED = {
    *"shape dtype task outputs features classes scale standard trial skip_frozen ignore_index schema".split(),
    *"inputs in_features n_features num_features input_dim num_classes n_classes".split(),
    *"copies changing out_features output_dim output_size channels in_channels num_channels".split(),
}


class Start:
    """An experiment with a definite seed, and the checkpoints from which it starts."""

    def __init__(self, experiment: Experiment, run_folder: Path | None, seed: int | None = None) -> None:
        actor = experiment.saving_actor
        #: the folder of the checkpoints, and its note if the experiment resumes
        self.folder = experiment.checkpoint_folder(run_folder)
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
        self._decisions = Decisions.read(self.folder) if self.folder and self.resumes else Decisions()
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
        complete = with_all_defaults(_without_decisions(self.seeded.config))
        if (checksum := data_checksum(self.seeded.config)) is not None:
            complete[DATA_CHECKSUM] = checksum
        given = plain(_without_decisions(self.experiment.config))
        now = Saved(given, plain(complete), self.experiment.seed, self._seeds_objects)
        if self.saved is not None and self.folder is not None:
            if self._decisions.has_first_guesses:
                self.decided()  # it refuses with a more exact reason than the settings can give
            self.saved.require_same(now, self.folder, derived=self._derived_settings())
        return now

    def decided(self) -> Experiment:
        """Return the `seeded` experiment, whose datasets have the schema and the parts of the checkpoints.

        Raises:
            CommandError: the data cannot be read as the run of the checkpoints has read them.
        """
        experiment = self.seeded
        reading = experiment.description.data if self.resumes else None
        if reading is None or self.folder is None:
            return experiment
        # 5c1518a read the data of a short form in the caller's program, and all others in the actors
        passes_before = None if experiment.short is None else 0
        try:
            decided = self._decisions.applied_to(reading, passes_before=passes_before)
        except ValueError as error:
            raise cannot_continue(self.folder, str(error)) from error
        except (OSError, TypeError, ImportError):  # the actors may have other folders, or report the error
            return experiment
        if decided.keys() == reading.keys():
            return experiment
        return experiment.with_stored_decisions(decided[STORED_DECISIONS])

    def _derived_settings(self) -> Collection[str]:
        """Return the names of the settings that RoleML has derived, unless the user has changed an option."""
        short = self.experiment.short
        if short is None:
            return ()
        section = short[form_of(short).name]
        if not self._decisions.were_made_for(section):
            return ()
        written = {name for name, value in section.items() if value is not None}
        written.update(section.get("model_args") or ())
        return {*_DERIVED, *(self.experiment.description.assumed or ())} - written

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
        return [self.folder / NOTE, self.folder / DECISIONS, *self.folder.glob(f"*{SUFFIX}")]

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


def _without_decisions(config: Any) -> Any:
    """Return a configuration without the stored decisions of its datasets, which are not settings."""
    if type(config) is dict:
        return {key: _without_decisions(each) for key, each in config.items() if key != STORED_DECISIONS}
    if type(config) is list:
        return list(map(_without_decisions, config))
    return config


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
    found, folder = [], experiment.checkpoint_folder(None if run is None else run.folder)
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
