"""The lifecycle of a run, from its folder to its saved model. Every entrance takes these steps:

1. `validation.py` refuses wrong options.
2. `open_run` creates or continues the folder. On this machine, `begin_run` decides which of the two.
3. The entrance executes the actors: in a simulation, in processes, or on standing devices.
4. `end_run` stores the result and the description of the model: see `saved_model.py`.

`as_run` takes all steps for a run on this machine. The hub calls steps 2 and 4 itself, because the submitter
has validated the run, and each device has its own checkpoints.
"""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.experiments.checkpoints import (
    Start,
    is_in_run,
    move_back,
    with_checkpoint_warnings,
)
from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.saved_model import describe_model, save_predictor, with_model_files
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.recorded_options import short_options
from roleml.experiments.validation import require_valid
from roleml.runs.compat import LossUnit
from roleml.runs.earlier_files import destinations
from roleml.runs.folder import CONFIG, IN_RUN, OUTCOME, PREDICTOR, RUN, holds_run
from roleml.runs.options import OPTIONS
from roleml.runs.privacy import record_guarantee
from roleml.runs.run import RESUME_WARNING, Run
from roleml.runs.settings import replaced, settings
from roleml.runs.tracking import require_trackers, tracked
from roleml.runs.user_code import own_code
from roleml.shared.importing import importing_from
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import YAMLError, load_yaml, save_yaml

__all__ = ["as_run", "begin_run", "end_run", "open_run"]

logger = logging.getLogger("roleml.simulation")

#: Runs the actors of an experiment, and records them in a folder, if there is one.
Execute = Callable[[Experiment, Path | None], Outcome]


def as_run(experiment: Experiment, record: Path | Run | None, execute: Execute) -> Outcome:
    """Execute an experiment with its seeds, and end its run. Raises the errors of `begin_run` and `execute`.

    `record` is a folder, or the result of `begin_run`. Without it, there is a run only if the experiment
    needs a folder.
    """
    if not isinstance(record, Run):
        folder = Path(record) if record is not None else None
        experiment = require_valid(experiment, folder)
        if folder is None and not experiment.track and not _paths_in_run(experiment.config):
            return _without_run(experiment, execute)
        record = begin_run(experiment, folder)
    with record as run, ExitStack() as stack:
        experiment = _prepared(experiment, run)
        if experiment.track:
            shared = _shared_roles(experiment)
            experiment, models = with_model_files(experiment, run.folder, shared)
            stack.enter_context(tracked(run, experiment.track, shared, models))
        if run.resumed:
            run.keep_earlier([*destinations(experiment.actor_configs().values()), run.folder / PREDICTOR])
        outcome = execute(experiment, run.folder)
        run.result = outcome.result
        record_guarantee(run)
        outcome = replace(outcome, result=run.result, run=run)
        outcome = with_checkpoint_warnings(outcome, experiment, run.details.get(RESUME_WARNING))
        end_run(experiment, run, outcome, describe_model(experiment))
        return outcome


def begin_run(experiment: Experiment, folder: Path | None = None) -> Run:
    """Begin the run of an experiment in `folder` or in `runs/`, or continue the run of its checkpoints.

    Raises:
        ConfigError: the experiment was not validated yet, and its options do not fit.
        CommandError: the checkpoints have other settings, the folder is in use or has a configuration of
            the user, or a tracker is missing.
        CheckpointError: there are checkpoints, and the experiment does not resume.
        OSError: the folder cannot be written.
    """
    experiment = require_valid(experiment, folder)
    require_trackers(experiment.track)
    with importing_from(experiment.sources):
        start = Start(experiment, folder)
        now, keep = start.describe(), start.files()
        start.decided()  # refuses before the run's folder is touched
        if not _is_of_a_run(experiment.config):
            keep.append(experiment.path)
        if folder is not None:
            _refuse_other_config(folder, experiment)
        code = own_code(experiment.sources, experiment.config)
        own, progress, earlier = start.own_folder(now, folder), start.progress(), None
        if not progress.continues:
            own = None
        if own is not None and folder is not None and own.resolve() != folder.resolve():
            own, earlier = folder, move_back(own, folder, keep)
        of_losses = {} if own is None else LossUnit(Run.read(own)).details_for_continuing()

        def add_details(run: Run) -> None:
            run.earlier = run.earlier or earlier
            run.details.update(of_losses)
            run.details.pop(RESUME_WARNING, None)
            if (warning := progress.warning()) is not None:
                run.details[RESUME_WARNING] = warning
            if (checkpoints := experiment.checkpoint_folder(run.folder)) is not None:
                run.details["checkpoint"] = os.path.relpath(checkpoints, run.folder.parent)
            if start.resumes and own is None:
                run.details["starts_from"] = (start.saved and start.saved.run) or "a checkpoint"
                run.details["after"] = start.after()

        return open_run(
            start.experiment,
            own or folder,
            now.settings,
            _repeatable(start.experiment),
            add_details,
            continues=own is not None,
            modules=code,
            keep=keep,
        )


