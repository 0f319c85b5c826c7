from __future__ import annotations

import pickle
from typing import Any

import numpy as np
import pytest
from sklearn.neural_network import MLPClassifier, MLPRegressor

from roleml.library.data.builtin.digits import DigitsDataset, combine
from roleml.library.data.generic.views import DatasetViewFactory
from roleml.library.mergers.numpy import WeightedArrayDictAverager
from roleml.library.models import bases
from roleml.library.models.sklearn import MLPClassifierModel

Params = dict[str, Any]


def batches(count: int = 3, size: int = 8, features: int = 5, classes: int = 3) -> list[tuple[Any, Any]]:
    generator = np.random.default_rng(1)
    return [
        (
            generator.normal(size=(size, features)).astype(np.float32),
            generator.integers(0, classes, size, dtype=np.int64),
        )
        for _ in range(count)
    ]


def small(**options: Any) -> MLPClassifierModel:
    return MLPClassifierModel(5, 3, **{"hidden": (4,), "lr": 0.5, **options})


def same(a: Params, b: Params) -> bool:
    return list(a) == list(b) and all(a[name].tobytes() == b[name].tobytes() for name in a)


def sgd_step(params: Params, x: Any, y: Any, lr: float) -> tuple[Params, float]:
    """Calculate one step of gradient descent on the cross entropy of a ReLU network, in float64."""
    p = {name: array.astype(np.float64) for name, array in params.items()}
    hidden = np.maximum(x @ p["weight_0"] + p["bias_0"], 0)
    logits = hidden @ p["weight_1"] + p["bias_1"]
    exponentials = np.exp(logits - logits.max(axis=1, keepdims=True))
    probabilities = exponentials / exponentials.sum(axis=1, keepdims=True)
    loss = -np.log(probabilities[np.arange(len(y)), y]).mean()
    d_logits = (probabilities - np.eye(3)[y]) / len(y)
    d_hidden = (d_logits @ p["weight_1"].T) * (hidden > 0)
    gradients = {
        "weight_0": x.T @ d_hidden,
        "weight_1": hidden.T @ d_logits,
        "bias_0": d_hidden.sum(axis=0),
        "bias_1": d_logits.sum(axis=0),
    }
    return {name: p[name] - lr * gradients[name] for name in p}, float(loss)


def test_the_model_satisfies_the_protocols() -> None:
    model = small()
    assert isinstance(model, bases.TrainableModel)
    assert isinstance(model, bases.TestableModel)
    assert isinstance(model, bases.Predictable)


def test_each_batch_is_one_step_of_gradient_descent() -> None:
    model = small()
    expected: Params = model.get_params()
    losses = []
    for x, y in batches():
        expected, loss = sgd_step(expected, x, y, lr=0.5)
        losses.append(loss)
    metrics = model.train(batches())
    for name, array in model.get_params().items():
        np.testing.assert_allclose(array, expected[name], rtol=1e-4, atol=1e-6)
    assert metrics == {"loss": pytest.approx(np.mean(losses), rel=1e-5)}


@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_a_learning_rate_can_be_sent_for_one_epoch(momentum: float) -> None:
    sent, built = small(lr=0.5, momentum=momentum), small(lr=0.1, momentum=momentum)
    sent.train(batches(), lr=0.1)
    built.train(batches())
    assert same(sent.get_params(), built.get_params())
    sent.train(batches())
    built.train(batches(), lr=0.5)
    assert same(sent.get_params(), built.get_params())


def test_a_large_batch_is_one_step() -> None:
    model = small()
    ((x, y),) = batches(count=1, size=1000)
    expected, _ = sgd_step(model.get_params(), x, y, lr=0.5)
    model.train([(x, y)])
    np.testing.assert_allclose(model.get_params()["weight_0"], expected["weight_0"], rtol=1e-4, atol=1e-6)


def test_the_weights_of_a_new_model_depend_on_its_seed() -> None:
    params = small(seed=3).get_params()
    assert {name: (array.shape, array.dtype) for name, array in params.items()} == {
        "weight_0": ((5, 4), np.float32),
        "weight_1": ((4, 3), np.float32),
        "bias_0": ((4,), np.float32),
        "bias_1": ((3,), np.float32),
    }
    assert np.abs(params["weight_0"]).max() <= np.sqrt(6 / 9)
    assert same(params, small(seed=3).get_params())
    assert not same(params, small(seed=4).get_params())
    small(seed=2**62)


