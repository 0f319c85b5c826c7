"""Availability traces: CSV files with a row for each interval in which a device is online."""

from __future__ import annotations

import csv
import logging
import math
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from roleml.core.logs import warn_once
from roleml.shared.text_files import TOTAL, decoded

__all__ = ["Trace", "read_trace"]

logger = logging.getLogger("roleml.simulation")

#: a total with further words, as in `phone7 Total` or `Total (3 devices)`
_TOTAL_OF = re.compile(r"(?i).+ totals?:?|totals?:? (\(|of |for |all ).*")
_COLUMNS = ("device", "begin", "end")
_DELIMITERS = ",;\t|"
_FORM = "a trace has the columns device, begin and end, as in 'phone7,0,3600'"


@dataclass(frozen=True, eq=False)
class Trace:
    """The content of a trace file."""

    #: the intervals of each device, in seconds; an open end is `inf`
    intervals: dict[str, list[tuple[float, float]]]
    #: the latest end
    end_s: float
    #: the numbers of the lines with totals, which are left out
    lines_of_totals: tuple[int, ...] = ()


def read_trace(path: str | os.PathLike[str]) -> Trace:
    """Return the trace in a file. The file is read again only if it has changed.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is not a trace. The text names the line.
    """
    status = os.stat(path)
    trace = _read(os.path.abspath(path), status.st_mtime_ns, status.st_size)
    if trace.lines_of_totals:
        warn_once(
            logger,
            f"{os.path.abspath(path)} has totals, first in line {trace.lines_of_totals[0]}, which are left "
            "out; if that row is a device, give it another name",
        )
    return trace


@lru_cache(maxsize=8)
def _read(path: str, *_version: int) -> Trace:
    intervals: dict[str, list[tuple[float, float]]] = {}
    lines_of_totals = []
    try:
        for number, row in _rows(_lines(Path(path).read_bytes())):
            if row is None:
                lines_of_totals.append(number)
                continue
            device, begin_s, end_s = row
            intervals.setdefault(device, []).append((begin_s, end_s))
    except ValueError as error:
        raise ValueError(f"{path}, {error}") from error
    if not intervals:
        raise ValueError(f"{path} has no intervals; {_FORM}")
    latest_s = max(end_s for each in intervals.values() for _, end_s in each)
    return Trace(intervals, latest_s, tuple(lines_of_totals))


def _lines(content: bytes) -> list[str]:
    try:
        return decoded(content).splitlines()
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line}: this is not text in UTF-8; save the trace as CSV in UTF-8") from error


def _rows(lines: Sequence[str]) -> Iterator[tuple[int, tuple[str, float, float] | None]]:
    """Yield the number of each row's line, with its device and interval, or with None for a row of totals."""
    first, delimiter, names = _layout(lines)
    places = [names.index(name) for name in _COLUMNS]
    rows = {}
    for number, line in enumerate(lines[first:], first + 1):
        with _naming_line(number):
            if not line.startswith("#") and any(cells := _cells(line, delimiter)):
                rows[number] = cells
    totals = _lines_of_totals(rows, places[0])
    for number, cells in rows.items():
        if number in totals:
            yield number, None
            continue
        with _naming_line(number):
            if len(cells) <= max(places) or any(cells[len(names) :]):
                raise ValueError(f"expected {len(names)} values, not {len(cells)}; {_FORM}")
            yield number, _interval(*(cells[place] for place in places))


@contextmanager
def _naming_line(number: int) -> Iterator[None]:
    """Add the number of a line to a ValueError."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"line {number}: {error}") from error


def _lines_of_totals(rows: Mapping[int, Sequence[str]], device_place: int) -> set[int]:
    """Find totals by the name of a row's device, or by its first text if it has no device.

    `average` may be a device between `slow` and `fast`. So it is a total only in one row below all devices,
    like `mean` and `sum`.
    """
    names = {
        number: next(filter(None, [*cells[device_place : device_place + 1], *cells]))
        for number, cells in rows.items()
    }
    total_names = {name for name in set(names.values()) if TOTAL.fullmatch(name) or _TOTAL_OF.fullmatch(name)}
    last_device = max((number for number, name in names.items() if name not in total_names), default=0)
    for average in [name for name in total_names if name.lower() in ("average", "mean", "sum")]:
        own_lines = [number for number, name in names.items() if name == average]
        if len(own_lines) > 1 or own_lines[0] < last_device:
            total_names.remove(average)
    return {number for number, name in names.items() if name in total_names}


def _layout(lines: Sequence[str]) -> tuple[int, str, Sequence[str]]:
    """Return the number of lines before the intervals, the delimiter, and the names of the columns."""
    for number, line in enumerate(lines[:20], 1):
        for delimiter in _DELIMITERS:
            if set(_COLUMNS) <= set(names := _cells(line.lower(), delimiter)):
                return number, delimiter, names
    first = next((line for line in lines if line.strip() and not line.startswith("#")), "")
    return 0, max(_DELIMITERS, key=first.count), _COLUMNS


def _cells(line: str, delimiter: str) -> list[str]:
    try:
        return [cell.strip() for cell in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))]
    except csv.Error as error:
        raise ValueError(f"this is not CSV ({error}); {_FORM}") from error


def _interval(device: str, begin: str, end: str) -> tuple[str, float, float]:
    if not device:
        raise ValueError(f"the device has no name; {_FORM}")
    begin_s, end_s = _seconds(begin), _seconds(end) if end else math.inf
    if end_s <= begin_s:
        raise ValueError(f"the interval must end after it begins, and it is {begin} to {end}")
    return device, begin_s, end_s


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not seconds >= 0:
        raise ValueError(f"expected the seconds since the start, such as 90 or 1.5, not {text!r}; {_FORM}")
    return seconds
