"""The short form on real devices: each device is a client under its own name, with all of its own data."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.expansion import compile_plan, planning
from roleml.experiments.short_form.label_options import with_label_options
from roleml.experiments.short_form.options import form_of
from roleml.experiments.short_form.trees_and_statistics import uses_columns
from roleml.experiments.validation import validate_for_devices
from roleml.hub.at_user.schema_study import OWN_SCHEMA, secure_sum_threshold
from roleml.hub.common.submission import CLIENTS, DATA, SCRIPT, NoSampleError
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


def for_devices(
    file: Path, document: Mapping[str, Any], marks: Marks | None, settings: Mapping[str, Any]
) -> tuple[Experiment, Path | None]:
    """Return the validated experiment with placeholders for data and script, and the script if it is here.

    The submitter's data only give the schema: the classes, columns and scales that all devices then use.
    Statistics and trees need no schema, and so no data here.

    Raises:
        CommandError, ConfigError: an option is wrong, or only works on this machine.
    """
    form, folder, rest = form_of(document), file.parent, dict(settings)
    names = {name: name.removeprefix(f"{form.name}.") for name in settings}
    if own := {option: rest.pop(name) for name, option in names.items() if option in form.fields}:
        document = {**document, form.name: {**document[form.name], **own}}
    written, sample = Experiment(file, document, marks), None
    with planning(document, folder, marks, tries=False) as plan:  # the data may be only on the devices
        options, section, fleet = plan.options, dict(plan.given), dict(document.get("fleet") or {})
        plan.refuse({"start_from"}, "on standing devices, which do not have that folder")
        needs_schema = options.data is not None and not uses_columns(document)
        try:
            if needs_schema and not options.schema:
                plan = with_label_options(plan)
                section, sample = section | plan.assumed, plan.data
            schema = options.schema or (plan.schema.to_dict() if needs_schema else {})
        except FileNotFoundError as error:
            raise NoSampleError(f"{error}. If only the devices have the data, {OWN_SCHEMA}") from error
        script = plan.located(options.script)
    if options.data is not None:
        fleet["data"] = _name(fleet.get("data") or options.data)
        section["data"] = DATA + fleet["data"]
    for part in ("validation", "test"):
        if not isinstance(section.get(part, 0), int | float):
            section[part] = DATA + _name(section[part])
    if options.script:
        section["script"] = SCRIPT
    if isinstance(options.per_round, int):
        section["clients"] = fleet["at_least"] = max(options.per_round, fleet.get("at_least") or 1)
    if least := secure_sum_threshold(section):
        fleet["at_least"] = max(least, fleet.get("at_least") or 1)
    on_devices = {**document, form.name: section, "fleet": fleet}
    with planning(on_devices, folder, marks, schema=schema) as plan:
        experiment = written.expanded_to(compile_plan(plan, on_devices))
    config = experiment.config
    if single := [name for name in config["roles"] if name != CLIENTS and name.startswith("client")]:
        raise CommandError(
            f"'roles' changes {single[0]}, but the clients are now the devices; write {CLIENTS}"
        )
    experiment = validate_for_devices(experiment.changed(settings=rest), sample)
    return experiment, Path(script) if script and os.path.isfile(script) else None


def _name(source: Any) -> str:
    return Path(source).name if isinstance(source, str) else "data"
