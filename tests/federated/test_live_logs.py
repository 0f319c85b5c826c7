"""Training and prediction on logs that are still being written."""

from __future__ import annotations

import csv
import json
import logging
import os
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.caveats import CaveatKind
from roleml.library.data.tables import logs
from roleml.library.data.tables.bad_lines import scan_rows
from tests.library.data.logs import HEADER, clean_log, faulty_lines, good_rows, lines_of, on_grid

pytestmark = pytest.mark.usefixtures("in_own_folder")

SHORT = {"rounds": 1, "clients": 1, "quiet": True}
STATE = {"target": "state", "window": 5, "valid": {"heat": [0, 125]}, **SHORT}
LIVE = {"resample": "1min", "latest": 300, "bad_lines": "skip"}


def write(name, lines):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(HEADER + "".join(lines), encoding="utf-8", newline="")
    return name


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """Return the folders of models that have learnt a reading each minute, by their options."""
    folder = tmp_path_factory.mktemp("models")
    table = clean_log(400).assign(load=lambda rows: 20 + 4 * np.sin(rows["load"]))
    variants = {
        "plain": STATE,
        "skipping": STATE | {"bad_lines": "skip"},
        "resampling": STATE | LIVE,
        "forecast": STATE | LIVE | {"target": "load", "horizon": 2, "ignore": ["state"], "resample": "5min"},
    }
    return {
        name: federated.train("mlp", table, output=folder / name, by=False, **each).folder
        for name, each in variants.items()
    }


@pytest.fixture
def warnings_of(caplog):
    """Return a function that predicts twice, and returns the warnings of the second call."""

    def predict(model, samples, **options):
        predictor = federated.load(model)
        predictor.predict(samples, **options)
        caplog.clear()
        with caplog.at_level(logging.WARNING, "roleml.data"):
            predictor.predict(samples, **options)
        return caplog.messages

    return predict


def assert_same_answers(found, expected):
    assert [{**each, "prediction": None} for each in found] == [
        {**each, "prediction": None} for each in expected
    ]
    mine, theirs = (np.array([each["prediction"] for each in answers]) for answers in (found, expected))
    if mine.dtype.kind == "U":
        assert mine.tolist() == theirs.tolist()
    else:
        np.testing.assert_allclose(mine, theirs, rtol=1e-4)


def printed_rows(capsys, *arguments):
    """Run `roleml predict`, and return its CSV rows without the lines of the log."""
    capsys.readouterr()
    assert main(["predict", *map(str, arguments)]) == 0
    return list(csv.reader(line for line in capsys.readouterr().out.splitlines() if "WARNING |" not in line))


@pytest.mark.parametrize(
    "options",
    [
        {"target": "air", "window": 4, "horizon": 3, "resample": "1h"},
        {"target": ["air", "soil"], "window": 4, "horizon": 3},
        {"target": ["air", "soil"], "task": "regression"},
    ],
    ids=["forecast", "two forecasts", "two outputs"],
)
def test_predictions_below_zero_have_no_apostrophe_but_a_users_text_has(options, capsys):
    table = clean_log(100, step="1h")[["time", "heat"]]
    table = table.assign(air=table["heat"] / 10 - 20, soil=table["heat"] / 20 - 30)
    run = federated.train("mlp", table, output="run", columns=["heat"], **options, **SHORT)
    table.assign(name="-1|-2").to_csv("frost.csv", index=False)
    heading, *_, row = printed_rows(capsys, "run", "frost.csv", "--id", "name")
    cells = [cell for name, cell in zip(heading, row, strict=True) if name.startswith("prediction")]
    printed = np.array([list(map(float, cell.split("|"))) for cell in cells])
    answer = run.predict("frost.csv")[-1]
    np.testing.assert_allclose(printed.T.squeeze(), answer["prediction"] if "window" in options else answer)
    assert (printed < 0).all()
    assert row[1] == "'-1|-2"


