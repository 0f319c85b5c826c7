"""Runs of scikit-learn's linear models, compared with its own fits."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn.base import clone
from sklearn.linear_model import LinearRegression, LogisticRegression, Ridge
from sklearn.metrics import log_loss
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from roleml import federated
from roleml.runs.folder import CONFIG
from roleml.runs.settings import settings
from roleml.shared.yaml_files import load_yaml


def patients(count: int, seed: int) -> tuple[Any, Any]:
    random = np.random.default_rng(seed)
    x = random.normal(size=(count, 4)).astype(np.float32).astype(float)
    risk = 1 / (1 + np.exp(1 - x @ [1.5, -1, 0.7, 0]))
    return x, (random.random(count) < risk).astype(int)


X, Y = patients(300, 3)
SIMILAR = [patients(200, seed) for seed in range(3)]
SKEWED = [*SIMILAR, (X[Y == 0], Y[Y == 0])]


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"test": 0, "validation": 0, "quiet": True, **options})


def pooled(sites: Any) -> list[Any]:
    return list(map(np.concatenate, zip(*sites, strict=True)))


@pytest.mark.parametrize(
    ("options", "tolerance"),
    [
        ({"epochs": 2}, 0.01),
        ({"updates": "secure-sum"}, 0.01),
        ({"architecture": "hierarchy"}, 0.01),
        ({"architecture": "pooled"}, 0.001),
        ({"architecture": "gossip"}, 0.03),
        ({"per_round": 3}, 0.06),
    ],
    ids=str,
)
def test_a_site_without_ill_patients_does_not_ruin_the_model(options: Any, tolerance: float) -> None:
    run = train(LogisticRegression(), SKEWED, rounds=10, **options)
    right = LogisticRegression().fit(*pooled(SKEWED)).predict_proba(X)
    assert abs(run.predict_proba(X) - right).mean() < tolerance


@pytest.mark.long
def test_skewed_digits_reach_the_accuracy_of_the_fit_on_all_rows() -> None:
    run = federated.train(LogisticRegression(), "digits", alpha=0.1, rounds=50, quiet=True)
    right = LogisticRegression(max_iter=1000).fit(*run.data.arrays("train")).score(*run.data.arrays("test"))
    assert run.result["test_accuracy"] > right - 0.05


@pytest.mark.parametrize("estimator", [LogisticRegression(alpha=10), LinearRegression(), Ridge(30)], ids=str)
@pytest.mark.check
def test_one_client_has_the_result_of_scikit_learn(estimator: Any) -> None:
    y = Y if isinstance(estimator, LogisticRegression) else Y + 0.5
    run = train(estimator, [(X, y)], rounds=2)
    np.testing.assert_allclose(run.model.coef_, clone(estimator).fit(X, y).coef_, atol=1e-6)


def test_short_runs_on_similar_clients_are_as_good_as_the_mean_of_their_fits() -> None:
    first, second = (train(LogisticRegression(), SIMILAR, rounds=rounds).model for rounds in (1, 2))
    mean = np.mean([LogisticRegression().fit(*site).coef_ for site in SIMILAR], axis=0)
    np.testing.assert_allclose(first.coef_, mean, atol=1e-6)
    x, y = pooled(SIMILAR)
    assert log_loss(y, second.predict_proba(x)) <= log_loss(y, first.predict_proba(x))


@pytest.mark.parametrize(
    "model", [LinearRegression(), make_pipeline(StandardScaler(), Ridge(50))], ids=range(2)
)
def test_least_squares_find_the_effect_of_an_input_that_is_constant_at_each_site(model: Any) -> None:
    inputs = [np.column_stack([60 + 20 * x, np.full(len(x), site)]) for site, (x, _) in enumerate(SIMILAR)]
    sites = [(x, x @ [1, -1, 0, 0, 30]) for x in inputs]
    run = train(model, sites, rounds=30)
    x, y = pooled(sites)
    np.testing.assert_allclose(run.predict(x), clone(model).fit(x, y).predict(x), atol=1)
    assert federated.load(run.folder, model).predict(x) == run.predict(x)


def test_a_continued_run_keeps_the_corrections_of_its_clients() -> None:
    train(LogisticRegression(), SKEWED, rounds=3, checkpoint="state")
    continued = train(LogisticRegression(), SKEWED, rounds=5, checkpoint="state", resume=True)
    np.testing.assert_array_equal(
        continued.model.coef_, train(LogisticRegression(), SKEWED, rounds=5).model.coef_
    )


def test_the_pooled_baseline_has_the_fit_of_scikit_learn() -> None:
    options = {"rounds": 2, "test": 0.2, "validation": 0.2, "metric": "loss", "baselines": True}
    run = train(LogisticRegression(alpha=100), SIMILAR, **options)
    x, y = run.data.arrays("test")
    right = log_loss(y, LogisticRegression(alpha=100).fit(*run.data.arrays("train")).predict_proba(x))
    assert f"{right:.3f}" == next(
        line.split()[-1] for line in str(run).splitlines() if line.split()[0] == "mean"
    )


def test_the_clients_of_a_private_run_get_no_exact_statistics_of_the_others() -> None:
    runs = (train(LogisticRegression(), [*SIMILAR, last], rounds=1, epsilon=8) for last in SKEWED[2:])
    first, second = (
        [each.value for each in settings(load_yaml(run.folder / CONFIG)) if each.names[-1] == "consensus"]
        for run in runs
    )
    assert first
    assert first == second


def test_rare_pixels_do_not_crowd_the_others_out_of_small_updates() -> None:
    run = federated.train(LogisticRegression(), "digits", clients=6, rounds=6, updates="top-k", quiet=True)
    assert run.result["test_accuracy"] > 0.7