def open_run(
    experiment: Experiment,
    folder: Path | None,
    settings: Any,
    config: Mapping[str, Any],
    add_details: Callable[[Run], object],
    *,
    continues: bool,
    modules: Mapping[str, bytes] | None = None,
    keep: Collection[Path] = (),
) -> Run:
    """Create the folder of a run, or continue the run in it. Write its description, code and configuration.

    Args:
        settings: the configuration with all defaults, by which runs are compared.
        config: the configuration that repeats the run.
        add_details: adds the facts that only the entrance knows, before the run is saved.
        modules, keep: see `Run.begin`.
    """
    sources = experiment.sources
    if continues and folder is not None:
        run = Run.resume(folder, settings=settings, sources=sources, modules=modules)
    else:
        name, seed = experiment.name, experiment.seed
        run = Run.begin(
            folder, name=name, settings=settings, seed=seed, sources=sources, modules=modules, keep=keep
        )
    with ExitStack() as on_error:
        on_error.push(run)
        add_details(run)
        if (options := short_options(experiment.short)) is not None:
            run.details[OPTIONS] = options
        else:
            run.details.pop(OPTIONS, None)  # a run may continue with other settings
        run.save()
        if (file := run.folder / CONFIG).resolve() not in [path.resolve() for path in keep]:
            try:
                save_yaml(file, config)
            except YAMLError:
                logger.info("%s is not written, because the configuration has Python objects", file)
        on_error.pop_all()
    return run


def end_run(
    experiment: Experiment, run: Run, outcome: Outcome, description: Mapping[str, Any] | None
) -> None:
    """Store the outcome of a run whose actors have stopped, and the result of `describe_model`."""
    run.result = outcome.result
    (run.folder / PREDICTOR).unlink(missing_ok=True)  # it describes an earlier model
    if description is not None:
        save_predictor(experiment, run.folder, description)
    replace_text(run.folder / OUTCOME, replace(outcome, run=run).to_json() + "\n")


def _without_run(experiment: Experiment, execute: Execute) -> Outcome:
    with importing_from(experiment.sources):
        warning = Start(experiment, None).progress().warning()
    if warning is not None:
        logger.warning("%s", warning)
    return with_checkpoint_warnings(execute(_prepared(experiment, None), None), experiment, warning)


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
    """Return the experiment that the actors get. Store its settings and decisions beside its checkpoints."""
    with importing_from(experiment.sources):
        start = Start(experiment, None) if run is None else Start(experiment, run.folder, run.seed)
        decided = start.seeded
        if start.folder is not None:
            now = start.describe()
            decided = start.decided()
            if run is not None:
                parent = os.path.relpath(run.folder.parent, start.folder)
                now = replace(now, run=run.id, parent=parent, after=run.details.get("after", ()))
            Decisions.of_run(decided.description, decided.short).write(start.folder)
            now.write(start.folder)  # last, since it tells whether an earlier version has begun the run
    config = decided.config
    if run is not None:
        for path, name in _paths_in_run(config).items():
            config = replaced(config, path, str(experiment.verbatim(path, run.folder) / name))
    return decided.with_config(config)


def _paths_in_run(config: Any) -> dict[Any, str]:
    return {each.path: each.value.removeprefix(IN_RUN) for each in settings(config) if is_in_run(each.value)}


def _shared_roles(experiment: Experiment) -> set[str]:
    """Return the names of the roles that several actors have."""
    actors = experiment.actor_configs().values()
    roles = Counter(role for actor in actors for role in actor.get("roles") or ())
    return {role for role, number in roles.items() if number > 1}


def _repeatable(experiment: Experiment) -> Mapping[str, Any]:
    """Return a configuration that repeats the run from its beginning, without the run's checkpoints."""
    config = experiment.portable().config
    for each in settings(config):
        is_actor = each.path == ("experiment", "actor") or each.path[:-1] == ("profiles",)
        if is_actor and each.value.keys() & {"checkpoint", "resume"}:
            keys = {key: value for key, value in each.value.items() if key != "resume"}
            config = replaced(config, each.path, {**keys, "checkpoint": f"{IN_RUN}checkpoints"})
    return config
