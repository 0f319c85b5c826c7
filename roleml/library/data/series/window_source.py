"""The source whose samples are windows of a table. It keeps the rows, and gathers windows on demand."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import PurePath
from typing import NamedTuple

import numpy as np

from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import name_of
from roleml.library.data.series.encoding import SortedRows, WindowEncoder
from roleml.library.data.series.timeline import covered_positions, last_known
from roleml.library.data.tables.group_columns import group_name
from roleml.library.data.tables.inputs import Encoder
from roleml.library.data.tables.reader import target_values
from roleml.library.data.tables.survey import Style
from roleml.library.data.tables.table_source import TableSource


class NamedSeries(NamedTuple):
    """The names under which series are calibrated."""

    names: list[str]
    #: the place in `names` for each position of a `WindowSource`
    numbers: Array


@dataclass(kw_only=True)
class WindowSource(TableSource):
    """Sample `i` is the window whose inputs end at position `i`: see `timeline.py`.

    The arrays of `Source` have an entry for each position. Without the option `group`, `groups` has the
    blocks for confidence intervals. A forecast has no `labels`, since they would be copies.
    """

    window: int
    #: the table's row at each position
    order: Array
    #: the number of the series at each position
    series: Array
    #: the split of each position's row, whereas `parts` has its window's split
    row_parts: Array
    #: True for a position to which no earlier value is carried, such as the first of a series
    is_first: Array
    time_column: str | None
    #: the columns whose values name a series
    naming_columns: list[str]
    #: the text of the summary's line on series and gaps
    summary: str = ""
    #: the number of rows without a time at the end of a file, by the number of each file that has any
    untimed_ends: Mapping[int, int] | None = None
    #: with `resample`, True at the position of each step without a reading
    is_empty: Array | None = None
    #: for `predict` with `resample`, the count of `find_overlaps` in each step
    overlaps: Array | None = None
    #: for `predict` with `resample`, the number of rows with any input value in each step
    reading_counts: Array | None = None
    #: True for a window that may only train, since one of its targets is interpolated
    has_invented_target: Array | None = None

    def with_rows(self, positions: Array, values: Array) -> WindowSource:
        """Return a source with other rows. Each has `values`, and continues the row at one of `positions`."""
        origins = self.order[positions]
        in_table = np.argsort(origins, kind="stable")
        table = self.table.with_rows(origins[in_table], values[in_table])
        order = np.argsort(in_table)
        labels = target_values(table, self.target)
        series = np.unique(self.series[positions], return_inverse=True)[1].astype(np.int32)
        return replace(
            self,
            table=table,
            take=table.rows.__getitem__,
            order=order,
            labels=None if labels is None else labels[order],
            series=series,
            is_first=np.diff(series, prepend=-1) != 0,
            parts=self.parts[positions],
            row_parts=self.row_parts[positions],
            owners=self.owners[positions],
            groups=None if self.groups is None else self.groups[positions],
            times=None if self.times is None else self.times[positions],
        )

    @property
    def has_dates(self) -> bool:
        """True if `times` are days since 1970, and not the numbers of a column."""
        return self.time_column is not None and self.table.columns[self.time_column].kind == "date"

    @property
    def styles(self) -> dict[str, Style]:
        """The notation of the inputs, and the order of day and month in the time column."""
        name = str(self.time_column)
        style = self.table.columns[name].style if self.has_dates else {}
        return super().styles | ({name: style} if style else {})

    @cached_property
    def sorted_rows(self) -> SortedRows:
        """The order of the rows, with the origin of each value that replaces a missing one."""
        donors = {}
        for place in self.places_of_inputs.tolist():
            is_known = ~np.isnan(self.table.rows[:, place])
            if not is_known.all():
                donors[place] = last_known(is_known[self.order], self.is_first)
        return SortedRows(self.order, donors, self.is_empty)

    def encoder(self, schema: Schema, options: DataOptions) -> Take:
        rows = Encoder(self.table, schema.inputs, normalize=options.normalize is not False)
        return WindowEncoder(self.sorted_rows, rows, schema.inputs, self.window)

    def without_rare_values(self, encoder: Take, indices: Array) -> Take:
        assert isinstance(encoder, WindowEncoder)
        return encoder.without_rare_values(indices)

    def input_rows(self, indices: Array) -> Array:
        """Return each row of the table once that is an input of these windows."""
        return np.asarray(self.order[covered_positions(indices, self.window)])

    def measure_inputs(self, schema: Schema, train: Array, options: DataOptions) -> Schema:
        """Measure the training rows of the series that have one of the windows `train`. Each counts once."""
        is_measured = np.isin(self.series, self.series[train]) & (self.row_parts == 0)
        rows = self.order[is_measured] if is_measured.any() else self.input_rows(train)
        return super().measure_inputs(schema, np.sort(rows), options)

    def describe_inputs(self, schema: Schema) -> list[tuple[str, str]]:
        return [("series", self.summary), *super().describe_inputs(schema)]

    def inputs_error(self, data_name: str) -> str | None:
        error = super().inputs_error(data_name)
        if self.target and not self.inputs:
            return f"{error}. To forecast the target from its own past, set 'horizon'"
        return error

    def prediction_warnings(self) -> list[str]:
        return [*super().prediction_warnings(), *self.warnings]

    def prediction_options(self, options: DataOptions) -> DataOptions:
        return replace(options, time_column=self.time_column)

    def column_values(self, name: str, indices: Array) -> Array:
        return self.table.values(name, self.order[indices])

    def fingerprints(self, indices: Array, chosen: Array) -> Iterator[Array]:
        return super().fingerprints(self.order[indices], self.order[chosen])

    def flat_inputs(self, indices: Array) -> Array:
        return super().flat_inputs(self.order[indices])

    def series_names(self, positions: Array) -> list[str | None]:
        """Return the name of the series at each position, such as "north/pump 3", or None without one."""
        _, first, places = np.unique(self.series[positions], return_index=True, return_inverse=True)
        chosen = positions[first]
        columns = [self.owners[chosen], *(self.column_values(name, chosen) for name in self.naming_columns)]
        names = [
            "/".join(dict.fromkeys(name_of(value) for value in values if value is not None)) or None
            for values in zip(*columns, strict=True)
        ]
        return [names[place] for place in places.tolist()]

    @cached_property
    def named_series(self) -> NamedSeries:
        """The series by the values in their column, or else by their files, whatever their clients."""
        _, first, places = np.unique(self.series, return_index=True, return_inverse=True)
        if self.naming_columns:
            names = list(map(group_name, self.column_values(self.naming_columns[-1], first)))
        else:
            stems = file_stems(self)
            names = [stems[file] for file in places_in_files(self, first)[0].tolist()]
        distinct, numbers = np.unique(names, return_inverse=True)
        return NamedSeries(distinct.tolist(), numbers.astype(np.int32)[places])


def input_rows(source: TableSource, indices: Array) -> Array:
    """Return the table's rows that are inputs of these samples, which are windows or single rows."""
    return source.input_rows(indices) if isinstance(source, WindowSource) else indices


def places_in_files(source: TableSource, indices: Array) -> tuple[Array, Array]:
    """Return the number of the file of each sample's last row, and that row's number there, both from 0."""
    rows = source.order[indices] if isinstance(source, WindowSource) else indices
    return source.table.places_in_files(rows)


def file_stems(source: TableSource) -> list[str]:
    """Return the name of each file of a table, without its folder and its endings."""
    return [PurePath(grid.name.removesuffix(".gz")).stem for grid in source.table.grids]


def sample_keys(source: TableSource, indices: Array) -> Array:
    """Return a number for each sample that does not depend on the rows that a reading skips."""
    files, rows = places_in_files(source, indices)
    keys = (files.astype(np.int64) << 48) + (rows << 8)
    if isinstance(source, WindowSource) and source.is_empty is not None:  # it has the row before the hole
        keys += indices - last_known(~source.is_empty, source.is_first)[indices]
    return np.asarray(keys)
