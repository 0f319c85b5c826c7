"""The short form on real devices: each device is a client under its own name, with all of its own data."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.experiments.short_form.expansion import complete, planning
from roleml.experiments.short_form.fitting import with_labels
from roleml.experiments.short_form.options import form_of
from roleml.experiments.short_form.tables import uses_columns
from roleml.hub.submission import CLIENTS, DATA, SCRIPT
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks

__all__ = ["for_devices"]


def for_devices(
    document: Mapping[str, Any], folder: Path, marks: Marks | None
) -> tuple[dict[str, Any], Path | None]:
    """Return the complete configuration with placeholders for data and script, and the script if it is here.

    The submitter's data only give the schema: the classes, columns and scales that all devices then use.
    Statistics and trees need no schema, and so no data here.

    Raises:
        CommandError, ConfigError: an option is wrong, or only works on this machine.
    """
    with planning(document, folder, marks, tries=False) as plan:  # the data may be only on the devices
        options, section, fleet = plan.options, dict(plan.given), dict(document.get("fleet") or {})
        plan.refuse({"start_from"}, "on standing devices, which do not have that folder")
        needs_schema = options.data is not None and not uses_columns(document)
        try:
            if needs_schema and not options.schema:
                plan = with_labels(plan)
                section |= plan.assumed
            schema = options.schema or (plan.schema.to_dict() if needs_schema else {})
        except FileNotFoundError as error:
            raise FileNotFoundError(
                f"{error}. If only the devices have the data, add 'schema: !include schema.json'; "
                "a device makes that file with: roleml data ITS_DATA --json"
            ) from error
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
    name = form_of(document).name
    config = complete({**document, name: section, "fleet": fleet}, folder, marks, schema=schema)
    if single := [name for name in config["roles"] if name != CLIENTS and name.startswith("client")]:
        raise CommandError(
            f"'roles' changes {single[0]}, but the clients are now the devices; write {CLIENTS}"
        )
    return config, Path(script) if script and os.path.isfile(script) else None


def _name(source: Any) -> str:
    return Path(source).name if isinstance(source, str) else "data"
