"""The confidence intervals of a model's test scores, which say how far other test samples would move them."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterator, Mapping
from types import SimpleNamespace
from typing import Any

import numpy as np

from roleml.library.data.counting import count_samples
from roleml.library.models.arrays import as_array
from roleml.library.models.bases import Scoring
from roleml.library.rounds.scores import Array, Tally
from roleml.shared.intervals import ENDS, SHARES, Interval, of_mean, of_share, student

__all__ = ["interval_of_accuracy", "intervals_of"]

logger = logging.getLogger("roleml.rounds")

#: the number of groups of samples in the jackknife
_GROUPS = 20
#: the limit for the predicted numbers that are kept in memory
_MOST_NUMBERS = 20_000_000
#: the relative difference of two means of the same losses, one of which may have 32 bits
_ROUNDING = 1e-3


def intervals_of(
    model: Any, data: Any, metrics: Mapping[str, Any], scores: Collection[str]
) -> dict[str, float]:
    """Return the ends of the intervals of `metrics`, such as `loss.ci_low`, as far as they can be known.

    `scores` names the metrics that a `Tally` has counted. Any other metric but the accuracy gets an interval
    if it equals the mean of a usual loss over the model's predictions.
    """
    if isinstance(data, Iterator):  # the test has used it up
        return {}
    numbers = {
        name: each for name, each in metrics.items() if isinstance(each, float) and math.isfinite(each)
    }
    predictions = _predictions(model, data) if numbers.keys() - {"accuracy"} else None
    if predictions is None:
        return interval_of_accuracy(metrics, count_samples(data) or 0)
    counted = {name: numbers[name] for name in scores if name in numbers}
    with np.errstate(all="ignore"):
        found = _by_jackknife(counted, *predictions) if counted else {}
        for losses in _losses(*predictions):
            for name in numbers.keys() - {"accuracy"}:
                if math.isclose(numbers[name], losses.mean(), rel_tol=_ROUNDING):
                    found[name] = _of_losses(numbers[name], losses)
    return interval_of_accuracy(metrics, len(predictions[1])) | _named(dict(sorted(found.items())))


def interval_of_accuracy(
    metrics: Mapping[str, Any], samples: float, name: str = "accuracy"
) -> dict[str, float]:
    """Return the ends of the interval of an accuracy, which needs only the number of samples."""
    share = metrics.get(name)
    is_share = isinstance(share, float) and 0 <= share <= 1
    return _named({name: of_share(metrics[name], samples)}) if is_share and samples else {}


def _named(intervals: Mapping[str, Interval]) -> dict[str, float]:
    return {name + end: float(each[at]) for name, each in intervals.items() for at, end in enumerate(ENDS)}


def _predictions(model: Any, data: Any) -> tuple[Array, Array] | None:
    """Return the scores and the labels, with a row for each sample. None if they have no such form."""
    if not isinstance(model, Scoring):
        return None
    scores, labels, size = [], [], 0
    try:
        for x, y in data:
            if len(y):
                scores.append(as_array(model.scores(x)).astype(float).reshape(len(y), -1))
                labels.append(as_array(y).astype(float).reshape(len(y), -1))
                size += scores[-1].size
                if size > _MOST_NUMBERS or labels[-1].shape[1] not in (1, scores[-1].shape[1]):
                    return None
        found = np.concatenate(scores), np.concatenate(labels)
    except (TypeError, ValueError, LookupError, AttributeError, RuntimeError) as error:
        logger.info("the loss has no confidence interval, as the batches are not plain (x, y): %s", error)
        return None
    return found if len(found[1]) > 1 else None


def _losses(scores: Array, labels: Array) -> Iterator[Array]:
    """Yield the values of each usual loss for each sample."""
    if scores.shape == labels.shape:
        errors = abs(scores - labels)
        huber = np.where(errors < 1, errors**2 / 2, errors - 0.5)
        yield from (each.mean(axis=1) for each in (errors**2, errors, huber))
        right = np.where(labels > 0.5, scores, 1 - scores)
    elif np.isin(labels, np.arange(scores.shape[1])).all():
        right = np.take_along_axis(scores, labels.astype(int), axis=1)
    else:
        return
    for least in (1e-300, np.finfo(float).eps, 1e-15):  # models differ in how they avoid the logarithm of 0
        entropies = -np.log(right.clip(least))
        yield from (entropies.mean(axis=1), entropies.sum(axis=1))


def _of_losses(mean: float, losses: Array) -> Interval:
    count, deviation = len(losses), losses.std(ddof=1)
    skew = (((losses - losses.mean()) / deviation) ** 3).mean() if deviation else 0.0
    low, high = of_mean(mean, deviation / math.sqrt(count), count - 1, skew / math.sqrt(count))
    return max(low, 0.0), high


def _by_jackknife(values: Mapping[str, float], scores: Array, labels: Array) -> dict[str, Interval]:
    """Return intervals from the scores without each of several random groups of the samples."""
    count, groups = len(labels), min(_GROUPS, len(labels))
    group = np.random.default_rng(0).permutation(count) % groups
    labels = labels.ravel() if labels.shape[1] == 1 else labels
    model = SimpleNamespace(scores=lambda given: given)
    rests = [
        Tally(list(values)).count(model, [(scores[group != each], labels[group != each])]).scores()
        for each in range(groups)
    ]
    found = {}
    for name, value in values.items():
        error = math.sqrt((groups - 1) * np.var([rest.get(name, math.nan) for rest in rests]))
        if not error > 0:  # a perfect score does not tell its error
            continue
        if name in SHARES:  # as many samples as would give a share this error
            wider = student(groups - 1) / student(count)
            found[name] = of_share(value, max(value * (1 - value), 1 / count) / (error * wider) ** 2)
        else:
            low, high = of_mean(value, error, groups - 1)
            found[name] = (low, min(high, 1.0)) if name == "r2" else (max(low, 0.0), high)
    return found
