"""The times of a log's rows, read before its other cells, to find torn lines and the latest files."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import key_of, name_of
from roleml.library.data.tables.cells import SAMPLE_SIZE, parse_floats
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.values import DATE_ORDERS, UNKNOWN, parse_date, parse_dates, parse_number

#: One unusual cell sends so many cells the slow way.
_CELLS_AT_ONCE = 512
_LEAST_UNIX_TIME = 1e8


@dataclass(frozen=True)
class LogTimes:
    """The time of each row, or NaN. Dates are days since 1970."""

    #: a row of times for each of the `DATE_ORDERS`
    by_order: Array
    #: True for each cell that is neither missing nor a time
    is_unreadable: Array
    are_dates: bool

    @staticmethod
    def joined(parts: Sequence[LogTimes]) -> LogTimes:
        by_order = np.concatenate([np.empty((2, 0)), *(each.by_order for each in parts)], axis=1)
        is_unreadable = np.concatenate([np.empty(0, bool), *(each.is_unreadable for each in parts)])
        return LogTimes(by_order, is_unreadable, any(each.are_dates for each in parts))

    @property
    def is_torn(self) -> Array:
        """True for each time that cannot be read, or that has digits of a torn line before a Unix time."""
        times = self.by_order[0]
        if len(times) < 3:
            return self.is_unreadable
        padded = np.pad(times, 1, mode="reflect")
        neighbours = np.fmax(padded[:-2], padded[2:])
        return np.asarray(self.is_unreadable | ((neighbours > _LEAST_UNIX_TIME) & (times > 5 * neighbours)))

    @property
    def date_order(self) -> str | None:
        """The order in which more of the dates exist, or None if the dates do not tell."""
        day_first, month_first = np.isfinite(self.by_order).sum(axis=1)
        return None if day_first == month_first else DATE_ORDERS[int(month_first > day_first)]

    @property
    def is_ambiguous(self) -> bool:
        return self.date_order is None and not np.array_equal(
            self.by_order[0], self.by_order[1], equal_nan=True
        )

    def values(self, date_order: str | None) -> Array:
        return np.asarray(self.by_order[int(date_order == DATE_ORDERS[1])])


def renamed_keys(grid: Grid, options: ReadOptions) -> list[str]:
    """Return the `key_of` each column's name, as it will be after the option `rename`."""
    renamed = {
        key_of(old): new for old, new in (options.rename or {}).items() if not isinstance(new, Mapping)
    }
    return [key_of(renamed.get(key_of(name), name)) for name in grid.names]


def find_time_column(grid: Grid, options: ReadOptions) -> int | None:
    """Return the place of the column of `time_column`, or else of the only one of dates, or None.

    The grid has its own names and values, so that the option `rename` cannot make a line look torn.
    """
    keys = renamed_keys(grid, options)
    if options.time_column is not None:
        key = key_of(options.time_column)
        return keys.index(key) if key in keys else None
    not_dates = [name for name, kind in (options.types or {}).items() if kind != "date"]
    excluded = set(map(key_of, [*listed(options.ignore), *listed(options.target), *not_dates]))
    for _, columns in islice(grid.chunks(), 1):
        places = [at for at, key in enumerate(keys) if key not in excluded and _has_dates(columns[at])]
        return places[0] if len(places) == 1 else None
    return None


def _has_dates(cells: Any) -> bool:
    """Return True if most of a column's first values are dates."""
    present = (cell for cell in map(as_cell, cells) if cell.lower() not in UNKNOWN)
    first = list(islice(present, SAMPLE_SIZE))
    return 2 * sum(not parse_number(cell)[0] and bool(parse_date(cell)) for cell in first) > len(first)


class TimeParser:
    """A reader of a file's time column, chunk by chunk. The first cells decide between dates and numbers."""

    def __init__(self, options: ReadOptions) -> None:
        self._missing: Collection[str] = UNKNOWN | {name_of(each).lower() for each in listed(options.missing)}
        self._are_dates: bool | None = None

    def __call__(self, column: Any) -> LogTimes:
        cells = list(map(as_cell, column))
        if self._are_dates is None:
            self._are_dates = _has_dates(cells)
        starts = range(0, len(cells), _CELLS_AT_ONCE)
        return LogTimes.joined([self._parse(cells[start : start + _CELLS_AT_ONCE]) for start in starts])

    def _parse(self, cells: list[str]) -> LogTimes:
        if self._are_dates:
            if (dates := parse_dates(cells)) is not None:
                return LogTimes(dates.by_order, np.zeros(len(cells), bool), True)
        elif (plain := parse_floats(cells)) is not None:
            return LogTimes(np.array([plain, plain]), np.zeros(len(cells), bool), False)
        by_order = np.array(list(map(self._parse_cell, cells))).T
        is_present = np.array([cell.lower() not in self._missing for cell in cells])
        return LogTimes(by_order, is_present & np.isnan(by_order).all(axis=0), bool(self._are_dates))

    def _parse_cell(self, cell: str) -> list[float]:
        if self._are_dates:
            days = parse_date(cell)
            return [days.get(order, np.nan) for order in DATE_ORDERS]
        return [next(iter(parse_number(cell)[0].values()), np.nan)] * 2
