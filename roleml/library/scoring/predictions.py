"""The facts about each tested sample from which confidence intervals follow.

A sample with a few labels keeps its outputs. An image or a mask keeps only its sums.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property, partial
from types import SimpleNamespace
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.generic.counting import count_samples
from roleml.library.models.arrays import are_distributions, as_array, is_image_shape, one_hot_axis_of
from roleml.library.models.bases import Scoring
from roleml.library.models.observed import ObservedBatch
from roleml.library.models.turns import on_device
from roleml.library.scoring.tally import PIXEL_ROWS, Array, Tally, as_table_rows

logger = logging.getLogger("roleml.rounds")

#: the limit for the predicted numbers that are kept in memory
_MOST_NUMBERS = 20_000_000
#: the number of folds for the interval of `r2` of images, each of which keeps sums by pixel
_PIXEL_FOLDS = 8
#: the errors of batches or outputs that are not plain arrays with a row for each sample
MISFITS = (TypeError, ValueError, LookupError, AttributeError, RuntimeError)
_NO_INTERVAL = "the loss has no confidence interval, as the batches are not plain (x, y): %s"


class RowPredictions(NamedTuple):
    """A model's outputs and the labels, with a row for each sample."""

    scores: Array
    labels: Array
    #: True if a row of several labels stands for one class
    is_one_hot: bool = False
    #: the label that the model's loss ignores
    ignored: int | None = None

    @property
    def samples(self) -> int:
        return len(self.labels)

    def tally(self, names: Collection[str], rows: Array | slice) -> dict[str, Any]:
        """Return the named scores of a `Tally` for some of the samples."""
        axis = 1 if self.is_one_hot else None
        model = SimpleNamespace(ignore_index=self.ignored, one_hot_axis=axis)
        labels = self.labels.ravel() if self.labels.shape[1] == 1 else self.labels
        return Tally(names).count_batch(model, self.scores[rows], labels[rows]).scores()

    def mean_errors(self) -> tuple[Array, Array]:
        """Return each sample's term of the `mae`, and of the square of the `rmse`."""
        errors = abs(self.scores - self.labels)
        roots = np.sqrt((errors**2).mean(axis=0))  # the score `rmse` is their mean
        return errors.mean(axis=1), roots.mean() * (errors**2 / np.where(roots, roots, 1)).mean(axis=1)

    def candidate_losses(self) -> Iterator[Array]:
        """Yield the values of each usual loss for each sample."""
        scores = self.scores
        labels = self.labels
        if scores.shape == labels.shape:
            errors = abs(scores - labels)
            yield (errors**2).mean(axis=1)
            yield errors.mean(axis=1)
            yield np.where(errors < 1, errors**2 / 2, errors - 0.5).mean(axis=1)  # Huber's
            if are_distributions(labels):  # one-hot or soft
                yield -(labels * np.log(scores.clip(1e-300))).sum(axis=1)
            else:
                yield np.full(len(labels), math.nan)
            right = np.where(labels > 0.5, scores, 1 - scores)
        elif np.isin(labels, np.arange(scores.shape[1])).all():
            right = np.take_along_axis(scores, labels.astype(int), axis=1)
        else:
            return
        for least in (1e-300, np.finfo(float).eps, 1e-15):  # models avoid the logarithm of 0 in these ways
            entropies = -np.log(right.clip(least))
            yield from (entropies.mean(axis=1), entropies.sum(axis=1))

    def candidate_hits(self) -> Iterator[Array]:
        """Yield for each usual meaning of an accuracy how right each sample's prediction is, from 0 to 1."""
        true, predicted = self.class_indicators()
        yield (true == predicted).all(axis=1).astype(float)
        yield (true == predicted).mean(axis=1)

    def class_indicators(self) -> tuple[Array, Array]:
        """Return the true and the predicted classes, as a column of booleans for each class."""
        classes = np.arange(self.scores.shape[1])
        most_likely = self.scores.argmax(axis=1)[:, None] == classes
        if self.scores.shape != self.labels.shape:
            return self.labels == classes, most_likely
        if self.is_one_hot:
            return self.labels.argmax(axis=1)[:, None] == classes, most_likely
        return self.labels > 0.5, self.scores > 0.5


