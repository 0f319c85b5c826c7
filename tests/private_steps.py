"""An observer of the steps of DP-SGD, which asks dp-accounting for their cost."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

import dp_accounting
import pytest
from scipy import stats


class PrivateSteps:
    """The secret batches and noise of one client in this process. Its model must have a single parameter."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        from roleml.library.trainers import dp_sgd  # Importing this file must not need torch.

        #: the indices of the records in each step
        self.batches: list[list[int]] = []
        #: the noise of each step, and the standard deviation with which it was drawn
        self.noises: list[Any] = []
        self.deviations: list[float] = []
        records_in = dp_sgd.records_in
        add_noise = dp_sgd.add_noise

        def observe_batches(records: Any, batches: Iterable[list[int]]) -> Any:
            drawn = list(batches)
            self.batches += drawn
            return records_in(records, drawn)

        def observe_noise(values: Any, deviation: float) -> Any:
            noisy = add_noise(values.copy(), deviation)
            self.noises.append(noisy - values)
            self.deviations.append(deviation)
            return noisy

        patch.setattr(dp_sgd, "records_in", observe_batches)
        patch.setattr(dp_sgd, "add_noise", observe_noise)

    def epsilon(self, rate: float, clip: float) -> float:
        """Return the cost of all steps at the default delta, if each has drawn the records at this rate."""
        accountant = dp_accounting.pld.PLDAccountant(value_discretization_interval=1e-3)
        for deviation, count in Counter(self.deviations).items():
            noise = dp_accounting.GaussianDpEvent(deviation / clip)
            accountant.compose(dp_accounting.PoissonSampledDpEvent(rate, noise), count)
        return float(accountant.get_epsilon(1e-5))


def assert_binomial(count: int, trials: int, probability: float) -> None:
    """Check a count of independent events. A right count fails with a probability of at most 1e-12."""
    low, high = stats.binom.interval(1 - 1e-12, trials, probability)
    assert low <= count <= high, f"{count} is not between {low} and {high}"