def test_a_training_on_days_with_an_offset_says_that_they_follow_utc(capsys):
    table = clean_log(24 * 40, step="1h", start="2026-01-01T00:00-08:00")
    table[["time", "load"]].to_csv("meter.csv", index=False)
    options = "model: mlp, data: meter.csv, target: load, window: 3, horizon: 1, resample: 1d"
    Path("run.yaml").write_text(f"federated: {{{options}, clients: 1, rounds: 1}}")
    assert main(["simulate", "run.yaml"]) == 0
    printed = " ".join("".join(capsys.readouterr()).split())
    assert "follow UTC, not the local time in 'time' (UTC-08:00); for local steps, write local" in printed


@pytest.mark.first_rows(6)
@pytest.mark.parametrize("seed", range(36))
def test_the_latest_answers_are_the_last_ones_for_the_whole_file(seed, models):
    random = np.random.default_rng(seed)
    lines = faulty_lines(random, 6000)
    source = write("log.csv", lines)
    if seed % 2:
        source = "logs"
        for number, part in enumerate(np.split(np.array(lines), [2000, len(lines) - 40])):
            write(f"logs/{9 - number}.csv", part)
    starts = {"9": 0, "8": 2000, "7": len(lines) - 40, "log": 0}

    def row_in_log(answer):
        return starts[Path(answer.get("file", "log")).stem] + answer["row"]

    name = ("skipping", "resampling", "forecast")[seed % 3]
    model = federated.load(models[name])
    whole = model.predict(source)
    table = good_rows(lines).sort_values("time", kind="stable")
    step = model.preparation.schema.resample
    if step and not seed % 2:
        steps = on_grid(table, step)
        steps = steps[steps.groupby("stretch").cumcount() >= 4].dropna(subset="row")
        assert [(each["time"], each["row"]) for each in whole] == list(
            zip(steps["time"], steps["row"], strict=True)
        )
    for count in (1, 17, 700, 10**6):
        if step:
            first = table["time"].dt.floor(step).max() - min(count - 1, 10**5) * pd.Timedelta(step)
            expected = [each for each in whole if each["time"] >= first]
        else:
            asked = set(table.index[-count:])
            expected = [each for each in whole if row_in_log(each) in asked]
        found = model.predict(source, latest=count)
        assert_same_answers(found, expected)
    assert len(found) == len(whole) > 500


def test_each_series_gets_its_latest_answers_and_predict_inherits_no_latest():
    table = clean_log(400).assign(pump=["a", "b"] * 200)
    run = federated.train("mlp", table, series="pump", latest=50, **STATE)
    table.to_csv("log.csv", index=False)
    assert len(run.predict("log.csv")) == len(federated.load(run).predict(table, latest=0)) == 2 * 196
    answers = run.predict("log.csv", latest=2)
    assert [(each["series"], each["row"]) for each in answers] == [
        ("a", 396),
        ("a", 398),
        ("b", 397),
        ("b", 399),
    ]
    # The last digits of a matrix product depend on the size of its batch.
    assert run.predict_proba(table, latest=2) == pytest.approx(run.predict_proba(table)[[194, 195, -2, -1]])


def test_a_row_that_ends_no_window_gets_no_answer(models, warnings_of, capsys):
    write("log.csv", lines_of(clean_log(3000).drop(range(2950, 2998))))
    model = federated.load(models["plain"])
    assert model.predict("log.csv", latest=2) == []
    assert model.predict_proba("log.csv", latest=2).shape == (0, 2)
    assert warnings_of(models["plain"], "log.csv", latest=2) == [
        "the latest rows of a series do not complete a window, so they get no answer"
    ]
    heading = ["file", "row", "series", "time", "prediction"]
    assert printed_rows(capsys, models["plain"], "log.csv", "--latest", 1) == [heading]


