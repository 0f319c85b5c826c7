"""With `latest`, an anomaly model gives no answer for a step of `resample` that is still being written."""

from __future__ import annotations

import csv
import json
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main

pytestmark = pytest.mark.usefixtures("in_own_folder")

START = pd.Timestamp("2026-01-01")
OPTIONS = {"time_column": "time", "resample": "1min", "window": 5, "rounds": 1, "clients": 1, "quiet": True}
WHOLE = [60] * 30
WAIT = "the last step is unfinished, and the one before has no answer; wait for a whole step"


def pump_log(counts, seed=0):
    """Return a healthy pump's readings. Each minute has one of the `counts`, from its beginning on."""
    random = np.random.default_rng(seed)
    interval = 60 / max(counts)
    seconds = np.concatenate([60 * at + interval * np.arange(count) for at, count in enumerate(counts)])
    readings = random.normal([12, 30], [1, 2], (len(seconds), 2)).round(2)
    times = START + pd.to_timedelta(seconds, "s").round("ms")
    return pd.DataFrame(readings, columns=["current", "flow"]).assign(time=times)


def write(table):
    table.to_csv("log.csv", index=False)
    return "log.csv"


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    table = pump_log([60] * 120, seed=1)
    pumps = pd.concat([table.assign(pump="a"), table.assign(pump="b")])
    variants = {
        "anomaly": (table, {"target": False, "validation": 0.4}),
        "one step": (table, {"target": False, "window": 1}),
        "pumps": (pumps, {"target": False, "series": "pump"}),
        "forecast": (table, {"target": "flow", "horizon": 2}),
        "classes": (table.assign(state=np.where(table["flow"] > 30, "fine", "worn")), {"target": "state"}),
    }
    return {
        name: federated.train("mlp", rows, output=folder / name, **OPTIONS | options).folder
        for name, (rows, options) in variants.items()
    }


@pytest.fixture
def predict(models, caplog):
    """Return a function that gives a model's answers, and its warnings."""

    def answers_and_warnings(name, table, latest=None):
        caplog.clear()
        answers = federated.load(models[name]).predict(write(table), latest=latest)
        return answers, list(caplog.messages)

    return answers_and_warnings


def minutes_of(answers):
    return [(each["time"] - START) // pd.Timedelta("1min") for each in answers]


@pytest.mark.parametrize("readings", [1, 2, 6, 29, 59])
@pytest.mark.parametrize(("latest", "minutes"), [(1, [29]), (2, [28, 29])])
def test_the_answers_end_with_the_last_whole_step(readings, latest, minutes, predict):
    table = pump_log([*WHOLE, readings])
    answers, warnings = predict("anomaly", table, latest)
    assert (minutes_of(answers), warnings) == (minutes, [])
    means = table[:-readings].resample("1min", on="time").mean().reset_index()
    expected, _ = predict("anomaly", means)
    assert answers[-1]["score"] == pytest.approx(expected[-1]["score"], rel=1e-4)


@pytest.mark.parametrize(("readings", "is_warned"), [(2, True), (29, True), (30, False)])
def test_a_whole_file_has_an_answer_for_each_step(readings, is_warned, predict):
    answers, warnings = predict("anomaly", pump_log([*WHOLE, readings]))
    assert minutes_of(answers) == list(range(4, 31))
    assert any(each.endswith("pass --latest 1 or latest=1") for each in warnings) == is_warned


def test_a_stored_model_without_the_key_skips_the_step_only_for_one_answer(models):
    file = Path(shutil.copytree(models["anomaly"], "stored"), "predictor.json")
    description = json.loads(file.read_text("utf-8"))
    del description["whole_steps_only"]
    file.write_text(json.dumps(description), "utf-8")
    model = federated.load("stored")
    log = write(pump_log([*WHOLE, 2]))
    assert minutes_of(model.predict(log, latest=1)) == [29]
    assert minutes_of(model.predict(log, latest=2)) == [29, 30]


def test_normal_steps_that_have_just_begun_raise_few_alarms(predict):
    logs = [pump_log([*[60] * 8, 1], seed) for seed in range(2, 22)]
    alarms = [answer["anomaly"] for log in logs for answer in predict("anomaly", log, latest=1)[0]]
    assert len(alarms) == 20
    assert sum(alarms) <= 2


@pytest.mark.parametrize(
    "counts",
    [
        WHOLE,
        [1] * 30,
        [1, 2, 0, 1, 2, 2, 1, 3, 0, 2, 2, 1],
        [58, 61, 60, 55, 63, 59, 60],
        [*WHOLE, 6, 6, 6, 6, 6],
    ],
    ids=["whole", "one each", "about one", "jitter", "slower"],
)
@pytest.mark.parametrize("latest", [None, 1])
def test_a_last_step_with_its_usual_readings_gets_an_answer(counts, latest, predict):
    assert minutes_of(predict("anomaly", pump_log(counts), latest)[0])[-1] == len(counts) - 1


def test_a_row_without_any_value_is_not_a_reading(predict):
    table = pump_log(WHOLE)
    table.loc[len(table) - 58 :, ["current", "flow"]] = np.nan
    assert minutes_of(predict("anomaly", table, latest=1)[0]) == [28]


@pytest.mark.parametrize("name", ["forecast", "classes"])
def test_other_models_use_the_unfinished_step(name, predict):
    answers, warnings = predict(name, pump_log([*WHOLE, 2]), latest=1)
    assert (minutes_of(answers), warnings) == ([30], [])


@pytest.mark.parametrize("latest", [1, 3])
def test_each_series_has_its_own_last_whole_step(latest, predict):
    table = pd.concat([pump_log([4] * 31).assign(pump="a"), pump_log([*WHOLE, 4]).assign(pump="b")])
    answers, _ = predict("pumps", table.sort_values("time"), latest)
    last_minutes = dict(zip((each["series"] for each in answers), minutes_of(answers), strict=True))
    assert last_minutes == {"a": 30, "b": 29}


def test_latest_reads_the_whole_steps_of_a_fast_log(predict):
    table = pump_log([3000, 3000, 3000, 3000, 1500])
    (answer,), _ = predict("one step", table, latest=1)
    assert minutes_of([answer]) == [3]
    assert answer["score"] == pytest.approx(predict("one step", table)[0][-2]["score"], rel=1e-4)


@pytest.mark.parametrize(
    ("name", "hole"),
    [("anomaly", [0]), ("anomaly", [0] * 5), ("anomaly", [0] * 6 + [60] * 4), ("one step", [0] * 6)],
)
def test_an_old_step_does_not_stand_in_for_the_last_whole_one(name, hole, predict):
    table = pump_log([*WHOLE, *hole, 2])
    assert predict(name, table, latest=1) == ([], [WAIT])


@pytest.mark.parametrize(
    ("end", "minutes"),
    [
        ([2], [29]),
        ([60], [30]),
        ([0, 2], []),
        ([0, 60, 2], [31]),
        ([*[0] * 6, 60, 2], []),
        ([*[0] * 6, *[60] * 5, 2], [40]),
    ],
)
def test_the_command_prints_the_last_whole_step_or_nothing(end, minutes, models, capsys):
    capsys.readouterr()
    assert main(["predict", str(models["anomaly"]), write(pump_log([*WHOLE, *end])), "--latest", "1"]) == 0
    lines = [each for each in capsys.readouterr().out.splitlines() if "WARNING |" not in each]
    assert minutes_of({"time": pd.Timestamp(row["time"])} for row in csv.DictReader(lines)) == minutes
