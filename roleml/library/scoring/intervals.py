"""The 95% confidence intervals of test scores, for a training's test and for an external validation.

`uncertainty.py` gathers the `Evidence` from a model's predictions, and `sums.py` from the sums of clients.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from roleml.library.scoring.tally import Array
from roleml.shared.intervals import ENDS, SHARES, Interval, of_auc, of_mean, of_share, student

#: the name of the mean whose root is the score `rmse`
SQUARED_ERROR = "squared rmse"
_NEVER_NEGATIVE = (*SHARES, "loss", "mae", SQUARED_ERROR)


class StandardError(NamedTuple):
    """The standard error of a score, its degrees of freedom, and the skewness of the score."""

    size: float
    degrees: int
    skew: float = 0.0

    @staticmethod
    def of_terms(terms: Array, samples: float) -> StandardError:
        """Return the error of a mean over so many samples, from the sum of some clients' `spread_terms`."""
        variance, third_moment, degrees, covered = terms.tolist()
        if not variance > 0:
            return _UNKNOWN
        skew = third_moment / variance / math.sqrt(variance)
        return StandardError(math.sqrt(variance / covered / samples), round(degrees), skew)


_UNKNOWN = StandardError(0.0, 0)


@dataclass
class Evidence:
    """The facts about a test from which the intervals of its scores follow."""

    samples: float
    #: the number of independent samples or groups
    units: float
    #: by metric, as far as they are known
    errors: dict[str, StandardError] = field(default_factory=dict)
    #: the `effective_size` behind "recall", "precision" and "f1", and the "positives" and "negatives" of AUC
    sizes: dict[str, float] = field(default_factory=dict)
    #: the score `rmse`, if the interval of R2 must follow from it
    rmse: float | None = None

    def interval_ends(self, metrics: Mapping[str, Any], tallied: Collection[str]) -> dict[str, float]:
        """Return the ends of the metrics' intervals, such as `loss.ci_low`, as far as they can be known.

        `tallied` names the scores of a `Tally`. The other metrics are means that the model has reported.
        """
        ends: dict[str, float] = {}
        for name, value in metrics.items():
            if not isinstance(value, float) or not math.isfinite(value):
                continue
            interval: Interval | None
            if name == "accuracy" and 0 <= value <= 1:
                interval = self._accuracy_interval(value)
            elif name not in tallied or name == "mae":
                interval = self._mean_interval(name, value)
            elif name in SHARES:
                interval = self._class_score_interval(name, value)
            elif name == "rmse":
                interval = self._rmse_interval(value)
            else:
                interval = self._r2_interval(value)
            if interval is not None and all(map(math.isfinite, interval)):
                ends |= {name + end: float(bound) for end, bound in zip(ENDS, interval, strict=True)}
        return ends

    def _mean_interval(self, name: str, mean: float) -> Interval | None:
        """Return Student's interval, or None if the error is unknown, as it is for a perfect score."""
        error = self.errors.get(name, _UNKNOWN)
        if not error.size > 0:
            return None
        low, high = of_mean(mean, *error)
        if name in (*SHARES, "r2") and mean <= 1:
            high = min(high, 1.0)
        if name in _NEVER_NEGATIVE and mean >= 0:
            low = max(low, 0.0)
        return low, high

    def _equivalent_samples(self, name: str, share: float) -> float | None:
        """Return the number of samples that would give a share the known error of this score, if any."""
        error = self.errors.get(name, _UNKNOWN)
        if not error.size > 0:
            return None
        widening = student(error.degrees) / student(round(self.samples))
        return max(share * (1 - share), 1 / self.samples) / (error.size * widening) ** 2

    def _accuracy_interval(self, accuracy: float) -> Interval:
        """Return Wilson's interval. Groups have an effective number of samples (Korn and Graubard, 1998)."""
        size = self.units
        if self.units < self.samples:
            size = min(self._equivalent_samples("accuracy", accuracy) or self.units, self.samples)
        return of_share(accuracy, size)

    def _rmse_interval(self, rmse: float) -> Interval | None:
        interval = self._mean_interval(SQUARED_ERROR, rmse**2)
        if interval is None:
            return None
        return math.sqrt(interval[0]), math.sqrt(interval[1])

    def _r2_interval(self, r2: float) -> Interval | None:
        """Return the interval of R2 from its own error. Sums tell only the error of the `rmse`."""
        rmse = self.rmse
        if not rmse:
            return self._mean_interval("r2", r2)
        interval = self._mean_interval(SQUARED_ERROR, rmse**2)
        if interval is None:
            return None
        unexplained = 1 - r2
        # The variance of the targets is uncertain too. For normal ones, it adds this relative error.
        of_targets = student(round(self.units)) * math.sqrt(max(2 - 4 * unexplained, 0) / self.units)
        below, above = (
            math.hypot(math.log(end / rmse**2), of_targets) if end else math.inf for end in interval
        )
        return 1 - unexplained * math.exp(above), 1 - unexplained * math.exp(-below)

    def _class_score_interval(self, name: str, value: float) -> Interval | None:
        """Return the interval of a score's jackknife, widened to what the sizes of the classes allow.

        A jackknife sees only the mistakes that have occurred, and a rare class often has none.
        """
        intervals = []
        equivalent = self._equivalent_samples(name, value)
        if equivalent:
            intervals.append(of_share(value, equivalent))
        size = self.sizes.get("positives" if name == "auc" else name)
        if size and name == "auc":
            intervals.append(of_auc(value, size, self.sizes["negatives"]))
        elif size and name == "f1":  # a function of the Jaccard index, which is a share
            low, high = of_share(value / (2 - value), size)
            intervals.append((2 * low / (1 + low), 2 * high / (1 + high)))
        elif size:
            intervals.append(of_share(value, size))
        if not intervals:
            return None
        return min(low for low, _ in intervals), max(high for _, high in intervals)

    def add_confusion(self, confusion: Any) -> None:
        """Add the sizes and errors that the score `confusion` tells.

        The labels of one unit, such as the pixels of a mask or a patient's visits, count as one.
        """
        counts = np.asarray(confusion)
        tables = one_against_rest(counts)
        labels = tables[0].sum()
        if not labels:
            return
        is_counted = tables[:, 0, 0] < labels
        if counts.shape == (2, 2):
            is_counted = np.array([False, True])
        members = {
            "recall": tables[:, 1].sum(axis=1),
            "precision": tables[..., 1].sum(axis=1),
            "f1": labels - tables[:, 0, 0],
            "positives": tables[:, 1].sum(axis=1),
            "negatives": tables[:, 0].sum(axis=1),
        }
        units = min(self.units, labels)
        for name, sizes in members.items():
            self.sizes[name] = effective_size(sizes[is_counted] * units / labels, units)
        if counts.ndim == 2 and units > 1:
            for name in ("precision", "recall", "f1"):
                variance = _jackknife_variance(name, counts, is_counted) * labels / units
                self.errors[name] = StandardError(math.sqrt(variance), round(units) - 1)


