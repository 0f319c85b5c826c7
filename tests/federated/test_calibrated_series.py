"""The option `calibrate: series`: each machine in a file has its own scales and its own threshold."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import roc_auc_score

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.data import read
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.prediction.alarms import latest_flags
from tests.federated.test_series import DETECTION, readings

EACH = {**DETECTION, "series": "pump", "anomaly_quantile": 0.9}
LEVELS = {"small": 1, "large": 500, "middle": 20}
SHARED = "several series share their scales"


def log_of(levels: dict[Any, float]) -> pd.DataFrame:
    """Return the rows of some pumps in the order of time, as a gateway writes them."""
    tables = [readings(level, seed).assign(pump=name) for seed, (name, level) in enumerate(levels.items())]
    return pd.concat(tables).sort_values("time", kind="stable", ignore_index=True)


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Any:
    output = tmp_path_factory.mktemp("pumps") / "run"
    return federated.train("mlp", log_of(LEVELS), clients=2, output=output, **{**EACH, "rounds": 5})


def test_each_series_has_the_scales_and_the_threshold_of_its_own_rows(run: Any) -> None:
    log = log_of(LEVELS)
    answers = pd.DataFrame(federated.load(run).predict(log)).set_index("row")
    tested = []
    for name, rows in log.groupby("pump"):
        values = rows[["load", "heat"]].to_numpy()
        scaled = (values - values[:210].mean(axis=0)) / values[:210].std(axis=0)
        windows = np.stack([scaled[end - 3 : end + 1] for end in range(3, 300)])
        scores = np.square(run.model.scores(windows) - windows.reshape(297, -1)).mean(axis=1)
        own = answers.loc[rows.index[3:]]
        np.testing.assert_allclose(own["score"], scores, rtol=2e-3)
        np.testing.assert_allclose(own["threshold"], np.quantile(scores[207:237], 0.9), rtol=2e-3)
        assert own["anomaly"].iloc[269:287].all(), name
        tested.append(pd.DataFrame({"score": scores[237:], "fault": rows["fault"].to_numpy()[240:]}))
    together = pd.concat(tested)
    auc = roc_auc_score(together["fault"], together["score"])
    assert run.result["test_auc"] == pytest.approx(auc, abs=0.003)
    assert federated.evaluate(run, log, anomalies="fault", quiet=True).result["test_auc"] > 0.9
    assert "depending on the series" in str(run)
    assert SHARED not in str(run)


def test_an_answer_does_not_depend_on_the_other_series_in_the_file(run: Any) -> None:
    log = log_of(LEVELS)
    log.to_csv("log.csv", index=False)
    latest = {each["series"]: each for each in run.predict("log.csv", latest=1)}
    for name, rows in log.groupby("pump"):
        alone = run.predict(rows)[-1]
        assert (alone["score"], alone["threshold"]) == pytest.approx(
            (latest[name]["score"], latest[name]["threshold"]), rel=1e-4
        )


def test_a_series_that_was_never_calibrated_needs_a_reference(run: Any, capsys: Any) -> None:
    log = log_of({**LEVELS, "new": 9000})
    with pytest.raises(ValueError, match=r"series 'new' was never calibrated; .*reference.* large, middle"):
        run.predict(log)
    normal = log[log["pump"] == "new"][:200]
    answers = pd.DataFrame(federated.load(run, reference=normal).predict(log))
    before = pd.DataFrame(run.predict(log_of(LEVELS)))
    np.testing.assert_allclose(answers[answers["series"] != "new"]["threshold"], before["threshold"])
    flags = answers[answers["series"] == "new"]["anomaly"].to_numpy()
    assert flags[:260].mean() < 0.25
    assert flags[270:285].all()

    log.to_csv("log.csv", index=False)
    normal.to_csv("normal.csv", index=False)
    assert main(["predict", str(run.folder), "log.csv"]) == 2
    assert "--reference" in capsys.readouterr().err
    assert main(["predict", str(run.folder), "log.csv", "--reference", "normal.csv"]) == 0


def test_an_array_names_no_series(run: Any) -> None:
    rows = readings(3, 8)[["load", "heat"]].to_numpy()
    with pytest.raises(ValueError, match="each series has its own scaling and threshold"):
        run.predict(rows)
    assert federated.load(run, reference=rows[:200]).predict(rows)[275]["anomaly"]


def test_series_of_the_same_name_at_two_clients_are_two_machines() -> None:
    north = log_of({7: 1, 8: 30}).assign(plant="north")
    south = log_of({"007": 400, "008": 5}).assign(plant="south")
    run = federated.train("mlp", pd.concat([north, south]), by="plant", **EACH)
    means = {
        (client, name): own.scales["load"][0]
        for client, each in federated.load(run).calibrations.items()
        for name, own in each.series.items()
    }
    levels = {("north", "7"): 1, ("north", "8"): 30, ("south", "7"): 400, ("south", "8"): 5}
    assert means == pytest.approx({key: 3 * level for key, level in levels.items()}, rel=0.02)
    alone = run.for_client("south").predict(south.drop(columns="plant"))
    assert [each["threshold"] for each in run.predict(south)] == [each["threshold"] for each in alone]


def test_files_are_calibrated_by_their_names() -> None:
    Path("pumps").mkdir()
    for seed, (name, level) in enumerate(LEVELS.items()):
        readings(level, seed).to_csv(f"pumps/{name}.csv", index=False)
    run = federated.train("mlp", "pumps", by=False, clients=1, **{**EACH, "series": "file"})
    own = run.calibrations[""].series
    assert run.predict("pumps/small.csv")[0]["threshold"] == own["small"].threshold
    readings(70, 5).to_csv("today.csv", index=False)
    readings(70, 6)[:200].to_csv("normal.csv", index=False)
    with pytest.raises(ValueError, match="'today' was never calibrated"):
        run.predict("today.csv")
    assert federated.load(run, reference="normal.csv").predict("today.csv")[275]["anomaly"]


@pytest.mark.parametrize(
    ("options", "is_shared"),
    [
        ({"clients": 1, "group": "pump"}, True),
        ({"clients": 1, "group": "pump", "calibrate": "client"}, False),
        ({"clients": 1, "group": "pump", "target": "fault"}, False),
        ({"clients": 1}, False),
    ],
)
def test_a_warning_says_that_group_makes_series_share_their_scales(
    options: dict[str, Any], is_shared: bool
) -> None:
    log = log_of({**LEVELS, "fourth": 3, "fifth": 7})
    data = read(log, **{"target": False, "window": 4, "series": "pump", **options})
    assert any(SHARED in warning for warning in data.warnings) == is_shared


def test_calibrate_client_keeps_one_calibration(run: Any) -> None:
    pooled = federated.train("mlp", log_of(LEVELS), series="pump", clients=1, calibrate="client", **DETECTION)
    stored = json.loads((pooled.folder / "calibration.json").read_text())
    assert (stored["format"], "series" in stored["clients"][""]) == (1, False)
    assert json.loads((run.folder / "calibration.json").read_text())["format"] == 2


def test_min_count_replaces_a_value_that_is_rare_within_its_series(tmp_path: Path, monkeypatch: Any) -> None:
    log = log_of(LEVELS)
    log["setpoint"] = log["pump"].map(LEVELS).astype(float)
    log.loc[log.index[log["pump"] == "small"][50], "setpoint"] = LEVELS["large"]  # usual for another pump
    options = {"target": False, "window": 4, "series": "pump", "calibrate": "series", "columns": ["setpoint"]}
    assert np.any([x.any() for x, _ in read(log, **options).batches("train")])
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    assert not np.any([x.any() for x, _ in read(log, **options).batches("train")])


@pytest.mark.parametrize(
    "usual",
    [lambda bed, day: 0, lambda bed, day: bed, lambda bed, day: (bed + day) % 2, lambda bed, day: "none"],
    ids=["constant", "constant in each series", "flag", "category"],
)
def test_min_count_replaces_rare_values_in_a_short_series(
    tmp_path: Path, monkeypatch: Any, usual: Any
) -> None:
    def inputs_with(doses: dict[int, Any]) -> np.ndarray:
        rows = [
            {
                "bed": bed,
                "day": day,
                "dose": doses.get(day, usual(bed, day)) if bed == 17 else usual(bed, day),
            }
            for bed, day in np.ndindex(40, 9)
        ]
        options = {"target": False, "window": 1, "series": "bed", "time_column": "day", "calibrate": "series"}
        return read(pd.DataFrame(rows), columns=["dose"], shuffle=False, **options).arrays()[0]

    low, high = ("low", "high") if usual(0, 0) == "none" else (50, 100)
    assert (inputs_with({4: low, 5: high}) != inputs_with({4: high, 5: low})).any()
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    np.testing.assert_array_equal(inputs_with({4: low, 5: high}), inputs_with({4: high, 5: low}))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"series": None}, "name it as 'series'"),
        ({"series": None, "group": "pump"}, "'group' holds out whole ones"),
        ({"target": "fault", "anomalies": None, "anomaly_quantile": None}, "for learning without labels"),
        ({"calibrate": "pump"}, "series"),
    ],
)
def test_a_calibration_that_cannot_work_is_rejected(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=f"calibrate.*{message}"):
        federated.train("mlp", log_of(LEVELS), **{**EACH, "calibrate": "series", **options})


@pytest.mark.parametrize("known", [{}, LEVELS], ids=["alone", "beside others"])
def test_a_new_machine_does_not_stop_the_comparison_of_alarms(run: Any, known: dict[str, int]) -> None:
    model = federated.load(run)
    flags = latest_flags(model, log_of({**known, "new": 7}))
    assert flags.keys() == known.keys()
    for name in known:
        answers = [each for each in model.predict(log_of(known), latest=200) if each["series"] == name]
        assert list(flags[name].values()) == [each["anomaly"] for each in answers]


@pytest.mark.parametrize("is_forest", [False, True])
def test_a_mistyped_range_for_new_rows_gets_a_warning(run: Any, is_forest: bool, caplog: Any) -> None:
    if is_forest:
        table = {"load": list(range(60)), "state": ["fine"] * 30 + ["worn"] * 30}
        run = federated.train("trees", table, target="state", clients=2, rounds=1, quiet=True).folder
        caplog.clear()
    federated.load(run, valid={"Load": [0, 9000]})
    assert not caplog.text
    federated.load(run, valid={"lood": [0, 9000]})
    assert "names 'lood', which the model does not use" in caplog.text
    with pytest.raises(ValueError, match="write a range for each column"):
        federated.load(run, valid=5)
