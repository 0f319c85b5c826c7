"""One pass over some batches, which gives a model's own metrics, further scores, and their intervals."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Any

from roleml.library.declarations import declared
from roleml.library.models.observed import Observe, ObservedBatch, is_read_on_demand
from roleml.library.models.turns import on_device
from roleml.library.scoring.predictions import PredictionCollector, Predictions, predictions_of
from roleml.library.scoring.series import SeriesScores
from roleml.library.scoring.tally import Tally, require_scores


class ScoredTest:
    """A test of a model that also counts `scores`, and with `for_intervals` keeps its predictions.

    A model that cannot show its batches needs one more pass for all that: see `library.models.observed`.
    The `observers` see the batches of whichever pass counts the scores.
    """

    def __init__(
        self,
        model: Any,
        scores: Collection[str] = (),
        *,
        for_intervals: bool = False,
        observers: Sequence[Observe] = (),
    ) -> None:
        self.tally = Tally(scores)
        self.model = model
        self._has_scores = bool(scores)
        self._collector = PredictionCollector(model, scores)
        self._scores = scores
        self._observers = list(observers)
        self._has_observed = False
        self._for_intervals = for_intervals
        self._series: SeriesScores | None = None
        if scores:
            require_scores(model)

    def run(self, data: Any) -> dict[str, Any]:
        """Test the model on batches, and return its own metrics. Call this once."""
        self._add_own_observers(data)
        observed_test = declared(self.model, "observed_test") if self._observers else None
        with on_device(self.model):
            metrics: dict[str, Any] = (
                self.model.test(data) if observed_test is None else observed_test(data, self._observe)
            )
            if self._has_scores and not self._has_observed:
                for x, y in data:
                    self._observe(ObservedBatch(y, partial(self.model.scores, x)))
        return metrics

    def _add_own_observers(self, data: Any) -> None:
        """Add the observers that count the scores, and that keep the predictions."""
        if self._has_scores or self._for_intervals:
            self._series = SeriesScores.of(data, self.tally, self._scores, for_intervals=self._for_intervals)
        if self._series is not None:
            self._observers.insert(0, self._series.add)
            return
        if self._has_scores:
            self._observers.insert(0, self._count)
        if self._for_intervals:
            self._observers.append(self._collector.add)

    def predictions(self, data: Any) -> Predictions | None:
        """Return the predictions for the `data` of `run`, or None if they have no row for each sample."""
        if self._series is not None:
            return self._series.predictions()
        if self._has_observed:
            return self._collector.result(data)
        if isinstance(data, Iterator):  # the test has used it up
            return None
        # a user's `evaluate` may work in windows, because a whole scan is too large for the model
        return predictions_of(self.model, data, self._scores, of_images=not is_read_on_demand(data))

    def _observe(self, batch: ObservedBatch) -> None:
        self._has_observed = True
        for observe in self._observers:
            observe(batch)

    def _count(self, batch: ObservedBatch) -> None:
        if len(batch.labels):
            self.tally.count_batch(self.model, batch.scores(), batch.labels)
