"""The loss, the optimiser and the scores that a plain torch module or an estimator gets."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import pytest
import torch
from sklearn.linear_model import LogisticRegression, SGDClassifier, SGDRegressor
from sklearn.neural_network import MLPClassifier, MLPRegressor
from torch import nn

from roleml.library.frameworks.scikit_learn.model import EstimatorModel
from roleml.library.models.torch.wrapped import ModuleModel, implied_lr

X = np.ones((1, 1), np.float32)


def constant(outputs: list[float], *last: nn.Module) -> nn.Module:
    """Return a module whose linear layer gives these outputs for `X`."""
    layer = nn.Linear(1, len(outputs), bias=False)
    layer.weight.data = torch.tensor(outputs)[:, None]
    return nn.Sequential(layer, *last)


THREE = math.log(3)


@pytest.mark.parametrize(
    ("outputs", "last", "options", "loss", "scores"),
    [
        ([0, THREE], None, {}, "CrossEntropyLoss", [0.25, 0.75]),
        ([0, THREE], nn.Softmax(1), {}, "CrossEntropyOfProbabilities", [0.25, 0.75]),
        ([THREE], None, {}, "BCEWithLogitsLoss", [0.75]),
        ([THREE], nn.Sigmoid(), {}, "BCELoss", [0.75]),
        ([0.75], None, {"loss": nn.functional.binary_cross_entropy}, "BCELoss", [0.75]),
        ([0, THREE], None, {"task": "multilabel"}, "BCEWithLogitsLoss", [0.5, 0.75]),
        ([1.0, 2], None, {"task": "regression", "loss": "MAE"}, "L1Loss", [1, 2]),
        ([1.0, 2], None, {"task": "regression", "scale": [[5.0, 5], [3.0, 3]]}, "_StandardisedLoss", [8, 11]),
        ([1.0, 2], nn.ReLU(), {"task": "regression", "scale": [[5.0, 5], [3.0, 3]]}, "MSELoss", [1, 2]),
    ],
    ids=range(9),
)
def test_the_loss_and_the_scores_suit_the_task_and_the_last_layer(
    outputs: list[float], last: Any, options: Any, loss: str, scores: list[float]
) -> None:
    model = ModuleModel(module=constant(outputs, last or nn.Identity()), shape=[1], outputs=2, **options)
    assert (type(model.criterion).__name__, model.scores(X)[0].tolist()) == (loss, pytest.approx(scores))


def test_the_loss_of_a_regression_is_real_and_its_gradient_in_units_of_the_deviation() -> None:
    model = ModuleModel(module=constant([1.0]), shape=[1], task="regression", scale=[[5.0], [3.0]])
    loss = model.criterion(output := torch.tensor([[8.0]], requires_grad=True), torch.tensor([2.0]))
    loss.backward()
    assert (loss.item(), output.grad.item()) == pytest.approx((6**2, 2 * 6 / 3**2))


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"module": dict}, "makes a dict"),
        ({"outputs": 3}, "has 2 outputs, and the data have 3 classes"),
        ({"outputs": 3, "task": "regression"}, "the data have 3 values to predict"),
        ({"outputs": 1, "task": "regression"}, "have 1 value to predict; give its last layer 1 output,"),
        ({"shape": [4]}, "change the number of its inputs"),
        ({"module": nn.Conv2d(3, 2, 1), "shape": [4, 8, 8]}, "change the options 'size' and 'grey'"),
        ({"module": nn.Conv2d(3, 2, 1), "shape": [8, 8, 3]}, "change the images to the shape"),
        ({"module": nn.Conv2d(3, 2, 1), "shape": [8, 8]}, "change the images to the shape"),
        ({"module": nn.GRU(1, 2)}, "the model returns a tuple"),
        ({"module": constant([1.0, 1]).requires_grad_(False)}, "no parameters to train"),
        ({"loss": "mes"}, "'loss' is 'mes', which is unknown"),
        ({"optimizer": 1}, "'optimizer' is one object"),
    ],
    ids=range(12),
)
def test_a_module_that_does_not_fit_is_refused_with_a_remedy(options: Any, error: str) -> None:
    with pytest.raises((TypeError, ValueError), match=error):
        ModuleModel(**{"module": constant([1.0, 1]), "shape": [1], "outputs": 2, **options})


@pytest.mark.parametrize(
    ("arguments", "lr"),
    [({"optimizer": "SGD"}, 0.05), ({"optimizer": "adam"}, 0.001), ({"optimizer": torch.optim.RMSprop}, 0.01),
     ({"optimizer": "adam", "optimizer_args": {"lr": 0.5}}, 0.5)],
)  # fmt: skip
def test_the_implied_learning_rate_is_that_of_the_optimiser(arguments: Any, lr: float) -> None:
    model = ModuleModel(module=constant([1.0]), shape=[1], outputs=2, **arguments)
    assert implied_lr(arguments)["lr"] == model.optimizer.defaults["lr"] == lr
    assert implied_lr(arguments | {"lr": 1}) == implied_lr({"optimizer": "my.Optimizer"}) == {}


def linear(estimator: Any, weights: list[float], **options: Any) -> EstimatorModel:
    model = EstimatorModel(estimator, 1, **options)
    assert not any(each.any() for each in model.get_params().values())
    model.set_params({"coef_": weights, "intercept_": np.zeros(len(weights))})
    return model


@pytest.mark.parametrize("estimator", [LogisticRegression, SGDClassifier])
def test_an_estimator_is_tested_on_its_probabilities_in_the_order_of_the_classes(estimator: Any) -> None:
    model = linear(estimator, [THREE], outputs=2, classes=["z", "a"])
    assert model.scores(X)[0].tolist() == pytest.approx([0.75, 0.25])
    found = model.test([(X, np.array([label])) for label in (0, 0, 1)])
    assert (found, model.test([])) == (pytest.approx({"accuracy": 2 / 3, "loss": -math.log(9 / 64) / 3}), {})


def test_an_estimator_of_numbers_has_the_mean_squared_error_and_keeps_its_count_of_steps() -> None:
    model = linear(SGDRegressor, [2.0], task="regression")
    assert model.test([(X, np.array([5.0]))]) == {"loss": 9}
    model.train([(X, np.array([5.0]))])
    steps = model.estimator.t_
    model.set_params(model.get_params())
    assert model.estimator.t_ == steps > linear(SGDRegressor, [2.0], task="regression").estimator.t_


def test_several_labels_count_one_by_one() -> None:
    model = EstimatorModel(MLPClassifier([], batch_size=1), 1, task="multilabel", outputs=2)
    model.set_params({"coefs_0": [[0, THREE]], "intercepts_0": [0, 0]})
    found = model.test([(X, np.array([[0, 0]]))])
    assert found == pytest.approx({"accuracy": 0.5, "loss": math.log(8) / 2})


def test_a_perceptron_learns_standardised_numbers_and_predicts_real_ones() -> None:
    model = EstimatorModel(MLPRegressor(hidden_layer_sizes=[]), 1, task="regression", scale=[[5], [3]])
    model.set_params({"coefs_0": [[2]], "intercepts_0": [4]})
    assert model.scores(X).tolist() == model.unwrapped().predict(X).tolist() == [23]


@pytest.mark.parametrize(
    ("estimator", "error"),
    [
        (SGDRegressor(), "is not for the task classification"),
        (SGDClassifier(average=True), "with average=True"),
        (LogisticRegression(solver="liblinear"), "with solver='liblinear'"),
    ],
    ids=range(3),
)
def test_an_estimator_that_would_not_learn_from_the_server_is_refused(estimator: Any, error: str) -> None:
    with pytest.raises(TypeError, match=error):
        EstimatorModel(estimator, 1, outputs=2)
