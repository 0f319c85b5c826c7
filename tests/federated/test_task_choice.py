"""Labels that are whole numbers get the task that the model can train on."""

from __future__ import annotations

import shutil
from typing import Any
from unittest.mock import patch

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.linear_model import LogisticRegression, PoissonRegressor, Ridge
from torch import nn

from roleml import federated
from roleml.library.frameworks.torch_modules import Torch

pytestmark = pytest.mark.usefixtures("in_own_folder")

X = np.random.default_rng(0).normal(size=(120, 2)).astype(np.float32)
CYCLES = np.tile(np.arange(30), 4)
LETTERS = np.resize([0, 3, 7, 25, 26, 40], 120)


def table(labels: np.ndarray) -> pd.DataFrame:
    return pd.DataFrame({"heat": X[:, 0], "speed": X[:, 1], "label": labels})


def train(model: Any, data: Any, **options: Any) -> Any:
    return federated.train(model, data, **{"clients": 2, "rounds": 1, **options})


class TwoInputs(nn.Module):
    def __init__(self, outputs: int) -> None:
        super().__init__()
        self.layer = nn.Linear(2, outputs)

    def forward(self, first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
        return self.layer(first + second)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("model", "data", "options", "told"),
    [
        (nn.Linear(2, 1), table(CYCLES), {}, {"task": "regression"}),
        (nn.LazyLinear(1), (X, CYCLES), {"loss": "mse", "metric": "rmse"}, {"task": "regression"}),
        (Ridge(), (X, CYCLES), {}, {"task": "regression"}),
        (nn.Linear(2, 50), (X, LETTERS), {}, {"classes": list(range(50))}),
        (nn.Linear(2, 6), table(LETTERS), {}, {"task": "classification"}),
        (LogisticRegression(), (X, LETTERS), {}, {"task": "classification"}),
    ],
)
def test_the_model_overrules_the_guess(model: Any, data: Any, options: dict, told: dict, capsys) -> None:
    guessed = train(model, data, **options)
    task = told.get("task", "classification")
    assert f"assumed to be {task} because the model" in " ".join(capsys.readouterr().out.split())
    expected = train(model, data, **options, **told)
    assert "since the model" not in capsys.readouterr().out
    assert guessed.classes == expected.classes
    assert guessed.result["test_loss"] == expected.result["test_loss"]


def test_the_model_overrules_the_guess_if_it_starts_from_bare_weights() -> None:
    shutil.copy(train(PoissonRegressor(), (X, CYCLES)).folder / "model.npz", "weights.npz")
    assert "test_rmse" in train(PoissonRegressor(), (X, CYCLES), start_from="weights.npz").result


def test_a_guess_that_fits_needs_one_trial_and_keeps_the_random_numbers() -> None:
    def network() -> nn.Module:
        return nn.Sequential(nn.LazyLinear(8), nn.Dropout(), nn.Linear(8, 30))

    with patch.object(Torch, "wrap", autospec=True, side_effect=Torch.wrap) as wrap:
        guessed = train(network, (X, CYCLES))
    assert wrap.call_count == 1
    told = train(network, (X, CYCLES), task="classification")
    torch.testing.assert_close(guessed.model.state_dict(), told.model.state_dict(), rtol=0, atol=0)


def test_the_model_overrules_the_guess_for_raw_batches() -> None:
    items = torch.utils.data.TensorDataset(*map(torch.tensor, (X, X, CYCLES)))
    assert "test_rmse" in train(TwoInputs(1), items).result


@pytest.mark.parametrize(
    ("model", "labels", "options", "text"),
    [
        (nn.Linear(2, 1), CYCLES, {"task": "classification"}, "30 outputs, or write 'task: regression'"),
        (nn.Linear(2, 1), CYCLES, {"metric": "accuracy"}, "or write 'task: regression'"),
        (nn.Sequential(nn.Linear(2, 1), nn.Sigmoid()), CYCLES, {}, "the data have 30 classes"),
        (nn.Linear(2, 1), CYCLES, {"loss": "cross-entropy"}, "the loss fails"),
        (nn.Linear(2, 40), LETTERS, {}, "or write 'task: classification' and list all 'classes'"),
        (LogisticRegression(), np.arange(120) * 7, {}, "is not for the task regression"),
    ],
)
def test_a_task_that_does_not_fit_is_not_chosen(model: Any, labels: Any, options: dict, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        train(model, table(labels), **options)


@pytest.mark.parametrize(("count", "has_note"), [(20, False), (21, True)])
def test_many_whole_numbers_as_classes_get_a_note(count: int, has_note: bool, capsys) -> None:
    assert len(train("mlp", table(np.arange(120) % count)).classes) == count
    assert ("To change this, write 'task: regression'" in capsys.readouterr().out) == has_note


def test_a_run_that_trains_on_the_guess_keeps_it_with_a_warning(caplog) -> None:
    run = train(nn.Linear(2, 1), table(CYCLES), loss=nn.MSELoss(), quiet=True)
    assert len(run.classes) == 30
    assert "the loss is for regression, so the run has no scores; write 'task: regression'" in caplog.text


@pytest.mark.parametrize(("outputs", "labels"), [(1, CYCLES), (50, LETTERS)])
def test_later_runs_keep_the_task_of_the_model(outputs: int, labels: np.ndarray) -> None:
    model = nn.Linear(2, outputs)
    whole = train(model, table(labels), rounds=2)
    first = train(model, table(labels), checkpoint="saved", output="first")
    assert train(model, table(labels), start_from="first").classes == first.classes
    resumed = train(model, table(labels), rounds=2, checkpoint="saved", resume=True)
    assert resumed.result["test_loss"] == whole.result["test_loss"]
