"""The checkpoints of a run on this machine: whether it continues from them, and with which seed."""

from __future__ import annotations

import logging
import os
import secrets
from collections.abc import Collection
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from roleml.core.actor.checkpoints import RESUME_MARK_SUFFIX, SUFFIX, CheckpointError, read_saved_roles
from roleml.experiments.datasets import first_data
from roleml.experiments.detectors import lacks_detector_defaults, with_detector_defaults
from roleml.experiments.experiment import Experiment
from roleml.experiments.in_steps import (
    began_in_steps,
    has_local_steps,
    leaves_reading_to_fit,
    with_reading_in_steps,
)
from roleml.experiments.keys import with_all_defaults
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.choices.options import form_of
from roleml.experiments.short_form.earlier.recorded_options import are_same_options, short_options
from roleml.experiments.short_form.earlier.resumed_run import continued_reading
from roleml.experiments.short_form.earlier.stored_decisions import DECISIONS, StoredDecisions
from roleml.experiments.short_form.earlier.stored_split import with_split_of_data
from roleml.library.data.common.guesses import GUESSES
from roleml.library.data.common.options import (
    EARLIER_SPLITS,
    FOUND_SLOW,
    HIDES_RARE_NAMES,
    IN_STEPS,
    REBATCHED_PARTS,
    STORED_DECISIONS,
)
from roleml.runs.compare.differences import differing_settings
from roleml.runs.folder import IN_RUN, RUN, holds_run
from roleml.runs.input_files import DATA_CHECKSUM, data_checksum
from roleml.runs.json_values import plain
from roleml.runs.lock import LOCK, locked
from roleml.runs.resuming import NOTE, Saved, cannot_continue, commands_of
from roleml.runs.run import Run, set_aside
from roleml.runs.saved_progress import HOW_TO_SAVE, SavedProgress, saved_progress
from roleml.runs.settings import replaced
from roleml.shared.collections.nested import value_at
from roleml.shared.files_in_use import delete_file, rename
from roleml.shared.named import with_current_name
from roleml.shared.paths import exists

logger = logging.getLogger("roleml.simulation")

#: the settings that a short form derives from the data and the model, besides the options that it assumes
_DERIVED_SETTINGS = {
    *"shape dtype task outputs features classes scale standard trial skip_frozen ignore_index schema".split(),
    *"inputs in_features n_features num_features input_dim num_classes n_classes".split(),
    *"copies changing out_features output_dim output_size channels in_channels num_channels".split(),
}


def resumes_checkpoints(experiment: Experiment, run_folder: Path | None) -> bool:
    """Return True if an actor of the experiment will continue from a checkpoint.

    Raises:
        CheckpointError: there are checkpoints, but the experiment does not ask to resume.
    """
    actor = experiment.saving_actor
    folder = experiment.checkpoint_folder(run_folder)
    if folder is None:
        return False
    if not actor.get("resume") and is_in_run(actor["checkpoint"]):  # they move away with an earlier run
        return False
    has_checkpoints = any(os.path.exists(folder / f"{name}{SUFFIX}") for name in experiment.actor_names)
    if has_checkpoints and not actor.get("resume"):
        raise CheckpointError(
            f"there is a checkpoint in {folder}: continue from it with --resume or "
            "'resume: true', or delete it to start again"
        )
    return has_checkpoints


