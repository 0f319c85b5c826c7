"""Training on windows, forecasts and learning without labels, from the files to a prediction."""

from __future__ import annotations

import csv
import json
import runpy
from datetime import datetime
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import torch
from sklearn.cluster import KMeans
from sklearn.decomposition import PCA
from sklearn.ensemble import IsolationForest
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.metrics import roc_auc_score
from sklearn.neural_network import MLPRegressor
from torch import nn

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.caveats import CaveatKind
from roleml.shared.named import as_named
from tests.programs import ROOT

ROWS = 300
SHORT = {"rounds": 2, "quiet": True}
FORECAST = {"target": "load", "window": 12, "horizon": 3, "ignore": ["fault"], **SHORT}
DETECTION = {"target": False, "window": 4, "anomalies": "fault", **SHORT}
long = pytest.mark.long


def readings(level: float, seed: int, rows: int = ROWS) -> pd.DataFrame:
    """Return hourly readings with a period of 12 rows. In a fault, the heat no longer follows the load."""
    random = np.random.default_rng(seed)
    hours = np.arange(rows)
    wave = np.sin(hours * np.pi / 6 + seed)
    has_fault = (hours >= 270) & (hours < 290)
    return pd.DataFrame(
        {
            "time": pd.date_range("2026", periods=rows, freq="h"),
            "load": level * (3 + wave + 0.05 * random.normal(size=rows)),
            "heat": level + np.where(has_fault, 3 - wave, wave) + 0.05 * random.normal(size=rows),
            "fault": has_fault.astype(int),
        }
    )


@pytest.fixture(autouse=True)
def tables(in_own_folder: None) -> dict[str, pd.DataFrame]:
    found = {"north": readings(10, 0), "south": readings(40, 1)}
    Path("meters").mkdir()
    for name, table in found.items():
        table.to_csv(f"meters/{name}.csv", index=False)
    return found


def forecast_errors(run: Any, table: pd.DataFrame) -> tuple[np.ndarray, np.ndarray]:
    """Return the errors of `predict` and of the last value, for the windows whose targets are test rows."""
    answers = [each for each in run.predict(table) if 239 <= each["row"] < ROWS - 3]
    truth = np.array([table["load"][each["row"] + 1 : each["row"] + 4] for each in answers])
    last = table["load"][[each["row"] for each in answers]].to_numpy()
    return np.array([each["prediction"] for each in answers]) - truth, last[:, None] - truth


def test_a_forecast_is_scored_against_the_last_value_and_plotted(tables: dict[str, pd.DataFrame]) -> None:
    run = federated.train("mlp", "meters", **{**FORECAST, "rounds": 3, "epochs": 4})
    errors, of_last_value = np.concatenate([forecast_errors(run, table) for table in tables.values()], axis=1)
    assert run.result["test_mae"] == pytest.approx(np.abs(errors).mean(), rel=1e-4)
    assert run.result["test_rmse"] == pytest.approx(np.sqrt(np.mean(errors**2)), rel=1e-4)
    assert run.result["clients.test_mae.baseline"] == pytest.approx(np.abs(of_last_value).mean(), rel=1e-4)
    assert run.metrics[-1]["val_mae"] < 0.2 * np.abs(of_last_value).mean(), "only the test rows have a fault"
    assert run.result["test_mae.ci_low"] < run.result["test_mae"] < run.result["test_mae.ci_high"]
    assert "by always predicting the last value" in str(run)
    (north, _) = json.loads((run.folder / "forecasts.json").read_text())["examples"]
    np.testing.assert_allclose(north["truth"], tables["north"]["load"][240:], rtol=1e-6)
    assert "<h2>Forecasts</h2>" in (run.folder / "report.html").read_text(encoding="utf-8")
    tested = federated.evaluate(run, "meters", quiet=True)
    assert tested.result["test_samples"] == 2 * (ROWS - 14)
    assert "by always predicting the last value" in str(tested)


def test_the_unit_of_a_target_changes_only_its_own_forecast(tables: dict[str, pd.DataFrame]) -> None:
    def forecasts(table: pd.DataFrame) -> np.ndarray:
        run = federated.train("mlp", table, clients=1, **{**FORECAST, "target": ["load", "heat"]})
        return np.array([each["prediction"] for each in run.predict(table)])

    table = tables["north"]
    usual = forecasts(table)
    assert np.ptp(usual, axis=1).all(), "an untrained model repeats the last value, in any unit"
    np.testing.assert_allclose(forecasts(table.assign(heat=1024 * table["heat"])), usual * [1, 1024], 1e-3)


