"""The columns of numbers that only tell a row's place in its table: row numbers, and the time of a log."""

from __future__ import annotations

from collections.abc import Collection
from itertools import compress

import numpy as np

from roleml.library.data.common.guesses import LOG_TIME, ROW_NUMBERS
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.tables.group_columns import (
    MIN_DISTINCT,
    chance_to_differ,
    is_age_name,
    is_counter_name,
    is_time_name,
)
from roleml.library.data.tables.table import Table

#: the first rows, which rule out most columns
_FIRST_ROWS = 200
#: the years 1990 and 2100 in a spreadsheet, which counts days from 1900
_SERIAL_DAYS = (32_874, 73_051)
#: about the years 2001 and 2100 in seconds, milliseconds, microseconds and nanoseconds since 1970
_UNIX_TIMES = [(1e9 * unit, 4.1e9 * unit) for unit in (1, 1e3, 1e6, 1e9)]
#: the share of a log's steps that go in one direction. The others are restarts and further series.
_MIN_STEADY = 0.9
#: the same share for a target by which a table, or each of its files, is sorted
_MIN_SORTED = 0.97
#: the share of the blocks of classes that may be single rows
_MAX_STRAY = 0.15


def ordering_columns(
    table: Table, names: list[str], target: list[str], guesses: Collection[str]
) -> list[str]:
    """Return the columns among `names` that these `guesses` keep from a model."""
    if len(table.rows) < MIN_DISTINCT:
        return []
    numbers = [name for name in names if table.columns[name].kind == "number"]
    targets = [table.rows[:, table.columns[name].at] for name in target if table.columns[name].kind != "text"]
    found = set()
    if LOG_TIME in guesses:
        targets = []  # neighbouring readings are always alike
        numbers = [name for name in numbers if not is_age_name(name)]  # it helps to predict a failure
        found |= {name for name in numbers if _is_time_of_log(name, table.values(name))}
    elif ROW_NUMBERS in guesses:
        times = (name for name in numbers if not is_age_name(name))
        found |= {name for name in times if _is_time_of_rows(name, table.values(name), targets)}
    if ROW_NUMBERS in guesses:
        found |= {name for name in _may_count(table, numbers) if _numbers_rows(table, name, targets)}
    return [name for name in names if name in found]


def _may_count(table: Table, names: list[str]) -> list[str]:
    """Return the columns whose first rows have different whole numbers. That is quick for a wide table."""
    first_file = next(size for size in table.sizes if size)
    rows = table.rows[: min(first_file, _FIRST_ROWS), [table.columns[name].at for name in names]]
    may_count = (rows % 1 == 0).all(axis=0) & np.diff(np.sort(rows, axis=0), axis=0).all(axis=0)
    return list(compress(names, may_count))


def _numbers_rows(table: Table, name: str, targets: list[Array]) -> bool:
    """Return True if a column numbers the rows of the table or of each file, in any order, with few gaps.

    A quantity may have such values too, so either its name must say so, or the rows are sorted by a target.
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
    in_order = (each[order] for each in targets)
    return is_counter_name(name) or any(_is_sorted(each) or _lie_in_blocks(each) for each in in_order)


def _is_sorted(values: Array) -> bool:
    """Return True if values are in order, apart from a few restarts. A trend with noise is not."""
    return _steady_share(_steps(values)) >= _MIN_SORTED


def _lie_in_blocks(values: Array) -> bool:
    """Return True if equal values lie together. Where a class only becomes likelier, many rows stray."""
    known = values[~np.isnan(values)]
    starts = np.flatnonzero(np.diff(known, prepend=np.nan))
    if len(starts) < 2 or 2 * len(starts) > len(known) * chance_to_differ(known):
        return False
    _, classes, blocks_per_class = np.unique(known[starts], return_inverse=True, return_counts=True)
    is_stray = (np.diff(starts, append=len(known)) == 1) & (blocks_per_class[classes] > 1)
    return bool(is_stray.mean() <= _MAX_STRAY)


def _is_numbering(values: Array) -> bool:
    return bool(np.ptp(values) < 2 * len(values)) and len(np.unique(values)) == len(values)


def _is_time_of_log(name: str, values: Array) -> bool:
    """Return True for numbers that run in one direction, and have the name of a time or are serial days."""
    return _runs_on(values) and (is_time_name(name) or _lie_within(values, _SERIAL_DAYS))


def _is_time_of_rows(name: str, values: Array, targets: list[Array]) -> bool:
    """Return True for the time in a table that may be no log, and so may be sorted by a duration or a price.

    Under the name of a time, it has dates, or the classes lie in blocks. Otherwise, it has serial days in
    equal steps of at most a day.
    """
    if is_time_name(name) and _runs_on(values):
        has_dates = any(_lie_within(values, span) for span in (_SERIAL_DAYS, *_UNIX_TIMES))
        return has_dates or any(map(_lie_in_blocks, targets))
    if not (_SERIAL_DAYS[0] <= values[len(values) // 2] <= _SERIAL_DAYS[1] and _is_time_of_log(name, values)):
        return False  # one cell rules out most columns of a wide table
    shorter, longer = np.quantile(np.abs(_steps(values)), [0.25, 0.75])
    return bool(longer <= min(1, 1.1 * shorter))


def _runs_on(values: Array) -> bool:
    steps = _steps(values)
    return len(steps) >= MIN_DISTINCT and _steady_share(steps) >= _MIN_STEADY


def _lie_within(values: Array, span: tuple[float, float]) -> bool:
    known = values[~np.isnan(values)]
    low, high = np.quantile(known, [0.05, 0.95])  # a device may start without a clock
    return bool(span[0] <= low and high <= span[1])


def _steps(values: Array) -> Array:
    """Return the differences between neighbouring values, where these are known and differ."""
    steps = np.diff(values[~np.isnan(values)])
    return np.asarray(steps[steps != 0])


def _steady_share(steps: Array) -> float:
    """Return the share of the steps that go in the commoner direction, or 0 if there are none."""
    return float(max(np.sum(steps > 0), np.sum(steps < 0)) / max(len(steps), 1))
