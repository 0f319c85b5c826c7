"""The confidence intervals of a model's test scores, which say how far other test samples would move them."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterator, Mapping
from types import SimpleNamespace
from typing import Any

import numpy as np

from roleml.library.data.counting import count_samples
from roleml.library.data.holdout import NO_GROUP
from roleml.library.data.loading import Batches, Share
from roleml.library.models.arrays import are_distributions, as_array
from roleml.library.models.bases import Scoring
from roleml.library.scoring.tally import Array, Tally
from roleml.shared.intervals import ENDS, SHARES, Interval, of_auc, of_mean, of_share, student

logger = logging.getLogger("roleml.rounds")

#: the number of folds that the jackknife leaves out in turn
_FOLDS = 20
#: the number of groups from which their samples tell how alike they are
_LEAST_GROUPS = 10
#: the limit for the predicted numbers that are kept in memory
_MOST_NUMBERS = 20_000_000
#: the relative difference of two means of the same losses, one of which may have 32 bits
_ROUNDING = 1e-3


def intervals_of(
    model: Any, data: Any, metrics: Mapping[str, Any], scores: Collection[str]
) -> dict[str, float]:
    """Return the ends of the intervals of `metrics`, such as `loss.ci_low`, as far as they can be known.

    `scores` names the metrics that a `Tally` has counted. Any other metric but the accuracy gets an interval
    if it equals the mean of a usual loss over the model's predictions. If the data have groups, whole
    groups take the place of samples, and the accuracy needs the predictions too.
    """
    if isinstance(data, Iterator):  # the test has used it up
        return {}
    numbers = {
        name: each for name, each in metrics.items() if isinstance(each, float) and math.isfinite(each)
    }
    is_grouped = has_groups(data)
    if is_grouped or numbers.keys() - {"accuracy"}:
        predictions = _predictions(model, data)
    else:
        predictions = None
    if predictions is None:
        if is_grouped:
            return {}
        return interval_of_accuracy(metrics, count_samples(data) or 0)
    samples = len(predictions[1])
    if is_grouped:
        groups = _groups_in_order(data)
    else:
        groups = np.arange(samples)
    if groups is None or len(groups) != samples or groups.max() == 0:
        return {}
    counted = {name: numbers[name] for name in scores if name in numbers}
    found = {}
    with np.errstate(all="ignore"):
        if counted:
            found = _score_intervals(counted, *predictions, groups, getattr(model, "ignore_index", None))
        for losses in _candidate_losses(*predictions):
            for name in numbers.keys() - {"accuracy"}:
                if math.isclose(numbers[name], losses.mean(), rel_tol=_ROUNDING):
                    found[name] = _loss_interval(numbers[name], _group_means(losses, groups))
    if not is_grouped:
        return interval_of_accuracy(metrics, samples) | _flatten_intervals(dict(sorted(found.items())))
    for hits in _candidate_hits(*predictions) if "accuracy" in numbers else ():
        if math.isclose(numbers["accuracy"], hits.mean(), rel_tol=_ROUNDING):
            found.setdefault("accuracy", _grouped_accuracy_interval(numbers["accuracy"], hits, groups))
    return _flatten_intervals(dict(sorted(found.items())))


def has_groups(data: Any) -> bool:
    """Tell whether samples belong together, because their data were read with the option `group`."""
    return _group_keys(data) is not None


def _group_keys(data: Any) -> Array | None:
    """Return the key of each sample's group, for a `Share` or a loader of one. None without groups."""
    share = data
    if not isinstance(data, Share):
        share = getattr(data, "dataset", None)
    if not isinstance(share, Share) or share.data is None or share.data.source.groups is None:
        return None
    return np.asarray(share.data.source.groups[share.indices])


def _groups_in_order(data: Any) -> Array | None:
    """Number the groups from 0, and return that of each sample. None if the batches may be shuffled."""
    keys = _group_keys(data)
    if keys is None or not isinstance(data, Batches) or data.is_for_training:
        return None
    keys = np.where(keys == NO_GROUP, -1 - np.arange(len(keys)), keys)  # such a sample is a group of its own
    return np.asarray(np.unique(keys, return_inverse=True)[1])


