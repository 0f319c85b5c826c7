"""The times of a recorded run as people read them. With the virtual clock, they are simulated."""

from __future__ import annotations

import time

from roleml.shared.waiting import VIRTUAL_EPOCH_S

__all__ = ["log_time"]


def log_time(at: float, *, virtual: bool) -> str:
    """Return the time of day of a line in a log, or its simulated time, such as `+2d 03:04:05.678`."""
    if not virtual:
        return time.strftime("%H:%M:%S", time.localtime(at))
    seconds, milliseconds = divmod(round(1000 * (at - VIRTUAL_EPOCH_S)), 1000)
    days = f"{seconds // 86_400}d " if seconds >= 86_400 else ""
    return f"+{days}{time.strftime('%H:%M:%S', time.gmtime(seconds))}.{milliseconds:03}"
