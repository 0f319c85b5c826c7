"""The scores of a model and their confidence intervals, from numbers that the clients only have to add up.

A client tests the model on all of its samples, and again on up to 20 folds of them. The folds tell it the
variance of its own mean. Only that variance is a term of the sum, so no term describes a fold or a sample.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from roleml.library.data.holdout import NO_GROUP
from roleml.library.data.sources import Array
from roleml.library.models.arrays import as_array, is_numeric
from roleml.library.scoring.tally import OF_NUMBERS, Tally
from roleml.library.secure.vector import LARGEST_FLOAT
from roleml.shared.intervals import ENDS, SHARES, Interval, of_auc, of_mean, of_share, student

logger = logging.getLogger("roleml.testing")

_MOST_FOLDS = 20
#: the fewest independent samples or groups in a fold
_FOLD_UNITS = 2
#: the prefixes of a metric's two terms
_MEAN = "mean."
_SPREAD = "spread."
#: the name under which the folds measure the square of the score `rmse`
_SQUARED_ERROR = "squared rmse"


def client_terms(
    model: Any, batches_of: Callable[[Array], Any], groups: Array, scores: Collection[str]
) -> dict[str, Array]:
    """Test a model on one client's samples, and return the client's terms of the sum.

    Args:
        batches_of: returns the batches of the samples at some positions.
        groups: the key of each sample's group, such as its patient, or `NO_GROUP` for an independent sample.
        scores: the further scores to count, such as "f1".
    """
    count = len(groups)
    positions = np.arange(count)
    units = np.unique(np.where(groups == NO_GROUP, -1 - positions, groups), return_inverse=True)[1]
    terms: dict[str, Array] = {"samples": np.array([count, units.max() + 1], float)}
    metrics = _single_numbers(model.test(batches_of(positions)))
    for name, value in metrics.items():
        if abs(count * value) < LARGEST_FLOAT:
            terms[_MEAN + name] = np.array([count * value, count], float)
        else:  # a sum cannot carry NaN, so the missing samples stand for it
            terms[_MEAN + name] = np.zeros(2)
    if scores:
        terms |= Tally(scores).count(model, batches_of(positions)).to_terms()

    is_regression = not set(scores).isdisjoint(OF_NUMBERS)
    by_fold = defaultdict[str, list[tuple[int, float]]](list)
    for fold in _folds(units):
        for name, value in _test_fold(model, batches_of(fold), is_regression=is_regression).items():
            by_fold[name].append((len(fold), value))
    names = list(metrics)
    if is_regression:
        names += ["mae", _SQUARED_ERROR]
    return terms | {_SPREAD + name: _spread_terms(by_fold[name], count) for name in names}


def _single_numbers(metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return those of a model's metrics that are one number each, as floats."""
    arrays = {name: as_array(value) for name, value in metrics.items() if is_numeric(value)}
    return {name: float(array.item()) for name, array in arrays.items() if array.size == 1}