def test_the_command_counts_rows_from_the_start_of_the_file(models, capsys):
    lines = lines_of(clean_log(5000))
    lines[100] = lines[100][:23] + "\n"
    lines[200] += "\n"
    write("log.csv", lines)
    for flags, rows in (([], ["4999", "5000"]), (["--id", "load"], ["4998.5", "4999.5"])):
        printed = printed_rows(capsys, models["resampling"], "log.csv", "--latest", 2, *flags)
        assert [line[1] for line in printed[1:]] == rows


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_model_of_single_rows_names_the_rows_that_are_not_torn(model, capsys):
    lines = lines_of(clean_log(60))
    lines[1] = lines[1][:15] + lines[1]
    write("log.csv", lines)
    run = federated.train(model, "log.csv", target="state", ignore=["load"], bad_lines="skip", **SHORT)
    for flags, rows in (([], ["1", "3", "4"]), (["--id", "load"], ["0.5", "2.5", "3.5"])):
        printed = [line[1] for line in printed_rows(capsys, run.folder, "log.csv", *flags)[1:]]
        assert (printed[:3], len(printed)) == (rows, 59)
    with pytest.raises(ValueError, match="'latest' is for a model that was trained with 'window'"):
        run.predict("log.csv", latest=1)


@pytest.mark.parametrize("count", [-1, 1.5, True, "3"])
def test_latest_must_be_a_count(count, models):
    with pytest.raises(ValueError, match="write the number of latest rows"):
        federated.load(models["plain"]).predict(clean_log(9), latest=count)


NEW = clean_log(60, seed=1).assign(load=20.0)


@pytest.mark.parametrize(
    ("rows", "warning"),
    [
        (NEW.drop([56, 57]), "has a step of 3min between its rows, and the training had 1min"),
        (NEW.assign(time=clean_log(60, step="15s")["time"]), "has a step of 15s between its rows"),
        (pd.concat([NEW, NEW[57:58]]).sort_index(), "2min older than the last row: rows were stored twice"),
        (pd.concat([NEW, NEW[59:]]), "too few for a prediction: rows were stored twice"),
        (NEW.drop(range(40, 58)), "the last answer is 20min older than the last row"),
        (NEW.assign(heat=np.nan), "has no valid reading of 'heat'"),
        (NEW.assign(heat=NEW["heat"].mask(NEW.index > 56, 65535)), "has no valid reading of 'heat'"),
        (
            NEW.assign(time=NEW["time"].mask(NEW.index > 57, NEW["time"] - pd.Timedelta(days=20_000))),
            "the last written row is not the latest in time",
        ),
    ],
)
def test_each_call_says_when_the_latest_answer_should_not_be_believed(rows, warning, models, warnings_of):
    (found,) = warnings_of(models["plain"], rows)
    assert warning in found


@pytest.mark.parametrize(
    ("name", "rows"),
    [
        ("plain", NEW),
        ("plain", NEW.drop([20, 21]).assign(heat=NEW["heat"].mask((NEW.index < 30) | (NEW.index > 57)))),
        ("plain", NEW.assign(time=NEW["time"] + pd.to_timedelta(NEW.index % 3 * 4, "s"))),
        ("plain", NEW.sample(frac=1, random_state=0)),
        ("resampling", NEW.drop([56, 57])),
        ("resampling", pd.concat([NEW, NEW[57:58]]).sort_index()),
        ("resampling", NEW.assign(time=clean_log(60, step="15s")["time"])),
    ],
)
def test_a_sound_latest_answer_gets_no_warning(name, rows, models, warnings_of):
    assert warnings_of(models[name], rows) == []


def test_steps_that_the_training_had_get_no_warning(warnings_of):
    table = clean_log(200).assign(time=pd.bdate_range("2026", periods=200))
    run = federated.train("mlp", table, **STATE)
    assert warnings_of(run, table[:30]) == []
    assert "a step of 5d" in warnings_of(run, table[:30].drop([26, 27]))[0]


def test_a_model_without_a_stored_step_compares_with_the_new_series(warnings_of):
    run = federated.train("mlp", clean_log(100), **STATE)
    stored = json.loads((run.folder / "predictor.json").read_text())
    assert stored.pop("step") == {"median": 60, "shortest": 60, "longest": 60}
    (run.folder / "predictor.json").write_text(json.dumps(stored))
    assert "and the series usually has 1min" in warnings_of(run, NEW.drop([56, 57]))[0]


