"""The ONNX file of a Keras model gives the results of `predict` and of Keras, for a batch of any size."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.library.frameworks.keras.copies import global_policy
from tests.export.caller import assert_file_predicts_alike, run_file
from tests.frameworks.keras_models import keras
from tests.programs import ROOT

# Keras's own conversion of tensors causes this warning on the torch backend.
pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")

layers, ops = keras.layers, keras.ops
FILE = Path("model.onnx")
SHORT = {"clients": 1, "rounds": 1, "batch_size": 128, "quiet": True}
BATCH_SIZES = [1, 2, 7, 300]
#: the shapes of a window of `temp` and `load`, and of a row of `temp` and the three modes
WINDOW, ROW = (4, 2), (4,)
WINDOWS = {"columns": ["temp", "load"], "window": 4, "time_column": "time"}
FORECAST = {**WINDOWS, "target": "load", "columns": ["temp"], "horizon": 3}
LIVE_LOG = {**FORECAST, "resample": "1min", "bad_lines": "skip", "latest": 250}
ANOMALIES = {**WINDOWS, "target": False}
NUMBER = {"columns": ["temp", "mode"], "target": "load"}
CLASSES = {**NUMBER, "target": "grade"}
TWO_CLASSES = {**NUMBER, "target": "is_hot"}
LABELS = {**NUMBER, "target": ["is_hot", "is_eco"], "task": "multilabel"}


@pytest.fixture
def log(in_own_folder: None) -> pd.DataFrame:
    """Write log.csv, and return its rows."""
    random = np.random.default_rng(0)
    temp = random.normal(60, 15, 320)
    mode = random.choice(["eco", "max", "off"], 320)
    table = pd.DataFrame(
        {
            "time": pd.date_range("2026-01-01", periods=320, freq="min"),
            "temp": temp,
            "mode": np.char.add("mode ", mode),
            "load": random.normal(500 + 3 * temp, 20),
            "grade": np.array(["low", "mid", "high"])[np.digitize(temp, [52, 68])],
            "is_hot": temp > 60,
            "is_eco": mode == "eco",
        }
    )
    table.to_csv("log.csv", index=False)
    return table


def compiled(model: Any, loss: Any = "mse") -> Any:
    model.compile("adam", loss)
    return model


def stack(shape: tuple[int, ...], *steps: Any, loss: Any = "mse") -> Any:
    return compiled(keras.Sequential([keras.Input(shape), *steps]), loss)


def convolution() -> Any:
    hidden = [layers.Conv1D(4, 3, activation="relu"), layers.BatchNormalization(), layers.Dropout(0.3)]
    return stack(WINDOW, *hidden, layers.Flatten(), layers.Dense(3))


def image_convolution() -> Any:
    hidden = [layers.Reshape((4, 2, 1)), layers.Conv2D(3, 2, padding="same"), layers.MaxPooling2D()]
    return stack(WINDOW, *hidden, layers.Flatten(), layers.Dense(3))


def recurrent() -> Any:
    hidden = [layers.GRU(3, return_sequences=True), layers.Bidirectional(layers.LSTM(3))]
    return stack(WINDOW, *hidden, layers.Dense(3))


def attention() -> Any:
    x = keras.Input(WINDOW)
    hidden = layers.Dense(4)(x)
    hidden = layers.LayerNormalization()(hidden + layers.MultiHeadAttention(2, 3)(hidden, hidden))
    return compiled(keras.Model(x, layers.Dense(3)(layers.GlobalAveragePooling1D()(hidden))))


def normalising() -> Any:
    return stack(ROW, layers.Normalization(mean=[60, 0, 0, 0], variance=[225, 1, 1, 1]), layers.Dense(1))


def dense(outputs: int, activation: str | None, loss: Any) -> Callable[[], Any]:
    return lambda: stack(ROW, layers.Dense(5, "tanh"), layers.Dense(outputs, activation), loss=loss)


class Subclassed(keras.Model):
    """A model that Keras cannot copy, and that applies a function before its only layer."""

    def __init__(self, first: Callable[[Any], Any]) -> None:
        super().__init__()
        self.first = first
        self.last = layers.Dense(1)

    def call(self, x: Any) -> Any:
        return self.last(self.first(x))

    def get_config(self) -> dict[str, Any]:
        raise NotImplementedError


def subclassed(first: Callable[[Any], Any]) -> Callable[[], Any]:
    return lambda: compiled(Subclassed(first))


def long(*values: Any, id: str) -> Any:
    return pytest.param(*values, marks=pytest.mark.long, id=id)


def test_a_model_of_a_live_log_is_exported_and_agrees_with_keras(log: pd.DataFrame) -> None:
    run = federated.train(convolution, "log.csv", **LIVE_LOG, **SHORT)
    before = run.predict("log.csv", latest=1)
    run.export(FILE)
    assert run.predict("log.csv", latest=1) == before
    np.testing.assert_allclose(
        run_file(FILE, log, np.array([319]))["prediction"][0], before[0]["prediction"], atol=1e-3
    )

    rows = np.column_stack(
        [(log[each.name] - each.mean) / each.std for each in run.preparation.schema.inputs]
    )
    for size in BATCH_SIZES:
        ends = 3 + np.arange(size)
        expected = run.model.predict_on_batch(rows[ends[:, None] + np.arange(-3, 1)])
        np.testing.assert_allclose(run_file(FILE, log, ends)["prediction"], expected, atol=1e-2)


sparse = keras.losses.SparseCategoricalCrossentropy


@pytest.mark.parametrize(
    ("build", "options"),
    [
        pytest.param(dense(3, None, sparse(from_logits=True)), CLASSES, id="logits"),
        pytest.param(dense(2, "sigmoid", sparse()), TWO_CLASSES, id="two sigmoids"),
        long(dense(3, "softmax", "categorical_crossentropy"), CLASSES, id="softmax"),
        long(dense(1, "sigmoid", "binary_crossentropy"), TWO_CLASSES, id="sigmoid"),
        long(dense(1, None, keras.losses.BinaryCrossentropy(from_logits=True)), TWO_CLASSES, id="logit"),
        long(dense(1, None, "mse"), TWO_CLASSES, id="clipped"),
        long(dense(2, "sigmoid", "binary_crossentropy"), LABELS, id="labels"),
        long(normalising, {**NUMBER, "normalize": False}, id="normalisation"),
        long(image_convolution, FORECAST, id="images"),
        long(recurrent, FORECAST, id="recurrent"),
        long(attention, FORECAST, id="attention"),
        long(lambda: stack(WINDOW, layers.Conv1D(2, 3, padding="same")), ANOMALIES, id="reconstruction"),
        long(subclassed(lambda x: ops.reshape(x, (len(x), -1))), NUMBER, id="fixed batch"),
        long(subclassed(lambda x: x + ops.ones((200, 4))[: x.shape[0]]), NUMBER, id="limited batch"),
        long(subclassed(ops.tanh), {**NUMBER, "algorithm": "fedprox"}, id="trained as a torch module"),
    ],
)
def test_the_file_predicts_alike_for_any_batch(build: Any, options: dict, log: pd.DataFrame) -> None:
    run = federated.train(build, "log.csv", **options, **SHORT)
    federated.load(run, build).export(FILE)
    assert_file_predicts_alike(FILE, run, log)
    ends = np.arange(options.get("window", 1) - 1, len(log))
    whole = run_file(FILE, log, ends)
    for size in BATCH_SIZES:
        found = run_file(FILE, log, ends[:size])
        role = next(role for role in ("score", "probabilities", "prediction") if role in found)
        np.testing.assert_allclose(found[role], whole[role][:size], rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize(
    ("first", "message"),
    [
        pytest.param(lambda x: 2 * x if x.shape[0] > 10 else x, "other samples of a batch", id="large batch"),
        long(lambda x: x - ops.mean(x, axis=0), "other samples of a batch", id="mean of the batch"),
        long(partial(keras.random.dropout, rate=0.5), "must not be random", id="random"),
        long(lambda x: x if ops.max(x) < 100 else x / 100, "cannot convert .*data-dependent", id="branch"),
    ],
)
def test_a_model_without_a_right_file_is_rejected(first: Any, message: str, log: pd.DataFrame) -> None:
    run = federated.train(subclassed(first), "log.csv", **NUMBER, **SHORT)
    with pytest.raises(ValueError, match=f"{message}.* use 'predict'"):
        run.export(FILE)
    assert not FILE.exists()
    assert len(run.predict("log.csv")) == len(log)


@pytest.mark.long
@pytest.mark.parametrize("sizes", [range(2, 5), range(500, 1000)], ids=str)
def test_a_branch_for_other_sizes_of_batch_does_not_reach_the_file(sizes: range, log: pd.DataFrame) -> None:
    build = subclassed(lambda x: 2 * x if sizes.start <= x.shape[0] < sizes.stop else x)
    federated.train(build, "log.csv", **NUMBER, **SHORT).export(FILE)
    assert "Scan" in {node.op_type for node in onnx.load(FILE).graph.node}, "it runs one sample at a time"


@pytest.mark.long
@pytest.mark.parametrize("policy", ["mixed_float16", "mixed_bfloat16"])
@pytest.mark.parametrize("is_global", [False, True])
def test_mixed_precision_is_exported_as_its_refusal_advises(
    policy: str, is_global: bool, log: pd.DataFrame
) -> None:
    def build(dtype: str | None) -> Any:
        return stack(WINDOW, layers.LSTM(3, dtype=dtype), layers.Dense(3, dtype="float32"))

    with global_policy(policy if is_global else None):
        run = federated.train(partial(build, None if is_global else policy), "log.csv", **FORECAST, **SHORT)
    with pytest.raises(ValueError, match="policy 'float32'"):
        run.export(FILE)
    assert not FILE.exists()
    federated.load(run, build(None)).export(FILE)
    found = run_file(FILE, log, np.arange(3, len(log)))["prediction"]
    np.testing.assert_allclose(found, run.scores("log.csv"), rtol=0.02, atol=0.05)


ON_JAX = """
import numpy as np
from roleml import federated
from tests.frameworks.export_checks import FILE, LIVE_LOG, SHORT, convolution

run = federated.train(convolution, "log.csv", output="run", **LIVE_LOG, **SHORT)
np.save("expected.npy", run.scores("log.csv"))
run.export(FILE)
"""


@pytest.mark.long
def test_a_run_on_jax_is_exported_as_its_refusal_advises(log: pd.DataFrame) -> None:
    environment = {**os.environ, "KERAS_BACKEND": "jax", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", ON_JAX]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "KERAS_BACKEND=torch" in done.stderr.splitlines()[-1]
    assert not FILE.exists()

    assert main(["export", "run", str(FILE), "--model", f"{__name__}.convolution"]) == 0
    found = run_file(FILE, log, np.arange(3, len(log)))["prediction"]
    np.testing.assert_allclose(found, np.load("expected.npy"), atol=1e-2)
