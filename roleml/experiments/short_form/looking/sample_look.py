"""The look at a sample of the sites' data, or at a stored model, which gives a `SampleFormat`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.earlier.sample_format import SampleFormat, require_only_guesses
from roleml.experiments.short_form.looking.models import framework_for, rehearsed_model, trial_of
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import (
    DIVISION,
    EARLIER_SPLITS,
    HIDES_RARE_NAMES,
    IN_STEPS,
    OF_FILES,
    REBATCHED_PARTS,
)
from roleml.library.data.common.time_steps import canonical_step
from roleml.library.data.divided_data import preprocessing_error
from roleml.library.frameworks.table import arguments_found_by_trial, framework_of

#: the options that a new run must share with a stored model in order to inherit its format
_DECIDING_FORMAT = (
    *"target task classes columns ignore raw size grey scale_pixels normalize channel_axis".split(),
    *("window", "horizon"),
)


def format_of_sample(plan: Plan) -> SampleFormat:
    """Return the decisions of a plan whose data are on this machine. This tries a torch module on them."""
    data = plan.data
    assert data is not None
    if error := preprocessing_error(data):  # the sites get these scales and transforms
        raise ValueError(error)
    # the schema has the classes
    not_guessed = {*plan.given, *DIVISION, "source", "schema", "classes", IN_STEPS, HIDES_RARE_NAMES}
    not_guessed.add(EARLIER_SPLITS)  # each site has its own
    options = {name: value for name, value in plan.reading.items() if name not in not_guessed}
    if plan.is_raw:  # a site must not guess again, since its items may happen to have equal shapes
        layout = data.source.layout
        assert layout is not None
        options |= {"raw": True, "columns": list(layout.columns), "target": list(layout.target) or False}
    schema = data.schema
    time_column = data.preparation.options.time_column
    if schema.window and time_column and "time_column" not in plan.given:
        options["time_column"] = time_column
    module_arguments = None
    if plan.options.model is not None and framework_for(trial_of(plan)).takes_raw_batches:
        arguments = rehearsed_model(plan).arguments
        module_arguments = _trial_results(arguments, plan)
        if schema.target_pixels and arguments.get("scale"):
            schema = data.schema_with_target_scale
    return SampleFormat(schema.to_dict(), options, module_arguments)


def format_of_stored_model(plan: Plan) -> SampleFormat | None:
    """Return the decisions of the run in `start_from`, or None if they do not hold for the plan's options."""
    if plan.earlier is None:
        return None
    stored = plan.earlier.stored
    options = stored.data_options(plan.given)
    earlier_options = stored.written_options
    known = {**stored.schema, **options, **earlier_options}
    for name in _DECIDING_FORMAT:
        if name in plan.given and known.get(name) not in (plan.given[name], [plan.given[name]]):
            return None
    module_arguments = None
    if framework_of(stored.description["model"]["class"]).takes_raw_batches:
        if stored.arguments.get("loss") != plan.options.loss:
            return None
        module_arguments = _trial_results(stored.arguments, plan)
        for name in earlier_options.get("model_args") or ():
            module_arguments.get("arguments", {}).pop(name, None)
        require_only_guesses(SampleFormat({}, {}, module_arguments))
    of_model = ("valid", "bad_lines")  # these describe the model, not a file
    not_inherited = [name for name in OF_FILES if name not in of_model]
    if "batch_size" in earlier_options or not options.get("raw"):  # else it is that of the user's loader
        not_inherited.append("batch_size")
    options = {name: value for name, value in options.items() if name not in not_inherited}
    options |= stored.read_arguments(REBATCHED_PARTS)
    schema = {key: value for key, value in stored.schema.items() if key != "resample"}
    step = canonical_step((options | plan.given).get("resample"))
    return SampleFormat(schema | {"resample": step} if step else schema, options, module_arguments)


def _trial_results(arguments: Mapping[str, Any], plan: Plan) -> dict[str, Any]:
    """Return those arguments of a torch module's wrapper that RoleML has found, and the user has not set."""
    found = {name: arguments[name] for name in arguments_found_by_trial() if name in arguments}
    sizes = found.pop("arguments", {})
    sizes = {name: size for name, size in sizes.items() if name not in (plan.options.model_args or ())}
    if sizes:
        found["arguments"] = sizes
    return found
