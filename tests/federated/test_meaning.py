"""A model keeps its meaning: its columns, classes and scales when it is continued, and its own outputs."""

from __future__ import annotations

import shutil
import tracemalloc
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.metrics import mean_squared_error, r2_score
from sklearn.neural_network import MLPRegressor

from roleml import federated
from roleml.core.builders.errors import ConfigError
from tests.federated.tutorial_tasks import TASKS

pytestmark = pytest.mark.usefixtures("in_own_folder")

DRAW = np.random.default_rng(0)
TABLE = pd.DataFrame(
    {
        "age": DRAW.normal(55, 12, 300).round(1),
        "bmi": DRAW.normal(27, 4, 300).round(1),
        "ward": DRAW.choice(["east", "north", "west"], 300),
    }
)
RISK = 100 + 5 * (TABLE.age - 55) + 3 * (TABLE.bmi - 27) + DRAW.normal(0, 3, 300)
TABLE["y"] = np.where(RISK > 130, "ill", np.where(RISK > 70, "tired", "well"))
X = ((TABLE[["age", "bmi"]] - [55, 27]) / [12, 4]).to_numpy("float32")
Y = RISK.to_numpy("float32")
#: with this learning rate, a run does not change its model
STILL = {"rounds": 1, "lr": 1e-12}


def train(model, data, **options):
    return federated.train(model, data, **{"clients": 2, "rounds": 3, "quiet": True, **options})


@pytest.fixture
def first():
    return train("mlp", TABLE, target="y", lr=0.3, output="first")


@pytest.mark.parametrize(
    "change",
    [
        lambda table: table[["y", "ward", "bmi", "age"]],
        lambda table: table[table.age > 50],
        lambda table: table[(table.ward != "east") & (table.y != "ill")],
        lambda table: table.assign(height=np.arange(300) % 17 + 150.5),
    ],
    ids=["order", "scales", "fewer categories and classes", "a further column"],
)
@pytest.mark.first_rows(3)
def test_a_continued_model_gets_the_numbers_that_it_has_learnt(first, change):
    second = train("mlp", change(TABLE), target="y", start_from=first, **STILL)
    assert second.classes == first.classes
    for model in (second, federated.load(second.folder)):
        np.testing.assert_allclose(model.predict_proba(TABLE), first.predict_proba(TABLE), atol=1e-6)


def test_the_target_is_that_of_the_earlier_model(first):
    second = train("mlp", TABLE[["y", "age", "bmi", "ward"]], start_from=first, **STILL)
    assert second.predict(TABLE) == first.predict(TABLE)


def test_new_names_take_the_places_of_missing_ones_with_a_warning(first, caplog):
    later = TABLE.replace({"y": {"ill": "worse"}}).rename(columns={"age": "years"})
    later = later.assign(years=TABLE.age)[["bmi", "ward", "years", "y"]]
    second = train("mlp", later, target="y", start_from=first, **STILL)
    assert second.predict(later) == [{"ill": "worse"}.get(each, each) for each in first.predict(TABLE)]
    assert (
        "the class 'worse' is new to the model of 'start_from', and takes the place of 'ill'" in caplog.text
    )
    assert (
        "the column 'years' is new to the model of 'start_from', and takes the place of 'age'" in caplog.text
    )


@pytest.mark.parametrize(
    ("table", "options", "text"),
    [
        (TABLE.drop(columns="bmi"), {}, "needs the column 'bmi'"),
        (TABLE, {"ignore": ["bmi"]}, "needs the column 'bmi'"),
        (TABLE.assign(y=np.where(TABLE.bmi > 30, "new", TABLE.y)), {}, "the data also have new"),
        (TABLE, {"classes": ["well", "ill", "tired"]}, "'classes' differ"),
    ],
)
def test_data_that_cannot_keep_the_meaning_are_refused(first, table, options, text):
    with pytest.raises(ConfigError, match=text):
        train("mlp", table, target="y", start_from=first, **options)