def test_the_exceptions_of_latest_get_a_warning(models, warnings_of):
    table = clean_log(5000)
    write("dead.csv", lines_of(table.assign(heat=table["heat"].mask(table.index > 100))))
    assert "had no reading for more than 10 windows" in warnings_of(models["plain"], "dead.csv", latest=1)[1]
    table.loc[4990:, "time"] -= pd.Timedelta(days=20_000)
    write("reset.csv", lines_of(table))
    assert [each["row"] for each in federated.load(models["plain"]).predict("reset.csv", latest=1)] == [4999]
    assert (
        "the answers end with it; check the clock" in warnings_of(models["plain"], "reset.csv", latest=1)[0]
    )
    write("changed.csv", [*lines_of(NEW), "1,2\n", "3,4\n"])
    assert "the last 2 lines are bad" in warnings_of(models["skipping"], "changed.csv", latest=1)[0]


@pytest.mark.parametrize("name", ["plain", "resampling"])
@pytest.mark.parametrize("untimed", [2, 1500])
def test_rows_without_a_time_at_the_end_get_no_old_answer(name, untimed, models, warnings_of):
    table = clean_log(3000)
    write("log.csv", lines_of(table.assign(time=table["time"].mask(table.index >= 3000 - untimed))))
    assert federated.load(models[name]).predict("log.csv", latest=1) == []
    for options in ({}, {"latest": 1}):
        assert (
            f"ends with {untimed} rows without a time" in warnings_of(models[name], "log.csv", **options)[-1]
        )


def test_a_newest_file_whose_clock_was_not_set_is_still_the_newest(models, warnings_of):
    write("logs/b.csv", lines_of(clean_log(2000)))
    write("logs/a.csv", lines_of(clean_log(600, start="1970-01-01")))
    os.utime("logs/b.csv", (1, 1))
    (answer,) = federated.load(models["plain"]).predict("logs", latest=1)
    assert (Path(answer["file"]).name, answer["row"]) == ("a.csv", 599)
    assert "check the clock" in warnings_of(models["plain"], "logs", latest=1)[0]


def test_a_file_whose_modification_time_is_unset_too_is_named(models, warnings_of):
    write("logs/b.csv", lines_of(clean_log(2000)))
    write("logs/a.csv", lines_of(clean_log(600, start="1970-01-01")))
    os.utime("logs/a.csv", (36_000, 36_000))
    (warning,) = warnings_of(models["plain"], "logs", latest=1)
    assert "a.csv was written, so its rows may be newer than the last answer" in warning
    os.remove("logs/b.csv")
    assert warnings_of(models["plain"], "logs", latest=1) == []


@pytest.mark.parametrize("as_file", [False, True])
@pytest.mark.parametrize(("wrong_rows", "days"), [([100], 30_000), (range(380, 400), -20_000)])
def test_a_table_that_is_read_whole_also_ends_with_its_last_written_row(
    wrong_rows, days, as_file, warnings_of
):
    table = clean_log(400).assign(pump="a")
    run = federated.train("mlp", table, series="pump", **STATE)
    table.loc[wrong_rows, "time"] += pd.Timedelta(days=days)
    table.to_csv("log.csv", index=False)
    source = "log.csv" if as_file else table
    assert [each["row"] for each in run.predict(source, latest=2)] == [398, 399]
    for options in ({}, {"latest": 2}) if days > 0 else ({"latest": 2},):
        assert "and the answers end with it" in warnings_of(run, source, **options)[-1]


@pytest.mark.parametrize("step", ["1min", "10s"])
@pytest.mark.parametrize("options", [{}, {"latest": 1}])
def test_resample_warns_while_the_latest_window_averages_two_hours(step, options, models, warnings_of):
    minute = pd.Timedelta("1min") // pd.Timedelta(step)
    table = clean_log(400 * minute, step=step).assign(load=20.0)
    table.loc[300 * minute :, "time"] -= pd.Timedelta("1h")
    for minutes_after, is_mixed in ((1, True), (3, True), (5, False)):
        write("log.csv", lines_of(table[: (360 + minutes_after) * minute]))
        found = warnings_of(models["resampling"], "log.csv", **options)
        assert ["before and after the clock went back" in each for each in found] == [True] * is_mixed


