"""The intervals from the clients' sums cover the scores of the population."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from roleml.library.analytics.terms import add_terms
from roleml.library.scoring.sums import client_terms, scores_from_terms

REPEATS = 60


class Identity:
    """A model whose inputs are its predictions."""

    def scores(self, x: Any) -> Any:
        return x

    def test(self, batches: Any) -> dict[str, float]:
        ((x, y),) = batches
        return {"loss": np.mean((x - y) ** 2), "accuracy": np.mean((x > 0.5) == y)}


def scores_of(seed: int, sizes: list[int], names: list[str], copies: int = 1) -> dict[str, Any]:
    random = np.random.default_rng(seed)
    terms = []
    for size in sizes:
        x = random.uniform(size=size)
        rows = np.stack([x, random.uniform(size=size) < x]).repeat(copies, axis=1)
        groups = np.arange(1, size + 1).repeat(copies)
        terms.append(client_terms(Identity(), lambda at, rows=rows: [rows[:, at]], groups, names))
    return scores_from_terms(add_terms(terms), names)


@pytest.mark.parametrize(
    ("names", "copies"), [(["f1", "precision", "recall", "auc"], 1), (["mae", "rmse", "r2"], 4)]
)
def test_the_intervals_cover_the_truth_and_are_not_much_wider(names: list[str], copies: int) -> None:
    truth = {"loss": 1 / 6, "auc": 5 / 6, "mae": 1 / 3, "rmse": 6**-0.5, "r2": 1 / 3}  # the others are 3/4
    results = [scores_of(seed, [40, 120], names, copies) for seed in range(REPEATS)]
    for name in ("loss", "accuracy", *names):
        value, low, high = ([each[name + end] for each in results] for end in ("", ".ci_low", ".ci_high"))
        true = np.float64(truth.get(name, 0.75))
        assert np.mean((true > low) & (true < high)) > 0.86, name
        assert np.mean(high) - np.mean(low) < 1.4 * 3.92 * np.std(value), name


def test_a_loss_that_is_not_finite_at_one_client_is_not_hidden() -> None:
    terms = [
        client_terms(Identity(), lambda at, x=x: [(np.full(len(at), x), 1)], np.zeros(8, int), [])
        for x in (0.5, np.nan)
    ]
    assert np.isnan(scores_from_terms(add_terms(terms), [])["loss"])