class StartingPoint:
    """The state from which an experiment starts: a definite seed, and any checkpoints that it resumes."""

    def __init__(self, experiment: Experiment, run_folder: Path | None, seed: int | None = None) -> None:
        """Look for the experiment's checkpoints, and replace the random seed -1 by a definite one.

        That seed is `seed`, or else the one stored with the checkpoints, or else a new one.

        Raises:
            CheckpointError: there are checkpoints, but the experiment does not ask to resume.
        """
        #: the folder of the checkpoints
        self.folder = experiment.checkpoint_folder(run_folder)
        self.resumes = resumes_checkpoints(experiment, run_folder)
        resumed = experiment.resumed_run(run_folder) if self.resumes else None
        #: the settings that are stored with the checkpoints
        self.saved = None if resumed is None else resumed.saved
        self._decisions = StoredDecisions() if resumed is None else resumed.decisions
        if -1 in (experiment.seed, experiment.actor.get("seed")):
            if seed is None:
                if self.saved is None:
                    seed = secrets.randbits(31)
                else:
                    seed = self.saved.seed
            section = {key: value for key, value in experiment.actor.items() if (key, value) != ("seed", -1)}
            config = replaced(experiment.config, ("experiment", "actor"), section)
            experiment = experiment.with_config(replaced(config, ("experiment", "seed"), seed))
        self.experiment = experiment
        if self.saved is None:
            self._seeds_objects = not self.resumes
        else:
            self._seeds_objects = self.saved.seeds_objects
        if experiment.short is None and (rule := self._in_steps_of_handwritten()):
            experiment = experiment.with_config(with_reading_in_steps(experiment.config, rule))
        if (
            experiment.short is None
            and lacks_detector_defaults(experiment.config)
            and self._takes_new_defaults()
        ):
            experiment = experiment.with_config(with_detector_defaults(experiment.config))
        #: the experiment in which objects have the seed of the run
        if self._seeds_objects:
            self.seeded = experiment.with_run_seed()
        else:
            self.seeded = experiment

    def _takes_new_defaults(self) -> bool:
        """Return True for a new run, and for a resumed one that began with the defaults of a detector."""
        if self.saved is None:
            return not self.resumes
        return not lacks_detector_defaults(self.saved.settings)

    def _in_steps_of_handwritten(self) -> bool | str:
        """Return the option `in_steps` for the data of handwritten roles, which all processes must share."""
        experiment = self.experiment
        if has_local_steps(experiment.config):
            return True
        if not leaves_reading_to_fit(experiment.config):
            return False
        folder = self.folder
        if self.resumes and folder is not None:
            return any(began_in_steps(read_saved_roles(folder, name)) for name in experiment.actor_names)
        return FOUND_SLOW if any(data.has_slow_stream for data in first_data(experiment)) else False

    def settings_to_store(self) -> Saved:
        """Return the experiment's settings and seed, in the form that is stored beside its checkpoints.

        Raises:
            CommandError: the experiment resumes checkpoints that were made with other settings.
        """
        complete = with_all_defaults(_without_decisions(self.seeded.config))
        checksum = data_checksum(self.seeded.config)
        if checksum is not None:
            complete[DATA_CHECKSUM] = checksum
        as_written = plain(_without_decisions(self.experiment.config))
        options = short_options(self.experiment.short)
        current = Saved(
            as_written, plain(complete), self.experiment.seed, self._seeds_objects, options=options
        )
        if self.saved is not None and self.folder is not None:
            if self._decisions.has_first_guesses:
                self.experiment_with_stored_split()  # refuses with a more exact reason than the settings can
            model = self.experiment.training_option("model")
            saved = replace(self.saved, options=self.saved.find_options(self.folder))
            saved = Saved(**with_current_name(asdict(saved), model))
            is_same = are_same_options(saved.options, options, self._decisions.defaults)
            if is_same:
                _refuse_rounds_beyond_budget(saved, current, self.folder)
            saved.require_same(
                current,
                self.folder,
                derived=self._derived_settings(),
                has_same_options=is_same,
                defaults=self._decisions.defaults,
            )
        return current

    def experiment_with_stored_split(self) -> Experiment:
        """Return the seeded experiment, whose datasets keep the schema and split of the run that it resumes.

        Raises:
            CommandError: the data cannot be read as the run of the checkpoints has read them.
        """
        experiment = self.seeded
        reading = None
        if self.resumes:
            reading = experiment.description.data
        if reading is None or self.folder is None:
            return experiment
        # 5c1518a read the data of a short form in the caller's program, and all others in the actors
        passes_before = None
        if experiment.short is not None:
            passes_before = 0
        try:
            decided = continued_reading(self._decisions, reading, passes_before=passes_before)
        except ValueError as error:
            raise cannot_continue(self.folder, str(error)) from error
        except OSError, TypeError, ImportError:  # the actors may have other folders, or report the error
            return experiment
        if decided.keys() == reading.keys():
            return experiment
        return experiment.with_stored_decisions(decided[STORED_DECISIONS])

    def decisions_with_split(self, experiment: Experiment) -> StoredDecisions:
        """Return the content of `decisions.json` for the result of `experiment_with_stored_split`."""
        reading = experiment.description.data
        # a configuration that repeats an old run may name the ways of its release
        is_old = self._decisions.is_old or (not self.resumes and STORED_DECISIONS in (reading or ()))
        return with_split_of_data(replace(experiment.decisions_to_store, is_old=is_old), reading)

    def _derived_settings(self) -> Collection[str]:
        """Return the names of the settings that RoleML has derived from the data, such as `shape`.

        There are none for handwritten roles, or if the user has changed options of the data or the model
        since the checkpoints were made.
        """
        user_config = self.experiment.short
        if user_config is None:
            return ()
        section = user_config[form_of(user_config).name]
        if not self._decisions.were_made_for(section):
            return ()
        written = {name for name, value in section.items() if value is not None}
        written.update(section.get("model_args") or ())
        return {*_DERIVED_SETTINGS, *(self.experiment.decisions_to_store.assumed or ())} - written

    def progress(self) -> SavedProgress:
        """Read the checkpoints, and return which roles can continue from saved state."""
        if self.folder is None or not self.resumes:
            return SavedProgress()
        configs = self.experiment.actor_configs()
        return saved_progress(configs.values(), dict.fromkeys(configs, self.folder))

    def files(self) -> list[Path]:
        """Return the files from which the experiment resumes. They may be in the folder of an earlier run."""
        if self.folder is None or not self.resumes:
            return []
        of_actors = [*self.folder.glob(f"*{SUFFIX}"), *self.folder.glob(f"*{RESUME_MARK_SUFFIX}")]
        return [self.folder / NOTE, self.folder / DECISIONS, *of_actors]

    def after(self) -> list[str]:
        """Return the Conductor commands of the earlier runs that have produced the checkpoints.

        Where those are unknown, the entry is "a checkpoint".
        """
        if self.saved is None:
            return ["a checkpoint"]
        last = [" ".join(words) for words in commands_of(self.saved.settings)]
        return [*self.saved.after, *(last or ["a checkpoint"])]

    def folder_to_continue(self, current: Saved, wanted: Path | None) -> Path | None:
        """Return the folder of the run that has made the checkpoints, if this experiment continues that run.

        Return None if there is no such run, if the `current` settings have other commands, or if the user has
        asked for another folder, `wanted`.
        """
        run = None
        if self.saved is not None and self.folder is not None:
            run = self.saved.find_run(self.folder)
        elif self.resumes and wanted is not None and holds_run(wanted) and not exists(wanted / RUN):
            run = Run.read(wanted)  # both are of an earlier version
        if run is None or commands_of(run.settings) != commands_of(current.settings):
            return None
        its_folder = run.folder.resolve()
        if wanted is None or wanted.resolve() in (its_folder, its_folder.with_suffix("")):
            return run.folder
        return None


