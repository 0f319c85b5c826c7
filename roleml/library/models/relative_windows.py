"""The form in which the built-in perceptron sees a window that it forecasts.

Each column becomes its difference from its last value, in the unit of that difference within the window.
This is reversible instance normalisation (Kim et al., ICLR 2022) around the last value (Zeng et al., AAAI
2023). One model then serves clients whose series have very different levels and amplitudes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]

#: the unit of a column that is constant within a window
SMALLEST_UNIT = 1e-4


class RelativeWindows:
    """The conversion of flattened windows of so many `steps`, whose last columns are the targets.

    `scale` has the means and the deviations that convert these columns to the unit of the targets.
    """

    def __init__(self, steps: int, scale: Sequence[Sequence[float]]) -> None:
        self._steps = steps
        self._mean, self._deviation = np.array(scale, float)

    @property
    def settings(self) -> tuple[int, Array, Array]:
        """The steps of a window, and the means and the deviations of the targets."""
        return self._steps, self._mean, self._deviation

    def standardise(self, x: Array, outputs: int) -> tuple[Array, Array, Array]:
        """Return a network's inputs, and the offset and the factor that make its outputs a forecast."""
        windows = x.reshape(len(x), self._steps, -1)
        targets = len(self._mean)
        last = windows[:, -1]
        changes = windows - _repeat(last, self._steps)
        unit = np.sqrt(_sum_over_steps(np.square(changes)) / self._steps) + SMALLEST_UNIT
        if self._steps == 1:  # nothing tells the size of a change
            unit = np.ones_like(last)
        changes /= _repeat(unit, self._steps)
        changes[:, -1] = last  # its change is always 0, so this step has room for the levels
        horizon = outputs // targets
        offset = _repeat(last[:, -targets:] * self._deviation + self._mean, horizon)
        factor = _repeat(unit[:, -targets:] * self._deviation, horizon)
        return changes.reshape(x.shape), offset.reshape(len(x), -1), factor.reshape(len(x), -1)


# NumPy is slow if the last axis is as short as a few columns. These two functions give it long loops.


def _repeat(rows: Array, steps: int) -> Array:
    """Return windows in which each step has the same one of the `rows`."""
    return rows[:, None].repeat(steps, axis=1)


def _sum_over_steps(windows: Array) -> Array:
    """Return `windows.sum(axis=1)`, with the same order of additions."""
    columns = windows.shape[2]
    if columns == 1:
        return np.asarray(windows.sum(axis=1))
    whole_rows = np.ascontiguousarray(windows).view(f"V{columns * windows.itemsize}")
    return np.asarray(whole_rows.swapaxes(0, 1).copy().view(windows.dtype).sum(axis=0))
