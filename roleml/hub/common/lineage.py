"""A lineage is a training on sites, with all runs that continue its model through `start_from`.

Each site remembers which of its rows have trained in a lineage. Only the lineage's name leaves a machine.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from roleml.hub.common.submission import Study
from roleml.library.data.common.options import OF_FILES, listed
from roleml.runs.folder import LINEAGE
from roleml.runs.settings import settings
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.yaml_files import KeyPath


def is_first_of_lineage(study: Study) -> bool:
    """Return True if a run begins with a model that knows no row."""
    return not value_at(study.short, "federated", "start_from")


def split_readings(config: Any) -> Iterator[KeyPath]:
    """Yield the places in a configuration that have the arguments for one split of a run's data."""
    for setting in settings(config):
        reading = value_at(setting.value, "constructor_args")
        is_reader = value_at(setting.value, "constructor") == "data" and isinstance(reading, Mapping)
        if is_reader and reading.get("part") != "all":
            yield (*setting.path, "constructor_args")


def lineage_folder(site_folder: Path, study: Study) -> Path | None:
    """Return the folder with a site's record for a run, or None if no run can continue its model.

    Options that change a row's values lead to another folder. Otherwise, a submitter could change one value,
    and ask whether all rows are still known.
    """
    lineage = value_at(study.predictor, LINEAGE)
    readings = [_deciding_values(mapping_at(study.config, *path)) for path in split_readings(study.config)]
    if not lineage or not readings:
        return None
    texts = sorted({json.dumps([lineage, each], sort_keys=True, default=str) for each in readings})
    return site_folder / "known-rows" / hashlib.sha256("".join(texts).encode()).hexdigest()[:32]


def _deciding_values(reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return all that a run can choose about the values by which rows are recognised."""
    schema = mapping_at(reading, "schema")
    values = {name: reading.get(name) for name in ("source", "reader", "types", *OF_FILES)}
    values["files"] = [reading[part] for part in ("validation", "test") if isinstance(reading.get(part), str)]
    values["inputs"] = [
        (value_at(each, "name"), value_at(each, "kind")) for each in listed(schema.get("inputs"))
    ]
    values["target"] = listed(reading.get("target", schema.get("target")))
    return values
