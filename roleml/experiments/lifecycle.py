"""The `Run` of an experiment: its seed and settings, its folder, its checkpoints and its trackers."""

from __future__ import annotations

import logging
import os
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.actor.checkpoints import SUFFIX, CheckpointError
from roleml.core.builders.value_types import without_empty
from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import ExperimentOptions
from roleml.experiments.outcome import Outcome
from roleml.experiments.saved_model import save_predictor
from roleml.experiments.short_form.recorded_options import short_options
from roleml.runs.code import own_code
from roleml.runs.defaults import with_defaults, with_run_seed
from roleml.runs.earlier import destinations
from roleml.runs.folder import CONFIG, IN_RUN, OUTCOME, PREDICTOR, RUN, holds_run
from roleml.runs.inputs import DATA_CHECKSUM, data_checksum
from roleml.runs.lock import LOCK, locked
from roleml.runs.options import OPTIONS
from roleml.runs.privacy import record_guarantee
from roleml.runs.resuming import NOTE, Saved, commands_of
from roleml.runs.run import RESUME_WARNING, Run, set_aside
from roleml.runs.saved_progress import HOW_TO_SAVE, SavedProgress, saved_progress
from roleml.runs.settings import replaced, settings
from roleml.runs.tracking import require_trackers, tracked
from roleml.runs.values import plain
from roleml.shared.importing import importing_from
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import YAMLError, load_yaml, save_yaml

__all__ = ["as_run", "begin_run"]

logger = logging.getLogger("roleml.simulation")

_WRITE_MODEL = "roleml.library.recorder.model_file.write_npz"

#: Runs the actors of an experiment, and records them in a folder, if there is one.
Execute = Callable[[Experiment, Path | None], Outcome]


def begin_run(experiment: Experiment, folder: Path | None = None) -> Run:
    """Begin the run of an experiment in `folder` or in `runs/`, or continue the run of its checkpoints.

    Raises:
        CommandError: the checkpoints have other settings, the folder is in use or has a configuration of
            the user, or a tracker is missing.
        CheckpointError: there are checkpoints, and the experiment does not resume.
        OSError: the folder cannot be written.
    """
    require_trackers(experiment.track)
    with importing_from(experiment.sources), ExitStack() as on_error:
        start = _Start(experiment, folder)
        now, keep = start.describe(), start.files()
        if not _is_of_a_run(experiment.config):
            keep.append(experiment.path)
        if folder is not None:
            _refuse_other_config(folder, experiment)
        code = own_code(experiment.sources, experiment.config)
        own, earlier = start.own_folder(now, folder), None
        progress = start.progress()
        if not progress.continues:
            own = None
        if own is not None and folder is not None and own.resolve() != folder.resolve():
            own, earlier = folder, _move_back(own, folder, keep)
        if own is None:
            run = Run.begin(
                folder,
                name=experiment.name,
                settings=now.settings,
                seed=now.seed,
                sources=experiment.sources,
                modules=code,
                keep=keep,
            )
        else:
            run = Run.resume(own, settings=now.settings, sources=experiment.sources, modules=code)
            run.earlier = earlier
        on_error.push(run)
        run.details.pop(RESUME_WARNING, None)
        if (warning := progress.warning()) is not None:
            run.details[RESUME_WARNING] = warning
        if (checkpoints := _checkpoints(experiment, run.folder)) is not None:
            run.details["checkpoint"] = os.path.relpath(checkpoints, run.folder.parent)
        if start.resumes and own is None:
            run.details["starts_from"] = (start.saved and start.saved.run) or "a checkpoint"
            run.details["after"] = start.after()
        if (options := short_options(experiment.short)) is not None:
            run.details[OPTIONS] = options
        else:
            run.details.pop(OPTIONS, None)  # a run may continue with other settings
        run.save()
        if (run.folder / CONFIG).resolve() not in [path.resolve() for path in keep]:
            _save_config(start.experiment, run.folder / CONFIG)
        on_error.pop_all()
    return run


