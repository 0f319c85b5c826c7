"""The one look at the data and the model, which gives the decisions of a run."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.experiments.short_form.choices.options import STUDY, check_options, form_of, run_section
from roleml.experiments.short_form.choices.resolved import Choices, refuse_unused_training_options
from roleml.experiments.short_form.compiling.decisions import Decisions
from roleml.experiments.short_form.compiling.role_options import dp_sgd_options
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.experiments.short_form.looking.batch_format import adapt_data_to_model
from roleml.experiments.short_form.looking.class_order import require_earlier_order, with_positive_class
from roleml.experiments.short_form.looking.held_out_batches import with_held_out_batch_sizes
from roleml.experiments.short_form.looking.models import build_once, rehearsed_model
from roleml.experiments.short_form.looking.plan import Plan
from roleml.experiments.short_form.looking.table_decisions import decide_tables
from roleml.experiments.short_form.looking.tested_model import decide_test, with_stored_preprocessing
from roleml.library.data.common.guesses import GUESSES, guesses_for
from roleml.library.data.common.options import detector_defaults
from roleml.library.data.divided_data import require_trainable
from roleml.library.data.series.options import SERIES_OPTIONS
from roleml.library.data.series.schemas import why_records_are_exposed
from roleml.library.data.series_data import SeriesData
from roleml.library.models.files import model_file
from roleml.shared.errors import option_error
from roleml.shared.forks import avoid_inherited_threads
from roleml.shared.launchers import launcher_command
from roleml.shared.named import with_objects

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


def plan_of(
    config: Mapping[str, Any],
    folder: Path,
    marks: Marks | None,
    schema: Mapping[str, Any] | None = None,
    same_run_as: Plan | None = None,
) -> Plan:
    """Check the options of a short form, and return them as a `Plan`, which describes the other arguments.

    `marks` has the positions of the keys in the YAML file. No data are read yet.
    """
    avoid_inherited_threads()
    check_options(config, marks)
    form = form_of(config)
    plan = Plan(config[form.name], folder, schema, is_study=form is STUDY, same_run_as=same_run_as)
    _ = plan.choices  # a wrong option is refused before the data are read
    if plan.uses_columns:
        plan.refuse(SERIES_OPTIONS, "on trees, which read the columns of single rows with a target")
    return plan


def choose_batches(plan: Plan, stored: StoredDecisions | None, *, tries: bool = True) -> Plan:
    """Return `plan` with the data options that depend on the model, such as the format of the batches.

    They come from `stored`, the guesses of a resumed run, if those have them and still apply.
    Otherwise, if `tries` is True, they are guessed by running the model on a few samples.
    """
    if plan.options.test_only:
        return with_stored_preprocessing(plan)
    stored = stored or StoredDecisions()
    is_beginning = tries and stored.is_new
    tries = tries and not plan.uses_columns
    if stored.lacks_guesses:
        plan = plan.assuming(**{GUESSES: []})
    if stored.assumed is not None:
        continued = plan.continuing(stored)
        if continued is not plan:
            return with_held_out_batch_sizes(continued) if tries and stored.rebatched_all_tests else continued
    if stored.is_new and not (stored.lacks_detector_defaults or plan.uses_columns):
        plan = _with_detector_defaults(plan)
    if is_beginning and not (stored.lacks_guesses or plan.uses_columns):
        plan = _with_split_of_model(plan)
    try:
        guessed = adapt_data_to_model(plan) if tries else plan
    except ValueError:  # today's rules may refuse the data with which a resumed run began
        continued = plan.continuing(stored)
        if continued is plan:
            raise
        return adapt_data_to_model(continued)
    if is_beginning:
        guessed = with_positive_class(guessed, stored.classes_of_sweep or ())
    if stored.assumed is None:
        return guessed.continuing(stored)
    return guessed


def _with_detector_defaults(plan: Plan) -> Plan:
    """Return the plan of a new run with its `detector_defaults`. `start_from` passes on its `calibrate`."""
    options = dict(plan.given)
    source = with_objects(plan.options.data)
    if isinstance(source, SeriesData):
        options = vars(source.options) | options
    earlier = plan.earlier if options.get("series") is not None else None
    if earlier is not None and earlier.schema.reconstructs:
        options.setdefault("target", False)
    defaults = detector_defaults(options)
    if earlier is not None and "calibrate" in defaults:
        defaults["calibrate"] = earlier.stored.description["options"].get("calibrate", "client")
    return plan.assuming(**defaults) if defaults else plan


def _with_split_of_model(plan: Plan) -> Plan:
    """Return a plan that splits the data with the guesses of the model in `start_from`, instead of today's.

    Other data get today's guesses. A simulation can tell that; sites are assumed to have the same data.
    """
    if plan.options.data is None or plan.earlier is None:
        return plan
    model = plan.earlier.stored
    usual = guesses_for(plan.given)
    guesses = model.guesses
    if guesses == usual or guesses_for(model.written_options) != usual:  # or the user asks for another split
        return plan
    former = plan.assuming(**{GUESSES: guesses})
    with suppress(ValueError):  # the data need today's guesses, or else their next reading reports it
        if former.data is None:
            return plan if model.is_simulated else former
        # no guess applies to samples that the user's code makes, and a stream may allow only one reading
        if former.data.source.may_change or not adapt_data_to_model(former).changes_test:
            return former
    return plan


def decide(plan: Plan) -> Decisions:
    """Read the data and try the model of a result of `choose_batches`, and return what the compiler needs.

    Raises:
        ValueError, TypeError, OSError: the options do not fit the data or the model, or a file is missing.
    """
    decisions = decide_data(plan)
    if plan.choices is not None:
        return _decide_training(plan, plan.choices, decisions)
    if plan.options.test_only:
        return decide_test(plan, decisions)
    return decide_tables(plan, decisions)


def decide_data(plan: Plan) -> Decisions:
    """Return the decisions that each kind of run has: the facts of its data, and its simulated devices."""
    if plan.data is not None:
        plan.data.require_division()
        if not (plan.is_study or plan.options.test_only):
            require_trainable(plan.data)
    section = run_section(plan.given, plan.folder)
    return Decisions(facts=plan.facts, experiment=section, is_for_sites=plan.sample_format is not None)


def _decide_training(plan: Plan, choices: Choices, decisions: Decisions) -> Decisions:
    """Return `decisions` with the model, the script and the first weights of a training."""
    options = plan.options
    refuse_unused_training_options(plan, choices)
    if not options.script or options.model is not None:
        if plan.stored.is_new:
            require_earlier_order(plan)
        model = rehearsed_model(plan)
        decisions = replace(decisions, model=model, schema=plan.schema)
        if options.of == "records":
            _check_noise_for_records(plan, choices, model.element())
    if options.script:
        decisions = _with_script(plan, decisions)
    if options.start_from is not None:
        decisions = replace(decisions, start_file=str(model_file(plan.located(options.start_from))))
    return decisions


def _check_noise_for_records(plan: Plan, choices: Choices, element: Mapping[str, Any]) -> None:
    """Raise ValueError if the options or the configured model rule out DP-SGD."""
    reason = why_records_are_exposed(plan.schema)
    if reason:
        raise option_error("of", f"is records, and {reason}; remove it for client-level DP")
    dp_sgd_options(plan, choices, element)
    from roleml.library.trainers.dp_sgd import check_model  # needs torch
    from roleml.library.trainers.independence import check_independence

    model = build_once(plan, element)
    check_model(model)
    if plan.data is not None:  # else each site tests it with its own records
        check_independence(model, plan.data.silenced().share("train"))


def _with_script(plan: Plan, decisions: Decisions) -> Decisions:
    """Return `decisions` with the paths of the script and its launcher. Real sites have their own."""
    script = plan.located(plan.options.script)
    launcher = plan.options.launcher
    if decisions.facts.on_sites:
        return replace(decisions, script=script)
    if not os.path.isfile(script):
        raise option_error(
            "script", f"is {plan.options.script}, and there is no such file", FileNotFoundError
        )
    if launcher is not None:
        command = launcher_command(launcher, folder=plan.folder)
        if os.sep in shlex.split(launcher)[0]:  # actors may work in another folder
            launcher = shlex.join(command)
    return replace(decisions, script=script, launcher=launcher)
