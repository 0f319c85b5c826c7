"""Linear models at clients that differ, compared with scikit-learn's fit on all rows."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn.base import clone, is_classifier
from sklearn.linear_model import LinearRegression, LogisticRegression, Ridge
from sklearn.utils.class_weight import compute_sample_weight

from roleml.library.frameworks.scikit_learn.model import EstimatorModel

RANDOM = np.random.default_rng(0)
STANDARD = RANDOM.normal(size=(240, 3))
X = STANDARD * [1, 5, 0.2] + [0, 3, 1]
NUMBERS = 500 + 100 * (STANDARD + RANDOM.normal(size=X.shape))
CLASSES = NUMBERS.argmax(axis=1)
STRONG = {"alpha": 100}


def federate(
    estimator: Any, y: Any, rounds: int, *, corrects: bool = True, absent: float = 0, parts: Any = None
) -> Any:
    """Return the predictions after rounds on four clients, whose rows have the indices `parts`.

    By default, the clients have unequal sizes, and the rows are sorted by target.
    """
    parts = parts or np.split(np.argsort(y.reshape(len(y), -1)[:, 0], kind="stable"), [20, 100, 130])
    task = {"task": "regression", "outputs": y[0].size}
    if is_classifier(estimator):
        task = {"outputs": y.max() + 1}
    consensus = {"clients": 4, "corrects": corrects, "inputs": [X.mean(0), X.std(0)], "rows": 100}
    server, *clients = (EstimatorModel(estimator, 3, consensus=consensus, **task) for _ in range(5))
    random = np.random.default_rng(0)
    for number in range(rounds):
        is_present = (random.random(4) >= absent) | (np.arange(4) == number % 4) | (number > rounds / 2)
        for index in np.flatnonzero(is_present):
            clients[index].set_params(server.get_params())
            clients[index].train([(X[parts[index]], y[parts[index]])])
        sizes = is_present * [len(part) for part in parts]
        answers = [client.get_params() for client in clients]
        server.set_params(
            {name: np.average([each[name] for each in answers], 0, sizes) for name in answers[0]}
        )
    return server.scores(X)


@pytest.mark.slow
@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize(
    "options",
    [
        {},
        STRONG,
        {"fit_intercept": False, "alpha": 10},
        {"class_weight": {1: 3}},
        {"solver": "saga", "l1_ratio": 0.8, "alpha": 10},
    ],
    ids=str,
)
def test_a_logistic_regression_reaches_the_fit_on_all_rows(options: Any, classes: int) -> None:
    estimator = LogisticRegression(tol=1e-7, max_iter=10_000, **options)
    y = CLASSES % classes
    np.testing.assert_allclose(
        federate(estimator, y, 100 if "l1_ratio" in options else 50),
        clone(estimator).fit(X, y).predict_proba(X),
        atol=0.005,
    )


@pytest.mark.parametrize("rounds", [1, 3])
def test_the_deprecated_c_trains_like_its_inverse_without_a_warning(rounds: int) -> None:
    parts = np.split(np.arange(len(X)), [40, 120, 170])
    found = federate(LogisticRegression(C=0.01), CLASSES, rounds, parts=parts)
    np.testing.assert_allclose(found, federate(LogisticRegression(**STRONG), CLASSES, rounds, parts=parts))


@pytest.mark.slow
@pytest.mark.parametrize("classes", [2, 3, 4])
@pytest.mark.check
def test_balanced_classes_have_the_weights_of_scikit_learn_at_each_client(classes: int) -> None:
    """The penalty is strong, so a common factor of all weights changes the fit too."""
    y = np.digitize(NUMBERS[:, 0], [540, 620, 700][: classes - 1])
    first_of_last_class = np.flatnonzero(y == classes - 1)[0]
    parts = np.split(np.arange(len(y)), [40, 120, 170])
    y[first_of_last_class + 1 : 40] %= classes - 1  # The first client has a single row of the last class.
    y[parts[2]] %= classes - 1  # The third client has none.
    weights = np.concatenate([compute_sample_weight("balanced", y[part]) for part in parts])
    weights[parts[2]] *= (classes - 1) / classes  # The share of a missing class does not go to the others.
    right = LogisticRegression(tol=1e-7, **STRONG).fit(X, y, sample_weight=weights).predict_proba(X)
    found = federate(LogisticRegression(class_weight="balanced", **STRONG), y, 50, parts=parts)
    np.testing.assert_allclose(found, right, atol=0.002)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("estimator", "y"),
    [
        (LinearRegression(), NUMBERS[:, 0]),
        (LinearRegression(fit_intercept=False), NUMBERS),
        (Ridge(100), NUMBERS[:, 0]),
        (Ridge(np.array([1, 30, 10])), NUMBERS),
    ],
    ids=range(4),
)
def test_least_squares_reach_the_fit_on_all_rows(estimator: Any, y: Any) -> None:
    np.testing.assert_allclose(federate(estimator, y, 80), clone(estimator).fit(X, y).predict(X), atol=0.5)


@pytest.mark.slow
def test_the_rounds_recover_from_absent_clients() -> None:
    right = LogisticRegression().fit(X, CLASSES).predict_proba(X)
    np.testing.assert_allclose(federate(LogisticRegression(), CLASSES, 90, absent=0.4), right, atol=0.01)


def test_without_corrections_the_rounds_come_near_the_fit_on_all_rows() -> None:
    right = LogisticRegression().fit(X, CLASSES).predict_proba(X)
    assert abs(federate(LogisticRegression(), CLASSES, 40, corrects=False) - right).mean() < 0.03


@pytest.mark.parametrize(
    ("estimator", "options", "text"),
    [
        (Ridge(positive=True), {}, "cannot keep the weights"),
        (Ridge(), {"fit": print}, "cannot continue training"),
    ],
)
def test_least_squares_that_the_rounds_cannot_reach_are_refused(
    estimator: Any, options: Any, text: str
) -> None:
    with pytest.raises(TypeError, match=text):
        EstimatorModel(estimator, 3, task="regression", **options)