def as_run(experiment: Experiment, record: Path | Run | None, execute: Execute) -> Outcome:
    """Execute an experiment with its seeds, and end its run. Raises the errors of `begin_run` and `execute`.

    Without `record`, there is a run only if the experiment needs a folder.
    """
    if isinstance(record, Run):
        run = record
    elif record is not None or experiment.track or _paths_in_run(experiment.config):
        run = begin_run(experiment, record and Path(record))
    else:
        with importing_from(experiment.sources):
            warning = _Start(experiment, None).progress().warning()
        if warning is not None:
            logger.warning("%s", warning)
        outcome = execute(_prepared(experiment, None), None)
        return _with_doubts(outcome, experiment, warning)
    with run, ExitStack() as stack:
        experiment = _prepared(experiment, run)
        if experiment.track:
            shared = _shared_roles(experiment)
            experiment, models = _saving_models(experiment, run, shared)
            stack.enter_context(tracked(run, experiment.track, shared, models))
        if run.resumed:
            run.keep_earlier([*destinations(_configs(experiment).values()), run.folder / PREDICTOR])
        outcome = replace(execute(experiment, run.folder), run=run)
        run.result = outcome.result
        record_guarantee(run)
        outcome = replace(outcome, result=run.result)
        outcome = _with_doubts(outcome, experiment, run.details.get(RESUME_WARNING))
        (run.folder / PREDICTOR).unlink(missing_ok=True)  # it describes an earlier model
        save_predictor(experiment, run.folder)
        replace_text(run.folder / OUTCOME, outcome.to_json() + "\n")
        return outcome


def _with_doubts(outcome: Outcome, experiment: Experiment, of_start: str | None) -> Outcome:
    """Add the warnings about its checkpoints to the outcome of an experiment, and log the new ones."""
    run = outcome.run
    found, folder = [], _checkpoints(experiment, None if run is None else run.folder)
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


class _Start:
    """An experiment with a definite seed, and the checkpoints from which it starts."""

    def __init__(self, experiment: Experiment, run_folder: Path | None, seed: int | None = None) -> None:
        actor = _saving_actor(experiment)
        #: the folder of the checkpoints, and its note if the experiment resumes
        self.folder = _checkpoints(experiment, run_folder)
        self.saved: Saved | None = None
        self.resumes = False
        # checkpoints in `$run/` move away with an earlier run
        if self.folder is not None and (actor.get("resume") or not _is_in_run(actor["checkpoint"])):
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
            experiment = replace(experiment, config=replaced(config, ("experiment", "seed"), seed))
        self.experiment = experiment
        self._seeds_objects = not self.resumes if self.saved is None else self.saved.seeds_objects
        #: the configuration in which objects have the seed of the run
        self.config = experiment.config
        if experiment.seed and self._seeds_objects:
            self.config = with_run_seed(experiment.config, experiment.seed)

    def describe(self) -> Saved:
        """Return the note for the checkpoints. Raises CommandError if they have other settings."""
        section = vars(ExperimentOptions(**without_empty(self.config.get("experiment") or {})))
        complete = with_defaults({**self.config, "experiment": section})
        if (checksum := data_checksum(self.config)) is not None:
            complete[DATA_CHECKSUM] = checksum
        now = Saved(plain(self.experiment.config), plain(complete), self.experiment.seed, self._seeds_objects)
        if self.saved is not None and self.folder is not None:
            self.saved.require_same(now, self.folder)
        return now

    def progress(self) -> SavedProgress:
        """Find out which roles continue from the checkpoints."""
        if self.folder is None or not self.resumes:
            return SavedProgress()
        configs = _configs(self.experiment)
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


def _checkpoints(experiment: Experiment, run_folder: Path | None) -> Path | None:
    """Return the folder of the checkpoints, unless it is in the folder of a run that has none yet."""
    if not (actor := _saving_actor(experiment)):
        return None
    if _is_in_run(path := actor["checkpoint"]):
        return run_folder and Path(os.path.abspath(run_folder / path.removeprefix(IN_RUN)))
    return Path(os.path.abspath(Path(actor.get("workdir") or "", path)))


def _is_in_run(value: Any) -> bool:
    return isinstance(value, str) and value.startswith(IN_RUN)


def _is_of_a_run(config: Any) -> bool:
    """Tell whether RoleML has saved a configuration: see `Experiment.portable`."""
    return any(each.path == ("experiment", "actor", "src") for each in settings(config))


