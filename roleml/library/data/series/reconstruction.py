"""Learning without labels: a client's own scales, the anomaly score, and the marks of known anomalies."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.schema import Input, moments
from roleml.library.data.series.window_source import input_rows
from roleml.library.data.tables.inputs import Encoder
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors, warn_owner
from roleml.shared.errors import option_error

#: the mark of a sample that is not known to be normal (0) or an anomaly (1)
UNMARKED = -1
_MARKS = {"true": 1, "yes": 1, "1": 1, "false": 0, "no": 0, "0": 0}
SHARED_SCALES = (
    "several series share their scales and their anomaly threshold, so 'predict' may miss a fault of a small "
    "machine, even if the test's scores are good; remove 'group' to measure each series, or write "
    "'calibrate: client' if they are alike"
)


def measure_own_scales(
    source: TableSource, inputs: Sequence[Input], indices: Array, read: Take | None = None
) -> list[Input]:
    """Return the `inputs` with the means and deviations of the rows in these samples.

    At a site, rare values are replaced first. Otherwise the scaled usual value would tell their size.
    `read` returns rows of the table in which some are replaced already.
    """
    rows = input_rows(source, indices)
    read = read or source.table.rows.__getitem__
    measured = _measure(source, inputs, read, rows)
    if floors().least_rows == 1:
        return measured
    encoder = Encoder(source.table, measured, normalize=False).reading_with(read).without_rare_values(rows)
    return _measure(source, inputs, encoder.read, rows)


def _measure(source: TableSource, inputs: Sequence[Input], read: Take, rows: Array) -> list[Input]:
    counts, means, deviations = moments(map(read, blocks(rows)))
    measured = []
    for column in inputs:
        if column.kind in ("number", "date"):
            at = source.table.columns[column.name].at
            column = replace(column, count=counts[at], mean=means[at], std=deviations[at])
        measured.append(column)
    return measured


class ScaledByOwner:
    """A function that reads samples of several owners, each with the scales of its own."""

    def __init__(self, owners: Array, reader_of: Callable[[int], Take], shape: tuple[int, ...]) -> None:
        """`owners` has a number for each sample of the source, and `shape` is that of one sample."""
        self.owners = owners
        self.reader_of = reader_of
        self.shape = shape
        self._readers: dict[int, Take] = {}

    def __call__(self, indices: Array) -> Array:
        owners = self.owners[indices]
        distinct = sorted(set(owners.tolist()))
        if len(distinct) == 1:
            return self._reader(distinct[0])(indices)
        x = np.empty((len(indices), *self.shape), np.float32)
        for owner in distinct:
            is_own = owners == owner
            x[is_own] = self._reader(owner)(indices[is_own])
        return x

    def _reader(self, owner: int) -> Take:
        if owner not in self._readers:
            self._readers[owner] = self.reader_of(owner)
        return self._readers[owner]


def anomaly_scores(outputs: Array, x: Array) -> Array:
    """Return the mean squared error of each sample's reconstruction. Raise ValueError for other outputs."""
    if outputs.size != x.size:
        raise ValueError(
            f"the model's outputs have the shape {outputs.shape}, and must reconstruct inputs of {x.shape}"
        )
    errors = outputs.reshape(x.shape).astype(float) - x
    return np.asarray(np.square(errors).mean(axis=tuple(range(1, x.ndim))))


def read_marks(source: TableSource, column: str) -> Array:
    """Return 1 for each sample that a column marks as an anomaly, 0 for a normal one, or `UNMARKED`.

    A window has the mark of its last row. If the column marks only anomalies, empty cells are normal.

    Raises:
        ValueError: the column has other values than 0 and 1, or yes and no.
    """
    values = source.column_values(column, np.arange(len(source.parts)))
    if values.dtype == object:
        numbers = {word: _MARKS.get(word.lower(), np.inf) for word in set(values) - {None}}
        values = np.array([numbers.get(word, np.nan) for word in values])
    is_empty = np.isnan(values)
    if values.ndim > 1 or not np.isin(values[~is_empty], (0, 1)).all():
        raise option_error(
            "anomalies", f"is {column!r}, which needs 1 or yes for an anomaly, and else 0 or no; use 'rename'"
        )
    has_normal_marks = (values == 0).any() or is_empty.all()
    return np.where(is_empty, UNMARKED if has_normal_marks else 0, values).astype(np.int8)


def without_rare_marks(marks: Array) -> Array:
    """Return a test's marks, without any kind of mark that is too rare for a site's rule `min_count`."""
    for mark in (0, 1):
        if 0 < np.count_nonzero(marks == mark) < floors().least_rows:
            warn_owner("the rule 'min_count' leaves the few samples with a rare mark out of the AUC")
            marks = np.where(marks == mark, UNMARKED, marks)
    return marks
