"""A trained model that takes raw samples, and answers with the names of classes."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.preparation import Preparation
from roleml.library.data.schema import Schema
from roleml.library.data.sources import Array, key_of, some
from roleml.library.data.tables.formats import as_cell, grid_of
from roleml.library.models.arrays import as_array, as_labels
from roleml.library.trees.forest import Forest
from roleml.shared.suggestions import did_you_mean

__all__ = ["Predictor"]

#: the limits for a block of samples that is prepared at once
_BLOCK_BATCHES, _BLOCK_NUMBERS = 64, 2_000_000


class Predictor:
    """The model of a run, with the preparation of its data. Trees prepare their rows themselves.

    A `partial` model, as that of FedBN, does not predict: only the clients have trained some of its layers.
    """

    def __init__(self, model: Any, preparation: Preparation | None, *, partial: bool = False) -> None:
        self._model, self.preparation, self._partial = model, preparation, partial

    @cached_property
    def model(self) -> Any:
        """The best model, of the kind that was given. Of scripts, it is a dict of arrays.

        A torch module that has learnt standardised numbers is the `module` of one that predicts real ones.
        """
        return self._model.unwrapped() if hasattr(self._model, "unwrapped") else self._model

    @property
    def classes(self) -> list[Any]:
        """The classes, in the order of `predict_proba`. A regression has none."""
        if isinstance(self._model, Forest):
            return list(as_labels(self._model.classes).tolist())
        return list(as_labels(self.preparation.schema.classes).tolist()) if self.preparation else []

    def predict(self, samples: Any) -> list[Any]:
        """Return the classes, or the numbers, for new rows, image files, arrays or texts."""
        return [each for scores in self.score_blocks(samples) for each in self.decide(scores)]

    def predict_proba(self, samples: Any) -> Array:
        """Return an array with a row for each sample, and the probability of each of the `classes`.

        Raises:
            TypeError: the model predicts numbers or texts.
        """
        if not self.classes:
            raise TypeError("this run has no classes; use 'predict'")
        return self.scores(samples)

    def scores(self, samples: Any) -> Array:
        """Return the probabilities of the classes, or the predicted numbers."""
        return np.concatenate(list(self.score_blocks(samples)))

    def score_blocks(self, samples: Any) -> Iterator[Array]:
        """Yield the result of `scores` in blocks, so that the memory does not grow with the samples."""
        if isinstance(self._model, Forest):
            if isinstance(samples, list) and samples and isinstance(samples[0], list):
                samples = np.array(samples, object)
            yield (self._model.predict_proba if self.classes else self._model.predict)(samples)
            return
        if self._partial:
            raise ValueError(
                "the clients have kept a part of this model, so the server's copy of that part is untrained; "
                "for a model that predicts, train with another algorithm, such as fedavg"
            )
        preparation = self.preparation
        if preparation is None or preparation.schema.task == "text" or not hasattr(self._model, "scores"):
            raise TypeError("this run predicts neither classes nor numbers; use its 'model'")
        step, schema, done = preparation.options.batch_size, preparation.schema, 0
        batches = min(_BLOCK_BATCHES, _BLOCK_NUMBERS // (step * math.prod(schema.shape)))
        for x in preparation.blocks(samples, step * max(1, batches)):
            yield self._block(x, schema, step, done)
            done += len(x)

    def _block(self, x: Array, schema: Schema, step: int, before: int) -> Array:
        if not len(x):
            return np.empty((0, schema.outputs))
        scores = np.concatenate(
            [as_array(self._model.scores(x[start : start + step])) for start in range(0, len(x), step)]
        )
        for at in np.flatnonzero(np.isnan(scores).reshape(len(x), -1).any(axis=1)):  # else the first class
            raise ValueError(
                f"the model's output for sample {before + at} is NaN; check its values and their unit"
            )
        if schema.task == "classification" and scores.size == len(x) and len(schema.classes) == 2:
            return np.column_stack([1 - scores.ravel(), scores.ravel()])  # one output, for the second class
        return scores.reshape(len(x), -1) if schema.task == "multilabel" else scores

    def cells(self, file: str | os.PathLike[str], column: str) -> list[str]:
        """Return a column of a table as it is written, with a cell for each row that gets a prediction.

        Raises:
            ValueError: the table lacks the column.
        """
        options = self.preparation.options if self.preparation else ReadOptions(**self._model.reading)
        grid = grid_of(Path(file), options)
        places = {key_of(name): at for at, name in enumerate(grid.names)}
        if key_of(column) not in places:
            hint = did_you_mean(column, grid.names) or f"; it has {some(grid.names)}"
            raise ValueError(f"{grid.name} has no column {column!r}{hint}")
        at = grid.names.index(column) if column in grid.names else places[key_of(column)]
        return [as_cell(cell) for _, columns in grid.chunks() for cell in columns[at]]

    def decide(self, scores: Array) -> list[Any]:
        """Return the predictions for the result of `scores`."""
        labels = np.array(self.classes)
        if not len(labels):
            return [(row.item() if row.size == 1 else row.tolist()) for row in scores]
        if self.preparation is not None and self.preparation.schema.task == "multilabel":
            return [labels[row > 0.5].tolist() for row in scores]
        return list(labels[scores.argmax(axis=1)].tolist())
