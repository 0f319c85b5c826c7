"""The steps in time that a series usually has, which `predict` compares with those of new rows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.time_steps import format_duration
from roleml.library.data.series.timeline import EVEN_SHARE, GAP_STEPS, spans
from roleml.library.data.series.window_source import WindowSource

#: the share of a series' steps at either end that do not count as usual
_UNUSUAL_SHARE = 0.05
#: A single step is unusual if it differs by more than this factor. A lost row doubles it.
_SINGLE_STEP_FACTOR = 1.5


class UsualSteps(NamedTuple):
    """The median step, and the range of most steps: in seconds, or in the unit of a column of numbers."""

    median: float
    shortest: float
    longest: float

    @staticmethod
    def of_series(steps: Array) -> UsualSteps | None:
        """Measure the steps of one series, without repeats and gaps. Return None if it has no others."""
        steps = steps[steps > 0]
        if not len(steps):
            return None
        median = np.median(steps)
        ends = np.quantile(steps[steps <= GAP_STEPS * median], [_UNUSUAL_SHARE, 1 - _UNUSUAL_SHARE])
        return UsualSteps(*(float(f"{each:.6g}") for each in (median, *ends)))

    @staticmethod
    def of_source(windows: WindowSource) -> UsualSteps | None:
        """Measure all series that have a window. Return None without times, and on the grid of `resample`."""
        found = [steps for _, steps in _measure_each(windows)]
        if not found:
            return None
        medians, shortest, longest = zip(*found, strict=True)
        return UsualSteps(sorted(medians)[len(medians) // 2], min(shortest), max(longest))

    def unusual_step(self, steps: Array) -> float | None:
        """Return the typical step of a window if that is unusual, or else a single unusual one, or None."""
        if not len(steps):
            return None
        is_regular = self.longest <= _SINGLE_STEP_FACTOR * self.shortest
        slack = 1 + EVEN_SHARE if is_regular else _SINGLE_STEP_FACTOR
        median = float(np.median(steps))
        if not self.shortest / slack <= median <= self.longest * slack:
            return median
        if steps.max() > _SINGLE_STEP_FACTOR * self.longest:
            return float(steps.max())
        if is_regular and steps.min() < self.shortest / _SINGLE_STEP_FACTOR:
            return float(steps.min())
        return None


def steps_between(windows: WindowSource, positions: slice) -> Array:
    """Return the steps between consecutive rows, in the unit of `UsualSteps`."""
    assert windows.times is not None
    steps = np.diff(windows.times[positions])
    return np.round(steps * 86400, 5) if windows.has_dates else steps


def format_step(windows: WindowSource, step: float) -> str:
    """Write a length of time in the unit of `UsualSteps` for a message."""
    return format_duration(step) if windows.has_dates else f"{step:g}"


def _measure_each(windows: WindowSource) -> Iterator[tuple[slice, UsualSteps]]:
    if windows.times is None or windows.is_empty is not None:
        return
    for span in spans(windows.series):
        steps = UsualSteps.of_series(steps_between(windows, span))
        if steps is not None and windows.parts[span].max() >= 0:
            yield span, steps


@advisory("the steps of the series")
def notes_on_different_steps(windows: WindowSource) -> Iterator[str]:
    """Yield a note if the windows of one series cover much more time than those of another."""
    medians = [(steps.median, span.start) for span, steps in _measure_each(windows)]
    if not medians:
        return
    (shortest, fastest), (longest, slowest) = min(medians), max(medians)
    if longest <= _SINGLE_STEP_FACTOR * shortest:
        return
    names = [f" in {name}" if name else "" for name in windows.series_names(np.array([fastest, slowest]))]
    yield (
        f"the series have different steps: {format_step(windows, shortest)}{names[0]}, and "
        f"{format_step(windows, longest)}{names[1]}; for windows of the same duration, write "
        f"'resample: {format_step(windows, longest)}'"
    )