def test_a_new_model_can_be_tested_and_can_predict() -> None:
    x, y = batches(1)[0]
    assert small().predict(x).shape == (8,)
    metrics = small().test([(x, y)])
    assert metrics["accuracy"] == np.mean(small().predict(x) == y)
    assert metrics["loss"] == pytest.approx(sgd_step(small().get_params(), x, y, 0.5)[1], rel=1e-5)


def test_metrics_give_each_sample_the_same_weight() -> None:
    (x, y), *_ = batches(1)
    cut = small().test([(x[:1], y[:1]), (x[1:], y[1:])])
    assert cut == {name: pytest.approx(value, rel=1e-6) for name, value in small().test([(x, y)]).items()}


def test_testing_does_not_change_the_model() -> None:
    model = small()
    before = model.get_params()
    model.test(batches())
    assert same(before, model.get_params())


def test_parameters_are_copied_in_and_out() -> None:
    model = small()
    params = model.get_params()
    params["weight_0"][...] = 7
    assert not same(params, model.get_params())
    model.set_params(params)
    params["weight_0"][...] = 8
    assert model.get_params()["weight_0"][0, 0] == 7


@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_set_params_resets_the_state_of_the_optimiser(momentum: float) -> None:
    trained, fresh = small(momentum=momentum, seed=1), small(momentum=momentum, seed=2)
    trained.train(batches())
    trained.set_params(fresh.get_params())
    assert trained.train(batches()) == fresh.train(batches())
    assert same(trained.get_params(), fresh.get_params())


def test_momentum_changes_the_steps_after_the_first() -> None:
    plain, heavy = small(), small(momentum=0.9)
    for model in (plain, heavy):
        model.train(batches(1))
    assert same(plain.get_params(), heavy.get_params())
    for model in (plain, heavy):
        model.train(batches(1))
    assert not same(plain.get_params(), heavy.get_params())


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda params: params.pop("bias_1"), KeyError),
        (lambda params: params.update(weight_1=np.zeros((4, 2))), ValueError),
    ],
)
def test_incompatible_parameters_are_refused_as_a_whole(change: Any, error: type[Exception]) -> None:
    model = small()
    before = model.get_params()
    wrong = {name: array + 1 for name, array in before.items()}
    change(wrong)
    with pytest.raises(error, match="_1"):
        model.set_params(wrong)
    assert same(before, model.get_params())


def test_no_data_gives_no_metrics() -> None:
    assert small().train([]) == {}
    assert small().test([]) == {}


def test_unknown_hyper_parameters_are_ignored() -> None:
    assert "loss" in small().train(batches(), colour="red")


def test_images_are_flattened() -> None:
    model = MLPClassifierModel(seed=1)
    images = DigitsDataset("test", as_images=True)
    assert np.array_equal(model.predict(images.x), model.predict(DigitsDataset("test").x))


def test_a_client_with_few_labels_can_train() -> None:
    x, _ = batches(1)[0]
    assert "loss" in small().train([(x, np.full(8, 2))])


def federated_averaging(rounds: int, alpha: float | None, finishing_order: list[int]) -> tuple[Params, float]:
    """Run federated averaging without actors: five clients, all in every round, with one local epoch."""
    clients = [
        DatasetViewFactory(DigitsDataset("train", i, 5, alpha=alpha), batch_size=16, combiner=combine)
        for i in range(5)
    ]
    test_set = DatasetViewFactory(DigitsDataset("test"), batch_size=500, combiner=combine)
    model, local = MLPClassifierModel(), MLPClassifierModel()
    for _ in range(rounds):
        merger = WeightedArrayDictAverager({i: len(client) for i, client in enumerate(clients)})
        for i in finishing_order:
            local.set_params(model.get_params())
            local.train(clients[i])
            merger.push(i, local.get_params())
        model.set_params(merger.merge())
    return model.get_params(), model.test(test_set)["accuracy"]


@pytest.mark.slow
@pytest.mark.parametrize("alpha", [None, 0.5])
def test_federated_averaging_learns_the_digits(alpha: float | None) -> None:
    _, accuracy = federated_averaging(25, alpha, [0, 1, 2, 3, 4])
    assert accuracy > 0.95


def test_the_model_does_not_depend_on_the_order_in_which_clients_finish() -> None:
    one, _ = federated_averaging(3, None, [0, 1, 2, 3, 4])
    other, _ = federated_averaging(3, None, [3, 0, 4, 2, 1])
    assert same(one, other)


