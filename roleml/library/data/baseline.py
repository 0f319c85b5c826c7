"""The scores of the trivial model, which always gives one answer, and the rare classes that it misses."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from roleml.library.data.data import Data
from roleml.library.data.sources import Array

__all__ = ["Baseline", "baseline_of", "rare_classes"]

#: A class is rare below this share of an average class: with two classes, below 20% of the samples.
_RARE = 0.4


class Baseline(NamedTuple):
    """The answer that fits the training part best, in words, and its scores on another part."""

    answer: str
    scores: dict[str, float]


def baseline_of(data: Data, part: str) -> Baseline | None:
    """Return the trivial model's scores on a part, or None if the task has no such model."""
    schema = data.schema
    y = data.targets.y
    train = y[data.indices("train")]
    tested = y[data.indices(part)]
    if not len(train) or not len(tested):
        return None
    if schema.task == "classification":
        known = _counts(data, train)
        counts = _counts(data, tested)
        accuracy = float(counts[known.argmax()] / max(counts.sum(), 1))
        return Baseline(f"the most common class, {schema.classes[known.argmax()]!r}", {"accuracy": accuracy})
    if schema.task == "multilabel":
        accuracy = float(np.mean((tested > 0.5) == (train.mean(axis=0) > 0.5)))
        return Baseline("the most common value of each label", {"accuracy": accuracy})
    if schema.task != "regression":
        return None
    errors = (tested - train.mean(axis=0, dtype=float)).reshape(len(tested), -1)
    scores = {"mae": np.abs(errors).mean(), "rmse": np.sqrt(np.square(errors).mean(axis=0)).mean()}
    return Baseline("the mean of the training part", {name: float(each) for name, each in scores.items()})


def rare_classes(data: Data) -> dict[str, float]:
    """Return the rare classes with their share of the training samples, the rarest first."""
    if data.schema.task != "classification":
        return {}
    counts = _counts(data, data.targets.y[data.indices("train")])
    shares = counts / max(counts.sum(), 1)
    usual = 1 / max(int(np.count_nonzero(counts)), 1)
    order = np.argsort(shares, kind="stable")
    return {data.schema.classes[at]: float(shares[at]) for at in order if 0 < shares[at] < _RARE * usual}


def _counts(data: Data, y: Array) -> Array:
    size = len(data.schema.classes)
    return np.bincount(y[(y >= 0) & (y < size) & (y != data.targets.ignored)].astype(int), minlength=size)
