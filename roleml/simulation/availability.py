"""The times when a device is connected, or its process runs, in seconds since the simulation began."""

from __future__ import annotations

import bisect
import math
import random
import threading
from collections.abc import Sequence

__all__ = ["ALWAYS", "ONLINE_ALWAYS", "Availability", "Intervals", "OnOff"]


class Availability:
    """The base class of availabilities. This one is connected, or running, all the time."""

    def interval(self, time_s: float) -> tuple[float, float]:
        """Return begin and end of the first interval online that ends after ``time_s``; ``inf``: never."""
        return 0.0, math.inf

    def next_online(self, time_s: float) -> float:
        """Return the first time from ``time_s`` on when the device is online; ``inf`` means never again."""
        return max(time_s, self.interval(time_s)[0])

    def done(self, time_s: float, work_s: float) -> float:
        """Return the end time of a transfer that begins at ``time_s`` and needs ``work_s`` of online time.

        The transfer pauses while the device is offline, and then continues.
        """
        while True:
            begin_s, end_s = self.interval(time_s)
            time_s = max(time_s, begin_s)
            if time_s + work_s <= end_s:
                return time_s + work_s
            work_s -= end_s - time_s
            time_s = end_s


ALWAYS = Availability()
#: a released name of `ALWAYS`
ONLINE_ALWAYS = ALWAYS


class Intervals(Availability):
    """Available during these intervals. The last one may have an open end (``None``)."""

    def __init__(self, intervals: Sequence[Sequence[float | None]]) -> None:
        self._intervals = sorted(
            (float(begin or 0.0), math.inf if end is None else float(end)) for begin, end in intervals
        )

    def interval(self, time_s: float) -> tuple[float, float]:
        for begin_s, end_s in self._intervals:
            if time_s < end_s:
                return begin_s, end_s
        return math.inf, math.inf


class OnOff(Availability):
    """Available at first, then alternately offline and online, for exponential times with these means."""

    def __init__(self, mean_on_s: float, mean_off_s: float, draws: random.Random) -> None:
        self._means_s = (mean_on_s, mean_off_s)
        self._draws = draws
        self._lock = threading.Lock()  # both directions of the connection use this object
        self._changes = [0.0]  # at even positions the device comes online, at odd ones it goes offline

    def interval(self, time_s: float) -> tuple[float, float]:
        with self._lock:
            while self._changes[-1] <= time_s or len(self._changes) % 2:
                mean_s = self._means_s[(len(self._changes) - 1) % 2]
                self._changes.append(self._changes[-1] + self._draws.expovariate(1 / mean_s))
            position = bisect.bisect_right(self._changes, time_s)  # the first change after `time_s`
            end = position if position % 2 else position + 1
            return self._changes[end - 1], self._changes[end]