def interval_of_accuracy(
    metrics: Mapping[str, Any], samples: float, name: str = "accuracy"
) -> dict[str, float]:
    """Return the ends of the interval of an accuracy, which needs only the number of samples."""
    share = metrics.get(name)
    is_share = isinstance(share, float) and 0 <= share <= 1
    if is_share and samples:
        return _flatten_intervals({name: of_share(metrics[name], samples)})
    return {}


def _flatten_intervals(intervals: Mapping[str, Interval]) -> dict[str, float]:
    """Return the ends of each metric's interval under names such as `loss.ci_low`."""
    return {name + end: float(each[at]) for name, each in intervals.items() for at, end in enumerate(ENDS)}


def _predictions(model: Any, data: Any) -> tuple[Array, Array] | None:
    """Run the model, and return its outputs and the labels with a row for each sample, if possible."""
    if not isinstance(model, Scoring):
        return None
    scores = []
    labels = []
    size = 0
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
    has_row_for_each = count_samples(data) in (None, len(found[1]))  # else time may be the first dimension
    if len(found[1]) > 1 and has_row_for_each:
        return found
    return None


def _candidate_losses(scores: Array, labels: Array) -> Iterator[Array]:
    """Yield the values of each usual loss for each sample."""
    if scores.shape == labels.shape:
        errors = abs(scores - labels)
        huber = np.where(errors < 1, errors**2 / 2, errors - 0.5)
        yield from (each.mean(axis=1) for each in (errors**2, errors, huber))
        if are_distributions(labels):  # one-hot or soft
            yield -(labels * np.log(scores.clip(1e-300))).sum(axis=1)
        right = np.where(labels > 0.5, scores, 1 - scores)
    elif np.isin(labels, np.arange(scores.shape[1])).all():
        right = np.take_along_axis(scores, labels.astype(int), axis=1)
    else:
        return
    for least in (1e-300, np.finfo(float).eps, 1e-15):  # models differ in how they avoid the logarithm of 0
        entropies = -np.log(right.clip(least))
        yield from (entropies.mean(axis=1), entropies.sum(axis=1))


def _candidate_hits(scores: Array, labels: Array) -> Iterator[Array]:
    """Yield for each usual meaning of an accuracy how right the prediction of each sample is, from 0 to 1."""
    true, predicted = _class_indicators(scores, labels)
    yield (true == predicted).all(axis=1).astype(float)
    yield (true == predicted).mean(axis=1)


def _class_indicators(scores: Array, labels: Array) -> tuple[Array, Array]:
    """Return the true and the predicted classes, as a column of booleans for each class."""
    classes = np.arange(scores.shape[1])
    most_likely = scores.argmax(axis=1)[:, None] == classes
    if scores.shape != labels.shape:
        return labels == classes, most_likely
    if are_distributions(labels) and are_distributions(scores):
        return labels.argmax(axis=1)[:, None] == classes, most_likely
    return labels > 0.5, scores > 0.5


def _group_means(values: Array, groups: Array) -> Array:
    """Return an independent number for each group, such that their mean has the error of that of `values`.

    If all groups have the same size, these are their means.
    """
    deviations = np.bincount(groups, values - values.mean())
    return np.asarray(values.mean() + deviations * len(deviations) / len(values))


def _design_effect(values: Array, groups: Array) -> float:
    """Return how many of these values tell as much about their mean as one independent value does."""
    means = _group_means(values, groups)
    if not values.var():  # nothing shows that the samples of a group differ
        return len(values) / len(means)
    return max(1.0, float(means.var(ddof=1) / len(means) / (values.var(ddof=1) / len(values))))


def _grouped_accuracy_interval(accuracy: float, hits: Array, groups: Array) -> Interval:
    """Return Wilson's interval for the effective number of samples (Korn and Graubard, 1998)."""
    wider = student(int(groups.max())) / student(len(hits) - 1)
    return of_share(accuracy, len(hits) / _design_effect(hits, groups) / wider**2)


def _loss_interval(mean: float, losses: Array) -> Interval:
    """Return the confidence interval of a mean loss, corrected for the skew of the single `losses`."""
    count = len(losses)
    deviation = losses.std(ddof=1)
    if deviation:
        skew = (((losses - losses.mean()) / deviation) ** 3).mean()
    else:
        skew = 0.0
    low, high = of_mean(mean, deviation / math.sqrt(count), count - 1, skew / math.sqrt(count))
    return max(low, 0.0), high


