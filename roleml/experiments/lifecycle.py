"""The lifecycle of a run, from its folder to its saved model. Every way to start one takes these steps:

1. `validation.py` refuses wrong options.
2. `open_run` creates or continues the folder. On this machine, `begin_run` decides which of the two.
3. The caller executes the actors: in a simulation, in processes, or on sites.
4. `end_run` stores the result and the description of the model: see `saved_model.py`.

`as_run` takes all steps for a run on this machine. The hub calls steps 2 and 4 itself, because the submitter
has validated the run, and each site has its own checkpoints.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.experiments.checkpoints import (
    StartingPoint,
    is_in_run,
    move_back,
    with_checkpoint_warnings,
)
from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.saved_model import (
    describe_model,
    describe_unfinished_model,
    rows_known_after,
    save_predictor,
    with_model_files,
)
from roleml.experiments.short_form.earlier.recorded_options import short_options
from roleml.experiments.validation import require_valid
from roleml.runs.baseline_guard import caveats_against_totals
from roleml.runs.compat import LossUnit
from roleml.runs.earlier_files import output_files
from roleml.runs.folder import CONFIG, IN_RUN, KNOWN_ROWS, OUTCOME, PREDICTOR, RUN, holds_run
from roleml.runs.input_files import INPUT_CHECKSUMS, input_checksums
from roleml.runs.notes import RunNotes, add_notes
from roleml.runs.options import OPTIONS, ROUND_SHAPE
from roleml.runs.place import AT_HUB
from roleml.runs.privacy import record_guarantee
from roleml.runs.run import RESUME_WARNING, Run, may_have_old_losses
from roleml.runs.series_result import SeriesResult
from roleml.runs.settings import replaced, settings
from roleml.runs.tracking import require_trackers, tracked
from roleml.runs.user_code import own_code
from roleml.shared.collections.nested import value_at
from roleml.shared.files_in_use import delete_file
from roleml.shared.garbage import resume_full_collections
from roleml.shared.importing import importing_from
from roleml.shared.paths import exists, is_file, relative_path
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import YAMLError, load_yaml, save_yaml

logger = logging.getLogger("roleml.simulation")

#: Runs the actors of an experiment, and records them in a folder, if there is one.
Execute = Callable[[Experiment, Path | None], Outcome]


def as_run(experiment: Experiment, record: Path | Run | None, execute: Execute) -> Outcome:
    """Validate an experiment, run its actors with `execute`, and store the outcome in the run's folder.

    `record` is that folder, or the result of `begin_run`. With None, nothing is stored, unless trackers or
    `$run/` paths need a folder. Errors of `begin_run` and `execute` propagate.
    """
    if not isinstance(record, Run):
        folder = None
        if record is not None:
            folder = Path(record)
        experiment = require_valid(experiment.with_resumed_run(folder), folder)
        if folder is None and not experiment.track and not _paths_in_run(experiment.config):
            return _execute_unrecorded(experiment, execute)
        record = begin_run(experiment, folder)
    with record as run, ExitStack() as stack:
        experiment = _prepare_for_actors(experiment, run)
        if experiment.track:
            shared = _shared_roles(experiment)
            experiment, models = with_model_files(experiment, run.folder, shared)
            stack.enter_context(tracked(run, experiment.track, shared, models))
        if run.resumed:
            run.keep_earlier([*output_files(experiment.actor_configs().values()), run.folder / PREDICTOR])
        with ExitStack() as on_error:
            if run.earlier_files is None:  # else the model with which it was complete comes back
                on_error.callback(describe_unfinished_model, experiment, run.folder)
            resume_full_collections()
            outcome = execute(experiment, run.folder)
            on_error.pop_all()
        run.result = outcome.result
        record_guarantee(run)
        if experiment.short is None and (checksums := input_checksums(experiment.config, run.time)):
            run.details[INPUT_CHECKSUMS] = checksums
        outcome = replace(outcome, result=run.result, run=run)
        outcome = with_checkpoint_warnings(outcome, experiment, run.details.get(RESUME_WARNING))
        end_run(experiment, run, outcome, describe_model(experiment))
        return outcome


def begin_run(experiment: Experiment, folder: Path | None = None) -> Run:
    """Create the folder for an experiment's run, or reopen that of the run whose checkpoints it resumes.

    Without `folder`, a new run gets one below `runs/`.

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
        start = StartingPoint(experiment, folder)
        current = start.settings_to_store()
        keep = start.files()
        with_split = start.experiment_with_stored_split()  # refuses before the run's folder is touched
        known_rows = rows_known_after(with_split)
        if not _is_saved_by_roleml(experiment.config):
            keep.append(experiment.path)
        if folder is not None:
            _refuse_other_config(folder, experiment)
        code = own_code(experiment.sources, experiment.config)
        continued_folder = start.folder_to_continue(current, folder)
        progress = start.progress()
        displaced_run = None
        if not progress.continues:
            continued_folder = None
        if (
            continued_folder is not None
            and folder is not None
            and continued_folder.resolve() != folder.resolve()
        ):
            displaced_run = move_back(continued_folder, folder, keep)
            continued_folder = folder
        loss_details = {}
        if continued_folder is not None:
            continued = Run.read(continued_folder)
            if may_have_old_losses(continued):
                loss_details = LossUnit(continued).details_for_continuing()

        def add_details(run: Run) -> None:
            """Record in the run's metadata where its checkpoints are, and what it has resumed."""
            run.earlier = run.earlier or displaced_run
            if known_rows is not None:
                known_rows.write(run.folder / KNOWN_ROWS)
            run.details.update(loss_details)
            run.details.pop(RESUME_WARNING, None)
            warning = progress.warning()
            if warning is not None:
                run.details[RESUME_WARNING] = warning
            checkpoints = experiment.checkpoint_folder(run.folder)
            if checkpoints is not None:
                run.details["checkpoint"] = relative_path(checkpoints, run.folder.parent)
            if start.resumes and continued_folder is None:
                run.details["starts_from"] = (start.saved and start.saved.run) or "a checkpoint"
                run.details["after"] = start.after()

        return open_run(
            start.experiment,
            continued_folder or folder,
            current.settings,
            _config_to_repeat(start.experiment),
            add_details,
            continues=continued_folder is not None,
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
        add_details: adds the caller's own metadata to the run, before it is saved.
        modules: the user's source files, to be stored with the run.
        keep: files that stay in place when an earlier run is moved out of the folder.
    """
    sources = experiment.sources
    if continues and folder is not None:
        run = Run.resume(folder, settings=settings, sources=sources, modules=modules)
    else:
        name = experiment.name
        seed = experiment.seed
        run = Run.begin(
            folder, name=name, settings=settings, seed=seed, sources=sources, modules=modules, keep=keep
        )
    with ExitStack() as on_error:
        on_error.push(run)
        add_details(run)
        options = short_options(experiment.short)
        if options is not None:
            if "rounds" in options and not experiment.overridden_roles:  # a solver has its own default
                options["rounds"] = experiment.description.method.rounds or options["rounds"]
            run.details[OPTIONS] = options
            run.details[ROUND_SHAPE] = experiment.description.round_shape
        else:
            run.details.pop(OPTIONS, None)  # a run may continue with other settings
        run.save()
        experiment.notes.write(run.folder)
        file = run.folder / CONFIG
        if file.resolve() not in [path.resolve() for path in keep]:
            try:
                save_yaml(file, config)
            except YAMLError:
                logger.info("%s is not written, because the configuration has Python objects", file)
        on_error.pop_all()
    return run


def end_run(
    experiment: Experiment, run: Run, outcome: Outcome, description: Mapping[str, Any] | None
) -> None:
    """Write the outcome of a finished run into its folder, and `predictor.json` if there is a model.

    `description` is the content of that file, from `describe_model`, or None.
    """
    run.result = outcome.result
    delete_file(run.folder / PREDICTOR)  # it describes an earlier model
    if description is not None:
        save_predictor(experiment, run.folder, description)
    series = SeriesResult.of(outcome.result)
    if value_at(run.details, OPTIONS, "test_only"):  # it saves no model that would name the classes
        classes = value_at(outcome.result, "classes") or ()
        replace(RunNotes.read(run.folder), classes=classes).write(run.folder)
        add_notes(run.folder, (), [*caveats_against_totals(series.tested), *series.caveats()])
    if AT_HUB in run.details and OPTIONS in run.details and isinstance(outcome.result, Mapping):
        from roleml.runs.baseline_lines import baseline_of_totals  # needs NumPy, as such a run does

        lines = [*baseline_of_totals(series.tested, RunNotes.read(run.folder).classes), *series.lines()]
        add_notes(run.folder, lines, [*caveats_against_totals(series.tested), *series.caveats()])
    replace_text(run.folder / OUTCOME, replace(outcome, run=run).to_json() + "\n")


def add_to_result(outcome: Outcome, scores: Mapping[str, float]) -> None:
    """Add scores that were measured after a recorded run to its result, in `outcome` and in its folder."""
    run = outcome.run
    assert run is not None
    outcome.result.update(scores)
    run.result = outcome.result
    run.save()
    replace_text(run.folder / OUTCOME, outcome.to_json() + "\n")


def _execute_unrecorded(experiment: Experiment, execute: Execute) -> Outcome:
    """Run an experiment with `execute`, without a run folder. Checkpoints are still used."""
    with importing_from(experiment.sources):
        warning = StartingPoint(experiment, None).progress().warning()
    if warning is not None:
        logger.warning("%s", warning)
    resume_full_collections()
    return with_checkpoint_warnings(execute(_prepare_for_actors(experiment, None), None), experiment, warning)


def _is_saved_by_roleml(config: Any) -> bool:
    """Return True if a configuration looks like the copy in a run's folder: it has `experiment.actor.src`."""
    return any(setting.path == ("experiment", "actor", "src") for setting in settings(config))


def _refuse_other_config(folder: Path, experiment: Experiment) -> None:
    """Raise CommandError if saving the run's `config.yaml` in `folder` would overwrite a user's own file."""
    file = folder / CONFIG
    if is_file(file) and file.resolve() != experiment.path.resolve():
        with reading(file):
            if not _is_saved_by_roleml(load_yaml(file)) and not (
                holds_run(folder) and not exists(folder / RUN)
            ):
                raise CommandError(f"the run would replace your file {file}; choose another folder for it")


def _prepare_for_actors(experiment: Experiment, run: Run | None) -> Experiment:
    """Return the experiment as its actors get it: with a definite seed, and `$run/` paths resolved.

    If it has checkpoints, this also writes its settings and its guesses about the data beside them.
    """
    with importing_from(experiment.sources):
        if run is None:
            start = StartingPoint(experiment, None)
        else:
            start = StartingPoint(experiment, run.folder, run.seed)
        prepared = start.seeded
        if start.folder is not None:
            current = start.settings_to_store()
            prepared = start.experiment_with_stored_split()
            if run is not None:
                parent = relative_path(run.folder.parent, start.folder)
                current = replace(current, run=run.id, parent=parent, after=run.details.get("after", ()))
            start.decisions_with_split(prepared).write(start.folder)
            current.write(start.folder)  # last, since it tells whether an earlier version has begun the run
    config = prepared.config
    if run is not None:
        for path, name in _paths_in_run(config).items():
            config = replaced(config, path, str(experiment.verbatim(path, run.folder) / name))
    return prepared.with_config(config)


def _paths_in_run(config: Any) -> dict[Any, str]:
    """Find the values like "$run/model.npz" in a configuration. Map their key paths to "model.npz"."""
    return {
        setting.path: setting.value.removeprefix(IN_RUN)
        for setting in settings(config)
        if is_in_run(setting.value)
    }


def _shared_roles(experiment: Experiment) -> set[str]:
    """Return the names of the roles that several actors have."""
    actors = experiment.actor_configs().values()
    roles = Counter(role for actor in actors for role in actor.get("roles") or ())
    return {role for role, number in roles.items() if number > 1}


def _config_to_repeat(experiment: Experiment) -> Mapping[str, Any]:
    """Return a configuration that repeats the run from its beginning, without the run's checkpoints."""
    config = experiment.portable().config
    for setting in settings(config):
        is_actor = setting.path == ("experiment", "actor") or setting.path[:-1] == ("profiles",)
        if is_actor and setting.value.keys() & {"checkpoint", "resume"}:
            keys = {key: value for key, value in setting.value.items() if key != "resume"}
            config = replaced(config, setting.path, {**keys, "checkpoint": f"{IN_RUN}checkpoints"})
    return config