def test_other_options_and_bare_weights_get_a_warning(first, caplog):
    train("mlp", TABLE, target="y", start_from=first, rounds=1)  # STILL would warn of unmoved weights
    assert "WARNING" not in caplog.text
    train("mlp", TABLE, target="y", start_from=first, normalize=False, **STILL)
    assert "was trained with normalize=True" in caplog.text
    train("mlp", TABLE, target="y", start_from=shutil.copy("first/model.npz", "weights.npz"), **STILL)
    assert "its columns, classes and scales are not checked" in caplog.text


@pytest.mark.parametrize("options", [{}, {"scale_target": False, "lr": 0.01}])
def test_a_continued_regression_keeps_its_scale(options):
    module = torch.nn.Linear(2, 1)
    earlier = train(module, (X, Y), **options)
    later = train(module, (X[Y > 100], Y[Y > 100]), start_from=earlier, **STILL)
    assert later.predict(X) == pytest.approx(earlier.predict(X), abs=1e-3)


def trained_module():
    module = torch.nn.Linear(2, 1)
    module.weight.data, module.bias.data = torch.tensor([[60.0, 12.0]]), torch.tensor([100.0])
    return module


@pytest.mark.parametrize("model", [trained_module(), trained_module], ids=["module", "function"])
def test_a_trained_module_keeps_its_outputs(model, capsys):
    run = train(model, (X, Y), quiet=False, **STILL)
    assert run.predict(X) == pytest.approx(trained_module()(torch.tensor(X)).ravel().tolist(), abs=1e-3)
    assert "predicts the target already" in " ".join(capsys.readouterr().out.split())
    assert train(model, (X, Y), scale_target=True, **STILL).result["test_r2"] < -100


@pytest.mark.parametrize("y", [Y, Y - Y.mean(), Y / 1000], ids=["large", "centred", "small"])
def test_a_new_module_learns_standardised_numbers_and_reports_real_errors(y, capsys):
    torch.manual_seed(0)
    run = train(torch.nn.Linear(2, 1), (X, y), rounds=8, quiet=False)
    x, right = run.data.arrays("test")
    assert r2_score(right, run.predict(x)) > 0.95
    assert run.result["test_loss"] == pytest.approx(mean_squared_error(right, run.predict(x)), rel=1e-3)
    assert "'scale_target: false'" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("model", "data", "options"),
    [
        ("mlp", TABLE, {"target": "y"}),
        (torch.nn.Linear(2, 3), (X, TABLE.y.to_numpy()), {}),
        (torch.nn.Linear(2, 1), (X, Y), {"loss": torch.nn.SmoothL1Loss()}),
    ],
)
def test_scale_target_is_refused_where_it_has_no_effect(model, data, options):
    with pytest.raises(ConfigError, match="'scale_target'"):
        train(model, data, scale_target=True, **options)


SCRIPT = """
import json
from sklearn.neural_network import MLPRegressor
from roleml import federated

model = MLPRegressor(hidden_layer_sizes=(4,), learning_rate_init=0.1, random_state=0)
for round in federated.rounds(model):
    x, y = round.arrays()
    model.partial_fit(x, y)
    round.answer(samples=len(x))
seen = {"seed": federated.client().seed, "y": y.tolist(), "predicted": model.predict(x).tolist()}
json.dump(seen, open(f"{federated.client().number}.json", "w"))
"""


def test_a_script_has_the_seed_of_the_run_and_the_server_its_outputs():
    Path("script.py").write_text(SCRIPT)
    pd.DataFrame({"a": X[:, 0], "b": X[:, 1], "y": Y}).to_csv("rows.csv", index=False)
    run = train(
        MLPRegressor(hidden_layer_sizes=(4,)), "rows.csv", script="script.py", target="y", seed=5, rounds=1
    )
    seen, (x, y) = pd.read_json("1.json"), run.data.arrays("train", 1)
    assert set(seen.seed) == {5}
    assert seen.y.tolist() == pytest.approx(y.tolist())
    assert run.model.predict(x) == pytest.approx(seen.predicted.tolist(), abs=1e-4)


