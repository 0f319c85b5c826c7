"""Confidence intervals of test scores, against SciPy and against the truth of simulated tests."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from scipy import stats

from roleml.library.rounds.evaluation import Measuring
from roleml.library.rounds.scores import Tally
from roleml.library.rounds.uncertainty import intervals_of
from roleml.shared.intervals import of_share, over_seeds, student

pytestmark = pytest.mark.slow

MODEL = SimpleNamespace(scores=lambda x: x)


def classes(random: Any, count: int) -> tuple[Any, Any, dict[str, float]]:
    odds = 3 * random.normal(size=count)
    y = (random.random(count) < 1 / (1 + np.exp(-odds))).astype(int)
    said = 1 / (1 + np.exp(-1.3 * odds))
    loss = -np.log(np.where(y, said, 1 - said)).mean()
    return np.c_[1 - said, said], y, {"accuracy": float(((said > 0.5) == y).mean()), "loss": float(loss)}


def numbers(random: Any, count: int) -> tuple[Any, Any, dict[str, float]]:
    y, errors = 2 * random.normal(size=count), random.normal(size=count)
    return y + errors, y, {"loss": float((errors**2).mean()), "absolute": float(abs(errors).mean())}


@pytest.mark.parametrize("degrees", [1, 2, 3, 4, 19, 358])
def test_the_factor_is_that_of_scipy(degrees: int) -> None:
    assert student(degrees) == pytest.approx(stats.t.ppf(0.975, degrees))


@pytest.mark.parametrize(("right", "count"), [(0, 10), (7, 10), (359, 359), (8712, 10_000)])
def test_the_interval_of_a_share_is_that_of_scipy(right: int, count: int) -> None:
    expected = stats.binomtest(right, count).proportion_ci(method="wilson")
    assert of_share(right / count, count) == pytest.approx(tuple(expected))


@pytest.mark.parametrize(
    ("draw", "scores", "trials"),
    [(classes, [], 600), (numbers, [], 600), (classes, ["f1"], 150), (numbers, ["r2"], 150)],
)
def test_an_interval_holds_the_truth_in_95_of_100_tests(draw: Any, scores: list[str], trials: int) -> None:
    random = np.random.default_rng(0)

    def tested(count: int) -> tuple[Any, dict[str, float]]:
        x, y, metrics = draw(random, count)
        return [(x, y)], Tally(scores).count(MODEL, [(x, y)]).scores() if scores else metrics

    _, truth = tested(200_000)
    found = [intervals_of(MODEL, *tested(200), scores) for _ in range(trials)]
    for name, value in truth.items():
        covered = np.mean([each[f"{name}.ci_low"] <= value <= each[f"{name}.ci_high"] for each in found])
        assert covered == pytest.approx(0.95, abs=3 * (0.95 * 0.05 / trials) ** 0.5), name


@pytest.mark.parametrize(("seeds", "deviation"), [(1, 0), (3, 0.002), (3, 0.05), (10, 0.02)])
def test_the_interval_over_seeds_holds_the_truth_although_they_share_a_test_part(
    seeds: int, deviation: float
) -> None:
    random, covered = np.random.default_rng(0), []
    for _ in range(1000):
        difficulties = random.random(300)
        scores = [float((difficulties < each).mean()) for each in random.normal(0.8, deviation, seeds)]
        low, high = over_seeds(scores, [of_share(each, 300) for each in scores])
        covered.append(low <= 0.8 <= high)
    assert 0.93 <= np.mean(covered) <= 0.99


def test_a_loss_of_another_kind_gets_no_interval() -> None:
    x, y, metrics = classes(np.random.default_rng(0), 100)
    found = intervals_of(MODEL, [(x, y)], {**metrics, "loss": 1.1 * metrics["loss"]}, [])
    assert found.keys() == {"accuracy.ci_low", "accuracy.ci_high"}


def test_only_the_test_has_intervals_and_an_accuracy_needs_no_scores() -> None:
    model, data = SimpleNamespace(test=lambda _: {"accuracy": 0.7, "loss": 1.0}), list(range(10))
    assert Measuring([]).here(model, data, "validation") == {"val_accuracy": 0.7, "val_loss": 1.0}
    _, _, *ends = Measuring([]).here(model, data, "test").items()
    assert ends == list(
        zip(["test_accuracy.ci_low", "test_accuracy.ci_high"], of_share(0.7, 10), strict=True)
    )