def test_labels_may_be_a_column() -> None:
    x, y = np.eye(10, dtype=np.float32), np.arange(10)
    row, column = MLPClassifierModel(n_features=10), MLPClassifierModel(n_features=10)
    assert row.train([(x, y)] * 20) == column.train([(x, y[:, None])] * 20)
    assert row.test([(x, y)]) == column.test([(x, y[:, None])])
    with pytest.raises(ValueError, match=r"each sample needs one label, .* have the shape \(10, 10\)"):
        column.test([(x, np.eye(10))])


def reference(model: MLPClassifierModel, data: list[tuple[Any, Any]], **options: Any) -> MLPClassifier:
    """Return an estimator that scikit-learn has trained like this model, with the seed 0."""
    estimator = MLPClassifier(
        solver="sgd", nesterovs_momentum=False, shuffle=False, random_state=0, **options
    )
    for x, y in data:
        estimator.partial_fit(x, y, classes=np.arange(model.n_classes))
    return estimator


@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize("hidden", [(), (4,), (6, 4)])
@pytest.mark.parametrize(("momentum", "l2"), [(0.0, 0.0), (0.9, 0.1)])
def test_the_training_is_that_of_scikit_learn(
    classes: int, hidden: tuple[int, ...], momentum: float, l2: float
) -> None:
    model = MLPClassifierModel(5, classes, hidden=hidden, lr=0.3, momentum=momentum, l2=l2)
    data = batches(6, classes=classes)
    theirs = reference(
        model, data, hidden_layer_sizes=hidden, learning_rate_init=0.3, momentum=momentum, alpha=l2
    )
    assert model.train(data) == {"loss": pytest.approx(np.mean(theirs.loss_curve_), rel=1e-5)}
    for own, other in zip(model.get_params().values(), theirs.coefs_ + theirs.intercepts_, strict=True):
        np.testing.assert_allclose(own, other, rtol=1e-5, atol=1e-7)


@pytest.mark.parametrize("hidden", [(), (6, 4)])
@pytest.mark.parametrize(
    ("task", "outputs"),
    [("classification", 2), ("classification", 3), ("regression", 1), ("regression", 2), ("multilabel", 2)],
)
def test_the_initial_weights_are_those_of_scikit_learn_bit_for_bit(task, outputs, hidden):
    options = {"solver": "sgd", "random_state": 7, "learning_rate_init": 1e-300}
    blank = np.zeros((1, 5), np.float32)
    if task == "classification":
        theirs = MLPClassifier(hidden, **options).partial_fit(blank, [0], classes=np.arange(outputs))
    else:
        targets = np.zeros((1, outputs) if outputs > 1 else 1, np.float32)
        theirs = MLPRegressor(hidden_layer_sizes=hidden, **options).partial_fit(blank, targets)
    weights = MLPClassifierModel(5, outputs, hidden=hidden, seed=7, task=task).get_params()
    for own, other in zip(weights.values(), theirs.coefs_ + theirs.intercepts_, strict=True):
        np.testing.assert_array_equal(own, other, strict=True)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_estimator_has_the_models_weights_predictions_and_settings(classes):
    model = MLPClassifierModel(5, classes, hidden=(4,))
    data = batches(classes=classes)
    model.train(data)
    estimator = model._estimator
    assert type(estimator) is MLPClassifier
    model.train(data)
    x = np.random.default_rng(0).normal(size=(50, 5)).astype(np.float32)
    np.testing.assert_array_equal(model.predict(x), estimator.predict(x))
    np.testing.assert_allclose(model.scores(x), estimator.predict_proba(x), atol=1e-6)
    before = model.get_params()
    estimator.learning_rate_init = 0.0
    model.train(data)
    np.testing.assert_equal(model.get_params(), before)


class WithOwnGetState(MLPClassifierModel):
    def __getstate__(self):
        return vars(self).copy()


class WithOwnSetState(MLPClassifierModel):
    def __setstate__(self, state):
        vars(self).update(state)


@pytest.mark.parametrize("cls", [WithOwnGetState, WithOwnSetState])
def test_a_subclass_may_pickle_its_attributes_itself(cls):
    model = cls(5, 3, hidden=(4,))
    restored = pickle.loads(pickle.dumps(model))
    assert restored.train(batches()) == model.train(batches())
    np.testing.assert_equal(restored.get_params(), model.get_params())


