"""The contract that every kind of model keeps. `test_frameworks.py` runs this file.

To add a kind, add a row to `KINDS`.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from sklearn import linear_model, metrics, neural_network
from torch import nn

import roleml.essentials as rml
from roleml import federated
from roleml.library.frameworks.table import FRAMEWORKS
from roleml.library.rounds.coordinating import BaseCoordinator
from tests import four_methods
from tests.federated.personal_algorithms import FineTuned
from tests.frameworks import keras_models, lightning_models, toy_framework
from tests.frameworks.samples import points
from tests.kills import BETWEEN_ROUNDS, WITHIN_ROUND, copying_checkpoints
from tests.library.models.test_adapters import saved

# Keras's `get_weights` causes this warning on the torch backend.
pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")

ROUNDS = 3
Samples = tuple[Any, Any]


def classes(size: int, seed: int) -> Samples:
    """Return points of three classes. Some labels are wrong, so that no score is perfect."""
    x, y = points(size, seed)
    y[::7] = 0
    return x, y


def two_classes(size: int, seed: int) -> Samples:
    x, y = classes(size, seed)
    return x, (y == 0).astype(int)


def one_hot(size: int, seed: int) -> Samples:
    x, y = classes(size, seed)
    return x, np.eye(3, dtype=np.float32)[y]


def numbers(size: int, seed: int) -> Samples:
    x, _ = points(size, seed)
    return x, 50 + 20 * x[:, 0] + 5 * x[:, 1] ** 2


def texts(size: int, seed: int) -> Samples:
    x, y = classes(size, seed)
    return [" ".join("abc"[at] for at in np.argsort(-row[:3])) for row in x], y


def torch_module(outputs: int = 3) -> nn.Module:
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Dropout(0.2), nn.Linear(8, outputs))


def keras_regressor() -> Any:
    keras = keras_models.keras
    return keras.Sequential([keras.Input((4,)), keras.layers.Dense(1, kernel_initializer="zeros")])


@dataclass(frozen=True)
class Kind:
    #: returns the argument `model` of `train`, as each start of the user's program would
    model: Callable[[], Any]
    samples: Callable[[int, int], Samples] = classes
    options: Mapping[str, Any] = field(default_factory=dict)


KINDS = {
    "numpy": Kind(lambda: "mlp"),
    "numpy, numbers": Kind(lambda: "mlp", numbers),
    "scikit-learn, logistic": Kind(linear_model.LogisticRegression),
    "scikit-learn, sgd": Kind(partial(linear_model.SGDClassifier, "log_loss", alpha=0.1), two_classes),
    "scikit-learn, perceptron": Kind(partial(neural_network.MLPClassifier, [8], learning_rate_init=0.02)),
    "scikit-learn, numbers": Kind(linear_model.SGDRegressor, numbers),
    "scikit-learn, ridge": Kind(linear_model.Ridge, numbers),
    "torch": Kind(torch_module, options={"optimizer": "adam", "lr": 0.02}),
    "torch, one-hot": Kind(torch_module, one_hot, {"loss": nn.CrossEntropyLoss()}),
    "torch, numbers": Kind(partial(torch_module, 1), numbers),
    "lightning": Kind(lightning_models.Classifier),
    "lightning, numbers": Kind(lightning_models.Regressor, numbers),
    "keras": Kind(keras_models.build),
    "keras, one-hot": Kind(partial(keras_models.build, loss="categorical_crossentropy"), one_hot),
    "keras, numbers": Kind(keras_regressor, numbers),
    "pretrained": Kind(lambda: saved("bert"), texts, {"lr": 0.02}),
    "toy framework": Kind(toy_framework.Network, options={"lr": 0.1}),
    "toy framework, class": Kind(lambda: toy_framework.Network),
    "four methods": Kind(lambda: four_methods.Linear),
    "four methods, numbers": Kind(lambda: four_methods.Linear, numbers, {"model_args": {"outputs": 1}}),
}


class Study:
    """The undisturbed run of a kind of model, in a folder with the checkpoints that kills would have left."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.folder = Path.cwd()
        self.x, self.y = kind.samples(60, 3)
        self.is_regression = kind.samples is numbers
        with copying_checkpoints("saved", after_round=1):
            self.whole = self.train("saved")

    def model(self) -> Any:
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(0)
            return self.kind.model()

    def train(self, checkpoint: str, **changes: Any) -> federated.Trained:
        """Train without validation, so that the result is the last round's model."""
        scores = (
            ["mae", "rmse", "r2"] if self.is_regression else ["f1", "precision", "recall", "auc", "confusion"]
        )
        options = {"rounds": ROUNDS, "clients": 2, "batch_size": 16, "validation": 0, "scores": scores}
        options |= {"test": (self.x, self.y), "checkpoint": checkpoint, "resume": True, "quiet": True}
        return federated.train(
            self.model(), self.kind.samples(96, 1), **{**options, **self.kind.options, **changes}
        )

    def load(self, folder: Path | str) -> Any:
        return federated.load(folder, self.model())

    def outputs(self, predictor: Any) -> Any:
        """Return the numbers or the probabilities that a run predicts for the test samples."""
        return np.asarray(
            predictor.predict(self.x) if self.is_regression else predictor.predict_proba(self.x)
        )

    def assert_predicts_like_whole(self, predictor: Any) -> None:
        np.testing.assert_array_equal(self.outputs(predictor), self.outputs(self.whole))
        np.testing.assert_array_equal(predictor.predict(self.x), self.whole.predict(self.x))


