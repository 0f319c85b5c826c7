"""The times of a recorded run as people read them. With the virtual clock, they are simulated."""

from __future__ import annotations

import time
from typing import NamedTuple

from roleml.shared.waiting import VIRTUAL_EPOCH_S

__all__ = ["SECOND", "TimeUnit", "log_time", "unit_for"]


class TimeUnit(NamedTuple):
    """A unit of time for an axis or a column."""

    symbol: str
    plural: str
    seconds: int


SECOND = TimeUnit("s", "seconds", 1)
_LONGER = TimeUnit("d", "days", 86_400), TimeUnit("h", "hours", 3600), TimeUnit("min", "minutes", 60)


def unit_for(seconds: float) -> TimeUnit:
    """Return the largest unit of which a duration has at least two."""
    return next((unit for unit in _LONGER if seconds >= 2 * unit.seconds), SECOND)


def log_time(at: float, *, virtual: bool) -> str:
    """Return the time of day of a line in a log, or its simulated time, such as `+2d 03:04:05.678`."""
    if not virtual:
        return time.strftime("%H:%M:%S", time.localtime(at))
    seconds, milliseconds = divmod(round(1000 * (at - VIRTUAL_EPOCH_S)), 1000)
    days = f"{seconds // 86_400}d " if seconds >= 86_400 else ""
    return f"+{days}{time.strftime('%H:%M:%S', time.gmtime(seconds))}.{milliseconds:03}"
