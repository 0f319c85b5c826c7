"""The scores of a forecast or a reconstruction.

All steps of a window count as one column. Sums for single steps would reveal readings, since those of two
neighbouring steps differ only in the first and the last row of a series.
"""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import numpy as np

from roleml.library.data.batching.batches import Batches
from roleml.library.data.series.reconstruction import UNMARKED, anomaly_scores
from roleml.library.data.series_data import SeriesShare
from roleml.library.models.arrays import as_array
from roleml.library.models.observed import ObservedBatch
from roleml.library.scoring.predictions import MISFITS, Predictions, RowPredictions, WindowPredictions
from roleml.library.scoring.tally import Array, Tally

#: stands for a model whose outputs are the probabilities of two classes
_CLASSIFIER = SimpleNamespace(one_hot_axis=None)


class SeriesScores:
    """An observer of one pass over some batches, which counts them in a tally. Create it with `of`."""

    def __init__(
        self, batches: Batches, tally: Tally, scores: Collection[str], *, for_intervals: bool
    ) -> None:
        assert isinstance(batches.dataset, SeriesShare)
        self._share = batches.dataset
        self._tally = tally
        self._scores = scores
        self._keeps_samples = for_intervals
        self._is_test = batches.is_for_test
        #: The counts of a validation would tell a client's threshold, so only a test has the AUC.
        self._marks = self._share.marks() if self._is_test and "auc" in scores else None
        self._seen = 0
        self._kept: list[Array] = []

    @staticmethod
    def of(data: Any, tally: Tally, scores: Collection[str], *, for_intervals: bool) -> SeriesScores | None:
        """Return the observer for the batches of a forecast or a reconstruction, and None for other data."""
        if isinstance(data, Batches) and isinstance(data.dataset, SeriesShare):
            return SeriesScores(data, tally, scores, for_intervals=for_intervals)
        return None

    def add(self, batch: ObservedBatch) -> None:
        """Count the next batch. Raise ValueError if scores are requested, and the outputs do not fit."""
        y = as_array(batch.labels)
        positions = slice(self._seen, self._seen + len(y))
        self._seen += len(y)
        if not len(y):
            return
        if "auc" in self._scores:
            self._add_ranks(batch, y, positions)
        elif self._scores:
            self._add_errors(batch, y, positions)
        elif self._keeps_samples:
            try:
                self._add_errors(batch, y, positions)
            except MISFITS:  # the loss of such a model has no interval
                self._keeps_samples = False

    def _add_errors(self, batch: ObservedBatch, y: Array, positions: slice) -> None:
        outputs = batch.scores()
        if outputs.size != y.size:
            raise ValueError(f"the model's outputs have the shape {outputs.shape}, and the targets {y.shape}")
        columns = len(self._share.schema.target) or 1
        y = y.reshape(len(y), -1, columns).astype(float)
        outputs = outputs.reshape(y.shape)
        if self._scores:
            self._tally.count_batch(None, outputs.reshape(-1, columns), y.reshape(-1, columns))
        forecasts = self._share.forecasts
        if self._scores and self._is_test and forecasts is not None:
            errors = forecasts.last_value_errors(self._share.indices[positions])
            self._tally.count_baseline(errors.reshape(-1, columns))
        if self._keeps_samples:
            self._kept.append(WindowPredictions.sums_of(outputs, y))

    def _add_ranks(self, batch: ObservedBatch, x: Array, positions: slice) -> None:
        """Count the anomaly scores as the odds of a classifier, which keeps their order."""
        if self._marks is None:
            return
        marks = self._marks[positions]
        is_marked = marks != UNMARKED
        normal = 1 / (1 + anomaly_scores(batch.scores(), x)[is_marked])
        chances = np.column_stack([normal, 1 - normal])
        if len(chances):
            self._tally.count_batch(_CLASSIFIER, chances, marks[is_marked].astype(int))
        if self._keeps_samples:
            self._kept.append(chances)

    def predictions(self) -> Predictions | None:
        """Return the facts for confidence intervals, if each sample has them."""
        if not self._keeps_samples or sum(map(len, self._kept)) != len(self._share) or len(self._share) < 2:
            return None
        kept = np.concatenate(self._kept)
        if self._marks is None:
            return WindowPredictions(kept)
        return RowPredictions(kept, self._marks[:, None].astype(float))
