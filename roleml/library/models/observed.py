"""The batches of a model's test as others see them, so that further scores need no second pass.

A model may have the method `observed_test(data, observe)`. It works like `test`, and also calls `observe`
with an `ObservedBatch` for each batch, in order. If it cannot do that, as with a user's `evaluate`, it does
not call `observe` at all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy.typing as npt

from roleml.library.models.arrays import as_array


class MetricSums(dict[str, tuple[float, float]]):
    """The weighted sum and the total weight of each metric, by name."""

    def add(self, other: MetricSums) -> None:
        """Add the sums of further samples."""
        for name, (total, weight) in other.items():
            own_total, own_weight = self.get(name, (0, 0))
            self[name] = own_total + total, own_weight + weight

    def means(self) -> dict[str, float]:
        """Return the mean of each metric that has any weight."""
        return {name: total / weight for name, (total, weight) in self.items() if weight}


class ObservedBatch:
    """One batch of a test. It is valid only during the call that gets it."""

    def __init__(
        self,
        labels: Any,
        compute_scores: Callable[[], Any],
        sums_of_rows: Callable[[list[int]], MetricSums] | None = None,
    ) -> None:
        """
        Args:
            compute_scores: returns what the model's method `scores` would return for the batch.
            sums_of_rows: returns the model's own metrics for some of the batch's samples.
        """
        self.labels = labels
        self.sums_of_rows = sums_of_rows
        self._compute_scores = compute_scores
        self._scores: npt.NDArray[Any] | None = None

    def scores(self) -> npt.NDArray[Any]:
        """Return the probabilities or the predicted numbers, which are computed at most once."""
        if self._scores is None:
            self._scores = as_array(self._compute_scores()).astype(float, copy=False)
        return self._scores


Observe = Callable[[ObservedBatch], object]


def is_read_on_demand(data: Any) -> bool:
    """Return True if each pass over these batches reads their items again, as from files."""
    return getattr(data, "reads_on_demand", False) is True