@pytest.mark.parametrize("disorder", ["resent", "late", "swapped", "shuffled"])
def test_rows_that_are_only_out_of_order_are_no_clock_change(disorder, models, warnings_of):
    rows = list(range(600))
    order = {
        "resent": rows[:595] + rows[570:],
        "late": rows[:578] + rows[587:596] + rows[578:587] + rows[596:],
        "swapped": [*rows[:580], 581, 580, *rows[582:590], 591, 590, *rows[592:]],
        "shuffled": np.random.default_rng(0).permutation(rows),
    }[disorder]
    table = clean_log(600, step="10s").assign(load=20.0).iloc[order]
    assert warnings_of(models["resampling"], table) == []


def test_a_short_daily_file_that_counts_as_a_series_gets_the_remedy(warnings_of):
    lines = lines_of(clean_log(203))
    write("logs/monday.csv", lines[:100])
    write("logs/tuesday.csv", lines[100:200])
    run = federated.train("mlp", "logs", **STATE | {"clients": None})
    write("logs/wednesday.csv", lines[200:])
    assert "join them, or train with 'by: false'" in warnings_of(run, "logs", latest=1)[0]
    write("logs/wednesday.csv", lines_of(clean_log(3, start="2030")))  # another machine
    assert not any("by: false" in each for each in warnings_of(run, "logs", latest=1))


def test_a_lone_unfinished_line_is_named_as_the_cause(models):
    write("log.csv", lines_of(clean_log(1))[0].rstrip())
    with pytest.raises(ValueError, match=r"no rows of data; 'bad_lines' skips .* without a line end"):
        federated.load(models["skipping"]).predict("log.csv")


@pytest.mark.parametrize("change", ["reset", "by", "quotes", "torn head", "sparse"])
def test_the_latest_answer_needs_only_the_end_of_a_log(change, models, monkeypatch):
    table = clean_log(20_000)
    model = federated.load(models["plain" if change == "torn head" else "skipping"])
    lines = lines_of(table)
    if change == "reset":
        lines += lines_of(clean_log(10, start="1970-01-01"))
    elif change == "by":
        fleet = clean_log(200).assign(device=["a", "b"] * 100)
        model = federated.train("mlp", fleet, **STATE | {"by": "device", "clients": None}, bad_lines="skip")
    elif change == "quotes":
        lines = table.to_csv(index=False, header=False, quoting=csv.QUOTE_ALL)[:-3]
    elif change == "torn head":
        lines[3] = lines[3][:23] + lines[3]
    else:  # no window is in the rows that are read
        lines = lines_of(clean_log(60_000)[lambda rows: rows.index % 14 < 4])
    scanned = []
    monkeypatch.setattr(logs, "scan_rows", lambda *given: scanned.append(scan_rows(*given)) or scanned[-1])
    assert len(model.predict(write("log.csv", lines), latest=1)) == (change != "sparse")
    assert 1000 <= sum(map(len, scanned)) < 3000