def _refuse_other_config(folder: Path, experiment: Experiment) -> None:
    """Raise CommandError if the configuration of a run would replace another file of the user."""
    file = folder / CONFIG
    if file.is_file() and file.resolve() != experiment.path.resolve():
        with reading(file):
            if not _is_of_a_run(load_yaml(file)) and not (holds_run(folder) and not (folder / RUN).exists()):
                raise CommandError(f"the run would replace your file {file}; choose another folder for it")


def _prepared(experiment: Experiment, run: Run | None) -> Experiment:
    """Return the experiment that the actors get, and leave the note for its checkpoints."""
    with importing_from(experiment.sources):
        start = _Start(experiment, None) if run is None else _Start(experiment, run.folder, run.seed)
        if start.folder is not None:
            now = start.describe()
            if run is not None:
                parent = os.path.relpath(run.folder.parent, start.folder)
                now = replace(now, run=run.id, parent=parent, after=run.details.get("after", ()))
            now.write(start.folder)
    config = start.config
    if run is not None:
        for path, name in _paths_in_run(config).items():
            config = replaced(config, path, str(run.folder / name))
    return start.experiment if config is start.experiment.config else replace(start.experiment, config=config)


def _paths_in_run(config: Any) -> dict[Any, str]:
    return {each.path: each.value.removeprefix(IN_RUN) for each in settings(config) if _is_in_run(each.value)}


def _configs(experiment: Experiment) -> dict[str, dict[str, Any]]:
    with rng_state.seeded(""):  # restores the generator that the expansion uses
        return experiment.complete_configs()


def _shared_roles(experiment: Experiment) -> set[str]:
    """Return the names of the roles that several actors have."""
    actors = _configs(experiment).values()
    roles = Counter(role for actor in actors for role in actor.get("roles") or ())
    return {role for role, number in roles.items() if number > 1}


def _saving_models(
    experiment: Experiment, run: Run, shared: Collection[str]
) -> tuple[Experiment, list[Path]]:
    """Return the files that elements are saved to. Without any, let the model of the server be saved."""
    known, workdir = list(settings(experiment.config)), experiment.actor.get("workdir") or ""
    files = [each.value for each in known if each.path[-1] == "serializer_destination" and each.value]
    models = [each for each in known if each.path[-2:] == ("impl", "model") and each.path[-3] not in shared]
    if not files and models and isinstance(models[0].value, str | Mapping):
        files = [str(run.folder / "model.npz")]
        keys = {"serializer": _WRITE_MODEL, "serializer_mode": "binary", "serializer_destination": files[0]}
        if isinstance(models[0].value, Mapping) and "serializer" in models[0].value:
            files = [str(run.folder / "model.saved")]
            keys = {"serializer_destination": files[0]}
        with importing_from(experiment.sources):
            config = experiment.config
            for key, value in keys.items():
                config = replaced(config, (*models[0].path, key), value)
        experiment = replace(experiment, config=config)
    return experiment, [Path(workdir, file).absolute() for file in files]


def _move_back(own: Path, folder: Path, keep: Collection[Path]) -> Path | None:
    """Move a run back to the folder that a later run has taken. Return the new place of that run."""
    with locked(folder):
        earlier = set_aside(folder, keep)
        (own / LOCK).unlink(missing_ok=True)
        for entry in list(own.iterdir()):
            entry.replace(folder / entry.name)
        own.rmdir()
    return earlier


def _save_config(experiment: Experiment, file: Path) -> None:
    """Save a configuration that repeats the run from its beginning, without the run's checkpoints."""
    config = experiment.portable().config
    for each in settings(config):
        is_actor = each.path == ("experiment", "actor") or each.path[:-1] == ("profiles",)
        if is_actor and each.value.keys() & {"checkpoint", "resume"}:
            keys = {key: value for key, value in each.value.items() if key != "resume"}
            config = replaced(config, each.path, {**keys, "checkpoint": f"{IN_RUN}checkpoints"})
    try:
        save_yaml(file, config)
    except YAMLError:
        logger.info("%s is not written, because the configuration has Python objects", file)