def _score_intervals(
    values: Mapping[str, float], scores: Array, labels: Array, groups: Array, ignored: int | None
) -> dict[str, Interval]:
    """Return confidence intervals for scores such as F1 (`values`), from the outputs and the labels."""
    folds = min(_FOLDS, int(groups.max()) + 1)
    errors = _jackknife_errors(list(values), scores, labels, groups, folds, ignored)
    found = {}
    for name, value in values.items():
        error = errors[name]
        if name in SHARES:
            candidates = [_interval_from_class_sizes(name, value, scores, labels, groups)]
            if error > 0:  # as many samples as would give a share this error
                wider = student(folds - 1) / student(len(labels))
                variance = max(value * (1 - value), 1 / len(labels))
                candidates.append(of_share(value, variance / (error * wider) ** 2))
            intervals = [each for each in candidates if each is not None]
            if intervals:
                found[name] = min(low for low, _ in intervals), max(high for _, high in intervals)
        elif error > 0:  # a perfect score does not tell its error
            low, high = of_mean(value, error, folds - 1)
            if name == "r2":
                found[name] = (low, min(high, 1.0))
            else:
                found[name] = (max(low, 0.0), high)
    return found


def _jackknife_errors(
    names: list[str], scores: Array, labels: Array, groups: Array, folds: int, ignored: int | None
) -> dict[str, float]:
    """Return standard errors from the scores without each of several random folds of whole groups."""
    fold = (np.random.default_rng(0).permutation(int(groups.max()) + 1) % folds)[groups]
    if labels.shape[1] == 1:
        labels = labels.ravel()
    model = SimpleNamespace(scores=lambda given: given, ignore_index=ignored)
    rests = [
        Tally(names).count(model, [(scores[fold != each], labels[fold != each])]).scores()
        for each in range(folds)
    ]
    return {
        name: math.sqrt((folds - 1) * np.var([rest.get(name, math.nan) for rest in rests])) for name in names
    }


def _interval_from_class_sizes(
    name: str, value: float, scores: Array, labels: Array, groups: Array
) -> Interval | None:
    """Return the interval that the numbers of samples in the classes allow, or None if a class lacks any.

    A jackknife sees only the mistakes that have occurred. The few samples of a rare class often have none.
    """
    true, predicted = _class_indicators(scores, labels)
    if scores.shape[1] == 2 and (labels.shape[1] == 1 or are_distributions(scores)):
        # only the second class counts
        true = true[:, 1:]
        predicted = predicted[:, 1:]
        scores = scores[:, 1:]
    if name == "auc":
        is_ranked = true.any(axis=0) & ~true.all(axis=0)
        positives = _effective_size(true & is_ranked, scores, groups)
        negatives = _effective_size(~true & is_ranked, scores, groups)
        if positives:
            return of_auc(value, positives, negatives)
        return None
    hits = true == predicted
    if name == "f1":
        # F1 is a function of the share of hits among the samples that are in the class, or predicted in it
        size = _effective_size(true | predicted, hits, groups)
        if not size:
            return None
        low, high = of_share(value / (2 - value), size)
        return 2 * low / (1 + low), 2 * high / (1 + high)
    size = _effective_size(predicted if name == "precision" else true, hits, groups)
    if size:
        return of_share(value, size)
    return None


def _effective_size(members: Array, values: Array, groups: Array) -> float:
    """Return the number of independent samples that gives a share the error of a mean over classes.

    `members` and `values` have a column for each class. The values show how alike a group's members are.
    """
    sizes = []
    for is_member, column in zip(members.T, values.T, strict=True):
        if not is_member.any():
            continue
        _, own_groups, counts = np.unique(groups[is_member], return_inverse=True, return_counts=True)
        if len(counts) < _LEAST_GROUPS:  # assume that the members of a group are copies (Kish, 1965)
            sizes.append(counts.sum() ** 2 / (counts**2).sum())
        else:
            sizes.append(counts.sum() / _design_effect(column[is_member].astype(float), own_groups))
    if not sizes:
        return 0.0
    return float(min(len(sizes) ** 2 / sum(1 / size for size in sizes), len(members)))
