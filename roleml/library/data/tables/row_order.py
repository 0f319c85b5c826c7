"""The columns of numbers that only tell a row's place in its table: row numbers, and the time of a log."""

from __future__ import annotations

from collections.abc import Collection
from itertools import compress

import numpy as np

from roleml.library.data.common.guesses import LOG_TIME, ROW_NUMBERS
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.splits.partition import generator_of
from roleml.library.data.tables.group_columns import MIN_DISTINCT, is_age_name, is_counter_name, is_time_name
from roleml.library.data.tables.table import Table

#: the first rows, which rule out most columns
_FIRST_ROWS = 200
#: the years 1990 and 2100 in a spreadsheet, which counts days from 1900
_SERIAL_DAYS = (32_874, 73_051)
#: the share of a log's steps that go in one direction. The others are restarts and further series.
_MIN_STEADY = 0.9


def ordering_columns(
    table: Table, names: list[str], target: list[str], guesses: Collection[str]
) -> list[str]:
    """Return the columns among `names` that these `guesses` keep from a model."""
    if len(table.rows) < MIN_DISTINCT:
        return []
    numbers = [name for name in names if table.columns[name].kind == "number"]
    found = set()
    if LOG_TIME in guesses:
        target = []  # neighbouring readings are always alike
        numbers = [name for name in numbers if not is_age_name(name)]  # it helps to predict a failure
        found |= {name for name in numbers if _is_time(name, table.values(name))}
    if ROW_NUMBERS in guesses:
        found |= {name for name in _may_count(table, numbers) if _numbers_rows(table, name, target)}
    return [name for name in names if name in found]


def _may_count(table: Table, names: list[str]) -> list[str]:
    """Return the columns whose first rows have different whole numbers. That is quick for a wide table."""
    first_file = next(size for size in table.sizes if size)
    rows = table.rows[: min(first_file, _FIRST_ROWS), [table.columns[name].at for name in names]]
    may_count = (rows % 1 == 0).all(axis=0) & np.diff(np.sort(rows, axis=0), axis=0).all(axis=0)
    return list(compress(names, may_count))


def _numbers_rows(table: Table, name: str, target: list[str]) -> bool:
    """Return True if a column numbers the rows of the table or of each file, in any order, with few gaps.

    A quantity may have such values too, so either its name must say so, or the rows are sorted by a `target`.
    """
    values = table.values(name)
    if (values % 1 != 0).any():
        return False
    if _is_numbering(values):
        order = np.argsort(values)
    else:
        files, _ = table.places_in_files(np.arange(len(values)))
        in_files = filter(len, np.split(values, np.cumsum(table.sizes)[:-1]))
        if max(table.sizes) < MIN_DISTINCT or not all(map(_is_numbering, in_files)):
            return False
        order = np.lexsort((values, files))
    places = [table.columns[each].at for each in target if table.columns[each].kind != "text"]
    return is_counter_name(name) or any(_is_sorted(table.rows[order, at]) for at in places)


def _is_sorted(values: Array) -> bool:
    """Return True if neighbours differ less than half as much in rank as they would in a random order."""
    known = values[~np.isnan(values)]
    ranks = np.searchsorted(np.sort(known), known)
    by_chance = np.abs(np.diff(generator_of(0).permutation(ranks))).sum()
    return bool(2 * np.abs(np.diff(ranks)).sum() < by_chance)


def _is_numbering(values: Array) -> bool:
    return bool(np.ptp(values) < 2 * len(values)) and len(np.unique(values)) == len(values)


def _is_time(name: str, values: Array) -> bool:
    """Return True for numbers that run in one direction, and have the name of a time or are serial days."""
    known = values[~np.isnan(values)]
    steps = np.diff(known)
    steps = steps[steps != 0]
    if len(steps) < MIN_DISTINCT or max(np.mean(steps > 0), np.mean(steps < 0)) < _MIN_STEADY:
        return False
    first_day, last_day = _SERIAL_DAYS
    low, high = np.quantile(known, [0.05, 0.95])  # a device may start without a clock
    return is_time_name(name) or bool(first_day <= low and high <= last_day)
