"""Regular rows for the check of an exported file, with each kind of value that the file must handle."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.export.columns import Column

_SAMPLES = 64
#: The rows between the starts of two compared windows. These starts have no missing values, since `predict`
#: would fill them from earlier rows.
_STRIDE = 3
_FAULTY_SHARE = 0.2
_SECONDS_PER_DAY = 86_400


class InventedRows:
    """One series of rows, both as `predict` takes them and as the file does."""

    def __init__(self, columns: Sequence[Column], window: int) -> None:
        self._columns = columns
        self._window = window
        stride = _STRIDE if window else 1
        #: the compared samples among all that `predict` answers, and the first row of each
        self.compared = np.arange(_SAMPLES) * stride
        self._count = int(self.compared[-1]) + (window or 1)
        random = np.random.default_rng(0)
        self._values = [self._invent(column, random) for column in columns]

    def as_matrix(self) -> Array:
        """Return a row of cells for each step, which `predict` takes as one series in this order."""
        matrix = np.empty((self._count, len(self._columns)), object)
        for at, (column, values) in enumerate(zip(self._columns, self._values, strict=True)):
            is_date = column.input.kind == "date"
            cells: Iterable[Any] = map(_format_date, values) if is_date else values.tolist()
            for row, cell in enumerate(cells):
                matrix[row, at] = column.spellings.get(cell, cell) if column.spellings else cell
        return matrix

    def as_inputs(self) -> dict[str, Array]:
        """Return the file's inputs for the `compared` samples."""
        rows = self.compared[:, None] + np.arange(self._window) if self._window else self.compared
        return {each.name: values[rows] for each, values in zip(self._columns, self._values, strict=True)}

    def _invent(self, column: Column, random: np.random.Generator) -> Array:
        values = _usual_values(column, self._count, random)
        if self._window and column.input.kind == "date":  # `predict` may take these as the rows' times
            return np.asarray(np.floor(values.min()) + np.arange(self._count))
        if column.input.kind == "vector":
            return values
        is_faulty = random.random(self._count) < _FAULTY_SHARE
        if self._window:
            is_faulty[self.compared] = False
        values[is_faulty] = np.resize(_unusual_values(column), np.count_nonzero(is_faulty))
        return values


def _usual_values(column: Column, count: int, random: np.random.Generator) -> Array:
    """Draw values that resemble the training data, and are not missing."""
    if column.is_category:
        known = [word for word in column.input.categories if column.codes.get(word, -1) >= 0]
        return random.choice(np.array(known or ["unknown category"], object), count)
    mean = min(max(column.input.mean, column.low), column.high)
    reach = 2 * (column.input.std or 1)
    low, high = max(mean - reach, column.low), min(mean + reach, column.high)
    values = random.uniform(low, high, (count, *column.cell_shape))
    if column.input.kind == "date":
        return np.round(values * _SECONDS_PER_DAY) / _SECONDS_PER_DAY
    return values


def _unusual_values(column: Column) -> Array:
    if column.is_category:
        return np.array(["", "unknown category", *column.special_words], object)
    if column.input.kind == "date":
        return np.array([math.nan])
    outside = [column.low - 1, column.high + 1]
    return np.array([math.nan, *outside, *column.markers, *column.replacements])


def _format_date(days: float) -> str:
    return "" if math.isnan(days) else str(np.datetime64(round(days * _SECONDS_PER_DAY), "s"))
