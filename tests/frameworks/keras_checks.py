"""Keras models against Keras's own `fit`. `test_frameworks.py` runs this file on each backend."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.hub.at_user.object_source import source_of_objects
from roleml.library.models.keras import KerasModel
from roleml.shared.usage import CommandError
from tests.frameworks.keras_models import build, keras
from tests.frameworks.samples import (
    CLIENTS,
    EQUIVALENT,
    LEARNING,
    SHARES,
    accuracy_with,
    points,
    train_in_order,
)

# Keras's `get_weights` causes this warning on the torch backend.
pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")


def fit(model: Any, data: Any, epochs: int = 1) -> Any:
    model.fit(*data, batch_size=8, epochs=epochs, shuffle=False, verbose=0)
    return model


def assert_same(first: Any, second: Any, tolerance: float = 1e-5) -> None:
    for one, other in zip(first.get_weights(), second.get_weights(), strict=True):
        np.testing.assert_allclose(one, other, atol=tolerance)


def test_one_client_ends_with_the_weights_of_its_own_fit() -> None:
    model = fit(build(), CLIENTS[1])  # so the optimiser and the dropout have a state
    run = train_in_order(model, CLIENTS[:1], epochs=2, device="cpu")
    assert_same(run.model, fit(model, CLIENTS[0], epochs=6))


def test_several_steps_per_execution_lose_no_batch() -> None:
    model = build(steps_per_execution=3)
    assert_same(train_in_order(model, CLIENTS[1:]).model, fit(model, CLIENTS[1], epochs=3))


def test_several_clients_equal_a_loop_that_averages() -> None:
    models = [build(), build()]
    for _ in range(3):
        trained = [fit(model, data).get_weights() for model, data in zip(models, CLIENTS, strict=True)]
        mean = [np.average(each, axis=0, weights=SHARES) for each in zip(*trained, strict=True)]
        for model in models:
            model.set_weights(mean)
    assert_same(train_in_order(build).model, models[0])


def test_a_function_that_returns_one_model_gives_each_client_a_copy() -> None:
    model = build()
    assert_same(train_in_order(lambda: model).model, train_in_order(model).model, 0)


def test_a_resumed_run_is_the_same_run() -> None:
    train_in_order(build(), CLIENTS[:1], rounds=1, checkpoint="state")
    resumed = train_in_order(build(), CLIENTS[:1], checkpoint="state", resume=True)
    assert_same(resumed.model, fit(build(), CLIENTS[0], epochs=3))


def test_a_schedule_replaces_the_compiled_rate() -> None:
    model = build(optimizer="adam")
    for rate in (0.1, 0.02, 0.005):
        model.optimizer.learning_rate = rate
        fit(model, CLIENTS[0])
    assert_same(train_in_order(build, CLIENTS[:1], lr=[0.1, 0.02, 0.005]).model, model)


def test_options_replace_what_compile_has_set() -> None:
    run = train_in_order(build(loss="mse"), CLIENTS[:1], loss="cross-entropy", optimizer="sgd", lr=0.2)
    assert_same(run.model, fit(build(optimizer=keras.optimizers.SGD(0.2)), CLIENTS[0], epochs=3))

    def first_batch(model: Any, batches: Any) -> Any:
        return model.train_on_batch(*batches[0])

    run = train_in_order(build, CLIENTS[:1], fit=first_batch)
    assert_same(run.model, fit(build(), [each[:8] for each in CLIENTS[0]], epochs=3))


def test_a_stored_model_predicts_is_tested_and_trains_further() -> None:
    x, y = points(50, 7)
    settings = {"loss": "categorical_crossentropy", "metrics": ["mae"]}
    run = train_in_order(build(**settings), test=(x, y))
    own = run.model.evaluate(x, np.eye(3)[y], verbose=0, return_dict=True)
    own["accuracy"] = np.mean(run.model.predict_on_batch(x).argmax(axis=1) == y)
    tested = federated.evaluate(run, (x, y)).result
    assert {name: tested[f"test_{name}"] for name in own} == pytest.approx(own, abs=1e-5)
    loaded = federated.load(run.folder, model=build)
    np.testing.assert_allclose(loaded.predict_proba(x), run.model.predict_on_batch(x), atol=1e-6)
    further = build()
    further.set_weights(run.model.get_weights())
    assert_same(train_in_order(build, CLIENTS[:1], start_from=run).model, fit(further, CLIENTS[0], epochs=3))


def test_a_model_without_compile_learns_two_classes_of_images_with_the_channels_first() -> None:
    x = np.random.default_rng(0).normal(size=(200, 3, 5, 5)).astype(np.float32)
    y = x[:, 0].mean(axis=(1, 2)) > 0
    model = keras.Sequential([keras.Input((5, 5, 3)), keras.layers.GlobalAvgPool2D(), keras.layers.Dense(1)])
    run = federated.train(model, (x, y.astype(int)), clients=2, rounds=4, epochs=3, lr=4, validation=0)
    assert np.mean(run.predict(x) == y) > 0.85


def squared_error(y: Any, outputs: Any) -> Any:
    return (y - outputs) ** 2


def test_a_regression_keeps_its_unit() -> None:
    x = CLIENTS[0][0]
    data = x, 5 + 3 * x[:, 0]
    model = keras.Sequential([keras.layers.Dense(1, kernel_initializer="zeros")])
    model.compile("sgd", squared_error)
    run = train_in_order(model, [data], test=data)
    np.testing.assert_allclose(run.predict(x), fit(model, data, 3).predict_on_batch(x)[:, 0], atol=1e-5)


def test_with_noise_the_statistics_tell_nothing() -> None:
    model = train_in_order(build, rounds=1, epsilon=8).model
    *_, mean, variance = model.layers[1].get_weights()
    assert (set(mean), set(variance)) == ({0}, {1})


@pytest.mark.parametrize(("options", "tolerance"), EQUIVALENT, ids=str)
def test_an_option_keeps_the_weights(options: dict[str, Any], tolerance: float) -> None:
    data = [points(32, 1), points(32, 2)]
    assert_same(train_in_order(build(), data, **options).model, train_in_order(build, data).model, tolerance)


@pytest.mark.parametrize("options", LEARNING, ids=str)
def test_the_model_learns(options: dict[str, Any]) -> None:
    assert accuracy_with(build, options) > 0.6


@pytest.mark.parametrize(
    "options", [{"algorithm": "fedprox"}, {"algorithm": "scaffold"}, {"of": "records", "epsilon": 8}]
)
def test_methods_with_hooks_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="needs torch's hooks"):
        train_in_order(build, **options)


def test_too_few_outputs_are_refused() -> None:
    with pytest.raises(ValueError, match="has 3 outputs, and the data have 4 classes"):
        train_in_order(build, [(CLIENTS[0][0], np.arange(32) % 4)])


@pytest.mark.filterwarnings("ignore:The object being serialized")
def test_bytecode_does_not_travel_to_sites() -> None:
    model = keras.Sequential([keras.Input((4,)), keras.layers.Lambda(lambda x: 2 * x)])
    with pytest.raises(CommandError, match="pass a function"):
        source_of_objects({"model": model})


def test_a_rate_keeps_the_compiled_optimiser(caplog: pytest.LogCaptureFixture) -> None:
    optimizer = KerasModel(build(optimizer="adam"), [4], lr=0.5).network.optimizer
    assert (type(optimizer).__name__, optimizer.get_config()["learning_rate"]) == ("Adam", 0.5)
    assert "own Adam from 0.001 to 0.5" in caplog.text


def test_dropout_without_a_seed_continues_after_a_checkpoint() -> None:
    options: dict[str, Any] = {"data": CLIENTS[:1], "model_args": {"dropout_seed": None}}
    train_in_order(build, rounds=1, checkpoint="state", **options)
    resumed = train_in_order(build, rounds=2, checkpoint="state", resume=True, **options)
    assert_same(resumed.model, train_in_order(build, rounds=2, **options).model, 0)


def test_a_schedule_that_counts_steps_is_refused() -> None:
    with pytest.raises(ValueError, match="set it in 'compile'"):
        train_in_order(build, lr=keras.optimizers.schedules.CosineDecay(0.05, 100))