def spread_terms(sizes: Array, means: Array) -> Array:
    """Return the variance and the third moment of a metric's total, the degrees of freedom, and the samples.

    `sizes` and `means` describe at least two independent sets of samples. The terms of clients can be added.
    """
    degrees = len(sizes) - 1
    with np.errstate(all="ignore"):
        deviations = sizes * (means - np.average(means, weights=sizes))
        variance = (deviations**2).sum() * len(sizes) / degrees
        return np.array([variance, (deviations**3).sum(), degrees, sizes.sum()])


def effective_size(class_sizes: Iterable[float], most: float) -> float:
    """Return the number of samples that gives one share the error of a mean over classes of these sizes."""
    present = [size for size in class_sizes if size > 0]
    if not present:
        return 0.0
    return float(min(len(present) ** 2 / sum(1 / size for size in present), most))


def _jackknife_variance(name: str, confusion: Array, is_counted: Array) -> float:
    """Return the variance of a mean precision, recall or F1, from leaving out each sample in turn."""

    def class_terms(hits: int, true: int, predicted: int) -> Array:
        """Return each class's term of the mean, if these counts are taken from the class."""
        true_counts = confusion.sum(axis=1) - true
        predictions = confusion.sum(axis=0) - predicted
        totals = {"recall": true_counts, "precision": predictions, "f1": (true_counts + predictions) / 2}
        scores = (confusion.diagonal() - hits) / np.maximum(totals[name], 0.5)
        return np.asarray(scores * is_counted / is_counted.sum())

    whole = class_terms(0, 0, 0)
    changes = np.add.outer(class_terms(0, 1, 0) - whole, class_terms(0, 0, 1) - whole)
    np.fill_diagonal(changes, class_terms(1, 1, 1) - whole)
    deviations = changes - np.average(changes, weights=confusion)
    return float((confusion.sum() - 1) * np.average(deviations**2, weights=confusion))


def one_against_rest(confusion: Any) -> Array:
    """Convert the score `confusion` to counts by `[class, is in that class, is predicted in it]`.

    The score of a task with several labels has this form already.
    """
    counts = np.asarray(confusion)
    if counts.ndim == 3:
        return counts
    hits = counts.diagonal()
    misses = counts.sum(axis=1) - hits
    false_alarms = counts.sum(axis=0) - hits
    others = counts.sum() - hits - misses - false_alarms
    return np.stack([others, false_alarms, misses, hits], axis=1).reshape(-1, 2, 2)
