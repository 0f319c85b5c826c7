"""Estimators that predict numbers."""

from __future__ import annotations

import numpy as np
import pytest
from sklearn.linear_model import BayesianRidge, SGDRegressor
from sklearn.neural_network import MLPRegressor

from roleml.library.frameworks.scikit_learn.model import EstimatorModel

X = np.linspace(-1, 1, 20).reshape(-1, 1)
Y = 1000 + 100 * X[:, 0]


def test_a_perceptron_learns_standardised_numbers_and_predicts_real_ones() -> None:
    perceptron = MLPRegressor(
        hidden_layer_sizes=(), solver="sgd", learning_rate_init=0.5, momentum=0, alpha=0
    )
    model = EstimatorModel(perceptron, 1, task="regression", scale=[[900], [50]])
    model.train([(X, Y)] * 60)
    assert [each.item() for each in model.get_params().values()] == pytest.approx([2, 2], abs=0.01)
    assert model.scores(X) == pytest.approx(Y, abs=0.1)
    assert model.unwrapped().predict(X) == pytest.approx(model.scores(X))
    assert model.test([(X, Y + 10)]) == {"loss": pytest.approx(100, abs=1)}


def test_a_fitted_estimator_keeps_its_weights() -> None:
    fitted = SGDRegressor(random_state=0).partial_fit(X, Y)
    assert EstimatorModel(fitted, 1, task="regression").scores(X) == pytest.approx(fitted.predict(X))


def test_an_estimator_without_a_warm_start_is_refused() -> None:
    with pytest.raises(TypeError, match="BayesianRidge cannot continue training"):
        EstimatorModel(BayesianRidge(), 1, task="regression")
