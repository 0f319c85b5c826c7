"""A site's rule `min_count` for the inputs of a model.

If only a few rows differ from the others in one input, the weight of that input describes these rows. So
they get a frequent value instead. Each column is judged alone.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np

from roleml.library.data.sources import Array, blocks
from roleml.library.floors import floors

#: returns the rows of a matrix with the given indices
Take = Callable[[Array], Array]
#: A column of numbers with at most so many frequent values is a flag.
_FLAG_VALUES = 2


@dataclass(frozen=True)
class Replacement:
    """The changes to one column."""

    #: the new value for each rare one; NaN makes it missing
    values: Mapping[float, float]
    #: the new value for missing cells, or None if they stay missing
    missing: float | None = None

    def __bool__(self) -> bool:
        return bool(self.values) or self.missing is not None


class ChangedRows:
    """A function that reads rows like `take`, with replaced cells in those that have the given `indices`."""

    def __init__(self, take: Take, indices: Array, replacements: Mapping[int, Replacement]) -> None:
        self._take = take
        #: the new values, by row and by column
        self._cells: dict[int, dict[int, float]] = defaultdict(dict)
        for block in blocks(indices):
            rows = take(block)
            for column, replacement in replacements.items():
                values = rows[:, column].astype(float)
                for at in np.flatnonzero(np.isin(values, list(replacement.values))):
                    self._cells[block[at]][column] = replacement.values[values[at]]
                if replacement.missing is not None:
                    for index in block[np.isnan(values)]:
                        self._cells[index][column] = replacement.missing

    def __call__(self, indices: Array) -> Array:
        rows = np.array(self._take(indices))
        for row, index in zip(rows, indices, strict=True):
            cells = self._cells.get(index)
            if cells:
                row[list(cells)] = list(cells.values())
        return rows


def category_replacement(codes: Array, input_of_code: Array) -> Replacement:
    """Make rare categories missing. If few rows are missing then, give them the most frequent category.

    `codes` has the code of each row's category, or NaN. `input_of_code` has the one-hot input of each code,
    or -1 if the model does not know it. Its last item is a further -1, for missing cells.
    """
    least = floors().least_rows
    row_inputs = input_of_code[np.nan_to_num(codes, nan=-1).astype(int)]
    inputs, counts = np.unique(row_inputs[row_inputs >= 0], return_counts=True)
    frequent = inputs[counts >= least]
    is_other = ~np.isin(row_inputs, frequent)
    if len(frequent) and 0 < is_other.sum() < least:
        usual = float(np.argmax(input_of_code == inputs[counts.argmax()]))
        return Replacement(dict.fromkeys(codes[is_other & ~np.isnan(codes)].tolist(), usual), usual)
    return Replacement(dict.fromkeys(codes[is_other & (row_inputs >= 0)].tolist(), np.nan))


def number_replacements(take: Take, indices: Array, columns: Array, fills: Array) -> dict[int, Replacement]:
    """Return the changes for those `columns` of numbers in which a few of the rows `indices` stand out.

    `fills` has the number that the model gets for a missing cell of each column.
    """
    least = floors().least_rows
    counters = {at: Counter[float]() for at in range(len(columns))}
    missing = np.zeros(len(columns), int)
    lowest = np.full(len(columns), np.nan)
    highest = np.full(len(columns), np.nan)
    for block in blocks(indices):
        numbers = take(block)[:, columns].astype(float)
        is_missing = np.isnan(numbers)
        missing += is_missing.sum(axis=0)
        lowest = np.fmin(lowest, np.fmin.reduce(numbers))
        highest = np.fmax(highest, np.fmax.reduce(numbers))
        for at in list(counters):
            values, counts = np.unique(numbers[~is_missing[:, at], at], return_counts=True)
            counters[at].update(dict(zip(values.tolist(), counts.tolist(), strict=True)))
            if len(counters[at]) >= _FLAG_VALUES + least:  # more than a flag with a few exceptions has
                del counters[at]

    replacements = {}
    for at, column in enumerate(columns.tolist()):
        rows_by_value = counters.get(at, Counter())
        usual = _usual_flag_values(rows_by_value, least)
        few_are_missing = 0 < missing[at] < least
        if missing[at] and len(indices) - missing[at] < least:
            replacements[column] = Replacement(dict.fromkeys(rows_by_value, np.nan))
        elif usual:
            rare = {value: _nearest(usual, value) for value in rows_by_value if value not in usual}
            replacements[column] = Replacement(rare, _nearest(usual, fills[at]) if few_are_missing else None)
        elif few_are_missing and not lowest[at] <= fills[at] <= highest[at]:
            replacements[column] = Replacement({}, _nearest([lowest[at], highest[at]], fills[at]))
    return {column: replacement for column, replacement in replacements.items() if replacement}


def _usual_flag_values(rows_by_value: Counter[float], least: int) -> list[float]:
    """Return the one or two values from which fewer than `least` rows differ, or none for other columns."""
    most_common = rows_by_value.most_common(_FLAG_VALUES)
    frequent = {value: rows for value, rows in most_common if rows >= least}
    if not frequent and len(rows_by_value) == _FLAG_VALUES:
        frequent = dict(most_common[:1])
    return list(frequent) if rows_by_value.total() - sum(frequent.values()) < least else []


def _nearest(candidates: list[float], value: float) -> float:
    return min(candidates, key=lambda candidate: abs(candidate - value))