def test_a_pickle_has_the_estimator_that_released_versions_expect():
    state = small().__getstate__()
    assert type(state["_estimator"]) is MLPClassifier
    assert b"perceptron.Perceptron" not in pickle.dumps(state, protocol=0).replace(b"\n", b".")


@pytest.mark.parametrize(
    "wrong", [{"hidden": 4}, {"hidden": [4, 0]}, {"momentum": 1.5}, {"l2": -1}, {"n_features": 0}]
)
def test_a_setting_that_gives_no_network_is_named(wrong):
    with pytest.raises(ValueError, match=f"'{next(iter(wrong))}' is "):
        MLPClassifierModel(**wrong)


@pytest.mark.parametrize(("x", "text"), [([[np.nan] * 5], "has NaN"), ([[1.0] * 4], "needs 5 numbers")])
def test_samples_that_do_not_fit_get_no_prediction(x, text):
    with pytest.raises(ValueError, match=text):
        small().predict(np.array(x))


def test_a_pickled_model_keeps_its_momentum_also_if_scikit_learn_had_it() -> None:
    model, earlier = small(momentum=0.9), MLPClassifierModel.__new__(MLPClassifierModel)
    options = {"hidden_layer_sizes": (4,), "learning_rate_init": 0.5, "momentum": 0.9, "alpha": 0.0}
    vars(earlier).update(n_features=5, n_classes=3, _estimator=reference(model, batches(), **options))
    model.train(batches())
    copies = [pickle.loads(pickle.dumps(each)) for each in (model, earlier)]
    model.train(batches())
    for each in copies:
        each.train(batches())
        np.testing.assert_allclose(each.get_params()["weight_0"], model.get_params()["weight_0"], rtol=1e-4)


@pytest.mark.parametrize(
    ("value", "label", "lr", "text"),
    [
        (np.nan, 1, 0.5, "a sample has NaN"),
        (np.inf, 1, 0.5, "a sample has NaN"),
        (1.0, 1.5, 0.5, "there is the label 1.5"),
        (1.0, np.nan, 0.5, "there is the label nan"),
        (1.0, 1, -0.5, "'lr' is -0.5"),
        (1.0, 1, np.inf, "'lr' is inf"),
        (1e30, 1, 1e30, "the weights are no longer finite"),
    ],
)
def test_numbers_that_cannot_be_trained_on_are_an_error(
    value: float, label: float, lr: float, text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        small().train([(np.full((3, 5), value), np.array([0, 2, label]))], lr=lr)


def test_a_schedule_may_reach_the_learning_rate_zero() -> None:
    model = small()
    assert model.train(batches(), lr=0.0)["loss"] == pytest.approx(model.test(batches())["loss"], rel=1e-5)
    np.testing.assert_equal(model.get_params(), small().get_params())


@pytest.mark.parametrize(("samples", "labels"), [(4, 1), (1, 4)])
def test_each_sample_needs_a_label(samples: int, labels: int) -> None:
    with pytest.raises(ValueError, match=f"as many labels as samples, but has {labels} for {samples}"):
        MLPClassifierModel(5, 2).train([(np.ones((samples, 5)), np.ones(labels))])


def test_a_new_model_keeps_no_velocities() -> None:
    """Its pickle has its weights, and the best ones that scikit-learn keeps."""
    model = MLPClassifierModel(784)
    assert len(pickle.dumps(model)) < 2.5 * sum(each.nbytes for each in model.get_params().values())


@pytest.mark.parametrize(("kept", "text"), [(slice(3), "shorter"), (slice(None, None, -1), "broadcast")])
def test_velocities_that_do_not_fit_are_refused_when_they_are_loaded(kept: slice, text: str) -> None:
    model = small(momentum=0.9)
    model.train(batches())
    state = model.state_dict()
    with pytest.raises(ValueError, match=text):
        model.load_state_dict({**state, "velocities": state["velocities"][kept]})


def test_a_model_without_momentum_saves_only_its_weights_and_continues_exactly() -> None:
    model, resumed = small(momentum=0), small(momentum=0)
    model.train(batches())
    state = model.state_dict()
    assert state["velocities"] is None
    resumed.load_state_dict(state)
    assert resumed.train(batches()) == model.train(batches())
    for name, array in model.get_params().items():
        assert resumed.get_params()[name].tobytes() == array.tobytes()
