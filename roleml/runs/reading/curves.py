"""The curves of a record: with all steps for comparisons, or with a limited number of points for charts.

If an actor goes back to an earlier step, as after a restart or a second command, its new values replace those
from that step on. A mean of both would belong to no model.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import CHOSEN_STEP, PARTICIPANTS, SECONDS, STEPS, Entry, leading_role
from roleml.runs.natural_order import in_order
from roleml.runs.pages.charts import Curve, Points
from roleml.runs.reading.scores import is_detail

#: With more actors than this, a curve is their mean, with a band.
MOST_SERIES = 8
#: The maximum number of points of a line. More would only make the page slow.
MOST_POINTS = 400
#: Larger values of a diverged run are not drawn: a chart of them would show nothing else.
MOST_DRAWN = 1e290

#: The values of a metric by step. A step without a finite value has NaN.
Means = Mapping[float, float]


@dataclass(slots=True)
class _Bin:
    """Neighbouring points: the last step, the count and sum of its values, and the range of all values."""

    step: float
    number: int
    total: float
    low: float
    high: float


class _Line:
    """Values by step. If there are too many steps, neighbours share a bin, and its last step is drawn.

    So each point has a value that was logged, or the mean of those that were logged for one step.
    """

    def __init__(self) -> None:
        """Start an empty line, in which each step has its own bin."""
        self.bins: dict[float, _Bin] = {}
        self._width = 0.0

    def add(self, new: _Bin) -> None:
        """Merge points into the bin of their step. If that makes too many bins, double the bins' width."""
        old = self.bins.setdefault(new.step // self._width if self._width else new.step, new)
        if old is not new:
            if new.step > old.step:
                old.step = new.step
                old.number = new.number
                old.total = new.total
            elif new.step == old.step:
                old.number += new.number
                old.total += new.total
            old.low = min(old.low, new.low)
            old.high = max(old.high, new.high)
        elif len(self.bins) > MOST_POINTS:
            self._width = 2 * (self._width or (max(self.bins) - min(self.bins)) / MOST_POINTS or 1.0)
            bins = self.bins
            self.bins = {}
            for old_bin in bins.values():
                self.add(old_bin)

    def drop_from(self, step: float) -> None:
        """Forget the values at `step` and after it. The steps must have been added in ascending order."""
        while self.bins:
            last = next(reversed(self.bins.values()))
            if last.step < step:
                return
            self.bins.popitem()

    def points(self) -> tuple[Points, Points, Points]:
        """Return three lists of (step, value): the last, the lowest and the highest of each bin."""
        bins = [(group.step, group) for _, group in sorted(self.bins.items())]
        return (
            [(step, group.total / group.number) for step, group in bins],
            [(step, group.low) for step, group in bins],
            [(step, group.high) for step, group in bins],
        )


class Values:
    """A collector of the values for one curve of a chart. Its memory is limited."""

    def __init__(self) -> None:
        self._last_steps: dict[str, float] = {}
        #: by actor, or one for all under the empty name
        self._lines: defaultdict[str, _Line] = defaultdict(_Line)
        self._left_out = 0
        #: the actors whose last value is left out
        self._ending_early: set[str] = set()
        #: true if an actor has logged more than one value
        self.repeated = False

    def add(self, actor: str, step: float, value: float) -> None:
        """Record a value of the metric that an actor has logged.

        Once there are more than `MOST_SERIES` actors, their lines are merged into one.
        """
        if actor in self._last_steps:
            self.repeated = True
            if step < self._last_steps[actor]:
                self._drop_from(actor, step)
        self._last_steps[actor] = step
        is_averaged = len(self._last_steps) > MOST_SERIES
        if is_averaged and "" not in self._lines:
            for name in list(self._lines):
                for old_bin in self._lines.pop(name).bins.values():
                    self._lines[""].add(old_bin)
        if abs(value) < MOST_DRAWN:
            self._lines["" if is_averaged else actor].add(_Bin(step, 1, value, value, value))
            self._ending_early.discard(actor)
        else:
            self._left_out += 1
            self._ending_early.add(actor)

    def drop_after(self, actor: str, step: float) -> None:
        """Forget an actor's values after `step`, unless they are merged with those of other actors."""
        self._drop_from(actor, math.nextafter(step, math.inf))

    def _drop_from(self, actor: str, step: float) -> None:
        if actor in self._lines:
            self._lines[actor].drop_from(step)

    def curve(self, role: str, name: str) -> Curve:
        """Return the collected values as the curve of metric `name`: a line for each actor, or their mean."""
        drawn = in_order(actor for actor, line in self._lines.items() if line.bins)
        lines = {actor: self._lines[actor].points() for actor in drawn}
        different = {value for _, low, high in lines.values() for _, value in (*low, *high)}
        edges = [(low, high) for _, low, high in lines.values() if low != high]
        series = {
            actor or f"mean of {len(self._last_steps)}": means for actor, (means, _, _) in lines.items()
        }
        constant = None
        if len(different) == 1 and not self._left_out:
            constant = different.pop()
        last = [points[-1][1] for points in series.values()]
        bands = {}
        if edges and len(lines) == 1:
            bands = {"lowest to highest": edges[0]}
        is_mean = any(group.number > 1 for line in self._lines.values() for group in line.bins.values())
        return Curve(
            role,
            name,
            series,
            constant,
            last,
            bands,
            self._left_out,
            is_mean=is_mean,
            ends_early=bool(self._ending_early),
        )


class _ExactValues:
    """A collector of all values of one metric. It is compact, since each run passes through it at its end."""

    def __init__(self) -> None:
        self._last_steps: dict[str, float] = {}
        #: each actor's ascending steps, and its value at each
        self._lines: dict[str, tuple[list[float], array[float]]] = {}

    def add(self, actor: str, step: float, value: float) -> None:
        """Record a value of the metric that an actor has logged."""
        if actor not in self._lines:
            self._lines[actor] = [], array("d")
        elif step < self._last_steps[actor]:
            self._drop_from(actor, step)
        self._last_steps[actor] = step
        steps, values = self._lines[actor]
        steps.append(step)
        values.append(value)

    def drop_after(self, actor: str, step: float) -> None:
        """Forget an actor's values after `step`."""
        if actor in self._lines:
            self._drop_from(actor, math.nextafter(step, math.inf))

    def _drop_from(self, actor: str, step: float) -> None:
        steps, values = self._lines[actor]
        end = bisect_left(steps, step)
        del steps[end:], values[end:]

    def means(self) -> Means:
        """Return the mean of all actors' finite values at each step."""
        totals = defaultdict[float, list[float]](list)
        counts = Counter[float]()
        for steps, values in self._lines.values():
            previous = None
            for step, value in zip(steps, values, strict=True):
                by_actor = totals[step]
                if math.isfinite(value):
                    if step == previous:
                        by_actor[-1] += value
                    else:
                        by_actor.append(value)
                    counts[step] += 1
                    previous = step
        return {
            step: sum(totals[step]) / counts[step] if counts[step] else math.nan for step in sorted(totals)
        }


class Curves:
    """A collector of the numbers in a record."""

    def __init__(self, *, exact: bool = True, has_charts: bool = False) -> None:
        """Start without any metrics.

        Args:
            exact: collect for `means` and `steps`. Only then does the memory grow with the length of a run.
            has_charts: collect for `charts`.
        """
        self.is_exact = exact
        self._has_charts = has_charts
        #: both by role and metric
        self._exact_values = defaultdict[tuple[str, str], _ExactValues](_ExactValues)
        self._chart_values = defaultdict[tuple[str, str], Values](Values)
        #: the step and the numbers of the last test of a chosen model, by its source
        self._tests: dict[RoleInstanceID, tuple[float, dict[str, float]]] = {}
        #: the number of entries by role and actor
        self._entries: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._in_rounds: set[str] = set()

    @property
    def role(self) -> str:
        """The name of the role whose metrics represent the whole run, usually the coordinator."""
        return leading_role(self._entries, self._in_rounds)

    @property
    def in_rounds(self) -> bool:
        """True if the steps of the run's main metrics are federated rounds, which log their participants."""
        return self.role in self._in_rounds

    def add(self, entry: Entry) -> None:
        """Collect the numbers in an entry of the record. Without a step, its position is the step."""
        actor, role = entry.source
        self._entries[role][actor] += 1
        if PARTICIPANTS in entry.values:
            self._in_rounds.add(role)
        step = entry.step_number
        if step is None:
            step = float(self._entries[role][actor])
        if CHOSEN_STEP in entry.values:
            self._tests[entry.source] = step, dict(entry.numbers())
            return
        if entry.begins_rounds:
            self._tests.pop(entry.source, None)
            for by_metric in (self._exact_values, self._chart_values):
                for (owner, _), values in by_metric.items():
                    if owner == role:
                        values.drop_after(actor, step)
        for name, value in entry.numbers():
            if self.is_exact:
                self._exact_values[role, name].add(actor, step, value)
            if self._has_charts and name not in (SECONDS, STEPS):
                self._chart_values[role, name].add(actor, step, value)

    def names_of(self, role: str) -> list[str]:
        """Return the names of the numbers that a role has logged in its steps."""
        metrics = self._chart_values if self._has_charts else self._exact_values
        return [name for owner, name in metrics if owner == role]

    def charts(self) -> list[Curve]:
        """Return a curve to draw for each role and each metric that an actor has logged more than once."""
        charts = []
        for role in sorted(self._entries):
            metrics = {name: each for (owner, name), each in self._chart_values.items() if owner == role}
            charts += with_bands(
                {name: each.curve(role, name) for name, each in metrics.items() if each.repeated}
            )
        return charts

    def means(self) -> dict[tuple[str, str], Means]:
        """Return the means over the actors by role and metric. The chosen model's test is a single step."""
        tests = defaultdict[tuple[str, str], _ExactValues](_ExactValues)
        for (actor, role), (step, numbers) in self._tests.items():
            for name, value in numbers.items():
                tests[role, name].add(actor, step, value)
        means: dict[tuple[str, str], Means] = {}
        for key, values in (*self._exact_values.items(), *tests.items()):
            means[key] = {**means.get(key, {}), **values.means()}
        return {key: curve for key, curve in means.items() if curve}

    def steps(self) -> Iterator[tuple[str, float, dict[str, float]]]:
        """Yield (role, step, metrics) in sorted order, with each metric averaged over the role's actors."""
        rows: dict[tuple[str, float], dict[str, float]] = {}
        for (role, name), curve in self.means().items():
            for step, mean in curve.items():
                rows.setdefault((role, step), {})[name] = mean
        return ((role, step, rows[role, step]) for role, step in sorted(rows))


def with_bands(curves: Mapping[str, Curve]) -> list[Curve]:
    """Return a role's curves, with each metric's spread over the clients folded into that metric's curve.

    For example, `accuracy.q1` and `accuracy.q3` become a band, and `accuracy.median` an additional line.
    """
    lines = {name: points for name, each in curves.items() for points in each.series.values()}
    combined = []
    for name, curve in curves.items():
        if is_detail(name, curves):
            continue
        if len(curve.series) == 1 and {f"{name}.q1", f"{name}.q3"} <= lines.keys():
            labels = {"mean": name, "median": f"{name}.median", "worst client": f"{name}.worst"}
            series = {label: lines[key] for label, key in labels.items() if key in lines}
            bands = {"middle half of the clients": (lines[f"{name}.q1"], lines[f"{name}.q3"])}
            combined.append(replace(curve, series=series, bands=bands, constant=None))
        else:
            combined.append(curve)
    return combined
