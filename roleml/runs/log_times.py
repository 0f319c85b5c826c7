"""The format of timestamps in a run's logs, for the real and the virtual clock."""

from __future__ import annotations

import time

from roleml.shared.waiting import VIRTUAL_EPOCH_S


def log_time(timestamp: float, *, virtual: bool) -> str:
    """Format a log line's timestamp as the time of day, or as elapsed simulated time: `+2d 03:04:05.678`."""
    if not virtual:
        return time.strftime("%H:%M:%S", time.localtime(timestamp))
    seconds, milliseconds = divmod(round(1000 * (timestamp - VIRTUAL_EPOCH_S)), 1000)
    days = f"{seconds // 86_400}d " if seconds >= 86_400 else ""
    return f"+{days}{time.strftime('%H:%M:%S', time.gmtime(seconds))}.{milliseconds:03}"
