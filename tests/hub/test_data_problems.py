"""Problems that a site finds in its own data: alarms that a new model ends, and lost readings."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.hub.at_site.calibrating import Calibrating
from roleml.hub.common.messages import Assignment
from roleml.hub.site_rules.data_problems import LostReadings, data_problems_for_hub, keep_lost_readings
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.data import read
from roleml.library.data.series.lost_readings import columns_without_latest_readings
from roleml.library.prediction.alarms import find_ended_alarms
from roleml.library.prediction.ended_alarms import (
    ENDED_ALARMS,
    EndedAlarm,
    recently_ended_alarms,
    write_ended_alarms,
)
from roleml.runs.folder import CALIBRATION
from roleml.runs.newest_model import newest_model_in
from tests.broker.fixtures import vhost_on
from tests.federated.test_marked_thresholds import OPTION, normal_ends, threshold_of, with_fault
from tests.federated.test_series_scores import TEST, VALIDATION, pump
from tests.hub.world import world_on, write

VALID = {"temp": [-40, 125]}
WARNING = "the threshold of a new model ended most alarms"


def machine(rows: int, seed: int = 0, faulty_from: int = 10**9) -> pd.DataFrame:
    """Return a reading for each minute. Both columns follow the load, and a fault adds to the vibration."""
    minutes = np.arange(rows)
    noise = np.random.default_rng(seed).normal(size=(rows, 2))
    load = np.sin(minutes / 9)
    return pd.DataFrame(
        {
            "time": pd.date_range("2026", periods=rows, freq="min"),
            "temp": 60 + 8 * load + 0.5 * noise[:, 0],
            "vibration": 20 + 4 * load + 0.3 * noise[:, 1] + 6 * (minutes >= faulty_from),
        }
    )


def flags(rows: Any, series: str | None = None, first: int = 0) -> dict[Any, Any]:
    """Return the flags of 200 samples, of which these are alarms."""
    return {series: {(None, first + row): row in rows for row in range(200)}}


@pytest.mark.parametrize(
    ("before", "after", "counts"),
    [
        (range(200), range(0, 200, 4), (200, 50)),
        (range(170, 200), [3, 50], (30, 0)),  # a fault that has just begun
        (range(1, 200, 3), [], (67, 0)),  # one that comes and goes
        (range(200), range(100), None),  # half of the alarms stay
        (range(0, 200, 15), [], None),  # scattered false alarms
        (range(195, 200), [], None),  # too few
        (range(30), [], None),  # they had ended by themselves
        ([], range(200), None),
    ],
)
def test_only_present_alarms_can_be_ended(before: Any, after: Any, counts: Any) -> None:
    ended = find_ended_alarms(flags(before), flags(after), [])
    assert [(each.flagged_before, each.flagged_after) for each in ended] == ([counts] if counts else [])


def test_a_series_is_not_hidden_by_the_alarms_of_another() -> None:
    before = flags(range(150, 200), "small") | flags(range(200), "large", first=200)
    after = flags([], "small") | flags(range(200), "large", first=200)
    assert [each.series for each in find_ended_alarms(before, after, [])] == ["small"]


def test_an_ended_alarm_is_passed_on_for_a_week_unless_it_returns(tmp_path: Path) -> None:
    alarm = EndedAlarm(None, time.time() - 6.9 * 86400, 200, 20)
    assert find_ended_alarms(flags([]), flags([]), [alarm]) == [alarm]
    assert find_ended_alarms(flags([]), flags(range(200)), [alarm]) == []
    write_ended_alarms(tmp_path, [alarm, replace(alarm, series="old", time=time.time() - 7.1 * 86400)])
    assert recently_ended_alarms(tmp_path) == [alarm]
    (tmp_path / ENDED_ALARMS).write_text('{"format": 1, "alarms": [{"ti')
    assert recently_ended_alarms(tmp_path) == []


@pytest.mark.parametrize("has_measured", [True, False])
def test_a_process_that_dies_while_it_compares_alarms_does_not_block_the_model(
    tmp_path: Path, monkeypatch: Any, caplog: Any, has_measured: bool
) -> None:
    def killed(_module: str, _job: Any, folder: Path, _login_files: Any) -> tuple[bool, str]:
        if has_measured:
            (folder / CALIBRATION).write_text("measured")
        return False, "its process exited with code -9"

    monkeypatch.setattr("roleml.hub.at_site.calibrating.run_without_broker", killed)
    draft, in_use = tmp_path / "draft", tmp_path / "in-use"
    draft.mkdir()
    in_use.mkdir()
    alarm = EndedAlarm(None, time.time(), 200, 20)
    write_ended_alarms(in_use, [alarm])
    calibrating = Calibrating(tmp_path, [], in_use)
    calibrating.start(draft, Assignment(2, "alice", "none"), DeviceSettings(name="pi"), None)
    if has_measured:
        calibrating.store(draft, "the model")
        assert ((draft / CALIBRATION).read_text(), recently_ended_alarms(draft)) == ("measured", [alarm])
        assert "the model may end present alarms" in caplog.text
    else:
        with pytest.raises(ValueError, match="cannot be measured"):
            calibrating.store(draft, "the model")
    assert "code -9" in caplog.text


def in_fahrenheit(log: pd.DataFrame, rows: Any) -> pd.DataFrame:
    return log.assign(temp=log["temp"].mask(log.index.isin(rows), log["temp"] * 1.8 + 32))


def with_blanks(log: pd.DataFrame, rows: Any) -> pd.DataFrame:
    return log.assign(temp=log["temp"].mask(log.index.isin(rows)))


LOG = machine(1000)
SLOW_SENSOR = with_blanks(LOG, [row for row in range(1000) if row % 5])


@pytest.mark.parametrize("options", [{}, {"window": 5}, {"window": 5, "resample": "2min", "latest": 600}])
@pytest.mark.parametrize(
    ("log", "is_lost"),
    [
        (LOG, False),
        (in_fahrenheit(LOG, range(30, 1000)), True),
        (in_fahrenheit(LOG, range(700, 1000)), True),
        (in_fahrenheit(LOG, range(700)), False),  # it was repaired
        (with_blanks(LOG, range(700, 1000)), True),
        (SLOW_SENSOR, False),
        (in_fahrenheit(SLOW_SENSOR, range(700, 1000)), True),
    ],
)
def test_a_column_without_its_latest_readings_is_found(log: Any, is_lost: bool, options: Any) -> None:
    newest_first = log[::-1]
    data = read(newest_first, target="vibration", time_column="time", valid=VALID, **options)
    assert list(columns_without_latest_readings(data.source, VALID)) == ["temp"] * is_lost


def test_the_next_run_of_a_submitter_replaces_her_lost_readings(tmp_path: Path) -> None:
    def after_run(number: int, owner: str, *findings: list[str]) -> list[Any]:
        part = tmp_path / "parts" / str(number)
        part.mkdir(parents=True)
        lost = LostReadings(part)
        for names in findings:
            lost.add(names)
        keep_lost_readings(tmp_path, part, Assignment(number, owner, "token"))
        return [(each.owner, each.run, each.names) for each in data_problems_for_hub(tmp_path)]

    assert after_run(1, "alice", ["temp"], []) == [("alice", 1, ["temp"])]
    assert after_run(2, "alice") == [("alice", 1, ["temp"])], "a study reads no samples"
    assert after_run(3, "bob", []) == [("alice", 1, ["temp"])]
    assert after_run(4, "alice", []) == []


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_night_that_silences_an_alarm_is_told_to_the_owner(
    broker_node: Any, tmp_path: Path, capsys: Any, caplog: Any
) -> None:
    def write_logs(rows: int) -> None:
        for site in sites:
            faulty = machine(rows, faulty_from=1000).assign(pump="small")
            other = in_fahrenheit(machine(rows, seed=1), range(1000, rows)).assign(pump="large")
            other["vibration"] *= 100
            pd.concat([faulty, other]).sort_values("time").to_csv(tmp_path / f"{site}.csv", index=False)

    def wait_for_model(number: int) -> None:
        newest = [tmp_path / f"roleml-{site}/delivered/alice/wear/newest.txt" for site in sites]
        world.until(lambda: all(each.exists() and f"run-{number}-" in each.read_text() for each in newest))

    def flagged_and_warned() -> tuple[float, bool]:
        caplog.clear()
        answers = pd.DataFrame(federated.load(model).predict(tmp_path / "open.csv", latest=200))
        return answers[answers["series"] == "small"]["anomaly"].mean(), "small: on 20" in caplog.text

    def problems(site: str, user: str = "alice") -> set[str]:
        (device,) = (each for each in world.client(user).overview().devices if each.name == site)
        return {each.kind for each in device.data_problems}

    sites = ["open", "closed"]
    model = tmp_path / "roleml-open/delivered/alice/wear"
    training = {"model": "mlp", "data": "log", "target": False, "window": 6, "rounds": 6, "valid": VALID}
    training |= {"series": "pump", "calibrate": "series"}
    file = write(tmp_path / "nightly.yaml", {"federated": training, "fleet": {"deliver_as": "wear"}})
    write_logs(1000)
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, sites) as world:
        submit = ["submit", str(file), "--broker", world.urls["alice"]]
        world.configure("open", data={"log": "open.csv"}, report_data_problems=True, min_count=5)
        world.configure("closed", data={"log": "closed.csv"}, sandbox=True)
        world.start("closed", PYTHONHASHSEED="1")  # this forces the cold start that a sandbox needs
        world.start_all("hub", "open")
        world.until(lambda: "stands by" in world.log("closed"))
        assert main(submit) == 0
        wait_for_model(2)
        assert set(federated.load(model).calibrations[""].series) == {"small", "large"}
        assert not problems("open")

        write_logs(1400)
        assert flagged_and_warned() == (1, False)
        assert main(submit) == 0
        wait_for_model(4)
        share, is_warned = flagged_and_warned()
        assert share < 0.5
        assert is_warned
        (small,) = (each for each in recently_ended_alarms(newest_model_in(model)) if each.series == "small")
        assert (small.flagged_before, small.flagged_after) == (200, round(200 * share))
        for site in sites:
            world.until(lambda site=site: WARNING in world.log(site))
            assert "most of the latest rows have no valid reading of 'temp'" in world.log(site)
        world.until(lambda: problems("open") == {"alarms-ended", "readings-lost"})
        assert not problems("closed")
        assert not problems("open", user="bob")
        at_hub = [each.read_text(errors="replace") for each in tmp_path.glob("roleml-hub/runs/*/*.*")]
        assert not any("no valid reading" in text for text in [world.log("hub"), *at_hub])
        capsys.readouterr()
        main(["devices", "--attention", "--broker", world.urls["alice"]])
        shown = capsys.readouterr().out
        assert "a new threshold of 'alice/wear' has ended its alarms" in shown
        assert "no valid reading of 'temp' in run 4" in shown
        assert "closed" not in shown

        assert main(["deliver", "2", "--broker", world.urls["alice"]]) == 0
        wait_for_model(2)
        assert flagged_and_warned() == (1, False)
        assert json.loads((newest_model_in(model) / ENDED_ALARMS).read_text())["format"] == 1


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_only_the_owner_learns_that_a_few_marked_rows_raise_a_delivered_threshold(
    broker_node: Any, tmp_path: Path, capsys: Any
) -> None:
    def deliver(number: int, *settings: str) -> Any:
        assert main(["submit", str(file), "--broker", world.urls["alice"], "--watch", *settings]) == 0
        models = [tmp_path / f"roleml-{site}/delivered/alice/wear" for site in sites]
        newest = [model / "newest.txt" for model in models]
        world.until(lambda: all(each.exists() and f"run-{number}-" in each.read_text() for each in newest))
        return [federated.load(model) for model in models]

    def assert_threshold(model: Any, ends: list[int]) -> None:
        threshold, expected = threshold_of(model, table, ends)
        assert threshold == expected

    warning = "under 'report_data_problems' for a delivered model's threshold"
    sites = ["site-silent", "site-reporting"]
    table = with_fault(pump(0), [360, 361])
    table.to_csv(tmp_path / "log.csv", index=False)
    all_ends = list(range(VALIDATION, TEST))
    training = {"model": "mlp", "data": "log", "target": False, "window": 5, "anomalies": "fault"}
    training["rounds"] = 1
    file = write(tmp_path / "nightly.yaml", {"federated": training, "fleet": {"deliver_as": "wear"}})
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, sites) as world:
        world.configure("site-silent", data={"log": "log.csv"}, min_count=5)
        world.configure("site-reporting", data={"log": "log.csv"}, min_count=5, report_data_problems=True)
        world.start_all("hub", *sites)
        for model in deliver(2, "--set", f"{OPTION}=false"):
            assert_threshold(model, all_ends)

        silent, reporting = deliver(4)
        assert_threshold(silent, normal_ends(table, all_ends))
        assert_threshold(reporting, all_ends)  # else its ended alarms could tell the two runs apart
        assert warning in world.log("site-reporting")
        assert warning not in world.log("hub") + "".join(capsys.readouterr())
    files = [each for each in tmp_path.rglob("*") if each.is_file()]
    with_warning = {
        each.relative_to(tmp_path).parts[0] for each in files if warning.encode() in each.read_bytes()
    }
    assert with_warning
    assert all("site-" in name for name in with_warning)
