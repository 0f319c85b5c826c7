"""Curves against rounds, bytes, seconds or trained samples, and the cost of reaching a target value."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from roleml.library.rounds.metrics import Mode
from roleml.runs.compare.recorded_run import Curve, RecordedRun

AXES = ROUNDS, BYTES, SECONDS, SAMPLES = "rounds", "bytes", "seconds", "samples"


class Target(NamedTuple):
    """A value that a metric should reach."""

    metric: str
    value: float
    mode: Mode

    def is_met(self, value: float) -> bool:
        """Return True if a value of the metric is at least as good as the target."""
        if self.mode == "min":
            return value <= self.value
        return value >= self.value


class CostToTarget(NamedTuple):
    """The cost at which a run has first met a target. If it never has, `cost` is all that it has spent."""

    cost: float
    reached: bool


def cumulative_cost(run: RecordedRun, axis: str) -> Curve:
    """Return a run's total "bytes", "seconds" or "samples" (the `axis`) by step, or {} if unknown."""
    totals = run.curves.get(f"total_{axis}")
    if totals:
        return totals
    per_step = run.curves.get(axis, {})
    if list(per_step) != list(range(1, len(per_step) + 1)):  # such as a run that continues another one
        return {}
    return dict(zip(per_step, accumulate(per_step.values()), strict=True))


def curve_by_cost(run: RecordedRun, metric: str, axis: str) -> Curve:
    """Return a metric's curve with cumulative "rounds", "bytes" or "seconds" (the `axis`) as its x values.

    Of several values at the same x, the last one counts.
    """
    costs = _cost_by_step(run, metric, axis)
    return {costs[step]: value for step, value in run.curves.get(metric, {}).items() if step in costs}


def cost_to_target(run: RecordedRun, target: Target, axis: str) -> CostToTarget | None:
    """Return the "rounds", "bytes" or "seconds" (the `axis`) that a run took to first reach a target score.

    If it never did, return its total, with `reached` false. Return None if the run has not recorded that
    cost.
    """
    costs = _cost_by_step(run, target.metric, axis)
    curve = run.curves.get(target.metric, {})
    first = next((step for step, value in curve.items() if target.is_met(value)), None)
    step = max(curve, default=math.nan) if first is None else first
    if step in costs:
        return CostToTarget(costs[step], first is not None)
    return None


def _cost_by_step(run: RecordedRun, metric: str, axis: str) -> Curve:
    """Map the steps of a metric to the cumulative rounds, bytes or seconds.

    Return {} if these are unknown.
    """
    if axis == ROUNDS:
        return {step: step for step in run.curves.get(metric, ())}
    # other roles count their own steps, which are not those of the totals
    is_leading = metric.startswith(f"{run.role}.") or f"{run.role}.{metric}" in run.curves
    if is_leading:
        return cumulative_cost(run, axis)
    return {}


def align_curves(curves: Sequence[Curve]) -> Mapping[float, list[float]]:
    """Interpolate curves at common x values, and return for each x the list of all curves' y values.

    The x values are those of any curve, within the range that all cover. If the curves do not overlap, return
    their last values, at the mean of their last x.
    """
    if not curves:
        return {}
    grids = [sorted(curve) for curve in curves]
    first = max(grid[0] for grid in grids)
    last = min(grid[-1] for grid in grids)
    if first > last:
        mean_end = sum(grid[-1] for grid in grids) / len(grids)
        return {mean_end: [curve[max(curve)] for curve in curves]}
    common_grid = sorted({x for grid in grids for x in grid if first <= x <= last})
    values = {}
    for x in common_grid:
        values[x] = [_interpolate(x, curve, grid) for curve, grid in zip(curves, grids, strict=True)]
    return values


def _interpolate(x: float, curve: Curve, sorted_xs: Sequence[float]) -> float:
    """Return a curve's value at `x`, interpolated linearly. `sorted_xs` has the curve's own x values."""
    if x in curve:
        return curve[x]
    after = bisect_left(sorted_xs, x)
    left = sorted_xs[after - 1]
    right = sorted_xs[after]
    return curve[left] + (curve[right] - curve[left]) * (x - left) / (right - left)
