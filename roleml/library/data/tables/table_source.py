"""The source whose samples are the rows of a table."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from roleml.library.data.common.options import DataOptions, ReadOptions
from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.schema import Input, Schema, moments
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of, name_of, some
from roleml.library.data.image_files.image_source import ListedImages
from roleml.library.data.splits.sample_hashes import hash_cells
from roleml.library.data.tables.far_values import ColumnScales, far_value_warnings
from roleml.library.data.tables.inputs import Encoder
from roleml.library.data.tables.survey import Style
from roleml.library.data.tables.table import Table
from roleml.shared.limits import check_limit
from roleml.shared.units import counted

#: the number of columns whose content is in a checksum
_CHECKSUM_COLUMNS = 500
_KIND_TITLES = {"number": "numeric", "category": "categorical"}


@dataclass(kw_only=True)
class TableSource(Source):
    """The rows of a table. `take` returns texts, or else rows that still have to be encoded."""

    table: Table
    inputs: list[str] = field(default_factory=list)
    #: the columns that name clients, groups and parts, and others that are only read to find the parts
    structure: list[str] = field(default_factory=list)
    #: True if `take` returns a `Conversation` for each row. Answers are a part of it, and not `labels`.
    has_conversations: bool = False

    @property
    def styles(self) -> dict[str, Style]:
        """The notation of each number or date input column, such as `{"price": {"decimal": ",", "unit":
        "€"}}`.
        """
        columns = self.table.columns
        return {name: columns[name].style for name in self.inputs if columns[name].style}

    @cached_property
    def places_of_inputs(self) -> Array:
        """The column indices in the matrix `table.rows` that hold the model's inputs."""
        places = (self.table.columns[name].place for name in self.inputs)
        return np.array([at for place in places for at in range(place.start, place.stop)], int)

    def column_named(self, name: str | None) -> str | None:
        """Return the table's own spelling of the column that an option names, or None without that column."""
        if name is None or name in self.table.columns:
            return name
        return next((each for each in self.table.columns if key_of(each) == key_of(name)), None)

    def encoder(self, schema: Schema, options: DataOptions) -> Take:
        """Return a function that scales numbers and one-hot encodes categories. Texts stay as they are."""
        if self.noun != "rows":
            return self.take
        return Encoder(self.table, schema.inputs, normalize=options.normalize is not False)

    def without_rare_values(self, encoder: Take, indices: Array) -> Take:
        return encoder.without_rare_values(indices) if isinstance(encoder, Encoder) else encoder

    def measure_inputs(self, schema: Schema, train: Array, options: DataOptions) -> Schema:
        inputs = describe_input_columns(self, train, options)
        return replace(schema, inputs=inputs, conversations=self.has_conversations)

    def describe_inputs(self, schema: Schema) -> list[tuple[str, str]]:
        kinds: dict[str, list[str]] = {}
        for column in schema.inputs:
            if column.categories:
                name = f"{column.name} ({counted(len(column.categories), 'value')})"
            else:
                name = column.name
            kinds.setdefault(_KIND_TITLES.get(column.kind, f"{column.kind}s"), []).append(name)
        columns = "; ".join(f"{kind}: {some(names)}" for kind, names in kinds.items())
        lines = [("columns", columns or "none")]
        missing_counts = {
            name: len(self.table.rows) - self.table.columns[name].filled for name in self.inputs
        }
        if any(missing_counts.values()):
            missing = (
                f"{counted(count, 'value')} in {name}" for name, count in missing_counts.items() if count
            )
            lines.append(("missing", some(missing)))
        return lines

    def prediction_warnings(self) -> list[str]:
        return [note for grid in self.table.grids for note in grid.notes]

    def far_value_warnings(self, scales: ColumnScales) -> list[str]:
        return far_value_warnings(self.table, scales)

    def inputs_error(self, data_name: str) -> str | None:
        if self.inputs:
            return self.lacking_columns()
        names = some(self.column_kinds(data_name))
        return (
            f"{data_name} has no inputs left for the model, only {names}; list the input columns in "
            "'columns', or set 'delimiter' or 'files'"
        )

    def lacking_columns(self) -> str | None:
        problems = []
        for grid in self.table.grids:
            lacking = sorted(set(self.inputs) - set(grid.names))
            if lacking:
                problems.append(f"{grid.name} lacks the columns {some(lacking)}")
        if not problems:
            return None
        return "; ".join([*problems[:3], "add them, even if empty, or use 'rename' or 'ignore'"])

    def column_kinds(self, data_name: str) -> dict[str, str]:
        return {
            name: column.kind for name, column in self.table.columns.items() if name not in self.structure
        }

    def column_values(self, name: str, indices: Array) -> Array:
        return self.table.values(name, indices)

    def fingerprints(self, indices: Array, chosen: Array) -> Iterator[Array]:
        answers = self.target if self.labels is None else []
        for name in sorted(self.inputs + answers, key=key_of)[:_CHECKSUM_COLUMNS]:
            values = self.table.values(name, chosen)
            yield values if values.dtype == object else hash_cells(values[None])

    def flat_inputs(self, indices: Array) -> Array:
        return np.asarray(self.table.rows[indices][:, self.places_of_inputs])

    def few_inputs(self, count: int) -> Array:
        places = self.places_of_inputs
        return self.table.rows[:, places[:: max(1, len(places) // count)]]


def table_behind(source: Source) -> TableSource | None:
    """Return the table that has the samples of a source, or that lists its images. None without one."""
    rows = source.listing if isinstance(source, ListedImages) else source
    return rows if isinstance(rows, TableSource) else None


def describe_input_columns(source: TableSource, train: Array, options: ReadOptions) -> list[Input]:
    """Return the type of each input column of a table, with its categories, or its mean and standard
    deviation.

    Means and deviations are measured on the rows with the indices `train`.
    """
    table = source.table
    inputs = []
    counts, means, deviations = moments(table.rows[block] for block in blocks(train))
    types = (options.types or {}).items()
    listed_categories = {
        key_of(name): list(map(name_of, kind)) for name, kind in types if not isinstance(kind, str)
    }
    for name in source.inputs:
        column = table.columns[name]
        at = column.at
        if column.kind in ("number", "date"):
            inputs.append(Input(name, column.kind, count=counts[at], mean=means[at], std=deviations[at]))
        elif column.kind == "category":
            count = len(set(column.categories))
            advice = f"write 'ignore: [{name}]', or 'group: {name}' if it is an identifier"
            check_limit("categories", count, f"the column {name!r} has {count:,} categories", advice)
            inputs.append(
                Input(name, "category", listed_categories.get(key_of(name)) or sorted(set(column.categories)))
            )
        else:
            inputs.append(Input(name, column.kind, length=column.place.stop - at))
    return inputs