def test_a_json_logger_may_omit_a_dead_sensor(models, warnings_of):
    rows = clean_log(5000).astype({"time": str}).to_dict("records")
    for row in rows[3000:]:
        del row["heat"]
    Path("log.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    assert "no valid reading of 'heat'" in warnings_of(models["plain"], "log.jsonl", latest=1)[0]


def test_predict_looks_back_ten_windows_for_a_value(warnings_of):
    table = clean_log(6000)
    run = federated.train(
        "mlp", table[:1000], **STATE | {"target": "load", "task": "regression", "window": 200}
    )
    write("log.csv", lines_of(table.assign(heat=table["heat"].mask(table.index > 3900))))
    assert_same_answers(run.predict("log.csv", latest=1), run.predict("log.csv")[-1:])


@pytest.mark.parametrize("labels", [{"target": "state"}, {"target": False, "ignore": ["state"]}])
def test_predict_reads_a_day_first_time_as_the_training_did(labels):
    table = clean_log(24 * 32, step="1h")
    for name, rows in {"log.csv": table[:-24], "latest.csv": table[-24:]}.items():
        rows.to_csv(name, index=False, date_format="%d/%m/%Y %H:%M")
    run = federated.train("mlp", "log.csv", **STATE | labels)
    stored = federated.load(run, reference=None if labels["target"] else "latest.csv")
    for model in (run, stored):
        assert model.predict("latest.csv")[-1]["time"] == table["time"].iloc[-1]


def test_a_model_follows_a_change_that_only_the_latest_rows_have():
    table = clean_log(3000)
    table["state"] = np.where(table["heat"] > np.where(table.index < 2400, 65, 55), "worn", "fine")
    options = STATE | {"columns": ["heat"], "window": 1, "epochs": 20}
    whole, latest = (federated.train("mlp", table, **options, latest=count) for count in (None, 600))
    assert whole.result["test_accuracy"] < 0.7 < 0.9 < latest.result["test_accuracy"]


def test_start_from_inherits_the_options_and_zero_removes_them():
    lines = lines_of(clean_log(900))
    lines[700] = lines[700][:23] + lines[700]
    first = federated.train("mlp", write("log.csv", lines[:800]), **STATE, **LIVE)
    write("log.csv", lines)

    def continued(**options):
        run = federated.train("mlp", "log.csv", start_from=first, **STATE, **options)
        stored = json.loads((run.folder / "predictor.json").read_text())
        may_know_test = CaveatKind.MAY_TEST_ON_TRAINED_ROWS in {each.kind for each in run.caveats}
        return (
            len(run.data.source.parts),
            stored["options"].get("latest"),
            stored["schema"].get("resample"),
            may_know_test,
        )

    assert continued() == (301, 300, "1min", False)
    assert continued(latest=200, resample=0) == (200, 200, None, False)
    assert continued(latest=850) == (851, 850, "1min", True)
    assert continued(latest=0) == (900, None, "1min", True)
    write("log.csv", lines[:750])
    assert continued()[-1], "an older copy of the log"
    with pytest.raises(ConfigError, match="was trained with 'window: 5'; write that too"):
        federated.train("mlp", "log.csv", start_from=first, **SHORT)
    with pytest.raises(ConfigError, match="line 702"):
        continued(bad_lines="error", latest=0)


def test_a_resumed_run_ends_like_an_uninterrupted_one():
    write("log.csv", faulty_lines(np.random.default_rng(0), 2000))
    options = STATE | LIVE | {"target": "load", "horizon": 2, "clients": 2, "rounds": 3}
    whole = federated.train("mlp", "log.csv", **options)
    federated.train("mlp", "log.csv", **options | {"rounds": 1}, checkpoint="saved")
    resumed = federated.train("mlp", "log.csv", **options, checkpoint="saved", resume=True)
    assert resumed.result["test_mae"] == whole.result["test_mae"]


def test_an_evaluation_tests_only_real_targets(models):
    table = clean_log(100, step="5min").assign(load=20.0)
    table.loc[50, ["heat", "mode", "load"]] = np.nan
    answers = federated.load(models["forecast"]).predict(table)
    errors = [np.array(each["prediction"]) - 20 for each in answers if each["row"] not in (48, 49, 98, 99)]
    evaluated = federated.evaluate(models["forecast"], table.drop(50), quiet=True)
    assert evaluated.result["test_mae"] == pytest.approx(np.abs(errors).mean(), rel=1e-4)


def test_statistics_skip_bad_lines_and_reject_latest():
    lines = lines_of(clean_log(60))
    write("log.csv", [*lines[:59], lines[59][:22]])
    study = federated.statistics("log.csv", clients=1, bad_lines="skip", quiet=True)
    assert study.columns["heat"]["all"]["count"] == 59
    with pytest.raises((ConfigError, TypeError), match="latest"):
        federated.statistics("log.csv", clients=1, latest=10, quiet=True)
