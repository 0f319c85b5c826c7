"""Durations, sizes and counts as short texts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class TimeUnit(NamedTuple):
    """A unit of time for an axis or a column."""

    symbol: str
    plural: str
    seconds: int


SECOND = TimeUnit("s", "seconds", 1)
_LONGER = TimeUnit("d", "days", 86_400), TimeUnit("h", "hours", 3600), TimeUnit("min", "minutes", 60)
_SIZES = ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)


def unit_for(seconds: float) -> TimeUnit:
    """Return the largest unit of which a duration has at least two."""
    return next((unit for unit in _LONGER if seconds >= 2 * unit.seconds), SECOND)


def ago(seconds: float) -> str:
    """Format a duration in its largest unit, such as ``3 min``."""
    return duration(seconds, decimals=0)


def duration(seconds: float, decimals: int = 1) -> str:
    """Format a duration in its largest unit, such as ``3.5 h``."""
    unit = unit_for(seconds)
    return f"{seconds / unit.seconds:.{decimals}f} {unit.symbol}"


def precise_duration(seconds: float) -> str:
    """Format a duration with at least two significant digits, such as ``77 s``, ``0.3 s`` or ``4.2 ms``."""
    seconds = round(seconds, 6)
    unit = unit_for(seconds)
    value = seconds / unit.seconds
    symbol = unit.symbol
    if 0 < seconds < 0.1:
        value *= 1000
        symbol = "ms"
    if value >= 10:
        return f"{value:.0f} {symbol}"
    return f"{value:.2g} {symbol}"


def size(nbytes: float) -> str:
    """Format a number of bytes in its largest unit, such as ``1.5 MB``."""
    for unit, length in _SIZES:
        if nbytes >= length:
            return f"{nbytes / length:.1f} {unit}"
    return f"{nbytes:.0f} B"


def size_out_of(nbytes: float, total: float) -> str:
    """Format a part of a size in the unit of the whole, such as ``5 of 12 MB``."""
    unit, length = next((each for each in _SIZES if total >= each[1]), ("B", 1.0))
    part, whole = (f"{each / length:.1f}".removesuffix(".0") for each in (nbytes, total))
    return f"{part} of {whole} {unit}"


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as `1 round` or `2 rounds`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def some_of(names: Sequence[str], most: int = 3) -> str:
    """Return the first names, and the number of the others."""
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if len(names) > most else "")
