"""Keras models against Keras's own `fit`. `test_frameworks.py` runs this file on each backend."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from sklearn.metrics import f1_score

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.object_source import source_of_objects
from roleml.library.frameworks.keras.model import KerasModel
from roleml.shared.usage import CommandError
from tests.federated.photos import write_photos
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
from tests.frameworks.series_samples import SERIES_TASKS, WINDOW, check_windows

# Keras's `get_weights` causes this warning on the torch backend.
pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")


def with_32_bits(array: Any) -> Any:
    """Narrow an array for a direct call of Keras, since JAX warns of 64 bits."""
    return array.astype({"int64": "int32", "float64": "float32"}.get(array.dtype.name, array.dtype))


def fit(model: Any, data: Any, epochs: int = 1) -> Any:
    model.fit(*map(with_32_bits, data), batch_size=8, epochs=epochs, shuffle=False, verbose=0)
    return model


def assert_same(first: Any, second: Any, tolerance: float = 1e-5) -> None:
    for one, other in zip(first.get_weights(), second.get_weights(), strict=True):
        np.testing.assert_allclose(one, other, atol=tolerance)


@pytest.mark.each_backend
def test_one_client_ends_with_the_weights_of_its_own_fit() -> None:
    model = fit(build(), CLIENTS[1])  # so the optimiser and the dropout have a state
    run = train_in_order(model, CLIENTS[:1], epochs=2, device="cpu")
    assert_same(run.model, fit(model, CLIENTS[0], epochs=6))


@pytest.mark.each_backend
def test_a_missing_device_falls_back_to_the_cpu_with_the_weights_of_its_own_fit(caplog: Any) -> None:
    model = build()
    run = train_in_order(model, CLIENTS[:1], device="xpu:1")
    assert "trained on the CPU" in caplog.text
    assert_same(run.model, fit(model, CLIENTS[0], epochs=3))


@pytest.mark.each_backend
def test_reset_optimizer_equals_compiling_again_for_each_round() -> None:
    expected = build()
    for _ in range(3):
        expected.compile(keras.optimizers.Adagrad(0.1), expected.loss)
        fit(expected, CLIENTS[0], epochs=2)
    model = build(optimizer=keras.optimizers.Adagrad(0.1))
    assert_same(train_in_order(model, CLIENTS[:1], epochs=2, reset_optimizer=True).model, expected)


def averaging() -> Any:
    return build(optimizer=keras.optimizers.Adam(0.05, use_ema=True, ema_momentum=0.9))


@pytest.mark.each_backend
def test_a_moving_average_ends_as_in_its_own_fit_also_after_a_resume() -> None:
    expected = fit(averaging(), CLIENTS[0], epochs=3)
    assert_same(train_in_order(averaging, CLIENTS[:1]).model, expected)
    first, second = (KerasModel(averaging, [4], outputs=3, ema_epoch=3) for _ in range(2))
    batches = list(zip(*(np.split(array, 4) for array in CLIENTS[0]), strict=True))
    first.train(batches)
    second.load_state_dict(first.state_dict())
    second.train(batches)
    second.train(batches)
    assert_same(second.network, expected)


def test_local_steps_count_accumulated_steps_across_rounds() -> None:
    model = build(optimizer=keras.optimizers.SGD(0.1, gradient_accumulation_steps=2))
    assert_same(train_in_order(model, CLIENTS[1:], local_steps=2).model, fit(model, CLIENTS[1], epochs=2))


@pytest.mark.parametrize("policy", ["mixed_bfloat16", "mixed_float16"])
def test_the_global_policy_holds_at_the_clients_across_rounds(policy: str) -> None:
    keras.mixed_precision.set_global_policy(policy)
    try:
        runs = [train_in_order(model, CLIENTS[:1], test=points(20)) for model in (build, build())]
        expected = fit(build(), CLIENTS[0], epochs=3)
    finally:
        keras.mixed_precision.set_global_policy("float32")
    for run in runs:
        assert_same(run.model, expected)
    assert federated.load(runs[0].folder, build).predict(points(20)[0]) == runs[1].predict(points(20)[0])


def test_step_options_are_refused_with_the_setting_of_keras() -> None:
    with pytest.raises(ValueError, match="global_clipnorm"):
        train_in_order(build, max_grad_norm=1)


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


def test_privacy_of_records_is_refused() -> None:
    with pytest.raises(ValueError, match="needs torch's hooks"):
        train_in_order(build, of="records", epsilon=8)


def dense(outputs: int, activation: str | None = None, **settings: Any) -> Any:
    """Return one layer for the samples of `points`. With `settings`, it is compiled."""
    layer = keras.layers.Dense(outputs, activation, kernel_initializer="zeros")
    model = keras.Sequential([keras.Input((4,)), layer])
    if settings:
        model.compile(**{"optimizer": keras.optimizers.SGD(0.05), **settings})
    return model


def test_a_model_with_dropout_is_told_that_scaffold_needs_a_torch_module() -> None:
    model = keras.Sequential([keras.Input((4,)), keras.layers.Dropout(0.2), keras.layers.Dense(3)])
    with pytest.raises(ValueError, match="needs a torch module because of the algorithm scaffold"):
        train_in_order(model, algorithm="scaffold")


@pytest.mark.parametrize("algorithm", ["fedprox", "scaffold"])
@pytest.mark.each_backend
def test_an_algorithm_with_hooks_needs_torch_and_warns(algorithm: str, caplog: Any) -> None:
    if keras.backend.backend() != "torch":
        with pytest.raises(ValueError, match="needs torch's hooks"):
            train_in_order(dense(3), algorithm=algorithm)
        return
    run = train_in_order(dense(3), algorithm=algorithm, lr=0.5)
    x, y = points(100)
    assert (run.predict(x) == y).mean() > 0.7
    assert f"because of the algorithm {algorithm}" in caplog.text

    def build_with_dropout() -> Any:  # Keras gives the layers of each call other names
        return keras.Sequential([keras.Input((4,)), keras.layers.Dropout(0.5), dense(3)])

    built = train_in_order(build_with_dropout, algorithm=algorithm, lr=0.5)
    assert built.contributions == run.contributions
    loaded = federated.load(built.folder, build_with_dropout)
    np.testing.assert_allclose(loaded.predict_proba(x), run.predict_proba(x), atol=1e-5)


@pytest.mark.parametrize("loss", ["categorical_crossentropy", "kl_divergence"])
def test_one_hot_labels_are_scored_as_classes(loss: str) -> None:
    x, y = points(50)
    data = x, np.eye(3)[y]
    model = dense(3, "softmax", loss=loss)
    run = train_in_order(model, [data], test=data, rounds=1)
    predicted = run.predict_proba(x).argmax(axis=1).tolist()
    assert run.predict(x) == federated.load(run.folder, model).predict(x) == predicted
    assert run.result["clients.test_f1"] == pytest.approx(f1_score(y, predicted, average="macro"))
    assert f"baseline accuracy {np.bincount(y).max() / 50:.3f}" in " ".join(str(run).split())


def test_soft_labels_are_not_taken_for_one_hot_ones() -> None:
    x, y = points(16)
    run = train_in_order(
        dense(3, "softmax", loss="categorical_crossentropy"), [(x, 0.1 + 0.7 * np.eye(3)[y])]
    )
    np.testing.assert_allclose(run.predict(x), run.model.predict_on_batch(x), atol=1e-6)


def test_all_clients_have_the_same_metric_names() -> None:
    def with_metrics() -> Any:
        metrics = [keras.metrics.AUC(), keras.metrics.AUC(curve="PR"), keras.metrics.Recall(name="recall_50")]
        return dense(1, "sigmoid", loss="binary_crossentropy", metrics=metrics)

    x, y = points(120)
    options = {"clients": 3, "rounds": 1, "lr": 0.1, "quiet": True}
    result = federated.train(with_metrics, (x, (y == 0).astype(int)), **options).result
    counts = {name: count for name, count in result.items() if name.endswith(".count") and "test_" in name}
    names = ("loss", "accuracy", "auc", "auc_1", "recall_50")
    assert counts == {f"clients.test_{name}.count": 3 for name in names}


@pytest.mark.parametrize(("settings", "options"), [({}, {}), ({"loss": "mse"}, {"optimizer": "sgd"})])
def test_a_standardised_target_is_learnt_as_by_keras_alone(settings: Any, options: Any) -> None:
    x = CLIENTS[0][0]
    y = [500, -3] + [100, 0.1] * x[:, :2]
    model = dense(2, **settings)
    run = train_in_order(model, [(x, y)], test=(x, y), rounds=2, **options)
    alone = fit(dense(2, loss="mse"), (x, (y - y.mean(0)) / y.std(0)), 2)
    right = alone.predict_on_batch(x) * y.std(0) + y.mean(0)
    for found in (
        run.predict(x),
        run.model.predict_on_batch(x),
        federated.load(run.folder, model).predict(x),
    ):
        np.testing.assert_allclose(found, right, rtol=1e-4)
    assert run.result["clients.test_loss"] == pytest.approx(np.mean((right - y) ** 2), rel=1e-3)
    first = train_in_order(model, [(x, y)], rounds=1, **options)
    for given, start in ((first.model, None), (model, first)):
        continued = train_in_order(given, [(x, y)], rounds=1, start_from=start, **options)
        np.testing.assert_allclose(continued.predict(x), right, rtol=1e-4)


def test_a_standardised_target_leaves_the_user_a_model_with_their_own_layers() -> None:
    x = CLIENTS[0][0]
    y = 500 + 100 * x[:, :1]
    layers = [keras.layers.Dense(1, name="first"), keras.layers.Dense(1, name="last")]
    model = keras.Sequential([keras.Input((4,)), *layers])

    def evaluate(network: Any, batches: Any) -> dict[str, float]:
        outputs = network.get_layer("last")(network.get_layer("first")(x))
        return {"loss": float(keras.ops.mean(keras.ops.stop_gradient(outputs)))}

    run = train_in_order(model, [(x, y)], test=(x, y), evaluate=evaluate)
    assert [layer.name for layer in run.model.layers] == ["first", "last"]
    assert run.result["clients.test_loss"] == pytest.approx(np.mean(run.predict(x)), rel=1e-4)
    model.set_weights(run.model.get_weights())
    np.testing.assert_allclose(model.predict_on_batch(x).ravel(), run.predict(x), rtol=1e-4)


def test_a_standardised_target_without_a_last_bias_is_converted_by_a_wrapper() -> None:
    x = CLIENTS[0][0]
    data = [(x, 500 + 100 * x[:, 0])]
    model = keras.Sequential(
        [keras.Input((4,)), keras.layers.Dense(1), keras.layers.Dense(1, use_bias=False)]
    )
    continued = train_in_order(train_in_order(model, data, rounds=1).model, data, rounds=1)
    right = train_in_order(model, data, rounds=2).predict(x)
    np.testing.assert_allclose(continued.model.predict_on_batch(x).ravel(), right, rtol=1e-4)


@pytest.mark.parametrize(("activation", "loss"), [(None, "msle"), ("softplus", "mse")])
def test_a_model_that_needs_real_numbers_gets_no_standardised_target(activation: Any, loss: str) -> None:
    x = CLIENTS[0][0]
    data = x, 5 + x[:, 0]
    model = dense(1, activation, loss=loss)
    model.layers[0].bias.assign([0.1])
    run = train_in_order(model, [data], rounds=1, optimizer="sgd", lr=0.05)
    assert_same(run.model, fit(model, data))


def test_a_table_that_is_standardised_twice_gets_a_warning(caplog: Any) -> None:
    x, y = points(24)
    x = 60 + 10 * x
    rows = [
        dict(zip("abcd", row.tolist(), strict=True), label=label) for row, label in zip(x, y, strict=True)
    ]
    scaling = keras.layers.Normalization()
    scaling.adapt(x)
    model = keras.Sequential([keras.Input((4,)), scaling, keras.layers.Dense(3)])
    for normalize in (False, None):
        train_in_order(model, rows, clients=1, rounds=1, normalize=normalize)
        assert ("standardises them again" in caplog.text) == (normalize is None)


def test_the_outputs_overrule_the_task_that_whole_numbers_suggest() -> None:
    x = np.random.default_rng(0).normal(size=(60, 2)).astype(np.float32)
    short = {"clients": 2, "rounds": 1, "quiet": True}
    regressor = keras.Sequential([keras.layers.Dense(1)])
    assert "test_rmse" in federated.train(regressor, (x, np.arange(60) % 5), **short).result
    classifier = keras.Sequential([keras.Input((2,)), keras.layers.Dense(50, activation="softmax")])
    classifier.compile("sgd", "sparse_categorical_crossentropy")
    assert len(federated.train(classifier, (x, np.resize([0, 3, 40], 60)), **short).classes) == 50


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


@pytest.mark.each_backend
def test_a_copy_normalises_as_in_its_own_fit() -> None:
    x = 60 + 10 * CLIENTS[0][0]
    scaling = keras.layers.Normalization()
    scaling.adapt(x)
    model = keras.Sequential([keras.Input((4,)), scaling, keras.layers.Dense(3, "softmax")])
    model.compile("sgd", "sparse_categorical_crossentropy")
    data = x, CLIENTS[0][1]
    assert_same(train_in_order(model, [data], rounds=1).model, fit(model, data))


class Slices(keras.utils.PyDataset):  # type: ignore[misc,name-defined]  # Keras has no types
    """Arrays in batches of eight."""

    def __init__(self, *arrays: Any) -> None:
        super().__init__()
        self.arrays = arrays

    def __len__(self) -> int:
        return len(range(0, len(self.arrays[0]), 8))

    def __getitem__(self, number: int) -> tuple[Any, ...]:
        return tuple(array[8 * number : 8 * number + 8] for array in self.arrays)


@pytest.mark.each_backend
def test_a_py_dataset_ends_with_the_weights_and_scores_of_its_own_fit() -> None:
    model = build()
    held_out = Slices(*CLIENTS[1])
    options: dict[str, Any] = {"validation": held_out, "test": held_out, "scores": ["f1"], "quiet": True}
    run = federated.train(model, [Slices(*CLIENTS[0])], rounds=1, epochs=2, **options)
    assert_same(run.model, fit(model, CLIENTS[0], epochs=2))
    x, y = CLIENTS[1]
    predicted = model.predict(x, verbose=0).argmax(axis=1)
    assert list(run.predict(Slices(x))) == predicted.tolist()
    loss = model.evaluate(held_out, verbose=0, return_dict=True)["loss"]
    for prefix in ("", "clients."):
        assert run.result[f"{prefix}test_loss"] == pytest.approx(loss, rel=1e-4)
        assert run.result[f"{prefix}test_accuracy"] == pytest.approx((predicted == y).mean())
        assert run.result[f"{prefix}test_f1"] == pytest.approx(f1_score(y, predicted, average="macro"))


def test_sample_weights_and_several_inputs_are_refused_by_name() -> None:
    x, y = CLIENTS[0]
    weighted = x, y, np.ones(len(y))
    for data in (
        weighted,
        [weighted, weighted],
        {"train": weighted},
        [Slices(*weighted)],
        list(zip(*weighted, strict=True)),
    ):
        with pytest.raises(ValueError, match="sample weights"):
            federated.train(build, data, quiet=True)
    for inputs in ([x, x], (x, x), {"a": x, "b": x}):
        for several in ((inputs, y), [(inputs, y)] * 2):
            with pytest.raises(ValueError, match="several inputs"):
                federated.train(build, several, quiet=True)


def with_preprocess_input() -> Any:
    pixels = keras.Input((16, 16, 3))
    scaled = keras.applications.mobilenet_v2.preprocess_input(pixels)
    colours = keras.layers.GlobalAveragePooling2D()(scaled)
    model = keras.Model(pixels, keras.layers.Dense(3, "softmax", kernel_initializer="zeros")(colours))
    model.compile(keras.optimizers.SGD(0.5), "sparse_categorical_crossentropy", metrics=["accuracy"])
    return model


def test_the_advice_on_size_and_pixels_leads_to_the_weights_of_keras(tmp_path: Path, caplog: Any) -> None:
    x, y = write_photos(tmp_path / "photos")
    expected = fit(with_preprocess_input(), (x, y))
    with pytest.raises(ConfigError, match="write 'size: 16'"):
        train_in_order(with_preprocess_input(), tmp_path / "photos", clients=1)
    options = {"size": 16, "clients": 1, "rounds": 1}
    for data in (tmp_path / "photos", (x, y)):
        train_in_order(with_preprocess_input(), data, **options)
        assert "'scale_pixels: false'" in caplog.text
        caplog.clear()
        run = train_in_order(with_preprocess_input(), data, scale_pixels=False, **options)
        assert "scale_pixels" not in caplog.text
        assert_same(run.model, expected)
    if keras.backend.backend() == "torch":  # FedProx trains it as a torch module
        train_in_order(with_preprocess_input, (x, y), algorithm="fedprox", **options)
        assert "'scale_pixels: false'" in caplog.text


def test_the_advice_on_class_weights_leads_to_the_weights_of_keras(tmp_path: Path) -> None:
    weights = {0: 5.0, 1: 1.0, 2: 0.5}
    x, y = write_photos(tmp_path / "photos")
    with pytest.raises(ConfigError, match=r"'fit' that calls model\.train_on_batch"):
        train_in_order(with_preprocess_input(), [(x, y)], class_weight=weights)

    def weighted_fit(model: Any, batches: Any) -> None:
        for x, y in batches:
            model.train_on_batch(x, y, class_weight=weights)

    run = train_in_order(with_preprocess_input(), [(x, y)], fit=weighted_fit, scale_pixels=False, rounds=1)
    expected = with_preprocess_input()
    expected.fit(x, y, batch_size=8, shuffle=False, class_weight=weights, verbose=0)
    assert_same(run.model, expected)


@pytest.mark.parametrize(("options", "shape"), SERIES_TASKS)
def test_a_model_learns_from_the_windows_of_a_table(options: dict[str, Any], shape: tuple[int, ...]) -> None:
    def make_model(shape: tuple[int, ...]) -> Any:
        keras.utils.set_random_seed(0)
        layers = [
            keras.layers.Flatten(),
            keras.layers.Dense(int(np.prod(shape))),
            keras.layers.Reshape(shape),
        ]
        model = keras.Sequential([keras.Input((WINDOW, 2)), *layers])
        model.compile(keras.optimizers.SGD(0.25), "mse")
        return model

    check_windows(make_model, options, shape)