def for_each_kind(quick_kinds: Collection[str]) -> pytest.MarkDecorator:
    """Run a test for each kind of model. All but `quick_kinds` run in `make test-long`."""
    rows = []
    for name in KINDS:
        marks = [] if name in quick_kinds else [pytest.mark.long]
        if "keras" in name:
            marks.append(pytest.mark.each_backend)
        rows.append(pytest.param(name, marks=marks))
    return pytest.mark.parametrize("study", rows, indirect=True, scope="module")


#: one kind of each framework
FIRST_KINDS = ["numpy", "scikit-learn, logistic", "torch", "lightning", "keras", "pretrained", "four methods"]


@pytest.fixture(scope="module")
def study(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Study]:
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("study"))
        patch.setitem(FRAMEWORKS, *toy_framework.ROW)
        yield Study(KINDS[request.param])


@pytest.fixture(autouse=True)
def in_own_folder(study: Study, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(study.folder)


def scores_of_scikit_learn(study: Study) -> dict[str, Any]:
    y = study.y
    outputs = study.outputs(study.whole)
    if study.is_regression:
        rmse = metrics.mean_squared_error(y, outputs) ** 0.5
        return {
            "mae": metrics.mean_absolute_error(y, outputs),
            "rmse": rmse,
            "r2": metrics.r2_score(y, outputs),
        }
    if y.ndim == 2:
        y = y.argmax(axis=1)
    predicted = outputs.argmax(axis=1)
    is_binary = outputs.shape[1] == 2
    precision, recall, f1, _ = metrics.precision_recall_fscore_support(
        y, predicted, average="binary" if is_binary else "macro", zero_division=0
    )
    return {
        "accuracy": metrics.accuracy_score(y, predicted),
        "precision": precision,
        "recall": recall,
        "f1": f1,
        "auc": metrics.roc_auc_score(y, outputs[:, 1] if is_binary else outputs, multi_class="ovr"),
        "confusion": metrics.confusion_matrix(y, predicted),
    }


@for_each_kind(FIRST_KINDS)
@pytest.mark.parametrize("checkpoint", [BETWEEN_ROUNDS, WITHIN_ROUND])
def test_a_killed_and_continued_run_equals_an_undisturbed_one(study: Study, checkpoint: str) -> None:
    resumed = study.train(checkpoint)
    assert [row["round"] for row in resumed.metrics] == [2, 3]
    study.assert_predicts_like_whole(resumed)


@for_each_kind(FIRST_KINDS)
def test_a_finished_and_extended_run_equals_an_undisturbed_one(study: Study) -> None:
    shorter = study.outputs(study.train("extended", rounds=1))
    assert not np.array_equal(shorter, study.outputs(study.whole))
    study.assert_predicts_like_whole(study.train("extended"))


@for_each_kind(KINDS)
def test_each_score_is_that_of_scikit_learn(study: Study) -> None:
    result = study.whole.result
    for name, right in scores_of_scikit_learn(study).items():
        reported = {
            key: value
            for key, value in result.items()
            if key in (name, f"test_{name}", f"clients.test_{name}")
        }
        assert len(reported) == 2, result  # of the server, and of the clients
        tolerance = 2e-3 if name == "auc" else 1e-5  # close probabilities count as equal
        for key, value in reported.items():
            np.testing.assert_allclose(value, right, rtol=1e-5, atol=tolerance, err_msg=key)


@for_each_kind(FIRST_KINDS)
def test_a_loaded_run_predicts_like_the_returned_one(study: Study) -> None:
    study.assert_predicts_like_whole(study.load(shutil.copytree(study.whole.folder, "moved")))


@for_each_kind(FIRST_KINDS)
def test_a_failed_run_predicts_with_its_last_model(study: Study, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BaseCoordinator, "_test_chosen", lambda *_: 1 / 0)
    with pytest.raises(rml.HandlerError, match="division"):
        study.train("failing", output="failed")
    study.assert_predicts_like_whole(study.load("failed"))


@for_each_kind(["keras", "pretrained", "scikit-learn, logistic"])
def test_personalising_changes_no_later_round_or_is_rejected(study: Study) -> None:
    validated = {"validation": study.kind.samples(30, 5), "checkpoint": None, "resume": False}
    if study.kind in (KINDS["scikit-learn, logistic"], KINDS["scikit-learn, ridge"]):
        with pytest.raises(rml.ConfigError, match="has no step for fine-tuning"):
            study.train(algorithm=FineTuned, **validated)
        return
    tuned, usual = (study.train(algorithm=each, **validated) for each in (FineTuned, "fedavg"))
    losses = [[each.get("val_loss") for each in run.metrics] for run in (tuned, usual)]
    assert losses[0] == losses[1]
