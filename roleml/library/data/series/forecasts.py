"""The targets of forecasts, which are gathered from the rows for each batch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from roleml.library.data.common.rare_targets import RareTargets
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.series.rare_steps import rare_steps
from roleml.library.data.series.timeline import covered_positions, last_known
from roleml.library.data.series.window_source import WindowSource


@dataclass(frozen=True)
class Forecasts:
    """A function from the last positions of windows to their targets, in the schema's `target_shape`."""

    #: the float32 values at each position, with a column for each target. A missing one is the last known.
    values: Array
    horizon: int
    #: the values that a site's rule `min_count` makes equal in all windows, as `(step, target, value)`
    constants: Sequence[tuple[int, int, float]] = ()

    @staticmethod
    def of(source: WindowSource, schema: Schema) -> Forecasts:
        """Collect the targets of a source. Before its first value, a series has the mean of `schema`."""
        values = np.empty((len(source.order), len(source.target)), np.float32)
        for at, name in enumerate(source.target):
            column = source.table.values(name)[source.order]
            column = column[last_known(~np.isnan(column), source.is_first)]
            values[:, at] = np.where(np.isnan(column), schema.target_mean[at], column)
        return Forecasts(values, schema.horizon)

    @property
    def _offsets(self) -> Array:
        return np.arange(1, self.horizon + 1)

    def __call__(self, indices: Array) -> Array:
        y = self.values[indices[:, None] + self._offsets]
        for step, target, value in self.constants:
            y[:, step, target] = value
        return np.asarray(y[:, :, 0] if y.shape[2] == 1 else y)

    def last_value_errors(self, indices: Array) -> Array:
        """Return the errors `(windows, horizon, targets)` of a forecast that repeats the last value."""
        y = self(indices).reshape(len(indices), self.horizon, self.values.shape[1])
        return np.asarray(self.values[indices, None].astype(float) - y)

    def without_rare_values(self, indices: Array) -> Forecasts:
        """Return targets in which no value singles out a few rows, or a few of these windows."""
        positions = covered_positions(indices + self.horizon, self.horizon + 1)
        values = self.values.copy()
        targets = covered_positions(indices + self.horizon, self.horizon)
        values[targets] = RareTargets(values.__getitem__, targets).replace(targets, values[targets])
        last = np.setdiff1d(positions, targets)  # only the baseline uses these
        values[last] = RareTargets(self.values.__getitem__, positions).replace(last, values[last])
        constants = [
            (step, target, usual)
            for target, column in enumerate(values.T)
            for step, usual in rare_steps(column, indices, self._offsets).items()
        ]
        return replace(self, values=values, constants=constants)
