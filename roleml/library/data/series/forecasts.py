"""The targets of forecasts, which are gathered from the rows for each batch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from roleml.library.data.common.rare_targets import RareTargets
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.series.rare_steps import rare_steps
from roleml.library.data.series.timeline import covered_positions, ends_of_holes, last_known
from roleml.library.data.series.window_source import WindowSource


def interpolated_steps(source: WindowSource) -> Array:
    """Return the empty steps whose targets are interpolated, and the steps before and after their holes.

    The result has the shape `(3, steps)`. Both neighbours are training rows that have all targets.
    """
    if source.is_empty is None:
        return np.empty((3, 0), int)
    may_lend = source.row_parts == 0
    for name in source.target:
        may_lend &= ~np.isnan(source.table.values(name)[source.order])
    holes, before, after = ends_of_holes(source.is_empty)
    return np.array([holes, before, after])[:, may_lend[before] & may_lend[after]]


@dataclass(frozen=True)
class Forecasts:
    """A function from the last positions of windows to their targets, in the schema's `target_shape`."""

    #: the float32 values at each position, with a column for each target. A missing one is the last known.
    values: Array
    horizon: int
    #: the values that a site's rule `min_count` makes equal in all windows, as `(step, target, value)`
    constants: Sequence[tuple[int, int, float]] = ()
    #: the `interpolated_steps`, or None without any
    holes: Array | None = None

    @staticmethod
    def of(source: WindowSource, schema: Schema) -> Forecasts:
        """Collect the targets of a source. Before its first value, a series has the mean of `schema`."""
        values = np.empty((len(source.order), len(source.target)), np.float32)
        for at, name in enumerate(source.target):
            column = source.table.values(name)[source.order]
            column = column[last_known(~np.isnan(column), source.is_first)]
            values[:, at] = np.where(np.isnan(column), schema.target_mean[at], column)
        holes = interpolated_steps(source)
        return Forecasts(values, schema.horizon, holes=holes if holes.size else None)

    @cached_property
    def _targets(self) -> Array:
        """The `values`, with a straight line through each of the `holes`."""
        if self.holes is None:
            return self.values
        holes, before, after = self.holes
        share = ((holes - before) / (after - before))[:, None]
        targets = self.values.copy()
        targets[holes] = targets[before] + share * (targets[after] - targets[before])
        return np.asarray(targets)

    @property
    def _offsets(self) -> Array:
        return np.arange(1, self.horizon + 1)

    def __call__(self, indices: Array) -> Array:
        y = self._targets.take(indices[:, None] + self._offsets, axis=0)
        for step, target, value in self.constants:
            y[:, step, target] = value
        return np.asarray(y[:, :, 0] if y.shape[2] == 1 else y)

    def last_value_errors(self, indices: Array) -> Array:
        """Return the errors `(windows, horizon, targets)` of a forecast that repeats the last value."""
        y = self(indices).reshape(len(indices), self.horizon, self.values.shape[1])
        return np.asarray(self.values[indices, None].astype(float) - y)

    def without_rare_values(self, indices: Array) -> Forecasts:
        """Return targets in which no value singles out a few rows, or a few of these windows."""
        positions = self._readings_behind(covered_positions(indices + self.horizon, self.horizon + 1))
        values = self.values.copy()
        targets = self._readings_behind(covered_positions(indices + self.horizon, self.horizon))
        values[targets] = RareTargets(values.__getitem__, targets).replace(targets, values[targets])
        last = np.setdiff1d(positions, targets)  # only the baseline uses these
        values[last] = RareTargets(self.values.__getitem__, positions).replace(last, values[last])
        changed = replace(self, values=values)
        constants = [
            (step, target, usual)
            for target, column in enumerate(changed._targets.T)
            for step, usual in rare_steps(column, indices, self._offsets).items()
        ]
        return replace(changed, constants=constants)

    def _readings_behind(self, positions: Array) -> Array:
        """Replace each interpolated one among sorted positions by the two from which it is made."""
        if self.holes is None:
            return positions
        holes, before, after = self.holes[:, np.isin(self.holes[0], positions)]
        return np.unique(np.concatenate([np.setdiff1d(positions, holes), before, after]))
