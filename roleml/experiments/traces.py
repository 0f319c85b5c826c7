"""Availability traces: CSV files with a row for each interval in which a device is online."""

from __future__ import annotations

import csv
import math
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from roleml.shared.text_files import decoded

__all__ = ["Trace", "read_trace"]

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


def read_trace(path: str | os.PathLike[str]) -> Trace:
    """Return the trace in a file. The file is read again only if it has changed.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is not a trace. The text names the line.
    """
    status = os.stat(path)
    return _read(os.path.abspath(path), status.st_mtime_ns, status.st_size)


@lru_cache(maxsize=8)
def _read(path: str, *_version: int) -> Trace:
    intervals: dict[str, list[tuple[float, float]]] = {}
    try:
        for device, begin_s, end_s in _rows(_lines(Path(path).read_bytes())):
            intervals.setdefault(device, []).append((begin_s, end_s))
    except ValueError as error:
        raise ValueError(f"{path}, {error}") from error
    if not intervals:
        raise ValueError(f"{path} has no intervals; {_FORM}")
    return Trace(intervals, max(end_s for each in intervals.values() for _, end_s in each))


def _lines(content: bytes) -> list[str]:
    try:
        return decoded(content).splitlines()
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line}: this is not text in UTF-8; save the trace as CSV in UTF-8") from error


def _rows(lines: Sequence[str]) -> Iterator[tuple[str, float, float]]:
    first, delimiter, names = _layout(lines)
    places = [names.index(name) for name in _COLUMNS]
    for number, line in enumerate(lines[first:], first + 1):
        try:
            if not line.startswith("#") and any(cells := _cells(line, delimiter)):
                if len(cells) <= max(places) or any(cells[len(names) :]):
                    raise ValueError(f"expected {len(names)} values, not {len(cells)}; {_FORM}")
                yield _interval(*(cells[place] for place in places))
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from error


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
