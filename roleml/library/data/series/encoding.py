"""Windows as the numbers that a model gets, gathered from the rows for each batch."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import NamedTuple

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.schema import Input
from roleml.library.data.series.rare_steps import rare_steps
from roleml.library.data.series.timeline import covered_positions
from roleml.library.data.tables.inputs import Encoder


class SortedRows(NamedTuple):
    """A table's rows by series and time, in which a missing value is the last known one."""

    #: the table's row at each position
    order: Array
    #: for each place in a row that has missing values, the position from which each position gets its value
    donors: Mapping[int, Array]
    #: True at each position that `resample` has added, or None without that option
    is_empty: Array | None = None

    def read(self, read_rows: Take, positions: Array) -> Array:
        """Return the unscaled rows at these positions. `read_rows` returns a copy of the table's rows."""
        rows = read_rows(self.order[positions])
        for place, donors in self.donors.items():
            holes = np.flatnonzero(np.isnan(rows[:, place]))
            sources = donors[positions[holes]]
            donated = read_rows(self.order[sources])
            rows[holes, place] = donated[:, place]
        return rows

    def contributing_rows(self, positions: Array) -> Array:
        """Return each row of the table once from which these positions get a value. Empty steps give none."""
        donors = (each[positions] for each in self.donors.values())
        used = np.unique(np.concatenate([positions, *donors]))
        if self.is_empty is not None:
            is_empty = self.is_empty[used]
            used = used[~is_empty]
        return np.asarray(self.order[used])


@dataclass(frozen=True)
class WindowEncoder:
    """A function from the last positions of windows to a float32 array `(windows, steps, features)`."""

    sorted_rows: SortedRows
    rows: Encoder
    inputs: Sequence[Input]
    window: int
    #: the features that a site's rule `min_count` makes equal in all windows, as `(step, features, value)`
    constants: Sequence[tuple[int, slice, float]] = field(default=())

    @property
    def warnings(self) -> list[str]:
        return self.rows.warnings

    @property
    def _offsets(self) -> Array:
        return np.arange(1 - self.window, 1)

    def __call__(self, indices: Array) -> Array:
        return self.as_windows(self._encode((indices[:, None] + self._offsets).ravel()), len(indices))

    def _encode(self, positions: Array) -> Array:
        return self.rows.encode(self.sorted_rows.read(self.rows.read, positions))

    def as_windows(self, encoded: Array, count: int) -> Array:
        """Reshape the encoded rows of `count` windows, and write the `constants` into them."""
        x = encoded.reshape(count, self.window, self.rows.width)
        for step, features, value in self.constants:
            x[:, step, features] = value
        return x

    def compact_rows(self, positions: Array) -> Array:
        """Return the rows at these positions in the form of `Encoder.compact`."""
        compact = np.empty((len(positions), self.rows.compact_width), np.float32)
        for block, some_positions in zip(blocks(compact), blocks(positions), strict=True):
            block[...] = self.rows.compact(self.sorted_rows.read(self.rows.read, some_positions))
        return compact

    def without_rare_values(self, indices: Array) -> WindowEncoder:
        """Return an encoder in which no input singles out a few rows, or a few of these windows."""
        positions = covered_positions(indices, self.window)
        rows = self.rows.without_rare_values(self.sorted_rows.contributing_rows(positions))
        encoder = replace(self, rows=rows)
        ends = np.searchsorted(positions, indices)
        return replace(encoder, constants=list(self._rare_features(encoder.compact_rows(positions), ends)))

    def _rare_features(self, compact: Array, ends: Array) -> Iterator[tuple[int, slice, float]]:
        """Yield the `constants` for the windows that end at some of the `compact` rows."""
        count = sum(column.width for column in self.inputs if column.kind != "category")
        numbers = iter(compact.T[:count])
        categories = iter(compact.T[count:])
        begin = 0
        for column in self.inputs:
            features = range(begin, begin + column.width)
            if column.kind == "category":  # the other inputs would tell which windows lack a rare one
                places = next(categories)
                flags = chain((places == at for at in features), [places >= 0])
                for step in {step for flag in flags for step in rare_steps(flag, ends, self._offsets)}:
                    yield step, slice(begin, features.stop), 0.0
            else:
                for at in features:
                    for step, usual in rare_steps(next(numbers), ends, self._offsets).items():
                        yield step, slice(at, at + 1), usual
            begin += column.width
