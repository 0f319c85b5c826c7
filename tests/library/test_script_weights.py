"""The weights of the model in a script, as arrays."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn.linear_model import SGDClassifier
from sklearn.neural_network import MLPClassifier

from roleml.library.script_clients.roles import Weights
from roleml.library.script_clients.weights import weights_in

X, Y = np.array([[1.0, 2.0], [3.0, 1.0]]), np.array([0, 1])


def test_a_dict_is_changed_in_place() -> None:
    model = {"weight": np.zeros(1)}
    weights_in(model).load({"weight": np.ones(1)})
    assert weights_in(model).read() == model == {"weight": 1}


def test_a_linear_model_forgets_its_first_data_and_continues_from_given_weights() -> None:
    weights = weights_in(model := SGDClassifier(random_state=0))
    assert not weights.exist()
    assert model.partial_fit(X, Y, classes=Y).coef_.any()
    assert weights.exist()
    weights.forget()
    assert (model.coef_.tolist(), model.intercept_.tolist(), model.warm_start) == ([[0, 0]], [0], True)


def test_the_weights_that_a_perceptron_begins_with_do_not_depend_on_its_data() -> None:
    one, other = (MLPClassifier((22,)).partial_fit(x, Y, classes=Y) for x in (X, -X))
    for model in (one, other):
        weights_in(model).forget()
    np.testing.assert_equal(one.coefs_, other.coefs_)
    assert 0.45 < np.abs(one.coefs_[0]).max() <= (6 / (2 + 22)) ** 0.5
    assert not one.intercepts_[0].any()
    assert not one.warm_start  # `partial_fit` would refuse a batch without all classes


def test_weights_for_other_classes_are_refused() -> None:
    ours, theirs = (weights_in(SGDClassifier().partial_fit(X, y, classes=y)) for y in (Y, Y + 1))
    with pytest.raises(ValueError, match=r"this client has the classes \[0, 1\], and the server others"):
        ours.load(theirs.read())


def test_the_weights_of_a_server_are_resumed_with_their_kinds() -> None:
    first, resumed = Weights(), Weights()
    first.set_params({"mean": X})
    first.kinds = {"mean": "other"}
    resumed.load_state_dict(first.state_dict())
    np.testing.assert_equal((resumed.get_params(), resumed.param_kinds()), ({"mean": X}, {"mean": "other"}))


@pytest.mark.parametrize(("done", "most", "warm"), [(1, 1, True), (2, 9, True), (1, 9, False)])
def test_a_perceptron_that_is_trained_with_fit_continues(done: int, most: int, warm: bool) -> None:
    model = MLPClassifier((2,), max_iter=most, random_state=0).partial_fit(X, Y, classes=Y)
    model.n_iter_ = done
    weights_in(model).load(weights_in(model).read())
    assert model.warm_start is warm


@pytest.mark.parametrize("options", [{"warm_start": True}, {"max_iter": 1}])
def test_a_script_may_give_a_perceptron_batches_that_lack_classes(options: dict[str, Any]) -> None:
    model, plain = MLPClassifier((2,), random_state=0, **options), MLPClassifier((2,), random_state=0)
    weights = weights_in(model)
    for at in (0, 1):
        with weights.training():
            model.partial_fit(X[[at]], Y[[at]], classes=Y)
        weights.load(weights.read())
        plain.partial_fit(X[[at]], Y[[at]], classes=Y)
    np.testing.assert_equal(model.coefs_, plain.coefs_)
    assert model.warm_start  # for `fit`
