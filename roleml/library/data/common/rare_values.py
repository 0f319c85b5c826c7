"""A site's rule `min_count` for the inputs of a model.

If only a few rows differ from the others in one input, the weight of that input describes these rows. So
they get a frequent value instead. Each column is judged alone, but one-hot columns count as one category.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.floors import floors, warn_owner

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

    def __init__(
        self, take: Take, indices: Array, replacements: Mapping[int, Replacement], numbers: Array
    ) -> None:
        """`numbers` are the columns of numbers, among which the user may have encoded categories."""
        self._take = take
        #: the new values, by row and by column
        self._cells: dict[int, dict[int, float]] = defaultdict(dict)
        for block in blocks(indices) if replacements else ():
            rows = take(block)
            for column, replacement in replacements.items():
                values = rows[:, column].astype(float)
                for at in np.flatnonzero(np.isin(values, list(replacement.values))):
                    self._cells[block[at]][column] = replacement.values[values[at]]
                if replacement.missing is not None:
                    for index in block[np.isnan(values)]:
                        self._cells[index][column] = replacement.missing
        #: the columns that may differ from those of `take`
        self.columns = set(replacements)
        for column, places in _rows_without_category(_flags_of(self, indices, numbers), len(indices)):
            self.columns.add(column)
            for index in indices[places]:
                self._cells[index][column] = 1.0

    @property
    def indices(self) -> Array:
        """The indices of the rows that have a replaced cell."""
        return np.array(list(self._cells), np.int64)

    def __call__(self, indices: Array) -> Array:
        return self.apply(indices, self._take(indices))

    def apply(self, indices: Array, rows: Array) -> Array:
        """Return a copy of the `rows` that have these indices, with their cells replaced."""
        rows = np.array(rows)
        for row, index in zip(rows, indices, strict=True):
            cells = self._cells.get(index)
            if cells:
                row[list(cells)] = list(cells.values())
        return rows


def _flags_of(take: Take, indices: Array, columns: Array) -> dict[int, Array]:
    """Return the places of the ones among the rows `indices`, for each column with only zeros and ones."""
    places: dict[int, list[Array]] = {column: [] for column in columns.tolist()}
    done = 0
    for block in blocks(indices):
        if not places:
            break
        rows = take(block)
        for column in list(places):
            if np.isin(rows[:, column], (0, 1)).all():
                places[column].append(done + np.flatnonzero(rows[:, column]))
            else:
                del places[column]
        done += len(block)
    return {column: np.concatenate(parts) for column, parts in places.items() if parts}


def _rows_without_category(flags: Mapping[int, Array], row_count: int) -> Iterator[tuple[int, Array]]:
    """Find neighbouring flags of which each row has exactly one, apart from a few rows with none.

    Yield the most frequent flag of each such group, with the places of those rows.
    """
    least = floors().least_rows
    columns = [column for column in sorted(flags) if len(flags[column])]
    group: deque[int] = deque()
    has_flag = np.zeros(row_count, bool)
    for column in columns:
        while has_flag[flags[column]].any():
            has_flag[flags[group.popleft()]] = False
        group.append(column)
        has_flag[flags[column]] = True
        if 0 < row_count - np.count_nonzero(has_flag) < least:
            yield max(group, key=lambda each: len(flags[each])), np.flatnonzero(~has_flag)
            group.clear()
            has_flag[:] = False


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

    `fills` has the number that the model gets for a missing cell of each column, or NaN if it is unknown.
    """
    least = floors().least_rows
    counters = {at: Counter[float]() for at in range(len(columns))}
    missing = np.zeros(len(columns), int)
    totals = np.zeros(len(columns))
    lowest = np.full(len(columns), np.nan)
    highest = np.full(len(columns), np.nan)
    for block in blocks(indices):
        numbers = take(block)[:, columns].astype(float)
        is_missing = np.isnan(numbers)
        missing += is_missing.sum(axis=0)
        totals += np.nansum(numbers, axis=0)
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
        elif few_are_missing and np.isnan(fills[at]):
            replacements[column] = Replacement({}, totals[at] / (len(indices) - missing[at]))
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


def number_blocks(count: int, least: int) -> Array:
    """Divide `count` items into blocks of `least`, and return each item's block. The last takes the rest."""
    return np.asarray(np.minimum(np.arange(count) // least, max(count // least - 1, 0)))


def without_rare_numbers(take: Take, indices: Array) -> Take:
    """Return a reader like `take` in which no input singles out a few of the samples with these `indices`.

    This holds for arrays with a row of numbers for each sample. Other samples stay the same.
    """
    first = take(indices[:1])
    if first.ndim != 2 or first.dtype.kind not in "biuf":
        return take
    width = first.shape[1]
    replacements = number_replacements(take, indices, np.arange(width), np.full(width, np.nan))
    changed = ChangedRows(take, indices, replacements, np.arange(width))
    if not changed.columns:
        return take
    warn_owner("the rule 'min_count' replaces rare values in the samples")
    return changed
