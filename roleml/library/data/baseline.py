"""The scores of a baseline that always predicts the same value, and the rare classes that it misses."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.data import Data
from roleml.library.data.series.baselines import area_under_curve, error_scores
from roleml.library.data.series_data import SeriesData
from roleml.library.models.arrays import is_image_shape, one_hot_axis_of

#: A class is rare below this share of an average class: with two classes, below 20% of the samples.
_RARE_FRACTION = 0.4


class Baseline(NamedTuple):
    """A constant prediction, described in words, and its scores, such as `{"accuracy": 0.62}`."""

    answer: str
    scores: dict[str, float]


def baseline_of(data: Data, part: str, model: Any = None) -> Baseline | None:
    """Score a baseline that always predicts the most common training label, the mean, or the last value.

    `part` names the split to score, such as "test". Return None if that split or the training split is
    empty, or if the task is not classification, multilabel or regression. The run's `model` tells whether
    a vector of labels stands for one class.
    """
    schema = data.schema
    if isinstance(data, SeriesData) and schema.target_shape:
        return _baseline_of_series(data, part) if data.size(part) else None
    y = data.targets.y
    train = y[data.indices("train")]
    tested = y[data.indices(part)]
    if not len(train) or not len(tested):
        return None
    if schema.task == "classification":
        train_counts = _count_per_class(data, "train")
        counts = _count_per_class(data, part)
        if not train_counts.any() or not counts.any():
            return None
        accuracy = float(counts[train_counts.argmax()] / max(counts.sum(), 1))
        return Baseline(
            f"the most common class, {schema.classes[train_counts.argmax()]!r}", {"accuracy": accuracy}
        )
    scores = {}
    axis = _one_hot_axis(data, model)
    if data.targets.counts is not None:
        return _baseline_of_images(data, part, axis)
    if axis is not None:
        most_common = np.moveaxis(train, axis, 0).reshape(train.shape[axis], -1).mean(axis=1).argmax()
        scores["accuracy"] = float(np.mean(tested.argmax(axis=axis) == most_common))
        if schema.task == "multilabel":
            name = schema.classes[most_common] if train.ndim == 2 else str(most_common)
            return Baseline(f"the most common class, {name!r}", scores)
    if schema.task == "multilabel":
        accuracy = float(np.mean((tested > 0.5) == (train.mean(axis=0) > 0.5)))
        return Baseline("the most common value of each label", {"accuracy": accuracy})
    if schema.task != "regression":
        return None
    errors = (tested - train.mean(axis=0, dtype=float)).reshape(len(tested), -1)
    if is_image_shape(data.targets.shape):  # all pixels are one column, as in the scores of the model
        errors = errors.reshape(-1, 1)
    scores |= {"mae": np.abs(errors).mean(), "rmse": np.sqrt(np.square(errors).mean(axis=0)).mean()}
    return Baseline("the mean of the training set", {name: float(score) for name, score in scores.items()})


def _baseline_of_series(data: SeriesData, part: str) -> Baseline | None:
    """Score a forecast that repeats the last value, or a reconstruction that is the client's mean."""
    indices = data.indices(part)
    in_blocks = blocks(indices, 128)
    if data.forecasts is not None:
        return Baseline("the last value", error_scores(map(data.forecasts.last_value_errors, in_blocks)))
    if data.options.normalize is False or any(column.kind != "number" for column in data.schema.inputs):
        return None  # only standardised numbers have the mean 0
    inputs = map(data.silenced().share(part).take_inputs, in_blocks)
    mean = "the client's mean" if data.calibrated_series is None else "the mean of each series"
    if data.marks is None:
        return Baseline(mean, error_scores(x.reshape(-1, 1) for x in inputs))
    scores = np.concatenate([np.square(x).reshape(len(x), -1).mean(axis=1) for x in inputs])
    auc = area_under_curve(scores, data.marks[indices])
    return None if auc is None else Baseline(mean, {"auc": auc})


def _baseline_of_images(data: Data, part: str, one_hot_axis: int | None) -> Baseline | None:
    """Score the mean image, or the same label for all pixels, from the counts of the targets."""
    counts = data.targets.counts
    assert counts is not None
    if len(counts.shapes) > 1 or data.schema.task not in ("regression", "multilabel"):
        return None
    if data.schema.task == "regression":
        error = counts.error_of_mean_image(data.indices("train"), data.indices(part))
        return Baseline("the mean of the training set (an estimate)", {"rmse": error})
    trained, tested = (counts.channel_means(data.indices(name)).mean(axis=0) for name in ("train", part))
    if one_hot_axis is None:
        accuracy = float(np.where(trained > 0.5, tested, 1 - tested).mean())
        return Baseline("the most common value of each label", {"accuracy": accuracy})
    if one_hot_axis != 1 or len(trained) == 1:  # the classes are not the channels that were counted
        return None
    most_common = trained.argmax()
    return Baseline(f"the most common class, '{most_common}'", {"accuracy": float(tested[most_common])})


def _one_hot_axis(data: Data, model: Any) -> int | None:
    """Return the axis along which a model takes the training labels for one class, or else None."""
    if not data.targets.shape:
        return None
    if hasattr(model, "one_hot_axis"):
        return one_hot_axis_of(model, None)
    if not hasattr(model, "scores") or not data.targets.are_distributions(data.indices("train")):
        return None
    return one_hot_axis_of(model, model.scores(data.sample(data.options.batch_size)[0]))


def rare_classes(data: Data) -> dict[str, float]:
    """Return the fraction of the training samples in each rare class, by class name, the rarest first.

    A class is rare if it has less than 40% of the samples of an average class.
    """
    if data.schema.task != "classification":
        return {}
    counts = _count_per_class(data, "train")
    return {data.schema.classes[label]: share for label, share in rare_shares(counts).items()}


def absent_classes(data: Data, part: str) -> tuple[str, ...]:
    """Return the classes that have samples for training, and none in a split such as "test".

    With the option `latest`, a class may have had its samples in an earlier run, so all classes count.
    """
    if data.schema.task != "classification" or not data.size(part):
        return ()
    trained, tested = (_count_per_class(data, name) for name in ("train", part))
    if not tested.any():
        return ()
    is_known = (trained > 0) | bool(data.options.latest)
    return tuple(data.schema.classes[label] for label in np.flatnonzero(is_known & (tested == 0)))


def rare_shares(counts: Array) -> dict[int, float]:
    """Return the share of each rare class by its number, the rarest first, given each class's `counts`."""
    shares = counts / max(counts.sum(), 1)
    average_share = 1 / max(int(np.count_nonzero(counts)), 1)
    order = np.argsort(shares, kind="stable").tolist()
    return {
        label: float(shares[label]) for label in order if 0 < shares[label] < _RARE_FRACTION * average_share
    }


def _count_per_class(data: Data, part: str) -> Array:
    """Count how often each class occurs in a split. Ignored labels do not count."""
    return data.targets.class_counts(data.indices(part), len(data.schema.classes))
