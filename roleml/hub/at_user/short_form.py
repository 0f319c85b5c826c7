"""The options of `train` or `statistics` on real sites: each site is a client, with all of its own data."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.builders.value_types import Record, without_empty
from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.choices.option_errors import blaming_options
from roleml.experiments.short_form.choices.options import form_of
from roleml.experiments.short_form.earlier.sample_format import SampleFormat
from roleml.experiments.short_form.expansion import planning
from roleml.experiments.short_form.looking.batch_format import adapt_data_to_model
from roleml.experiments.short_form.looking.class_order import with_positive_class
from roleml.experiments.short_form.looking.plan import Plan
from roleml.experiments.short_form.looking.sample_look import format_of_sample, format_of_stored_model
from roleml.experiments.short_form.looking.tested_model import tested_model
from roleml.experiments.short_form.prepare import Prepared, prepare
from roleml.experiments.validation import validate_for_devices
from roleml.hub.at_user.schema_study import OWN_SCHEMA, secure_sum_threshold
from roleml.hub.common.submission import CLIENTS, DATA, SCRIPT, NoSampleError
from roleml.library.algorithms.registry import needs_fixed_clients
from roleml.library.data.common.options import DIVISION, PER_SAMPLE
from roleml.library.data.common.sample_values import SampleValues
from roleml.library.data.data import Data
from roleml.library.data.tables.formats import FORMATS
from roleml.library.scoring.tally import OF_NUMBERS
from roleml.runs.settings import replaced
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import mapping_at
from roleml.shared.errors import option_error
from roleml.shared.importing import load_definition
from roleml.shared.named import Named, with_objects
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

SAMPLE_ADVICE = "pass a sample on this machine as 'data', and the sites' name for theirs as 'data' in 'fleet'"


def compile_for_sites(
    written: Experiment, role_settings: Mapping[str, Any], sample: Any, surveyed: SampleFormat | None
) -> tuple[Experiment, Path | None]:
    """Generate and validate the roles of a section `federated` or `statistics` for real sites.

    Args:
        written: the experiment as the user has written it.
        role_settings: the values of `--set` that change the generated roles.
        sample: local paths that stand for the sites' data, or None to try the option `data`.
        surveyed: the format of the samples, if the sites have described it.

    Returns:
        The experiment, with placeholders for each site's data and script; and the script, if it is here.

    Raises:
        CommandError, ConfigError: an option is wrong, or only works on this machine.
    """
    document = written.short
    assert document is not None
    folder = written.path.parent
    with planning(document, folder, written.marks, tries=False) as plan:
        _refuse_objects_as_data(plan)
        sample_data = None
        if plan.options.test_only:
            sample_format = SampleFormat(tested_model(plan).schema)
        elif plan.options.data is None or plan.uses_columns:  # trees and statistics need no schema
            sample_format = SampleFormat(plan.options.schema or {})
        elif surveyed is not None:
            sample_format = surveyed
        else:
            sample_format, sample_data = _find_format(plan, sample)
        script = plan.located(plan.options.script)
        section, fleet = with_placeholders(plan.given, document.get("fleet") or {})

    on_sites = {**document, form_of(document).name: section, "fleet": fleet}
    prepared = prepare(
        on_sites,
        folder,
        written.marks,
        schema=sample_format.schema,
        sample_format=sample_format,
        same_run_as=plan,
    )
    if fleet.get("open"):
        prepared = _for_open_run(prepared)
    experiment = written.expanded_to(prepared)
    for actor in experiment.config["roles"]:
        if actor != CLIENTS and actor.startswith("client"):
            raise CommandError(f"'roles' changes {actor}, but the clients are now the sites; write {CLIENTS}")
    experiment = experiment.changed(settings=role_settings)
    with blaming_options(document, folder, written.marks):
        experiment = validate_for_devices(experiment, prepared.plan, sample_data)
    if script and os.path.isfile(script):
        return experiment, Path(script)
    return experiment, None


def _for_open_run(prepared: Prepared) -> Prepared:
    """Return the run without a metric of the clients: they change, so their scores cannot choose a round.

    Raises:
        CommandError: the algorithm needs the same clients in all rounds, or `scores` a final test.
    """
    choices = prepared.plan.choices
    reason = needs_fixed_clients(choices.algorithm) if choices else ""
    if reason:
        raise CommandError(f"this run cannot be open: its algorithm {reason}; use fedavg, fedprox or fedadam")
    path = ("roles", "server", "coordinator", "options")
    options = dict(mapping_at(prepared.config, *path))
    by_class = [name for name in prepared.plan.options.scores or () if name not in OF_NUMBERS]
    if by_class and options.get("evaluate_every") and not options.get("test_at_clients"):
        raise CommandError(
            f"this run cannot be open: only its final test would have the score {by_class[0]!r}, and it has "
            "no test set; remove that score, or set 'test' to a share such as 0.2"
        )
    if "metric" in prepared.plan.given or not str(options.get("metric")).startswith("clients."):
        return prepared
    del options["metric"]
    return replace(prepared, config=dict(replaced(prepared.config, path, options)))


def simulation_only_note(form: Record, options: Mapping[str, Any]) -> str:
    """Return a note that names the options which have no effect on real sites, or "" if none is set."""
    names = [repr(name) for name in without_empty(options) if not form.fields[name].option.on_sites]
    if not names:
        return ""
    return f"each site is one client with all its data, so this run ignores {', '.join(names)}"


def with_placeholders(
    options: Mapping[str, Any], fleet: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a run's options and its section `fleet` as the sites get them.

    Paths become placeholders for each site's own files. `fleet` gets the number of sites that the run needs.
    """
    section = without_empty(options)
    section.pop("clients", None)
    fleet = dict(fleet)
    if "data" in section:
        fleet["data"] = _data_set_name(fleet.get("data") or section["data"])
        section["data"] = DATA + fleet["data"]
    for part in ("validation", "test"):
        if not isinstance(section.get(part, 0), int | float):
            section[part] = DATA + _data_set_name(section[part])
    if "script" in section:
        section["script"] = SCRIPT
    for option in ("per_round", "enough", "at_least"):
        if isinstance(section.get(option), int) and not section.get("test_only"):
            fleet["at_least"] = max(section[option], fleet.get("at_least") or 1)
            section["clients"] = fleet["at_least"]
    threshold = secure_sum_threshold(section)
    if threshold:
        fleet["at_least"] = max(threshold, fleet.get("at_least") or 1)
    return section, fleet