def _refuse_rounds_beyond_budget(saved: Saved, current: Saved, folder: Path) -> None:
    """Raise CommandError if more rounds would change the noise that protects the clients' records."""
    before = saved.options or {}
    if before.get("of") != "records" or value_at(current.options, "rounds") <= before["rounds"]:
        return
    if any(names[-1] == "epochs" for names, _ in differing_settings([saved.given, current.given])):
        raise cannot_continue(
            folder,
            f"its noise was chosen so that 'rounds: {before['rounds']}' spends the whole privacy budget",
        )


def _without_decisions(config: Any) -> Any:
    """Return a configuration without the stored schema and split of its datasets, for comparing settings."""
    if type(config) is dict:
        derived = (STORED_DECISIONS, IN_STEPS, REBATCHED_PARTS, HIDES_RARE_NAMES, GUESSES, EARLIER_SPLITS)
        return {key: _without_decisions(value) for key, value in config.items() if key not in derived}
    if type(config) is list:
        return list(map(_without_decisions, config))
    return config


def is_in_run(value: Any) -> bool:
    """Return True if a configuration value is a path that begins with `$run/`, the folder of the run."""
    return isinstance(value, str) and value.startswith(IN_RUN)


def move_back(archive: Path, folder: Path, keep: Collection[Path]) -> Path | None:
    """Move a run from `archive` back to its original `folder`, which a later run has taken meanwhile.

    The later run is moved aside, except for the files in `keep`. Return its new folder, or None if there was
    no run to move.
    """
    with locked(folder):
        earlier = set_aside(folder, keep)
        delete_file(archive / LOCK)
        for entry in list(archive.iterdir()):
            rename(entry, folder / entry.name)
        archive.rmdir()
    return earlier


def with_checkpoint_warnings(outcome: Outcome, experiment: Experiment, resume_warning: str | None) -> Outcome:
    """Return `outcome` with warnings if no checkpoint was saved, or if resuming has changed a final result.

    These are also logged. `resume_warning`, which was logged when the run began, is put first.
    """
    run = outcome.run
    warnings = []
    folder = experiment.checkpoint_folder(None if run is None else run.folder)
    if folder is not None and not any(folder.glob(f"*{SUFFIX}")):
        warnings.append(
            f"no role has saved a checkpoint, so resume would begin again. To continue a role, {HOW_TO_SAVE}"
        )
    if run is not None and run.repeats():
        warnings.append(
            "this run was complete with the same settings, and resume has changed its result. If it has "
            "trained again, let the Conductor's command call its task with key=self.key_of(...)"
        )
    for text in warnings:
        logger.warning("%s", text)
    if resume_warning:
        warnings = [resume_warning, *warnings]
    if warnings:
        return replace(outcome, warnings=[*warnings, *outcome.warnings])
    return outcome
