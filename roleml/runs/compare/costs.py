"""Curves against rounds, bytes or seconds, and the cost of reaching a target value."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from roleml.library.rounds.metrics import Mode
from roleml.runs.compare.recorded_run import Curve, RecordedRun

__all__ = ["AXES", "BYTES", "ROUNDS", "SECONDS", "Needed", "Target", "against", "aligned", "needed", "spent"]

AXES = ROUNDS, BYTES, SECONDS = "rounds", "bytes", "seconds"


class Target(NamedTuple):
    """A value that a metric should reach."""

    metric: str
    value: float
    mode: Mode

    def is_met(self, value: float) -> bool:
        return value <= self.value if self.mode == "min" else value >= self.value


class Needed(NamedTuple):
    """The cost at which a run has first met a target. If it never has, `cost` is all that it has spent."""

    cost: float
    reached: bool


def spent(run: RecordedRun, axis: str) -> Curve:
    """Return the bytes or seconds from the start of a run to the end of each step, if they are known."""
    if totals := run.curves.get(f"total_{axis}"):
        return totals
    each = run.curves.get(axis, {})
    if list(each) != list(range(1, len(each) + 1)):  # such as a run that continues another one
        return {}
    return dict(zip(each, accumulate(each.values()), strict=True))


def against(run: RecordedRun, metric: str, axis: str) -> Curve:
    """Return a metric by rounds, bytes or seconds. Of several values at one cost, the last one counts."""
    costs = _costs(run, metric, axis)
    return {costs[step]: value for step, value in run.curves.get(metric, {}).items() if step in costs}


def needed(run: RecordedRun, target: Target, axis: str) -> Needed | None:
    """Return the cost of the first step that meets a target. None if the run does not tell."""
    costs, curve = _costs(run, target.metric, axis), run.curves.get(target.metric, {})
    first = next((step for step, value in curve.items() if target.is_met(value)), None)
    step = max(curve, default=math.nan) if first is None else first
    return Needed(costs[step], first is not None) if step in costs else None


def _costs(run: RecordedRun, metric: str, axis: str) -> Curve:
    if axis == ROUNDS:
        return {step: step for step in run.curves.get(metric, ())}
    # other roles count their own steps, which are not those of the totals
    is_leading = metric.startswith(f"{run.role}.") or f"{run.role}.{metric}" in run.curves
    return spent(run, axis) if is_leading else {}


def aligned(curves: Sequence[Curve]) -> Mapping[float, list[float]]:
    """Return the values of all curves at each x that one of them has, within the range that all cover.

    A curve is a straight line between its points. Without a common range, the ends give one mean point.
    """
    if not curves:
        return {}
    places = [sorted(curve) for curve in curves]
    first, last = max(each[0] for each in places), min(each[-1] for each in places)
    if first > last:
        return {sum(each[-1] for each in places) / len(places): [curve[max(curve)] for curve in curves]}
    common = sorted({x for each in places for x in each if first <= x <= last})
    return {x: [_at(x, curve, own) for curve, own in zip(curves, places, strict=True)] for x in common}


def _at(x: float, curve: Curve, places: Sequence[float]) -> float:
    if x in curve:
        return curve[x]
    after = bisect_left(places, x)
    left, right = places[after - 1], places[after]
    return curve[left] + (curve[right] - curve[left]) * (x - left) / (right - left)