class ImagePredictions:
    """A few sums for each sample whose target has a value for each output, as that of a denoiser does.

    Its methods give what those of `RowPredictions` give, except for the AUC, whose counts are too many.
    For `r2` of images of one shape, see `r2_without_each_fold`.
    """

    def __init__(self, model: Any, scores: Collection[str]) -> None:
        self._model = model
        self._names = [name for name in scores if name != "auc"]
        self._losses: list[Array] = []
        self._hits: list[Array] = []
        self._tallies: list[dict[str, Array]] = []
        self.shapes: set[tuple[int, ...]] = set()
        self._folds = [Tally(["r2"]) for _ in range(_PIXEL_FOLDS)] if "r2" in scores else []

    @cached_property
    def _random(self) -> np.random.Generator:
        return np.random.default_rng(0)

    @property
    def samples(self) -> int:
        return len(self._losses)

    def add(self, scores: Array, labels: Array) -> None:
        """Keep the sums of each sample of a batch."""
        self.shapes.add(labels.shape[1:])
        if len(self.shapes) > 1 or _PIXEL_FOLDS * PIXEL_ROWS * labels[0].size > _MOST_NUMBERS:
            self._folds = []
        for outputs, target in zip(scores, labels, strict=True):
            if self._folds:
                self._next_fold().count_batch(self._model, outputs[None], target[None])
            row = RowPredictions(outputs.reshape(1, -1), target.reshape(1, -1).astype(float))
            with np.errstate(all="ignore"):
                self._losses.append(np.concatenate(list(row.candidate_losses())))
            self._hits.append(np.concatenate(list(row.candidate_hits())))
            tally = Tally(self._names, by_pixel=False)
            if self._names:
                tally.count_batch(self._model, outputs[None], target[None])
            self._tallies.append(tally.to_message())

    def _next_fold(self) -> Tally:
        """Return a random fold for the next sample, so that all folds grow evenly."""
        position = self.samples % _PIXEL_FOLDS
        if not position:
            self._folds = [self._folds[index] for index in self._random.permutation(_PIXEL_FOLDS)]
        return self._folds[position]

    def r2_without_each_fold(self) -> list[float]:
        """Return the values of `r2` for a jackknife, or none if the images are too large."""
        folds = self._folds[: self.samples]
        values = []
        for left_out in folds:
            rest = Tally(["r2"])
            for fold in folds:
                if fold is not left_out:
                    rest.add_own(fold.to_message(with_pixels=True))
            values.append(rest.scores()["r2"])
        return values

    def tally(self, names: Collection[str], rows: Array | slice) -> dict[str, Any]:
        total = Tally(names)
        for position in np.arange(self.samples)[rows]:
            total.add_own(self._tallies[position])
        return total.scores()

    def mean_errors(self) -> tuple[Array, Array]:
        squared, absolute, *_ = self.candidate_losses()
        return absolute, squared

    def candidate_losses(self) -> Iterator[Array]:
        return iter(np.stack(self._losses, axis=1))

    def candidate_hits(self) -> Iterator[Array]:
        return iter(np.stack(self._hits, axis=1))


class WindowPredictions(NamedTuple):
    """A few sums for each forecast or reconstructed sample. Its methods are those of `RowPredictions`."""

    #: the result of `sums_of` for all samples
    sums: Array

    @staticmethod
    def sums_of(outputs: Array, y: Array) -> Array:
        """Add up the steps in arrays `(samples, steps, targets)`. Each sample gets a table like a tally's."""
        errors = outputs - y
        return np.stack([each.sum(axis=1) for each in (np.ones_like(y), abs(errors), errors**2, y, y**2)], 1)

    @property
    def samples(self) -> int:
        return len(self.sums)

    def tally(self, names: Collection[str], rows: Array | slice) -> dict[str, Any]:
        total = Tally(names)
        total.add_own({"sums": as_table_rows(self.sums[rows].sum(axis=0))})
        return total.scores()

    def mean_errors(self) -> tuple[Array, Array]:
        squared = self.sums[:, 2] / self.sums[:, 0]
        roots = np.sqrt(squared.mean(axis=0))  # the score `rmse` is their mean
        absolute = self.sums[:, 1] / self.sums[:, 0]
        return absolute.mean(axis=1), roots.mean() * (squared / np.where(roots, roots, 1)).mean(axis=1)

    def candidate_losses(self) -> Iterator[Array]:
        return ((self.sums[:, kind] / self.sums[:, 0]).mean(axis=1) for kind in (2, 1))

    def candidate_hits(self) -> Iterator[Array]:
        return iter(())


