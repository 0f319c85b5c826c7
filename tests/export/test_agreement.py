"""An exported file gives the results of `predict`, for seeded tables with each kind of column and fault."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn import linear_model
from sklearn.impute import SimpleImputer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn

from roleml import federated
from tests.export.caller import assert_file_predicts_alike
from tests.programs import ROOT

ROWS = 240
TASKS = ["two classes", "classes", "numbered classes", "flags", "labels", "number", "numbers"]
TASKS += ["forecast", "forecasts", "anomalies"]
TARGETS = {
    "two classes": {"target": "state"},
    "classes": {"target": "grade", "classes": ["mid", "low", "high"]},
    "numbered classes": {"target": "level", "task": "classification"},
    "flags": {"target": "is_hot"},
    "labels": {"target": ["is_hot", "is_loud"], "task": "multilabel"},
    "number": {"target": "load"},
    "numbers": {"target": ["load", "flow"]},
    "forecast": {"target": "load"},
    "forecasts": {"target": ["load", "flow"]},
    "anomalies": {"target": False},
}
#: the cells that new rows have in place of a reading
FAULTS = {
    "temp": [np.nan, np.inf, -np.inf, 65535, -40.5, -40, 125, -999],
    "score": [np.nan, -999, 0],
    "Old Name": [np.nan, "tiny", 9],
    "mode": [None, "n/a", "NULL", "-999", "Void", "never seen", "ECO", "Max", "e", "E", "gone"],
    "gear": [None, "01", "2.0", "7"],
    "open": [None, "yes", "Off", "TRUE"],
    "built": [None, "1900-01-01"],
}
OPTIONS = {
    "missing": [-999, "void", "1900-01-01"],
    "valid": {"temp": [-40, 125]},
    "rename": {"Old Name": "größe", "größe": {"tiny": 0.5, 9: 1}, "mode": {"e": "eco", "gone": ""}},
    "types": {"gear": "category"},
}


def readings(random: np.random.Generator, faulty_share: float) -> tuple[pd.DataFrame, np.ndarray]:
    """Return a table, and the numbers of its rows that have no faults."""
    temp = random.normal(60, 15, ROWS)
    score = random.normal(1e6, 3, ROWS)
    table = pd.DataFrame(
        {
            "time": pd.date_range("2026-01-01", periods=ROWS, freq="min"),
            "temp": temp.clip(0, 120),
            "score": score,
            "Old Name": random.uniform(0, 4, ROWS).astype(object),
            "floor": 2.0,
            "mode": random.choice(["eco", "max", "тихо"], ROWS),
            "gear": random.choice(["1", "2", "3"], ROWS),
            "open": random.choice(["true", "false"], ROWS),
            "built": (np.datetime64("2001") + random.integers(0, 900, ROWS).astype("m8[D]")).astype(str),
            "spectrum": list(random.normal(size=(ROWS, 3))),
            "state": np.where(temp > 60, "worn", "fine"),
            "grade": np.array(["low", "mid", "high"])[np.digitize(temp, [52, 68])],
            "level": 10 - 4 * np.digitize(temp, [52, 68]),
            "is_hot": temp > 60,
            "is_loud": score > 1e6,
            "load": 500 + 3 * temp + 40 * np.sin(np.arange(ROWS) / 5),
            "flow": 0.02 + random.normal(0, 0.001, ROWS),
        }
    )
    is_clean = random.random(ROWS) > faulty_share
    for name, faults in FAULTS.items():
        rows = np.flatnonzero(~is_clean & (random.random(ROWS) < 0.7))
        table.loc[rows, name] = pd.Series(
            [faults[at] for at in random.integers(len(faults), size=len(rows))], rows
        )
    return table, np.flatnonzero(is_clean)


def check(model: Any, task: str, seed: int, **fixed: Any) -> None:
    """Train with random columns and options, and compare the file with `predict` on new rows."""
    random = np.random.default_rng([seed, TASKS.index(task)])
    others = ["score", "größe", "floor", "mode", "gear", "open", "built", "spectrum"]
    columns = ["temp", *(name for name in others if random.random() < 0.7)]
    options = {**TARGETS[task], **OPTIONS, "columns": random.permutation(columns).tolist()}
    if task.startswith("forecast") or random.random() < 0.5:
        options |= {"window": int(random.choice([1, 2, 5, 12])), "time_column": "time"}
        if random.random() < 0.3:
            options["resample"] = "1min"
            options["rename"] = {**OPTIONS["rename"], "größe": {"tiny": 0.5}}
    if task.startswith("forecast"):
        options["horizon"] = int(random.choice([1, 3]))
    if task != "anomalies" and not {"score", "built"} & set(columns) and random.random() < 0.5:
        options["normalize"] = False
    options |= fixed
    if "score" in options["columns"]:  # its faulty 0 is far from the other values, and is meant to stay
        options["valid"] = {**options["valid"], "score": [None, None]}
    if model == "mlp":
        hidden = [[6], [8, 3, 8]][random.integers(2)]
        options |= {"model_args": {"hidden": hidden}, "lr": 0.001 if "normalize" in options else 0.05}
    training, _ = readings(random, options.pop("faulty_share", random.choice([0, 0.1])))
    run = federated.train(model, training, clients=2, rounds=1, quiet=True, **options)

    predictor = run if random.random() < 0.5 else federated.load(run, None if model == "mlp" else model)
    predictor.export("model.onnx")
    table, clean_rows = readings(random, 0.6)
    assert_file_predicts_alike("model.onnx", predictor, table, clean_rows if "window" in options else None)


def seeds(quick: int, total: int) -> list[Any]:
    return [pytest.param(seed, marks=[pytest.mark.long] if seed >= quick else []) for seed in range(total)]


@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize("task", TASKS)
def test_the_file_of_mlp_predicts_alike(task: str, seed: int) -> None:
    check("mlp", task, seed)


@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
@pytest.mark.parametrize("seed", seeds(1, 4))
@pytest.mark.parametrize(
    ("estimator", "task"),
    [
        (linear_model.LogisticRegression(), "flags"),
        (make_pipeline(SimpleImputer(), StandardScaler(), linear_model.LogisticRegression()), "classes"),
        (linear_model.SGDClassifier(), "two classes"),
        (linear_model.SGDClassifier(), "numbered classes"),
        (linear_model.SGDClassifier("log_loss", learning_rate="constant", eta0=0.01), "classes"),
        (linear_model.SGDClassifier("modified_huber"), "classes"),
        (linear_model.Ridge(), "forecasts"),
        (linear_model.Lasso(0.1), "number"),
        (linear_model.PoissonRegressor(), "number"),
        (linear_model.TweedieRegressor(power=0), "number"),
    ],
    ids=lambda value: "".join(str(value).split())[:40],
)
def test_the_file_of_a_linear_model_predicts_alike(estimator: Any, task: str, seed: int) -> None:
    check(estimator, task, seed)


def test_a_rename_that_swaps_two_numbers_applies_once() -> None:
    table = pd.DataFrame({"gear": [1, 2, 3.5, 1, 2] * 12, "load": np.arange(60.0) % 7})
    options = {"target": "load", "task": "regression", "types": {"gear": "number"}}
    run = federated.train(
        "mlp", table, rename={"gear": {1: 2, 2: 1}}, clients=2, rounds=1, quiet=True, **options
    )
    run.export("model.onnx")
    assert_file_predicts_alike("model.onnx", run, table, None)


class Recurrent(nn.Module):
    def __init__(self, outputs: int) -> None:
        super().__init__()
        self.first = nn.LazyLinear(4)
        self.memory = nn.LSTM(4, 5, batch_first=True)
        self.last = nn.Linear(5, outputs)

    def forward(self, x: Any) -> Any:
        return self.last(self.memory(self.first(x))[0][:, -1])


class FixedBatch(nn.Module):
    """A module whose `len` makes the size of the batch a constant for torch's converter."""

    def __init__(self) -> None:
        super().__init__()
        self.last = nn.LazyLinear(1)

    def forward(self, x: Any) -> Any:
        return self.last(x.reshape(len(x), -1)).squeeze()


