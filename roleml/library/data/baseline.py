"""The scores of a baseline that always predicts the same value, and the rare classes that it misses."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from roleml.library.data.data import Data
from roleml.library.data.sources import Array

#: A class is rare below this share of an average class: with two classes, below 20% of the samples.
_RARE_FRACTION = 0.4


class Baseline(NamedTuple):
    """A constant prediction, described in words, and its scores, such as `{"accuracy": 0.62}`."""

    answer: str
    scores: dict[str, float]


def baseline_of(data: Data, part: str) -> Baseline | None:
    """Score a baseline that always predicts the most common training label, or the training mean.

    `part` names the split to score, such as "test". Return None if that split or the training split is
    empty, or if the task is not classification, multilabel or regression.
    """
    schema = data.schema
    y = data.targets.y
    train = y[data.indices("train")]
    tested = y[data.indices(part)]
    if not len(train) or not len(tested):
        return None
    if schema.task == "classification":
        train_counts = _count_per_class(data, train)
        counts = _count_per_class(data, tested)
        accuracy = float(counts[train_counts.argmax()] / max(counts.sum(), 1))
        return Baseline(
            f"the most common class, {schema.classes[train_counts.argmax()]!r}", {"accuracy": accuracy}
        )
    if schema.task == "multilabel":
        accuracy = float(np.mean((tested > 0.5) == (train.mean(axis=0) > 0.5)))
        return Baseline("the most common value of each label", {"accuracy": accuracy})
    if schema.task != "regression":
        return None
    errors = (tested - train.mean(axis=0, dtype=float)).reshape(len(tested), -1)
    scores = {"mae": np.abs(errors).mean(), "rmse": np.sqrt(np.square(errors).mean(axis=0)).mean()}
    return Baseline("the mean of the training part", {name: float(score) for name, score in scores.items()})


def rare_classes(data: Data) -> dict[str, float]:
    """Return the fraction of the training samples in each rare class, by class name, the rarest first.

    A class is rare if it has less than 40% of the samples of an average class.
    """
    if data.schema.task != "classification":
        return {}
    counts = _count_per_class(data, data.targets.y[data.indices("train")])
    return {data.schema.classes[label]: share for label, share in rare_shares(counts).items()}


def rare_shares(counts: Array) -> dict[int, float]:
    """Return the share of each rare class by its number, the rarest first, given each class's `counts`."""
    shares = counts / max(counts.sum(), 1)
    average_share = 1 / max(int(np.count_nonzero(counts)), 1)
    order = np.argsort(shares, kind="stable").tolist()
    return {
        label: float(shares[label]) for label in order if 0 < shares[label] < _RARE_FRACTION * average_share
    }


def _count_per_class(data: Data, y: Array) -> Array:
    """Count how often each class of `data` occurs in the labels `y`. Ignored labels do not count."""
    size = len(data.schema.classes)
    return np.bincount(y[(y >= 0) & (y < size) & (y != data.targets.ignored)].astype(int), minlength=size)