def _data_set_name(source: Any) -> str:
    """Return the name under which sites look up their data: the last part of a path, or else "data"."""
    if isinstance(source, str):
        return Path(source).name
    return "data"


def _refuse_objects_as_data(plan: Plan) -> None:
    """Raise ValueError if the data are a Python object, which a site would replace by its own files."""
    for name in PER_SAMPLE:
        if isinstance(with_objects(getattr(plan.options, name)), SampleValues):
            raise option_error(
                name,
                "is an array, which only describes the samples on this machine; name a column of the sites' "
                "tables, or a key of their .npz files",
            )
    for each in values_in({name: plan.given.get(name) for name in ("data", "validation", "test")}):
        if isinstance(each.value, Named) or _names_object(plan.located(each.value)):
            raise option_error(
                str(each.path[0]),
                "is a Python object, which stays on this machine; write the name of the sites' data set "
                "instead, and as 'reader' your class or function that gets a site's path",
            )


def _names_object(source: Any) -> bool:
    """Return True if the value of `data` is the dotted name of an object, such as "my_app.dataset"."""
    if not isinstance(source, str) or not re.fullmatch(r"\w+(\.\w+)+", source):
        return False
    if Path(source).suffix in (*FORMATS, ".npz", ".zip", ".gz"):
        return False
    try:
        load_definition(source)
    except ModuleNotFoundError as error:
        return not source.startswith(f"{error.name}.")  # else the module lacks one of its own imports
    except AttributeError:
        return False
    return True


def _find_format(plan: Plan, sample: Any) -> tuple[SampleFormat, Data | None]:
    """Return the format of the samples that all sites will use, and the local data that it comes from.

    Without local data, it comes from the option `schema`, or from the run in `start_from`.

    Raises:
        NoSampleError: only the sites can tell the format.
    """
    schema = plan.options.schema
    if schema and plan.options.reader is None:
        return SampleFormat(schema), None
    earlier = plan.earlier  # raises if the folder of `start_from` is missing
    # the sample is not divided, and this machine may lack the sites' accelerator
    options = {name: value for name, value in plan.given.items() if name not in (*DIVISION[1:], "device")}
    if plan.options.reader is not None:
        for part in ("validation", "test"):  # these may name data sets that only the sites have
            if isinstance(options.get(part), str) and not os.path.exists(plan.located(options[part])):
                del options[part]
    local = Plan(
        {**options, "data": sample or plan.options.data, "clients": 1}, plan.folder, same_run_as=plan
    )
    try:
        _ = local.data
    except FileNotFoundError as error:
        if plan.options.reader is not None and os.path.exists(str(local.located(local.options.data))):
            raise  # the sample is here, and the reader has missed a file in it
        if schema:
            return SampleFormat(schema), None
        if earlier is None:
            raise NoSampleError(f"{error}. If only the sites have the data, {OWN_SCHEMA}") from error
        stored = format_of_stored_model(plan)
        if stored is None:
            text = (
                "had another loss or other options for its data, such as other 'columns'; repeat them, train "
                f"once without 'start_from', or {SAMPLE_ADVICE}"
            )
            raise option_error("start_from", text) from error
        return stored, None
    local = with_positive_class(adapt_data_to_model(local))
    for warning in local.warnings:
        logger.warning("%s", warning)
    return format_of_sample(local), local.data