def dense(outputs: int, *last: nn.Module) -> nn.Module:
    layers = [nn.Flatten(), nn.LazyLinear(6), nn.BatchNorm1d(6), nn.Tanh(), nn.Dropout(0.3)]
    return nn.Sequential(*layers, nn.Linear(6, outputs), *last)


def lightning_module() -> Any:
    import lightning

    class Regressor(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.layers = nn.Sequential(nn.Linear(4, 6), nn.ReLU(), nn.Linear(6, 1))

        def forward(self, x: Any) -> Any:
            return self.layers(x)

        def training_step(self, batch: Any, _: int) -> Any:
            return nn.functional.mse_loss(self(batch[0]).flatten(), batch[1].flatten())

    return Regressor()


def long(*values: Any) -> Any:
    return pytest.param(*values, marks=pytest.mark.long)


#: four features in a row
PLAIN = {
    "faulty_share": 0,
    "columns": ["temp", "open", "floor"],
    "window": None,
    "time_column": None,
    "resample": None,
}


@pytest.mark.parametrize(
    ("build", "task", "options"),
    [
        (lambda: dense(3), "classes", {}),
        (FixedBatch, "two classes", {}),
        long(lambda: Recurrent(3), "forecast", {"window": 5, "horizon": 3}),
        long(lambda: Recurrent(2), "flags", {"window": 5, "time_column": "time"}),
        long(lambda: dense(6, nn.Unflatten(1, (3, 2))), "forecasts", {"horizon": 3}),
        long(lambda: dense(3, nn.Softmax(1)), "numbered classes", {}),
        long(lambda: dense(3, nn.LogSoftmax(1)), "classes", {}),
        long(lambda: dense(1, nn.Sigmoid()), "two classes", {}),
        long(lambda: dense(2), "labels", {}),
        long(lambda: dense(2), "numbers", {}),
        long(lambda: dense(1), "number", {"loss": nn.PoissonNLLLoss(), "lr": 1e-4}),
        long(lambda: dense(4), "anomalies", PLAIN),
        long(lightning_module, "number", PLAIN),
    ],
)
def test_the_file_of_a_torch_module_predicts_alike(build: Any, task: str, options: dict) -> None:
    check(build(), task, 1, **options)
    assert b"test_agreement" not in Path("model.onnx").read_bytes(), "torch's stack traces are left out"


def stored_predictors(samples: Path) -> list[Path]:
    """Return the folders with a model on a table that needs neither code nor a framework of its own."""
    found = []
    for file in sorted(samples.rglob("predictor.json")):
        description = json.loads(file.read_bytes())
        is_covered = description["model"]["class"] == "mlp" or "linear_model" in str(description["model"])
        if is_covered and description["schema"]["inputs"] and not description.get("partial"):
            found.append(file.parent)
    return found


def rows_for(predictor: Any) -> pd.DataFrame:
    """Return rows that resemble the training data of a stored model."""
    random = np.random.default_rng(0)
    schema, options = predictor.preparation.schema, predictor.preparation.options
    table = pd.DataFrame({name: ["a"] * ROWS for name in (options.series, options.group) if name})
    if options.time_column:
        table[options.time_column] = pd.date_range("2026-01-01", periods=ROWS, freq=options.resample or "min")
    for column in schema.inputs:
        values = pd.Series(random.normal(column.mean, column.std or 1, ROWS))
        values = values.clip(*(options.valid or {}).get(column.name, (None, None)))
        if column.kind == "category":
            values = pd.Series(random.choice(column.categories, ROWS))
        if column.kind == "date":
            values = pd.to_datetime(values.round(), unit="D")
        if predictor.preparation.styles.get(column.name, {}).get("unit") == "%":
            values = (100 * values).round().map("{:.0f}%".format)
        table[column.name] = values.mask((random.random(ROWS) < 0.3) & (np.arange(ROWS) % 4 > 0))
    return table


def check_stored(predictor: Any) -> None:
    """Compare a stored model's file with `predict`."""
    has_own_scales = any(each.series for each in predictor.calibrations.values())
    predictor.export("model.onnx", series="a" if has_own_scales else None)
    starts = np.arange(0, ROWS, 4) if predictor.preparation.schema.window else None
    assert_file_predicts_alike("model.onnx", predictor, rows_for(predictor), starts)


def test_the_files_of_earlier_releases_predict_alike() -> None:
    folders = stored_predictors(ROOT / "tests/released/stored/samples")
    assert len(folders) > 10
    for folder in folders:
        predictor = federated.load(folder)
        if len(predictor.calibrations) > 1:
            predictor = federated.load(folder, client=next(iter(predictor.calibrations)))
        elif predictor.preparation.schema.reconstructs and not predictor.calibrations:  # a hub keeps none
            predictor = federated.load(folder, reference=rows_for(predictor))
        check_stored(predictor)