def test_a_failure_of_the_plot_does_not_stop_a_forecast(
    tables: dict[str, pd.DataFrame], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("roleml.federated.series_files.SeriesFiles._forecast_examples", lambda _: 1 / 0)
    run = federated.train("mlp", "meters", **FORECAST)
    assert "the report does not plot them" in caplog.text
    assert not (run.folder / "forecasts.json").exists()
    assert len(run.predict(tables["north"])) > 0


def test_predict_names_the_row_series_and_time(
    tables: dict[str, pd.DataFrame], capsys: Any, caplog: Any
) -> None:
    both = pd.concat(table.assign(meter=name) for name, table in tables.items())
    run = federated.train("mlp", both, series="meter", clients=2, **FORECAST)
    latest = both[both["time"] >= "2026-01-12 23:00"].sample(frac=1, random_state=0).reset_index(drop=True)
    answers = federated.load(run).predict(latest)
    assert answers == run.predict(latest)
    assert len(answers) == 4
    for answer in answers:
        assert (answer["series"], answer["time"]) == tuple(latest.loc[answer["row"], ["meter", "time"]])
    assert answers[-1]["time"] == datetime.fromisoformat("2026-01-13 11:00")
    in_order = tables[answers[-1]["series"]][["heat", "load"]].to_numpy()[-12:]
    assert run.predict(in_order)[0]["prediction"] == pytest.approx(answers[-1]["prediction"])

    latest.to_csv("latest.csv", index=False)
    capsys.readouterr()
    assert main(["predict", str(run.folder), "latest.csv"]) == 0
    lines = list(csv.DictReader(capsys.readouterr().out.splitlines()))
    assert [(int(line["row"]) - 1, line["series"]) for line in lines] == [
        (a["row"], a["series"]) for a in answers
    ]
    assert list(map(float, lines[-1]["prediction"].split("|"))) == pytest.approx(answers[-1]["prediction"])

    with pytest.raises(
        ValueError, match="needs 12 rows of one series without a gap, and the longest stretch has 5"
    ):
        run.predict(both.tail(5))
    with pytest.raises(ValueError, match="no column 'meter'"):
        run.predict(latest.drop(columns="meter"))
    run.predict(both.tail(40).drop(range(285, 295)))
    assert "the latest rows of a series follow a gap" in caplog.text


def test_a_stored_model_keeps_clients_apart_and_ignores_the_same_dates(tables: dict) -> None:
    both = pd.concat(table.assign(site=name) for name, table in tables.items())
    both["time"] = both["time"].dt.normalize()
    both.to_csv("both.csv", index=False)
    run = federated.train("mlp", "both.csv", by="site", **{**FORECAST, "ignore": ["fault", "time"]})
    for model in (run, federated.load(run)):
        assert [answer["row"] for answer in model.predict(both.tail(13).drop(columns="site"))] == [11, 12]
        with pytest.raises(
            ValueError, match="needs 12 rows of one series without a gap, and the longest stretch has 8"
        ):
            model.predict(both[ROWS - 8 : ROWS + 8])
    assert "tested on  572 samples" in str(federated.evaluate(run, "both.csv", by="site", quiet=True))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("options", [FORECAST, DETECTION, {**DETECTION, "window": None}])
def test_evaluate_keeps_the_clients_of_the_training_apart(options: dict[str, Any], tables: dict) -> None:
    options = {name: value for name, value in options.items() if value is not None}
    both = pd.concat(table.assign(site=name) for name, table in tables.items())
    run = federated.train("mlp", both, by="site", **options)

    def loss_on(data: Any, **others: Any) -> float:
        return federated.evaluate(run, data, quiet=True, **others).result["test_loss"]

    alone = [loss_on(table) for table in tables.values()]
    assert loss_on(both) == pytest.approx(np.mean(alone), rel=1e-4)
    assert loss_on(both, clients=2) == pytest.approx(np.mean(alone), rel=1e-4)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("labels", [{"target": "fault"}, {"target": False}])
@pytest.mark.parametrize("arrays", [("group",), ("by",), ("by", "group")])
def test_a_model_predicts_although_an_array_has_told_its_series_apart(arrays, labels, tables) -> None:
    table = tables["north"].assign(fault=np.arange(ROWS) % 2)
    values = {"by": np.arange(ROWS) // 150, "group": np.arange(ROWS) // 25}
    run = federated.train(
        "mlp", table, window=5, **{name: values[name] for name in arrays}, **labels, **SHORT
    )
    as_stored = json.loads((run.folder / "predictor.json").read_text())
    assert not as_stored["options"].keys() & {"by", "group"}
    as_stored["options"] |= dict.fromkeys(arrays, "<python>.array#0123456789abcdef")  # as 1.2.0 did
    (run.folder / "predictor.json").write_text(json.dumps(as_stored))
    models = [federated.load(run, reference=None if labels["target"] else table)]
    models.append(run if labels["target"] else run.for_client("client1"))
    for new in (table.head(40), table):
        for model in models:
            assert [answer["row"] for answer in model.predict(new)] == list(range(4, len(new)))


def test_a_remaining_life_that_is_taken_for_classes_is_told_the_task() -> None:
    engines = [pd.DataFrame({"wear": np.arange(n) / n, "life": np.arange(n)[::-1]}) for n in (150, 160, 170)]
    with pytest.raises(ConfigError, match="write 'task: regression'"):
        federated.train("mlp", engines, target="life", window=10, **SHORT)


def test_an_arrow_table_with_times_trains_like_a_frame(tables: dict) -> None:
    frame = tables["north"]
    arrow, changed = (pa.Table.from_pandas(each) for each in (frame, frame.assign(load=frame["load"] + 1)))
    ours, theirs = (federated.train("mlp", each, clients=2, **FORECAST) for each in (arrow, frame))
    assert ours.result["test_mae"] == theirs.result["test_mae"]
    assert as_named(arrow) == as_named(pa.Table.from_pandas(frame)) != as_named(changed)


def test_a_polars_table_with_times_and_text_trains_like_a_frame(tables: dict) -> None:
    frame = tables["north"].assign(mode=lambda table: np.where(table.index % 2, "on", "off"))
    ours, theirs = (
        federated.train("mlp", each, clients=2, **FORECAST) for each in (pl.from_pandas(frame), frame)
    )
    assert ours.result["test_mae"] == theirs.result["test_mae"]


def test_a_model_without_a_column_for_its_series_asks_for_one_series_at_a_time(tables: dict) -> None:
    run = federated.train("mlp", tables["north"], clients=2, **FORECAST)
    other = tables["north"].assign(load=lambda table: table["load"] + 1)
    with pytest.raises(ValueError, match="pass one series at a time"):
        run.predict(pd.concat([tables["north"], other]))


@pytest.mark.parametrize("window", [None, 4])
def test_a_table_whose_only_column_is_the_target_says_what_to_do(window: int | None) -> None:
    table = pd.DataFrame({"temp": np.sin(np.arange(200)), "flow": np.cos(np.arange(200))})
    with pytest.raises(ConfigError, match="has no inputs left for the model, only temp; list") as raised:
        federated.train("mlp", table, target="temp", columns=["temp"], window=window, clients=2)
    assert ("set 'horizon'" in str(raised.value)) == bool(window)


def test_the_mean_model_of_peers_asks_for_a_client() -> None:
    run = federated.train("mlp", "meters", architecture="gossip", **DETECTION)
    with pytest.raises(ValueError, match=r"own scaling and threshold.*run\.for_client\(NAME\)"):
        run.predict("meters/north.csv")


class Recurrent(nn.Module):
    def __init__(self, columns: int, outputs: int, horizon: int = 0) -> None:
        super().__init__()
        self.lstm = nn.LSTM(columns, 16, batch_first=True)
        self.head = nn.Linear(16, outputs)
        self.shape = (horizon, -1) if outputs > horizon > 0 else (-1,)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return self.head(self.lstm(x)[0][:, -1]).unflatten(1, self.shape)


@pytest.mark.parametrize("target", [["load"], ["load", "heat"]])
@pytest.mark.parametrize(
    ("model", "options"),
    [
        ("mlp", {}),
        (Recurrent, {"optimizer": "adam", "lr": 0.03}),
        (Ridge(), {}),
        (MLPRegressor(learning_rate_init=0.01), {}),
    ],
)
def test_each_kind_of_model_forecasts(model: Any, options: dict, target: list, tables: dict) -> None:
    table = tables["south"].drop(columns="fault")[:260]
    run = federated.train(
        model, table, target=target, window=12, horizon=3, clients=2, rounds=8, quiet=True, **options
    )
    assert run.result["test_r2"] > 0.7
    (answer,) = federated.load(run, model).predict(table[:12])
    truth = table[target][12:15].to_numpy().squeeze()
    np.testing.assert_allclose(answer["prediction"], truth, rtol=0.2)


@pytest.mark.parametrize("model", ["mlp", Recurrent, LogisticRegression()])
def test_windows_show_what_single_rows_cannot(model: Any, tables: dict[str, pd.DataFrame]) -> None:
    table = tables["north"][["time", "load"]].assign(
        trend=lambda t: np.where(t["load"].diff(2) > 0, "up", "down")
    )
    options = {"optimizer": "adam", "lr": 0.03} if model is Recurrent else {}
    run = federated.train(model, table, target="trend", window=3, clients=2, rounds=8, quiet=True, **options)
    assert run.result["test_accuracy"] > 0.8
    assert run.predict_proba(table[:10]).shape == (8, 2)
    assert [each["prediction"] for each in run.predict(table[["time", "load"]][:3])] == ["up"]


@pytest.mark.parametrize(
    "options",
    [
        {"architecture": "gossip"},
        {"updates": "secure-sum"},
        pytest.param({"architecture": "hierarchy"}, marks=long),
        pytest.param({"architecture": "async"}, marks=long),
        pytest.param({"architecture": "local"}, marks=long),
        pytest.param({"architecture": "pooled"}, marks=long),
        pytest.param({"baselines": True}, marks=long),
        pytest.param({"epsilon": 50}, marks=long),
        pytest.param({"workers": 2}, marks=long),
    ],
    ids=str,
)
def test_other_architectures_forecast_and_detect(options: dict[str, Any], tables: dict) -> None:
    run = federated.train("mlp", "meters", **FORECAST, **options)
    assert len(run.predict(tables["north"])[-1]["prediction"]) == 3
    assert any(name.endswith("mae") for name in run.result)
    run = federated.train("mlp", "meters", **DETECTION, **options)
    assert any(name.endswith("auc") for name in run.result)
    assert run.for_client("north").predict(tables["north"])[-1]["threshold"] > 0


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("options", [FORECAST, DETECTION, {"target": False, **SHORT}])
def test_a_resumed_run_ends_like_an_uninterrupted_one(options: dict[str, Any]) -> None:
    whole = federated.train("mlp", "meters", **{**options, "rounds": 3})
    federated.train("mlp", "meters", checkpoint="saved", output="run", **options)
    resumed = federated.train(
        "mlp", "meters", checkpoint="saved", output="run", resume=True, **{**options, "rounds": 3}
    )
    assert resumed.predict("meters") == whole.predict("meters")


def test_start_from_on_grown_files_tests_on_unseen_rows() -> None:
    def may_have_trained(table: pd.DataFrame) -> bool:
        run = federated.train("mlp", table, clients=2, start_from=first, **FORECAST)
        return any(caveat.kind is CaveatKind.MAY_TEST_ON_TRAINED_ROWS for caveat in run.caveats)

    table = readings(10, 0, 500)
    first = federated.train("mlp", table[100:400], clients=2, **FORECAST)
    assert not may_have_trained(table[100:])
    assert may_have_trained(table[:400])
    with pytest.raises(ConfigError, match="was trained with 'window: 12'"):
        federated.train("mlp", table, start_from=first, **{**FORECAST, "window": 6})


def test_each_client_flags_anomalies_at_its_own_threshold(
    tables: dict[str, pd.DataFrame], capsys: Any
) -> None:
    run = federated.train("mlp", "meters", anomaly_quantile=0.9, **{**DETECTION, "rounds": 5})
    tested = []
    for name, table in tables.items():
        answers = pd.DataFrame(run.for_client(name).predict(table.drop(columns="fault"))).set_index("row")
        scaled = table[["load", "heat"]].pipe(lambda t: (t - t[:210].mean()) / t[:210].std(ddof=0)).to_numpy()
        last = scaled[None, -4:]
        assert answers["score"].iloc[-1] == pytest.approx(
            np.mean((run.model.scores(last) - last.ravel()) ** 2), rel=1e-3
        )
        assert answers["threshold"].iloc[0] == pytest.approx(
            answers["score"].loc[210:239].quantile(0.9), rel=1e-4
        )
        assert answers["anomaly"].equals(answers["score"] > answers["threshold"])
        assert answers["anomaly"].loc[272:289].all()
        assert run.predict(f"meters/{name}.csv")[-1]["threshold"] == answers["threshold"].iloc[-1]
        tested.append(answers.join(table["fault"]).loc[240:])
    both = pd.concat(tested)
    assert run.result["test_auc"] == pytest.approx(roc_auc_score(both["fault"], both["score"]), abs=0.002)
    assert "0.9 quantile of each client's own validation scores" in str(run)
    with pytest.raises(ValueError, match="name one of north, south"):
        run.predict(tables["north"])

    capsys.readouterr()
    assert main(["predict", str(run.folder), "meters/south.csv", "--threshold", "1e6"]) == 0
    assert {line["anomaly"] for line in csv.DictReader(capsys.readouterr().out.splitlines())} == {"False"}
    other = readings(5000, 7)
    flags = [each["anomaly"] for each in federated.load(run, reference=other[:200]).predict(other)]
    assert np.mean(flags[:260]) < 0.25
    assert all(flags[270:285])
    assert federated.evaluate(run, "meters", anomalies="fault", quiet=True).result["test_auc"] > 0.9


@pytest.mark.parametrize(
    ("model", "options"),
    [
        (nn.Sequential(nn.Linear(2, 1), nn.Linear(1, 2)), {"loss": "mse"}),
        (nn.Sequential(nn.Linear(2, 1), nn.Linear(1, 2)), {"window": 3}),
        (nn.Sequential(nn.Flatten(), nn.Linear(6, 2), nn.Linear(2, 6)), {"window": 3, "lr": 0.2}),
        (
            MLPRegressor(hidden_layer_sizes=(2,), activation="identity", learning_rate_init=0.03),
            {"window": 3},
        ),
        ("mlp", {}),
    ],
)
def test_a_model_learns_to_reconstruct_a_table_without_labels(
    model: Any, options: dict, tables: dict
) -> None:
    table = tables["north"].drop(columns="fault")
    if isinstance(model, nn.Module):  # so small a module needs a good start, and its own is random
        random = torch.Generator().manual_seed(0)
        for weights in model.parameters():
            nn.init.uniform_(weights, 0, 0.5, generator=random)
    run = federated.train(model, table[:260], target=False, clients=2, rounds=12, quiet=True, **options)
    assert run.result["test_loss"] < 0.3
    scores = federated.load(run, model).scores(table)
    assert scores[-25:-15].min() > 2 * np.median(scores)


@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        (KMeans(), {"target": False}, "is KMeans, which RoleML cannot train"),
        (PCA, {"target": False}, "is PCA, which RoleML cannot train"),
        (IsolationForest(), DETECTION, "is IsolationForest, which RoleML cannot train"),
        (Ridge(), DETECTION, "not an autoencoder"),
        ("trees", {"target": "fault", "window": 3}, "'window' has no effect on trees"),
        (Recurrent, {**FORECAST, "epsilon": 8, "of": "records"}, "a row is in many windows"),
        (nn.Linear(3, 3), {"target": False, "epsilon": 8, "of": "records"}, "local scaling"),
        ("mlp", {**DETECTION, "metric": "auc"}, "only the test uses"),
        ("mlp", {**DETECTION, "columns": ["load", "fault"]}, "never an input"),
    ],
)
def test_what_cannot_work_is_rejected_before_the_run(
    model: Any, options: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        federated.train(model, "meters", **options)
    assert not Path("runs").exists()


@pytest.mark.parametrize("options", [FORECAST, DETECTION | {"calibrate": "client"}])
def test_the_export_recipe_makes_the_same_windows(options: dict[str, Any], tables: dict) -> None:
    random = np.random.default_rng(0)
    both = pd.concat(
        table.assign(meter=name, mode=random.choice(["eco", "max", None], ROWS))
        for name, table in tables.items()
    )
    both["heat"] = both["heat"].mask(random.random(len(both)) < 0.1)
    both.drop(range(100, 110)).sample(frac=1, random_state=0).to_csv("both.csv", index=False)
    run = federated.train("mlp", "both.csv", series="meter", clients=2, **options)
    description = json.loads((run.folder / "predictor.json").read_text())
    scales = run.calibrations[""].scales if run.calibrations else None
    preprocess = runpy.run_path(str(ROOT / "examples/serving/preprocessing.py"))["preprocess"]
    x = preprocess("both.csv", description, scales)
    outputs = run.model.scores(x)
    if scales:
        outputs = np.square(outputs - x.reshape(outputs.shape)).mean(axis=1)
    np.testing.assert_allclose(outputs, run.scores("both.csv"), rtol=1e-3)
