"""Rounds as the solver of a linear model: their end, their result, and the caveats of other fits."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn.base import clone
from sklearn.linear_model import (
    ElasticNet,
    HuberRegressor,
    Lasso,
    LinearRegression,
    LogisticRegression,
    PoissonRegressor,
    TweedieRegressor,
)

from roleml import federated
from roleml.runs.reading.reader import Reader
from tests.federated.hospital_tables import TABLES, hospitals, largest_error

pytestmark = pytest.mark.slow


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    return federated.train(model, data, quiet=True, **options)


def kinds(run: federated.Trained) -> list[str]:
    return [caveat.kind.value for caveat in run.caveats]


def site(seed: int) -> tuple[Any, Any]:
    """Return rows whose first input is a treatment that only every second site uses."""
    random = np.random.default_rng(seed)
    rows = 60 + 50 * seed
    x = np.column_stack([np.full(rows, seed % 2), random.normal(size=(rows, 4)) * [3, 1, 1, 1]])
    return x, 12 + x @ [4, 0.3, -1, 0, 0] + random.normal(size=rows)


TREATED = [site(seed) for seed in range(4)]
SMALL = hospitals(3)


@pytest.mark.check
@pytest.mark.parametrize("seed", range(len(TABLES)))
def test_default_options_give_the_logistic_regression_of_all_rows(seed: int) -> None:
    run = train(LogisticRegression(), hospitals(seed))
    assert largest_error(run.model, *run.data.arrays("train")) < 0.1
    assert run.result["round"] < 200
    assert not kinds(run)


def test_a_solver_runs_the_given_rounds_and_returns_the_last(caplog: Any) -> None:
    run = train(LogisticRegression(), SMALL, rounds=45, metric="loss")
    assert run.result["round"] == 44
    assert largest_error(run.model, *run.data.arrays("train")) < 0.1
    assert not kinds(run)
    assert "'metric' is reported, but does not select a round" in caplog.text


@pytest.mark.parametrize(
    ("model", "options"),
    [
        (Lasso(0.15), {}),
        (Lasso(0.15, positive=True), {"architecture": "hierarchy"}),
        (ElasticNet(0.3), {"updates": "secure-sum"}),
        (PoissonRegressor(), {}),
    ],
    ids=str,
)
def test_penalised_regressions_have_the_weights_and_zeros_of_all_rows(model: Any, options: Any) -> None:
    run = train(model, TREATED, **options)
    x, y = (each.astype(float) for each in run.data.arrays("train"))
    right = clone(model).set_params(tol=1e-8).fit(x, y)
    np.testing.assert_allclose(run.model.coef_, right.coef_, atol=1e-3)
    np.testing.assert_array_equal(run.model.coef_ == 0, right.coef_ == 0)
    np.testing.assert_allclose(federated.load(run.folder).predict(x), right.predict(x), atol=0.02)
    assert not kinds(run)


def similar_clients(model: Any, rows: int, inputs: int) -> list[tuple[Any, Any]]:
    """Return four clients whose inputs are correlated, so that small steps need many rounds."""
    random = np.random.default_rng(0)
    x = (random.normal(size=(4 * rows, inputs)) + 2 * random.normal(size=(4 * rows, 1))) / 5**0.5
    x = x.astype(np.float32).astype(float)
    signal = x[:, :3] @ [3, -2, 1]
    if isinstance(model, PoissonRegressor):
        y = random.poisson(np.exp(1 + signal / 4)).astype(float)
    else:
        y = 5 + signal + random.normal(size=len(x))
    return list(zip(np.split(x, 4), np.split(y, 4), strict=True))


@pytest.mark.first_rows(4)
@pytest.mark.parametrize("options", [{"rounds": 2}, {"rounds": 3}, {"rounds": 4, "deadline_s": 600}], ids=str)
@pytest.mark.parametrize(
    ("model", "rows", "inputs"),
    [
        (Lasso(0.5), 200, 8),
        (Lasso(0.2), 40, 50),
        (ElasticNet(0.3, positive=True), 200, 8),
        (PoissonRegressor(alpha=0.01), 200, 8),
    ],
    ids=str,
)
def test_a_short_run_on_similar_clients_is_as_good_as_the_mean_of_their_fits(
    model: Any, rows: int, inputs: int, options: Any
) -> None:
    clients = similar_clients(model, rows, inputs)
    right = clone(model).fit(*map(np.concatenate, zip(*clients, strict=True))).coef_
    mean = np.mean([clone(model).fit(x, y).coef_ for x, y in clients], axis=0)
    found = train(model, clients, test=0, validation=0, **options).model.coef_
    assert np.linalg.norm(found - right) < np.linalg.norm(mean - right) + 0.02 * np.linalg.norm(right)


def test_further_rounds_do_not_spoil_a_fitted_lasso() -> None:
    clients = similar_clients(Lasso(), 200, 8)
    fitted = Lasso(0.5).fit(*map(np.concatenate, zip(*clients, strict=True)))
    run = train(fitted, clients, test=0, validation=0, rounds=2)
    np.testing.assert_allclose(run.model.coef_, fitted.coef_, atol=0.05)


def test_a_client_without_events_does_not_ruin_a_poisson_regression() -> None:
    clients = similar_clients(PoissonRegressor(), 50, 3)
    clients[0] = clients[0][0], np.zeros(50)
    right = PoissonRegressor().fit(*map(np.concatenate, zip(*clients, strict=True)))
    run = train(PoissonRegressor(), clients, test=0, validation=0)
    assert run.model.intercept_ == pytest.approx(right.intercept_, abs=1e-3)


def test_an_approximate_lasso_keeps_its_rounds_and_the_effect_between_sites() -> None:
    run = train(Lasso(0.05, positive=True), TREATED, deadline_s=600, validation=0)
    assert (run.result["round"], kinds(run)) == (9, ["fit-approximate"])
    assert run.model.coef_[0] > 3
    assert run.model.coef_[2] == 0


@pytest.mark.parametrize(
    "options", [{"per_round": 2}, {"updates": "top-k"}, {"updates": "int8"}, {"epsilon": 8}], ids=str
)
def test_inexact_means_keep_the_usual_rounds_and_get_a_caveat(options: Any) -> None:
    run = train(LogisticRegression(), SMALL, validation=0, **options)
    assert Reader(run.folder).read().result.last_step == 10
    assert "fit-approximate" in kinds(run)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("model", "options", "expected"),
    [
        (HuberRegressor(), {}, ["fits-averaged"]),
        (TweedieRegressor(), {"architecture": "hierarchy"}, ["fits-averaged"]),
        (HuberRegressor(), {"architecture": "gossip"}, ["fits-averaged"]),
        (HuberRegressor(), {"architecture": "local"}, []),
        (HuberRegressor(), {"architecture": "pooled"}, []),
        (Lasso(0.1), {"test": 0, "validation": 0}, ["not-converged"]),
    ],
    ids=str,
)
def test_a_model_that_is_not_the_fit_on_all_rows_says_why(model: Any, options: Any, expected: Any) -> None:
    found = kinds(train(model, TREATED, rounds=2, **options))
    assert [kind for kind in found if kind != "worse-than-baseline"] == expected


def test_classes_that_all_clients_balance_together_get_no_caveat() -> None:
    assert "balanced-by-client" not in kinds(
        train(LogisticRegression(class_weight="balanced"), SMALL, rounds=1)
    )


@pytest.mark.parametrize(("mode", "expected"), [("min", ["first-round-chosen"]), ("max", [])])
def test_a_first_round_that_wins_while_the_loss_falls_gets_a_caveat(mode: str, expected: Any) -> None:
    improving = {"rounds": 3, "normalize": True, "seed": 3, "lr": 0.02, "validation": 0.3}
    run = train("mlp", SMALL, metric="accuracy", metric_mode=mode, **improving)
    assert (run.result["round"] == 0) == bool(expected)
    assert [kind for kind in kinds(run) if kind.startswith("first")] == expected


def test_a_continued_solver_equals_an_undisturbed_one_and_loses_its_caveat() -> None:
    options = {"checkpoint": "state", "resume": True}
    assert kinds(train(ElasticNet(), TREATED[:2], rounds=3, **options)) == ["not-converged"]
    continued = train(ElasticNet(), TREATED[:2], rounds=50, **options)
    np.testing.assert_array_equal(
        continued.model.coef_, train(ElasticNet(), TREATED[:2], rounds=50).model.coef_
    )
    assert not kinds(continued)


def test_a_converged_run_can_be_resumed_with_more_than_the_usual_rounds() -> None:
    first = train(LogisticRegression(), SMALL[:2], checkpoint="state")
    again = train(LogisticRegression(), SMALL[:2], checkpoint="state", resume=True, rounds=20)
    np.testing.assert_array_equal(again.model.coef_, first.model.coef_)
    assert again.result["round"] == first.result["round"]


def test_a_solver_that_is_resumed_without_its_rounds_goes_on_until_it_has_converged() -> None:
    options = {"checkpoint": "state", "resume": True}
    train(ElasticNet(), TREATED[:2], rounds=3, **options)
    undisturbed = train(ElasticNet(), TREATED[:2])
    for _ in range(2):
        continued = train(ElasticNet(), TREATED[:2], **options)
        np.testing.assert_array_equal(continued.model.coef_, undisturbed.model.coef_)
        assert not kinds(continued)


def test_a_secure_sum_has_room_for_the_weights_of_a_large_target() -> None:
    run = train(LinearRegression(), [(x[:, 1:], 1e5 * y) for x, y in TREATED[:3]], updates="secure-sum")
    right = LinearRegression().fit(*(each.astype(float) for each in run.data.arrays("train")))
    np.testing.assert_allclose(run.model.coef_, right.coef_, atol=100)
    assert not kinds(run)


@pytest.mark.parametrize("architecture", ["server", "hierarchy"])
def test_a_client_beyond_the_limit_of_a_secure_sum_gets_its_own_caveat(architecture: str) -> None:
    x, y = TREATED[0]
    options = {"updates": [{"secure-sum": {"limit": 10_000}}], "architecture": architecture, "rounds": 2}
    run = train(LinearRegression(), [(x, 1000 * y), *[(x, y)] * 5], **options)
    assert kinds(run) == ["sum-limit-exceeded"]


def test_small_counts_of_a_poisson_regression_are_no_classes() -> None:
    counts = [(x, (y // 5).astype(int)) for x, y in TREATED[:2]]
    guessed, told = (train(PoissonRegressor(), counts, rounds=2, task=task) for task in (None, "regression"))
    np.testing.assert_array_equal(guessed.model.coef_, told.model.coef_)