Predictions = RowPredictions | ImagePredictions | WindowPredictions


class PredictionCollector:
    """An observer of a test that collects its `Predictions`, or gives up if the batches do not fit."""

    def __init__(self, model: Any, scores: Collection[str]) -> None:
        self.has_given_up = False
        self._model = model
        self._scores: list[Array] = []
        self._labels: list[Array] = []
        self._size = 0
        self._images = ImagePredictions(model, scores)

    def add(self, batch: ObservedBatch) -> None:
        """Keep the predictions for the next batch."""
        try:
            if not self.has_given_up and len(batch.labels):
                self.has_given_up = not self._keep(batch.scores(), as_array(batch.labels))
        except MISFITS as error:
            logger.info(_NO_INTERVAL, error)
            self.has_given_up = True

    def _keep(self, scores: Array, labels: Array) -> bool:
        """Keep a batch's predictions, or return False if they are of no use."""
        if labels.size not in (len(labels), scores.size):
            return False
        if is_image_shape(labels.shape[1:]):
            self._images.add(scores, labels)
            return not self._scores
        self._scores.append(scores.reshape(len(labels), -1).copy())
        self._labels.append(labels.reshape(len(labels), -1).astype(float))
        self._size += scores.size
        has_same_width = all(kept[0].shape[1] == kept[-1].shape[1] for kept in (self._scores, self._labels))
        return has_same_width and self._size <= _MOST_NUMBERS and not self._images.samples

    def result(self, data: Any) -> Predictions | None:
        """Return the predictions, if they have a row for each of at least two samples of `data`."""
        samples = self._images.samples + sum(map(len, self._labels))
        if self.has_given_up or samples < 2:
            return None
        if count_samples(data) not in (None, samples):  # time may be the first dimension
            return None
        if self._images.samples:
            return self._images
        scores = np.concatenate(self._scores)
        labels = np.concatenate(self._labels)
        is_one_hot = one_hot_axis_of(self._model, scores) is not None and are_distributions(labels)
        return RowPredictions(scores, labels, is_one_hot, getattr(self._model, "ignore_index", None))


def predictions_of(
    model: Any, data: Any, scores: Collection[str] = (), *, of_images: bool = True
) -> Predictions | None:
    """Run the model in a pass of its own, and return its predictions if they have a row for each sample.

    Without `of_images`, targets that are images give None, and the model does not run.
    """
    if not isinstance(model, Scoring):
        return None
    collector = PredictionCollector(model, scores)
    try:
        with on_device(model):
            for x, y in data:
                if not of_images and is_image_shape(as_array(y).shape[1:]):
                    return None
                collector.add(ObservedBatch(y, partial(model.scores, x)))
                if collector.has_given_up:
                    return None
    except MISFITS as error:
        logger.info(_NO_INTERVAL, error)
        return None
    return collector.result(data)


def values_by_sample(
    predictions: Predictions, metrics: Mapping[str, float], tolerance: float
) -> dict[str, Array]:
    """Return each sample's value of those metrics that are the mean of a usual loss or accuracy.

    The mean may differ from the metric by the share `tolerance`.
    """
    by_sample = {}
    with np.errstate(all="ignore"):
        for losses in predictions.candidate_losses():
            for name in metrics.keys() - {"accuracy"}:
                if math.isclose(metrics[name], losses.mean(), rel_tol=tolerance):
                    by_sample[name] = losses
        for hits in predictions.candidate_hits() if "accuracy" in metrics else ():
            if math.isclose(metrics["accuracy"], hits.mean(), rel_tol=tolerance):
                by_sample["accuracy"] = hits
    return by_sample
