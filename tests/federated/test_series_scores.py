"""The seasonal baseline of a forecast, and the flagged shares of a reconstruction, in simulations."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.library.caveats import CaveatKind
from roleml.library.data.series.forecasts import Forecasts
from roleml.library.data.series.seasonal import SeasonalWindows
from roleml.runs.series_result import SeriesResult

pytestmark = pytest.mark.usefixtures("in_own_folder")
long = pytest.mark.long

ROWS = 500
#: the first rows of the validation set and of the test set
VALIDATION, TEST = 350, 400
FORECAST = {"target": "load", "window": 12, "horizon": 9, "rounds": 1, "quiet": True}
DETECTION = {"target": False, "window": 5, "anomalies": "fault", "rounds": 2, "quiet": True}
PERIODS = {"north": 7, "south": 11}


def meter(period: int) -> pd.DataFrame:
    """Return readings with a random pattern. A window of 12 rows has no multiple of the period."""
    random = np.random.default_rng(period)
    load = random.uniform(20, 100, period)[np.arange(ROWS) % period] + random.normal(0, 1, ROWS)
    return pd.DataFrame({"time": pd.date_range("2026", periods=ROWS, freq="h"), "load": load.round(2)})


def meters() -> pd.DataFrame:
    return pd.concat([meter(period).assign(site=name) for name, period in PERIODS.items()], ignore_index=True)


def seasonal_errors(values: Any, lag: int, first_target: int = TEST, horizon: int = 9) -> list[float]:
    """Return the errors of going back whole seasons from each target, until its value is known."""
    values = list(values)
    errors = []
    for first in range(first_target, len(values) - horizon + 1):
        for target in range(first, first + horizon):
            known = target
            while known >= first:
                known -= lag
            errors.append(values[known] - values[target])
    return errors


def errors_of_meters(first_target: int = TEST) -> np.ndarray:
    return np.array([seasonal_errors(meter(lag)["load"], lag, first_target) for lag in PERIODS.values()])


def pump(seed: int, *, drift: float = 3, size: float = 1) -> pd.DataFrame:
    """Return readings whose temperature drifts in normal operation. The last 30 rows have a fault."""
    random = np.random.default_rng(seed)
    at = np.arange(ROWS)
    has_fault = at >= ROWS - 30
    flow = 10 + np.sin(at / 4) + random.normal(0, np.where(has_fault, 0.5, 0.1))
    heat = 40 + drift * np.clip(at - 430, 0, 20) / 20 + np.cos(at / 4) + random.normal(0, 0.1, ROWS)
    time = pd.date_range("2026", periods=ROWS, freq="min")
    return pd.DataFrame({"time": time, "flow": size * flow, "heat": heat, "fault": has_fault.astype(int)})


def pumps(**south: float) -> pd.DataFrame:
    return pd.concat([pump(0).assign(site="north"), pump(1, **south).assign(site="south")], ignore_index=True)


def flagged_test_rows(model: Any, table: pd.DataFrame) -> pd.DataFrame:
    """Return the test rows of a table, with the column `anomaly` from `predict`."""
    table = table.reset_index(drop=True)
    answers = pd.DataFrame(model.predict(table)).set_index("row")
    return table[table.index % ROWS >= TEST].join(answers["anomaly"]).astype({"anomaly": bool})


def assert_shares(run: Any, rows: pd.DataFrame) -> None:
    shares = rows.groupby("fault")["anomaly"].mean()
    assert 0 < shares[0] < 1
    assert run.result["test_flagged.normal"] == pytest.approx(shares[0])
    assert run.result["test_flagged.marked"] == pytest.approx(shares[1])


def kinds_of(run: Any) -> set[CaveatKind]:
    return {caveat.kind for caveat in run.caveats}


def assert_stored(run: Any, name: str, text: str) -> None:
    """Check that the summary, the report and the stored results all have a score."""
    assert text in str(run)
    assert text in (run.folder / "report.html").read_text(encoding="utf-8")
    for file in ("run.json", "outcome.json"):
        assert json.loads((run.folder / file).read_text())["result"][name] == run.result[name]


def test_each_client_repeats_its_own_season() -> None:
    run = federated.train("mlp", meters(), by="site", **FORECAST)
    errors = errors_of_meters()
    mae, rmse = np.abs(errors).mean(), np.sqrt(np.mean(errors**2))
    assert (run.result["test_mae.seasonal"], run.result["test_rmse.seasonal"]) == pytest.approx(
        (mae, rmse), rel=1e-5
    )
    text = f"mae {mae:.3f}, rmse {rmse:.3f} by repeating the last season of 7 to 11 values"
    assert_stored(run, "test_mae.seasonal", text)
    assert "by always predicting the last value" in str(run)
    assert kinds_of(run) == {CaveatKind.WORSE_THAN_SEASONAL}

    tested = federated.evaluate(run, meters(), quiet=True)
    assert tested.result["test_mae.seasonal"] == pytest.approx(np.abs(errors_of_meters(12)).mean(), rel=1e-5)
    assert str(tested).count("by repeating the last season") == 1
    assert CaveatKind.WORSE_THAN_SEASONAL in kinds_of(tested)


def test_the_training_windows_choose_the_season_of_each_target() -> None:
    table = meter(7).assign(heat=meter(11)["load"])
    table.loc[VALIDATION + 30 :, "load"] = 0.9 * table["load"] + 0.5 * meter(8)["load"]
    run = federated.train("mlp", table, clients=2, **{**FORECAST, "target": ["load", "heat"]})
    errors = [seasonal_errors(table["load"], 7), seasonal_errors(table["heat"], 11)]
    assert run.result["test_mae.seasonal"] == pytest.approx(np.abs(errors).mean(), rel=1e-5)
    (caveat,) = run.caveats
    assert "try 'clients: 1'" in str(caveat)


def test_a_season_that_does_not_beat_the_last_value_is_not_shown() -> None:
    walk = meter(7).assign(load=np.random.default_rng(0).normal(size=ROWS).cumsum())
    run = federated.train("mlp", walk, clients=1, **FORECAST)
    assert run.result["test_mae.seasonal"] == pytest.approx(run.result["clients.test_mae.baseline"])
    assert "season" not in str(run).replace(str(run.folder), "")


def test_at_most_a_thousand_windows_choose_the_lag() -> None:
    values = np.resize(np.arange(5, dtype=np.float32), 5000)[:, None]
    read = []

    def read_past(ends: np.ndarray) -> np.ndarray:
        read.extend(ends)
        return values[ends[:, None] + np.arange(-11, 1)]

    windows = SeasonalWindows(np.arange(11, 4990), 12, read_past, Forecasts(values, 3))
    assert windows.choose_lags().tolist() == [5], "10 is as good, and longer"
    assert len(read) == len(set(read)) == 1000


@pytest.mark.parametrize(
    ("changes", "kinds"),
    [
        ({"test_mae": 2.3}, []),
        ({"test_mae": 2.5}, [CaveatKind.WORSE_THAN_SEASONAL]),
        ({"test_mae": 2.5, "test_mae.ci_low": 1.9, "test_mae.ci_high": 3.1}, []),
        ({"test_mae": 2.5, "test_mae.baseline": 2.0}, []),
        ({"test_mae.seasonal": 0.0}, [CaveatKind.WORSE_THAN_SEASONAL]),
        ({"test_mae": 1e-7, "test_mae.seasonal": 0.0}, []),
        ({"test_flagged.normal": 0.05, "test_flagged.marked": 1.0, "test_flagged.nominal": 0.01}, []),
        ({"test_flagged.normal": 0.06, "test_flagged.nominal": 0.01}, [CaveatKind.MANY_FALSE_ALARMS]),
        ({"test_flagged.all": 0.25, "test_flagged.nominal": 0.1}, []),
        ({"test_flagged.all": 0.35, "test_flagged.nominal": 0.1}, [CaveatKind.MANY_FALSE_ALARMS]),
        ({"test_flagged.marked": 1.0, "test_flagged.nominal": 0.01}, []),
    ],
)
def test_only_a_clear_difference_has_a_caveat(changes: dict[str, float], kinds: list[CaveatKind]) -> None:
    result = {"test_mae": 1.0, "test_mae.baseline": 9.0, "test_mae.seasonal": 2.0, "test_rmse.seasonal": 3.0}
    assert [caveat.kind for caveat in SeriesResult.of(result | changes).caveats()] == kinds


def test_false_alarms_are_those_of_predict() -> None:
    run = federated.train("mlp", pumps(), by="site", **DETECTION)
    rows = flagged_test_rows(run, pumps())
    assert_shares(run, rows)
    share = rows["anomaly"][rows["fault"] == 0].mean()
    assert_stored(run, "test_flagged.normal", f"{share:.0%} of the normal test samples")
    assert "the threshold aims at 1% in normal operation" in str(run)
    assert CaveatKind.MANY_FALSE_ALARMS in kinds_of(run)


def test_without_marks_all_test_samples_count_at_the_threshold_of_all_rows() -> None:
    table = pump(0, drift=0)[["time", "heat"]]
    run = federated.train("mlp", table, clients=3, anomaly_quantile=0.8, **{**DETECTION, "anomalies": None})
    assert run.result["test_flagged.all"] == pytest.approx(flagged_test_rows(run, table)["anomaly"].mean())
    assert run.result["test_flagged.all"] > 0
    assert run.result["test_flagged.nominal"] == pytest.approx(0.2)
    assert CaveatKind.MANY_FALSE_ALARMS not in kinds_of(run)


@pytest.mark.parametrize("clients", [1, 2])
def test_each_calibrated_series_flags_at_its_own_threshold(clients: int) -> None:
    table = pumps(size=100, drift=0)
    run = federated.train("mlp", table, series="site", calibrate="series", clients=clients, **DETECTION)
    assert_shares(run, flagged_test_rows(run, table))
    assert "by always predicting the mean of each series" in str(run)


def test_an_evaluation_has_the_auc_although_a_client_has_no_marks() -> None:
    table = pumps()
    run = federated.train("mlp", table, by="site", **DETECTION)
    is_south = table["site"] == "south"
    table["fault"] = table["fault"].mask(is_south)
    both, north = (
        federated.evaluate(run, rows, anomalies="fault", quiet=True) for rows in (table, table[~is_south])
    )
    assert both.result["test_auc"] == north.result["test_auc"] > 0.5
    assert "auc" not in both.result["by_client"]["south"]


def test_samples_without_a_mark_are_counted_apart() -> None:
    table = pumps()
    table["fault"] = table["fault"].mask((table.index % ROWS).isin(range(425, 445)))
    run = federated.train("mlp", table, by="site", **DETECTION)
    rows = flagged_test_rows(run, table)
    assert_shares(run, rows)
    assert run.result["test_flagged.unmarked"] == pytest.approx(rows["anomaly"][rows["fault"].isna()].mean())


@pytest.mark.parametrize("updates", [None, "secure-sum"])
def test_a_test_whose_rows_are_all_marked_has_no_share_of_normal_ones(updates: str | None) -> None:
    table = pumps().assign(fault=lambda table: (table.index % ROWS >= TEST).astype(int))
    run = federated.train("mlp", table, by="site", updates=updates, **DETECTION)
    assert run.result["test_flagged.marked"] == pytest.approx(flagged_test_rows(run, table)["anomaly"].mean())
    assert "test_flagged.normal" not in run.result
    assert run.result["clients.test_loss.count"] == 2


@pytest.mark.parametrize(
    "options",
    [
        {"architecture": "gossip"},
        pytest.param({"architecture": "hierarchy"}, marks=long),
        pytest.param({"architecture": "async"}, marks=long),
        pytest.param({"architecture": "local"}, marks=long),
        pytest.param({"architecture": "pooled"}, marks=long),
        pytest.param({"epsilon": 50}, marks=long),
        pytest.param({"clock": "virtual"}, marks=long),
        pytest.param({"validation": 0}, marks=long),
    ],
    ids=str,
)
def test_each_architecture_has_both_scores(options: dict[str, Any]) -> None:
    run = federated.train("mlp", meters(), by="site", **FORECAST, **options)
    assert run.result["test_mae.seasonal"] == pytest.approx(np.abs(errors_of_meters()).mean(), rel=1e-5)
    assert_stored(run, "test_mae.seasonal", "by repeating the last season")
    run = federated.train("mlp", pumps(), by="site", **DETECTION, **options)
    by_site = [flagged_test_rows(run.for_client(name), table) for name, table in pumps().groupby("site")]
    assert_shares(run, pd.concat(by_site))
    assert_stored(run, "test_flagged.normal", "of the normal test samples")


@long
def test_personal_models_flag_at_their_own_thresholds() -> None:
    from torch import nn

    model = nn.Sequential(nn.Flatten(), nn.Linear(10, 10))
    nn.init.zeros_(model[1].weight)
    nn.init.zeros_(model[1].bias)
    run = federated.train(model, pumps(), by="site", algorithm="ditto", lr=0.2, **DETECTION)
    by_site = [flagged_test_rows(run.for_client(name), table) for name, table in pumps().groupby("site")]
    assert_shares(run, pd.concat(by_site))