def _folds(units: Array) -> Iterator[Array]:
    """Yield the sample positions of random folds. Samples with the same number in `units` stay together."""
    unit_count = int(units.max()) + 1
    fold_count = min(_MOST_FOLDS, unit_count // _FOLD_UNITS)
    if fold_count < 2:
        return
    fold_of_unit = np.random.default_rng(0).permutation(unit_count) % fold_count
    for fold in range(fold_count):
        yield np.flatnonzero(fold_of_unit[units] == fold)


def _test_fold(model: Any, batches: Any, *, is_regression: bool) -> dict[str, float]:
    """Return a model's metrics on one fold, or `{}` if the user's test cannot handle so few samples."""
    try:
        metrics = _single_numbers(model.test(batches))
    except (ValueError, ArithmeticError, IndexError, RuntimeError) as error:
        logger.info("a fold is too small for the test, so some intervals are missing: %s", type(error))
        return {}
    if is_regression:
        errors = Tally(OF_NUMBERS).count(model, batches).scores()
        metrics |= {"mae": errors["mae"], _SQUARED_ERROR: errors["rmse"] ** 2}
    return metrics


def _spread_terms(folds: Sequence[tuple[int, float]], count: int) -> Array:
    """Return the variance and third moment of a metric's total, their degrees of freedom, and `count`.

    `folds` has the size and the mean of each fold. Unless they cover all `count` samples, return zeros.
    """
    if sum(size for size, _ in folds) != count:
        return np.zeros(4)
    sizes, means = np.array(folds).T
    degrees = len(folds) - 1
    with np.errstate(all="ignore"):
        deviations = sizes * (means - np.average(means, weights=sizes))
        variance = (deviations**2).sum() * len(folds) / degrees
        terms = np.array([variance, (deviations**3).sum(), degrees, count])
    if not (abs(terms) < LARGEST_FLOAT).all():
        return np.zeros(4)
    return terms


def scores_from_terms(total: Mapping[str, Array], scores: Collection[str]) -> dict[str, Any]:
    """Return the metrics, the ends of their 95% intervals, and `samples`, from the terms of any clients.

    The names are like `accuracy`, `accuracy.ci_low` and `accuracy.ci_high`.
    """
    samples, units = total["samples"].tolist()
    metrics: dict[str, Any] = {}
    for key in sorted(key for key in total if key.startswith(_MEAN)):
        weighted, counted = total[key].tolist()
        metrics[key.removeprefix(_MEAN)] = weighted / samples if counted == samples else math.nan
    tallied = Tally(scores).add_terms(total).scores()
    metrics |= tallied

    intervals: dict[str, Interval | None] = {}
    for name, value in metrics.items():
        if not isinstance(value, float) or not math.isfinite(value):
            continue
        if name in tallied and name in SHARES:
            intervals[name] = _class_score_interval(name, value, total, units)
        elif name in tallied and name != "mae":
            intervals[name] = _squared_error_interval(name, value, total)
        elif name == "accuracy" and 0 <= value <= 1:
            intervals[name] = _accuracy_interval(value, total)
        else:
            intervals[name] = _mean_interval(name, value, total)
    for name, interval in intervals.items():
        if interval is not None:
            metrics |= {name + end: float(bound) for end, bound in zip(ENDS, interval, strict=True)}
    return {**metrics, "samples": round(samples)}


def _mean_interval(name: str, mean: float, total: Mapping[str, Array]) -> Interval | None:
    """Return Student's interval for a mean over all samples, or None if the folds do not tell its error."""
    variance, third_moment, degrees, covered = total[_SPREAD + name].tolist()
    if not variance:
        return None
    error = math.sqrt(variance / covered / total["samples"][0])
    low, high = of_mean(mean, error, round(degrees), third_moment / variance**1.5)
    if name in SHARES and 0 <= mean <= 1:
        high = min(high, 1.0)
    if name in (*SHARES, "loss", "mae", _SQUARED_ERROR) and mean >= 0:
        low = max(low, 0.0)
    return low, high


def _accuracy_interval(accuracy: float, total: Mapping[str, Array]) -> Interval:
    """Return Wilson's interval. With groups, it is that of the effective number of samples."""
    samples, units = total["samples"].tolist()
    variance, _, degrees, covered = total[f"{_SPREAD}accuracy"].tolist()
    if units == samples or not variance:
        return of_share(accuracy, units)
    widening = student(round(degrees)) / student(round(samples))
    squared_error = variance / covered / samples * widening**2
    return of_share(accuracy, min(samples, accuracy * (1 - accuracy) / squared_error))


def _squared_error_interval(name: str, value: float, total: Mapping[str, Array]) -> Interval | None:
    """Return the interval of "rmse" or "r2", from that of the squared error. The targets count as fixed."""
    squared = Tally(["rmse"]).add_terms(total).scores()["rmse"] ** 2
    interval = _mean_interval(_SQUARED_ERROR, squared, total)
    if interval is None:
        return None
    low, high = interval
    if name == "rmse":
        return math.sqrt(low), math.sqrt(high)
    unexplained = (1 - value) / squared
    return 1 - unexplained * high, 1 - unexplained * low


def _class_score_interval(
    name: str, value: float, total: Mapping[str, Array], units: float
) -> Interval | None:
    """Return the interval of "f1", "precision", "recall" or "auc" that the sizes of the classes allow.

    The labels of one of the `units`, such as the pixels of a mask or a patient's visits, count as one.
    """
    confusion = np.array(Tally(["confusion"]).add_terms(total).scores()["confusion"])
    tables = one_against_rest(confusion)
    if confusion.shape == (2, 2):  # only the second class counts
        tables = tables[1:]
    tables = tables * units / tables[0].sum()

    def effective_size(class_sizes: Array) -> float:
        """Return the number of samples that gives one share the error of a mean over these classes."""
        present = class_sizes[class_sizes > 0]
        if not len(present):
            return 0.0
        return min(float(len(present) ** 2 / (1 / present).sum()), units)

    positives = tables[:, 1].sum(axis=1)
    if name == "auc":
        return of_auc(value, effective_size(positives), effective_size(tables[:, 0].sum(axis=1)))
    counted = {
        "recall": positives,
        "precision": tables[..., 1].sum(axis=1),
        "f1": positives + tables[:, 0, 1],
    }
    size = effective_size(counted[name])
    if not size:
        return None
    if name != "f1":
        return of_share(value, size)
    low, high = of_share(value / (2 - value), size)  # F1 is a function of the Jaccard index, which is a share
    return 2 * low / (1 + low), 2 * high / (1 + high)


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
