"""The curves of a report. They have a limited number of points, however long a run is."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from roleml.runs.natural_order import in_order, natural
from roleml.runs.pages.charts import Curve, Points
from roleml.shared.intervals import ENDS

__all__ = [
    "MOST_POINTS",
    "MOST_SERIES",
    "Curve",
    "Points",
    "Values",
    "in_order",
    "is_detail",
    "natural",
    "with_bands",
]

#: With more actors than this, a curve is their mean, with a band.
MOST_SERIES = 8
#: The maximum number of points of a line. More would only make the page slow.
MOST_POINTS = 400
#: Larger values of a diverged run are not drawn: a chart of them would show nothing else.
MOST_DRAWN = 1e290
#: The ends of the names with which a coordinator describes the spread of a metric over its clients.
_DETAILS = ("q1", "median", "q3", "worst", "best", "count")


@dataclass(slots=True)
class _Bin:
    """Neighbouring points of a curve: their number, the sums of their steps and values, and their range."""

    number: int
    steps: float
    total: float
    low: float
    high: float


class _Line:
    """Values by step. If there are too many steps, neighbours share a bin."""

    def __init__(self) -> None:
        """Start an empty line, in which each step has its own bin."""
        self.bins: dict[float, _Bin] = {}
        self._width = 0.0

    def add(self, new: _Bin) -> None:
        """Merge points into the bin of their step. If that makes too many bins, double the bins' width."""
        step = new.steps / new.number
        old = self.bins.setdefault(step // self._width if self._width else step, new)
        if old is not new:
            old.number += new.number
            old.steps += new.steps
            old.total += new.total
            old.low = min(old.low, new.low)
            old.high = max(old.high, new.high)
        elif len(self.bins) > MOST_POINTS:
            self._width = 2 * (self._width or (max(self.bins) - min(self.bins)) / MOST_POINTS or 1.0)
            bins = self.bins
            self.bins = {}
            for old_bin in bins.values():
                self.add(old_bin)

    def points(self) -> tuple[Points, Points, Points]:
        """Return three lists of (step, value): the mean, the minimum and the maximum of each bin."""
        bins = [(group.steps / group.number, group) for _, group in sorted(self.bins.items())]
        return (
            [(step, group.total / group.number) for step, group in bins],
            [(step, group.low) for step, group in bins],
            [(step, group.high) for step, group in bins],
        )


class Values:
    """A collector of the values for one curve."""

    def __init__(self) -> None:
        """Start collecting the values of one metric."""
        self._numbers: dict[str, int] = {}
        #: by actor, or one for all under the empty name
        self._lines: defaultdict[str, _Line] = defaultdict(_Line)
        self._last = math.nan
        self._left_out = 0
        #: true if an actor has logged more than one value
        self.repeated = False

    def add(self, actor: str, step: float | None, value: float) -> None:
        """Record a value of the metric that an actor has logged. Without a step, its values are numbered.

        Once there are more than `MOST_SERIES` actors, their lines are merged into one.
        """
        count = self._numbers[actor] = self._numbers.get(actor, 0) + 1
        self.repeated = self.repeated or count > 1
        self._last = value
        is_averaged = len(self._numbers) > MOST_SERIES
        if is_averaged and "" not in self._lines:
            for name in list(self._lines):
                for old_bin in self._lines.pop(name).bins.values():
                    self._lines[""].add(old_bin)
        if abs(value) < MOST_DRAWN:
            if step is None:
                step = count
            line = self._lines["" if is_averaged else actor]
            line.add(_Bin(1, step, value, value, value))
        else:
            self._left_out += 1

    def drop_after(self, actor: str, step: float) -> None:
        """Forget an actor's values after `step`, unless they are merged with those of other actors."""
        line = self._lines.get(actor)
        if line is not None:
            line.bins = {key: group for key, group in line.bins.items() if group.steps / group.number <= step}

    def curve(self, role: str, name: str) -> Curve:
        """Return the collected values as the curve of metric `name`: a line for each actor, or their mean."""
        lines = {actor: self._lines[actor].points() for actor in in_order(self._lines)}
        different = {value for _, low, high in lines.values() for _, value in (*low, *high)}
        edges = [(low, high) for _, low, high in lines.values() if low != high]
        series = {actor or f"mean of {len(self._numbers)}": means for actor, (means, _, _) in lines.items()}
        constant = None
        if len(different) == 1 and not self._left_out:
            constant = different.pop()
        last = None
        if len(self._numbers) == 1:
            last = self._last
        bands = {}
        if edges and len(lines) == 1:
            bands = {"lowest to highest": edges[0]}
        return Curve(role, name, series, constant=constant, last=last, bands=bands, left_out=self._left_out)


def is_detail(name: str, names: Iterable[str]) -> bool:
    """Return True if a metric only describes the spread of another in `names`, as `accuracy.q1` does."""
    base, _, end = name.rpartition(".")
    return base in names and (name.endswith(ENDS) or (end in _DETAILS and f"{base}.q1" in names))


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
