"""The schema of a run with differential privacy, without the categories that only a few rows have.

The run stores its schema without noise, so the name of a rare category would show who took part.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.divided_data import Data
from roleml.library.data.series_data import divide
from roleml.library.data.tables.table_source import TableSource
from roleml.shared.errors import option_error

#: the fewest rows of a category that is named, as by default in statistics
LEAST_ROWS = 5


def divide_without_rare_names(
    name: str, source: Source, options: DataOptions, stored_parts: Mapping[str, Any] | None
) -> Data:
    """Work like `divide`, but treat rare categories as missing. A stored schema in `options` stays as it is.

    Raises:
        ValueError: see `schema_without_rare_names`.
    """
    data = divide(name, source, options, stored_parts)
    if not isinstance(source, TableSource):
        return data
    if not options.schema:
        schema = schema_without_rare_names(data)
        if schema == data.schema:
            return data
        data = divide(name, source, replace(options, schema=schema.to_dict()), stored_parts)
    quoting_names = getattr(data._take, "warnings", [])
    if quoting_names:
        data.warnings = [warning for warning in data.warnings if warning not in quoting_names]
        known = {each.name: each.categories for each in data.schema.inputs if each.kind == "category"}
        columns = [each for each in known if {*source.table.columns[each].categories} - {*known[each]}]
        data.warnings.append(
            f"with differential privacy, rare or unknown categories of {some(columns)} count as missing; to "
            "keep them, list all in 'types'"
        )
    return data


def schema_without_rare_names(data: Data) -> Schema:
    """Return the schema of a table with only its frequent categories, and those that `types` lists.

    Raises:
        ValueError: a class is rare, and the user has not listed the classes.
    """
    source = data.source
    if not isinstance(source, TableSource):
        return data.schema
    if _has_rare_class(data) and not data.options.classes:
        raise option_error(
            "classes",
            f"is missing, and a class has fewer than {LEAST_ROWS} rows, so its name would be stored without "
            "noise; list all possible classes",
        )
    listed = {key_of(name) for name, kind in (data.options.types or {}).items() if not isinstance(kind, str)}
    inputs = []
    for column in data.schema.inputs:
        if column.kind == "category" and key_of(column.name) not in listed:
            rows = Counter(source.table.values(column.name).tolist())
            frequent = [category for category in column.categories if rows[category] >= LEAST_ROWS]
            column = replace(column, categories=frequent)
        inputs.append(column)
    if inputs == data.schema.inputs:
        return data.schema
    return replace(data.schema, inputs=inputs, shape=())  # the encoder finds the new shape


def _has_rare_class(data: Data) -> bool:
    """Return True if a class whose name comes from the cells of a table has only a few rows."""
    targets = data.targets
    if len(data.schema.target) != 1 or not data.schema.classes:
        return False
    labels = targets.y[targets.usable]
    rows = np.unique(labels, return_counts=True)[1] if labels.ndim == 1 else np.count_nonzero(labels, axis=0)
    return bool(((rows > 0) & (rows < LEAST_ROWS)).any())
