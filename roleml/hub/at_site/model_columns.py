"""A site's check that its table has the columns of a delivered model, before it gives up the one in use.

The check compares names, and runs none of the submitter's code.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.hub.site_rules.enforcement import column_rules, without_columns
from roleml.hub.site_rules.proposal import SOURCES, Proposal, readings_in
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.data.common.options import ReadOptions
from roleml.runs.folder import PREDICTOR
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.printable import printable
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.hub")

#: the options that decide which line and cells of a file are its header
_LAYOUT_OPTIONS = ("header", "delimiter", "encoding")
#: the errors of a damaged or malformed model, and of a table that cannot be opened
_UNREADABLE = (OSError, ValueError, TypeError, LookupError, ImportError)


@dataclass(frozen=True)
class _ModelColumns:
    """The columns without which a model cannot predict, and the options with which it finds their names."""

    names: frozenset[str]
    options: Mapping[str, Any]

    @staticmethod
    def read(folder: Path) -> _ModelColumns:
        """Describe the model in a folder. One with a `reader` has no known columns. Raises `_UNREADABLE`."""
        description = json.loads((folder / PREDICTOR).read_bytes())
        stored = mapping_at(description, "options")
        options = {key: stored[key] for key in (*_LAYOUT_OPTIONS, "sheet", "rename") if key in stored}
        if value_at(description, "short_form", "federated", "reader"):
            return _ModelColumns(frozenset(), options)
        if value_at(description, "model", "class") == "trees":
            from roleml.library.trees.forest import Forest  # needs NumPy

            return _ModelColumns(frozenset(Forest.load(folder / "model.json").problem.inputs), options)
        names = {str(each["name"]) for each in value_at(description, "schema", "inputs") or ()}
        if value_at(description, "schema", "window"):
            # The files or folders may tell the series apart. The rows of one client need no column for it.
            ordering = (stored.get(key) for key in ("time_column", "series", "group"))
            optional = ("file", "folder", stored.get("by"))
            names.update(name for name in ordering if isinstance(name, str) and name not in optional)
        return _ModelColumns(frozenset(names), options)

    def missing_in(self, path: Path, settings: DeviceSettings) -> list[str]:
        """Return the columns that the table in a file or folder lacks. Raises `_UNREADABLE`.

        The hub learns the result. So under a site's rules, no cell counts as the name of a column.
        """
        from roleml.library.data.column_names import column_names  # needs NumPy

        options = dict(self.options)
        if settings.rules_of_process:
            options = {key: value for key, value in options.items() if key not in _LAYOUT_OPTIONS}
        if settings.encoding:
            options["encoding"] = settings.encoding
        present = column_names(path, ReadOptions(**options), lambda names: _permitted(names, path, settings))
        return without_columns(sorted(self.names), present)


def require_columns(new: Path, in_use: Path, run: Proposal, settings: DeviceSettings) -> None:
    """Raise ValueError if a site's table suits the model in the folder `in_use`, but not the `new` one.

    `run` has trained the new model. The error's text is for the hub.
    """
    sources = [reading[key] for reading in readings_in(run.own) for key in SOURCES if key in reading]
    if not sources or not isinstance(sources[0], str):
        return
    table = Path(sources[0])
    try:
        old_columns = _ModelColumns.read(in_use)
    except _UNREADABLE:  # that model does not work either
        return
    try:
        new_columns = _ModelColumns.read(new)
        has_further_needs = (
            new_columns.names - old_columns.names or new_columns.options != old_columns.options
        )
        if not (new_columns.names and has_further_needs):  # as in most nights, so NumPy is not imported
            return
        missing = new_columns.missing_in(table, settings)
        if not missing or old_columns.missing_in(table, settings):
            return
    except _UNREADABLE as error:  # its text may describe the data
        logger.warning("%s", printable(f"the columns of {table} cannot be checked: {error}", indent="  "))
        raise ValueError("its table cannot be checked for the model's columns; its log says why") from error
    names = some_of([repr(name) for name in missing])
    raise ValueError(f"its table has no column {names}, so it keeps the model in use")


def _permitted(names: list[str], path: Path, settings: DeviceSettings) -> list[str]:
    """Return the columns of a table that the site's rule `columns` does not hide from runs."""
    from roleml.library.data.tables.permitted_columns import permitted_indices  # needs NumPy

    rules = [vars(rule) for rule_path, rule in column_rules(settings) if path.is_relative_to(rule_path)]
    return [names[at] for at in permitted_indices(names, rules, grouping=names)]
