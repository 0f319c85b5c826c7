"""The warning of `predict` on a step of `resample` that is still being written, and its advice."""

from __future__ import annotations

import csv
import shlex
import subprocess

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from tests.manual import DOCS, command_lines

pytestmark = pytest.mark.usefixtures("in_own_folder")

START = pd.Timestamp("2026-01-01")
OPTIONS = {"time_column": "time", "resample": "1min", "window": 5, "rounds": 1, "clients": 1, "quiet": True}
WHOLE = [60] * 30
ASK_FOR_TWO = "pass --latest 2 or latest=2, and use the first of two answers"
USE_PREVIOUS = "use the answer before it, which is for the last whole step"
WAIT = "the step before it has no answer, so wait for the next step"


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
    """Return a function that gives a model's answers, and its warnings on the last step."""

    def answers_and_warnings(name, table, latest=None):
        caplog.clear()
        answers = federated.load(models[name]).predict(write(table), latest=latest)
        return answers, [each for each in caplog.messages if "far fewer readings" in each]

    return answers_and_warnings


@pytest.mark.parametrize("readings", [1, 2, 3, 4, 5, 6, 29])
def test_an_answer_from_early_in_a_step_comes_with_a_warning(readings, predict):
    for latest, advice in ((1, ASK_FOR_TWO), (2, USE_PREVIOUS), (None, USE_PREVIOUS)):
        answers, (warning,) = predict("anomaly", pump_log([*WHOLE, readings]), latest)
        assert answers[-1]["time"] == START + pd.Timedelta("30min")
        assert warning.endswith(advice)


@pytest.mark.parametrize(
    "counts",
    [
        WHOLE,
        [*WHOLE, 30],
        [1] * 30,
        [1, 2, 0, 1, 2, 2, 1, 3, 0, 2, 2, 1],
        [3, 2, 4, 3, 1, 3, 2, 3, 4, 3, 2, 1],
        [58, 61, 60, 55, 63, 59, 52],
        [*WHOLE, 6, 6, 6, 6, 6],
        [*WHOLE, 2, *[0] * 10, 60, 2],
    ],
    ids=["whole", "half", "one each", "about one", "irregular", "jitter", "slower", "no current answer"],
)
@pytest.mark.parametrize("latest", [None, 1])
def test_a_last_step_with_its_usual_readings_gets_no_warning(counts, latest, predict):
    assert predict("anomaly", pump_log(counts), latest)[1] == []


@pytest.mark.parametrize(("values", "is_warned"), [(0, False), (2, True), (30, False)])
def test_a_row_without_any_value_is_not_a_reading(values, is_warned, predict):
    table = pump_log(WHOLE)
    table.loc[len(table) - 60 + values :, ["current", "flow"]] = np.nan
    assert len(predict("anomaly", table, latest=1)[1]) == is_warned


def test_the_warning_does_not_recommend_a_step_that_has_lost_its_readings(predict):
    (warning,) = predict("anomaly", pump_log([*WHOLE, 1, 2]), latest=2)[1]
    assert "the step before it has too few as well" in warning


@pytest.mark.parametrize("name", ["forecast", "classes"])
def test_other_models_use_the_unfinished_step_without_a_warning(name, predict):
    (answer,), warnings = predict(name, pump_log([*WHOLE, 2]), latest=1)
    assert (answer["time"], warnings) == (START + pd.Timedelta("30min"), [])


@pytest.mark.parametrize("latest", [None, 1])
def test_the_warning_names_only_the_series_with_an_unfinished_step(latest, predict):
    table = pd.concat([pump_log([4] * 30).assign(pump="a"), pump_log([*WHOLE, 4]).assign(pump="b")])
    (warning,) = predict("pumps", table.sort_values("time"), latest)[1]
    assert warning.startswith("b: the last step")


def test_latest_reads_a_whole_step_of_a_fast_log_for_the_comparison(predict):
    assert len(predict("one step", pump_log([3000, 3000, 3000, 900]), latest=1)[1]) == 1


@pytest.mark.parametrize(
    ("name", "hole"),
    [("anomaly", [0]), ("anomaly", [0] * 5), ("anomaly", [0] * 6 + [60] * 4), ("one step", [0] * 6)],
)
@pytest.mark.parametrize("latest", [None, 2])
def test_the_warning_never_recommends_an_old_answer(name, hole, latest, predict):
    (warning,) = predict(name, pump_log([*WHOLE, *hole, 2]), latest)[1]
    assert warning.endswith(WAIT)


@pytest.mark.parametrize(
    ("end", "has_answer"),
    [
        ([2], True),
        ([60], True),
        ([0, 2], False),
        ([0, 60, 2], True),
        ([*[0] * 6, 60, 2], False),
        ([*[0] * 6, *[60] * 4, 2], False),
        ([*[0] * 6, *[60] * 5, 2], True),
    ],
)
def test_the_command_of_the_guide_gives_the_last_whole_step_or_nothing(end, has_answer, models, capsys):
    (line,) = [each for each in command_lines(DOCS / "deploy/own-devices.md") if "--latest 2" in each]
    flags, last_command = map(shlex.split, line.partition("readings.csv")[2].split("|"))
    table = pump_log([*WHOLE, *end])
    capsys.readouterr()
    assert main(["predict", str(models["anomaly"]), write(table), *flags]) == 0
    printed = "".join(each for each in capsys.readouterr().out.splitlines(True) if "WARNING |" not in each)
    remaining = subprocess.run(last_command, input=printed, capture_output=True, text=True, check=True).stdout
    answers = list(csv.reader(remaining.splitlines()))
    assert len(answers) == has_answer
    if has_answer:
        newest_step = table["time"].max().floor("1min")
        expected = federated.load(models["anomaly"]).predict(table[table["time"] < newest_step])[-1]
        assert pd.Timestamp(answers[0][3]) == expected["time"] == newest_step - pd.Timedelta("1min")
        assert float(answers[0][4]) == pytest.approx(expected["score"], rel=1e-4)
