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
from roleml.shared.text_files import TOTAL, undecodable_line

logger = logging.getLogger("roleml.simulation")

#: a total with further words, as in `phone7 Total` or `Total (3 devices)`
_TOTAL_OF = re.compile(r"(?i).+ totals?:?|totals?:? (\(|of |for |all ).*")
#: A trace that begins later than this, after 30 years, has Unix timestamps.
_LATEST_BEGIN_S = 30 * 365 * 86_400
_COLUMNS = ("device", "begin", "end")
_DELIMITERS = ",;\t|"
_FORMAT_HINT = "a trace has the columns device, begin and end, as in 'phone7,0,3600'"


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
    """Read a CSV file with the intervals in which devices are online. It is cached until it changes.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is not a trace. The text names the line.
    """
    status = os.stat(path)
    trace = _read_cached(os.path.abspath(path), status.st_mtime_ns, status.st_size)
    if trace.lines_of_totals:
        warn_once(
            logger,
            f"{os.path.abspath(path)} has totals, first in line {trace.lines_of_totals[0]}, which are "
            "ignored; if that row is a device, give it another name",
        )
    return trace


@lru_cache(maxsize=8)
def _read_cached(path: str, *_version: int) -> Trace:
    """Parse an availability trace.

    `_version`, the file's time and size, only serves as a key of the cache.
    """
    intervals: dict[str, list[tuple[float, float]]] = {}
    lines_of_totals = []
    try:
        for number, row in _parse_rows(_decode_lines(Path(path).read_bytes())):
            if row is None:
                lines_of_totals.append(number)
                continue
            device, begin_s, end_s = row
            intervals.setdefault(device, []).append((begin_s, end_s))
    except ValueError as error:
        raise ValueError(f"{path}, {error}") from error
    if not intervals:
        raise ValueError(f"{path} has no intervals; {_FORMAT_HINT}")
    earliest_s = min(begin_s for of_device in intervals.values() for begin_s, _ in of_device)
    if earliest_s > _LATEST_BEGIN_S:
        remedy = f"subtract {math.floor(earliest_s)} from each time"
        if earliest_s > 1000 * _LATEST_BEGIN_S:
            remedy += ", and convert the times to seconds"
        raise ValueError(
            f"{path} seems to have Unix timestamps, so no device would be online for decades; a trace counts "
            f"seconds from the start of the run, so {remedy}"
        )
    latest_s = max(end_s for of_device in intervals.values() for _, end_s in of_device)
    return Trace(intervals, latest_s, tuple(lines_of_totals))


def _decode_lines(content: bytes) -> list[str]:
    """Decode a file, and split it into lines. Raises ValueError with the line that cannot be decoded."""
    try:
        return content.decode("utf-8-sig").splitlines()
    except UnicodeDecodeError as error:
        line = undecodable_line(error)
        raise ValueError(f"line {line}: this is not text in UTF-8; save the trace as CSV in UTF-8") from error


def _parse_rows(lines: Sequence[str]) -> Iterator[tuple[int, tuple[str, float, float] | None]]:
    """Yield `(line number, (device, begin_s, end_s))` for each row of an availability trace.

    A row of totals has None as its second item. An invalid row raises ValueError.
    """
    first, delimiter, names = _detect_layout(lines)
    indices = [names.index(name) for name in _COLUMNS]
    rows = {}
    for number, line in enumerate(lines[first:], first + 1):
        with _naming_line(number):
            if not line.startswith("#") and any(cells := _cells(line, delimiter)):
                rows[number] = cells
    totals = _lines_of_totals(rows, indices[0])
    for number, cells in rows.items():
        if number in totals:
            yield number, None
            continue
        with _naming_line(number):
            if len(cells) <= max(indices) or any(cells[len(names) :]):
                raise ValueError(f"expected {len(names)} values, not {len(cells)}; {_FORMAT_HINT}")
            yield number, _parse_interval(*(cells[index] for index in indices))


@contextmanager
def _naming_line(number: int) -> Iterator[None]:
    """Put "line N: " before the message of a ValueError that the block raises."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"line {number}: {error}") from error


def _lines_of_totals(rows: Mapping[int, Sequence[str]], device_column: int) -> set[int]:
    """Return the line numbers of the CSV rows that are a spreadsheet's totals, and not devices.

    They are recognised by the name in the device column, or by their first text if that is empty.

    `average` may be a device between `slow` and `fast`. So it is a total only in one row below all devices,
    like `mean` and `sum`.
    """
    names = {
        number: next(filter(None, [*cells[device_column : device_column + 1], *cells]))
        for number, cells in rows.items()
    }
    total_names = {name for name in set(names.values()) if TOTAL.fullmatch(name) or _TOTAL_OF.fullmatch(name)}
    last_device = max((number for number, name in names.items() if name not in total_names), default=0)
    for average in [name for name in total_names if name.lower() in ("average", "mean", "sum")]:
        own_lines = [number for number, name in names.items() if name == average]
        if len(own_lines) > 1 or own_lines[0] < last_device:
            total_names.remove(average)
    return {number for number, name in names.items() if name in total_names}


def _detect_layout(lines: Sequence[str]) -> tuple[int, str, Sequence[str]]:
    """Return the number of header lines of a trace's CSV file, its delimiter, and its column names."""
    for number, line in enumerate(lines[:20], 1):
        for delimiter in _DELIMITERS:
            names = _cells(line.lower(), delimiter)
            if set(_COLUMNS) <= set(names):
                return number, delimiter, names
    first = next((line for line in lines if line.strip() and not line.startswith("#")), "")
    return 0, max(_DELIMITERS, key=first.count), _COLUMNS


def _cells(line: str, delimiter: str) -> list[str]:
    """Split one CSV line into cells without surrounding spaces. Raises ValueError if it is malformed."""
    try:
        return [cell.strip() for cell in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))]
    except csv.Error as error:
        raise ValueError(f"this is not CSV ({error}); {_FORMAT_HINT}") from error


def _parse_interval(device: str, begin: str, end: str) -> tuple[str, float, float]:
    """Convert a trace's cells to `(device, begin_s, end_s)`, or raise ValueError.

    An empty end is infinity.
    """
    if not device:
        raise ValueError(f"the device has no name; {_FORMAT_HINT}")
    begin_s = _parse_seconds(begin)
    end_s = _parse_seconds(end) if end else math.inf
    if end_s <= begin_s:
        raise ValueError(f"the interval must end after it begins, and it is {begin} to {end}")
    return device, begin_s, end_s


def _parse_seconds(text: str) -> float:
    """Parse a number of seconds. Raises ValueError if it is negative or not a number."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not seconds >= 0:
        raise ValueError(
            f"expected the seconds since the start, such as 90 or 1.5, not {text!r}; {_FORMAT_HINT}"
        )
    return seconds