def test_the_memory_of_a_prediction_does_not_grow_with_the_width_of_all_rows():
    def rows(count):
        return pd.DataFrame({"town": [f"t{n % 400}" for n in range(count)], "y": ["a", "b"] * (count // 2)})

    run, many = train("mlp", rows(2000), target="y", rounds=1), rows(40_000)
    tracemalloc.start()
    try:
        predicted = run.predict(many)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert predicted == run.predict(rows(400)) * 100
    assert peak < 40_000 * 400 * 4 / 3


CLASSES = (X[:, 0] > 0).astype(np.int64)
IMAGES = DRAW.normal(size=(60, 1, 6, 6)).astype(np.float32)


class Twice(torch.nn.Linear):
    def forward(self, first, second):
        return super().forward(first + second)


def dataset(*fields):
    return torch.utils.data.TensorDataset(*map(torch.tensor, fields))


@pytest.mark.parametrize(
    "name",
    ["segmentation_with_a_void_label", "survival", "sample_weights", "several_heads", "packed_lstm"],
)
@pytest.mark.first_rows(2)
def test_a_task_with_its_own_dataset_and_loss_is_continued(name, caplog):
    task = TASKS[name]()
    earlier = train(task.model, task.data, loss=task.loss, rounds=1)
    later = train(task.model, task.data, loss=task.loss, start_from=earlier, **STILL)
    assert later.result["test_loss"] == pytest.approx(earlier.result["test_loss"])
    assert later.classes == earlier.classes
    assert "start_from" not in caplog.text


def test_a_model_is_continued_with_larger_images_and_its_own_scales():
    module = torch.nn.Sequential(torch.nn.Conv2d(1, 2, 3), torch.nn.AdaptiveAvgPool2d(1), torch.nn.Flatten())
    earlier = train(module, (IMAGES[..., :4, :4], CLASSES[:60]), normalize=True, rounds=1)
    later = train(module, (IMAGES + 3, CLASSES[:60]), start_from=earlier, **STILL)
    assert (later.data.schema.shape, later.data.schema.mean) == ((1, 6, 6), earlier.data.schema.mean)


def test_further_classes_get_the_spare_outputs_of_a_module(caplog):
    module, loss = torch.nn.Linear(2, 4), torch.nn.CrossEntropyLoss()
    earlier = train(module, (X, CLASSES + 2), loss=loss, rounds=1)
    later = train(module, (X, np.arange(300) % 4), loss=loss, start_from=earlier, **STILL)
    assert later.classes == [2, 3, 0, 1]
    assert "has not learnt the classes 0, 1" in caplog.text


def test_a_model_keeps_its_columns_for_another_task(caplog):
    module, table = torch.nn.Linear(2, 1), TABLE[["age", "bmi"]].assign(y=CLASSES, risk=RISK)
    earlier = train(module, table[["age", "bmi", "y"]], target="y", rounds=1)
    other = table[["bmi", "age", "risk"]][table.age > 50]
    later = train(module, other, target="risk", scale_target=False, start_from=earlier, **STILL)
    assert "was trained for classification, not regression" in caplog.text
    assert later.predict(table) == pytest.approx(
        earlier.model(torch.tensor(earlier.data.encode(table))).ravel().tolist(), abs=1e-4
    )


def test_a_regression_of_raw_batches_is_not_scaled_when_it_is_continued():
    module = torch.nn.Linear(2, 1)
    earlier = train(module, dataset(X, Y), raw=True, lr=0.01)
    later = train(module, (X, Y), start_from=earlier, scale_target=False, **STILL)
    assert later.predict(X) == pytest.approx(earlier.predict(X), abs=1e-3)
    with pytest.raises(ConfigError, match="'raw' trains on the real ones"):
        train(module, dataset(X, Y), raw=True, start_from=train(module, (X, Y), rounds=1))


@pytest.mark.parametrize(
    ("model", "data"),
    [
        (Twice(2, 1), dataset(X, X, Y)),
        (torch.nn.Sequential(torch.nn.Linear(2, 1), torch.nn.Softplus()), (X, Y)),
    ],
    ids=["raw", "limited"],
)
def test_scale_target_is_refused_for_outputs_that_are_not_converted(model, data):
    with pytest.raises(ConfigError, match="'scale_target' has no effect"):
        train(model, data, scale_target=True)
