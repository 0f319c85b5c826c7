"""The options `resample`, `latest` and `bad_lines`, compared with plain pandas, and under site rules."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from roleml.core import logs
from roleml.library import floors
from roleml.library.data import read
from roleml.library.data.common.schema import Schema
from roleml.library.data.series.window_source import places_in_files
from roleml.library.data.tables import delimited
from roleml.library.data.tables.bad_lines import good_rows as good_rows_of_scans
from tests.library.data.logs import COLUMNS, HEADER, clean_log, faulty_lines, good_rows, lines_of, on_grid

PARTS = ("train", "validation", "test")
WHOLE = {"test": 0, "validation": 0}
ROWS = {"target": "state", "window": 1, "normalize": False, "columns": ["load"], **WHOLE}
SKIP = {"bad_lines": "skip"}


@pytest.fixture(autouse=True)
def impose(tmp_path, monkeypatch):
    """Work in a new folder. Return a function that makes a site's floors hold for the rest of the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")
    monkeypatch.setattr(logs, "logged_warnings", type(logs.logged_warnings)())
    yield lambda **given: floors.impose(floors.Floors(active=True, **given), tmp_path / "floors.json")
    floors.headings.clear()


def write(name, lines, header=HEADER):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(header + "".join(lines), encoding="utf-8", newline="")
    return name


def loads(source, **options):
    """Return the `load` of each row that is used, which is its number in the clean log."""
    return read(source, **ROWS | options).arrays("all")[0].ravel().astype(int).tolist()


def notes_of(data):
    return [text for heading, text in data.describe() if heading in ("note", "warning")]


def windows_with_pandas(steps, window, horizon):
    """Return the unscaled windows and the targets of each split, for the rows of `on_grid`."""
    steps["part"] = "train"
    steps.loc[round(0.7 * len(steps)) :, "part"] = "validation"
    steps.loc[round(0.8 * len(steps)) :, "part"] = "test"
    training = steps[steps["part"] == "train"]
    inputs = steps[["heat", "mode", "load"]].ffill().fillna(training[["heat", "load"]].mean())
    x = np.column_stack([inputs["heat"], inputs["mode"] == "boost", inputs["mode"] == "eco", inputs["load"]])
    y = steps["load" if horizon else "state"].copy()
    if horizon:  # a line through the training rows, between the two readings around each hole
        readings = training.dropna(subset="row")
        for before, after in zip(readings.index, readings.index[1:], strict=False):
            y.loc[before + 1 : after - 1] = np.linspace(y[before], y[after], after - before + 1)[1:-1]
    found = {part: ([], []) for part in PARTS}
    for _, stretch in steps.groupby("stretch"):
        for end in range(stretch.index[0] + window - 1, stretch.index[-1] + 1 - horizon):
            targets = range(end + 1, end + 1 + horizon) if horizon else [end]
            parts = set(steps["part"][targets])
            if len(parts) == 1 and y[targets].notna().all():
                windows, labels = found[parts.pop()]
                windows.append(x[end + 1 - window : end + 1])
                labels.append(y[targets].tolist())
    return found


@pytest.mark.first_rows(8)
@pytest.mark.parametrize("seed", range(40))
def test_the_options_give_the_windows_of_plain_pandas(seed):
    random = np.random.default_rng(seed)
    lines = faulty_lines(random, int(random.choice([500, 2500])))
    step = str(random.choice(["1min", "90s", "5min"]))
    latest = int(random.choice([300, 450, 1200]))
    window, horizon = int(random.integers(1, 8)), seed % 2 * int(random.integers(1, 4))
    if seed % 4 < 2:
        source = write("log.csv", lines)
    else:  # as logrotate names them
        source = "logs"
        for number, part in enumerate(np.array_split(lines, 3)[::-1]):
            write(f"logs/log.{number}.csv", part)

    table = good_rows(lines).tail(latest)
    table["heat"] = table["heat"].where(table["heat"] < 125)
    expected = windows_with_pandas(on_grid(table, step), window, horizon)
    labels = {"target": "load", "horizon": horizon, "ignore": ["state"]} if horizon else {"target": "state"}
    options = {"window": window, "normalize": False, "valid": {"heat": [0, 125]}, "by": False, **labels}
    data = read(source, resample=step, latest=latest, **SKIP, **options)
    for part, (windows, targets) in expected.items():
        assert data.size(part) == len(windows)
        if windows:
            x, y = data.arrays(part)
            np.testing.assert_allclose(x, np.array(windows, float), rtol=1e-5)
            if horizon:
                np.testing.assert_allclose(y, targets, rtol=1e-5)
            else:
                assert [[data.schema.classes[label]] for label in y] == targets
    assert data.size("train") > 20


# resample


@pytest.mark.parametrize(("empty", "sizes"), [(5, [25]), (6, [10, 10])])
def test_only_a_hole_of_up_to_five_steps_is_filled(empty, sizes):
    table = clean_log(20 + empty).drop(range(10, 10 + empty))
    data = read(table, target=False, window=4, resample="1min", **WHOLE)
    assert data.size() == sum(size - 3 for size in sizes)
    assert f"in steps of 1min ({5 if empty == 5 else 0} empty)" in dict(data.describe())["series"]


def test_numbers_as_times_have_steps_at_their_multiples():
    table = pd.DataFrame({"t": np.arange(3, 63) / 10, "load": np.arange(60.0), "state": ["a", "b", "b"] * 20})
    data = read(table, **ROWS, time_column="t", resample=0.3)
    assert data.arrays()[0].ravel().tolist() == list(range(1, 60, 3))
    assert data.source.times.tolist() == [round(0.3 * step, 1) for step in range(1, 21)]


@pytest.mark.parametrize(("task", "labels"), [(None, [0, 1]), ("regression", [0.75, 0.25])])
def test_classes_take_the_last_value_even_if_they_are_numbers(task, labels):
    table = clean_log(80).assign(state=[1, 1, 1, 0, 0, 0, 0, 1] * 10)
    assert read(table, **ROWS, resample="4min", task=task).arrays()[1].ravel().tolist() == labels * 10


@pytest.mark.parametrize("words", [(0, 1), ("no", "yes")])
def test_a_step_is_an_anomaly_if_any_of_its_rows_is(words):
    table = clean_log(40).assign(odd=[words[row in (4, 13)] for row in range(40)])
    data = read(table, target=False, window=1, anomalies="odd", resample="4min", **WHOLE)
    assert data.marks.tolist() == [0, 1, 0, 1, 0, 0, 0, 0, 0, 0]


def test_no_test_reading_is_averaged_into_a_training_step():
    table = clean_log(40).assign(split=["train"] * 22 + ["test"] * 18)
    data = read(table, **ROWS, resample="4min")
    assert data.arrays("train")[0].ravel().tolist() == [2, 6, 10, 14, 18]


@pytest.mark.parametrize("options", [{}, {"group": "unit"}])
def test_only_training_targets_are_interpolated(options):
    table = clean_log(400).assign(unit=np.arange(400) // 40)
    table["load"] = np.arange(400.0) ** 2
    table = table[table.index % 10 != 5]
    data = read(table, target="load", columns=["heat"], window=2, horizon=2, resample="1min", **options)
    is_real = {part: np.isin(data.arrays(part)[1], table["load"]).all() for part in (*PARTS, "all")}
    assert is_real == {"train": False, "validation": True, "test": True, "all": True}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"resample": "1 month"}, "write a duration such as 500ms"),
        ({"resample": "5m"}, "write a duration such as 500ms"),
        ({"resample": -1}, "write a duration such as 500ms"),
        ({"resample": True}, "write a duration such as 500ms"),
        ({"resample": 5}, "has dates; add a unit"),
        ({"resample": "1min", "time_column": "heat"}, "has numbers; write the step in their unit"),
        ({"resample": "1min", "ignore": ["time"]}, "needs the time of each row"),
        ({"resample": "20s"}, "leaves most steps without a reading"),
        ({"resample": "1s"}, "leaves most steps without a reading"),
        ({"resample": "1min", "window": None}, "'resample' needs windows"),
        ({"latest": 9, "window": None}, "'latest' needs windows"),
        ({"latest": -1}, "'latest' is -1"),
        ({"latest": 3, "window": 5}, "raise 'latest'"),
        ({"bad_lines": "warn"}, "write 'error' or 'skip'"),
    ],
)
def test_options_that_cannot_work_are_rejected(options, message):
    with pytest.raises(ValueError, match=message):
        read(clean_log(50), **ROWS | options)


def test_arrays_have_no_lines_to_skip():
    with pytest.raises(ValueError, match="'bad_lines' is for tables"):
        read((np.zeros((9, 2)), np.arange(9) % 2), **SKIP)


def test_the_schema_has_the_step_only_if_it_is_set():
    plain, hourly = (read(clean_log(500), **ROWS, resample=step).schema.to_dict() for step in (None, "60min"))
    assert ("resample" in plain, hourly["resample"]) == (False, "1h")
    assert Schema.merged([hourly, hourly]).resample == "1h"
    with pytest.raises(ValueError, match="use the same 'resample'"):
        read(clean_log(500), **ROWS, schema=hourly)
    with pytest.raises(ValueError, match="disagree about the step"):
        Schema.merged([plain, hourly])


def test_a_note_names_clients_with_different_steps():
    clients = {"old": clean_log(60, step="1h"), "new": clean_log(240, step="15min")}
    note = "the series have different steps: 15min in new, and 1h in old"
    assert any(each.startswith(note) for each in notes_of(read(clients, **ROWS)))
    assert not notes_of(read(clients, **ROWS, resample="1h"))
    with pytest.raises(ValueError, match="most steps of old without"):
        read(clients, **ROWS, resample="15min")


def test_averaging_several_machines_gets_a_warning():
    table = pd.concat([clean_log(50, 1), clean_log(50, 2)])
    assert "name that column as 'series'" in notes_of(read(table, **ROWS, resample="1min"))[0]


# latest


def save_as(kind, table):
    """Write a table in one of the ways in which logs are saved, and return the file's name."""
    text = table.to_csv(index=False, lineterminator="\n")
    if kind == "jsonl":
        rows = table.astype({"time": str}).to_dict("records")
        return write("log.jsonl", [json.dumps(row) + "\n" for row in rows], "")
    contents = {
        "gz": gzip.compress(text.encode()),
        "utf-16": text.encode("utf-16"),
        "windows": text.replace("\n", "\r\n").encode("utf-8-sig"),
        "mac": text.replace("\n", "\r").encode(),
        "titled": f"Pump 7\nfirmware 2.1\n\n{text}".encode(),
        "german": table.to_csv(index=False, sep=";", decimal=",", date_format="%d.%m.%Y %H:%M").encode(),
        "quoted": table.to_csv(index=False, quoting=1).encode(),
        "long cells": table.assign(mode=table["mode"] + "\nby hand").to_csv(index=False).encode(),
        "restarted": text.replace("\n2026-01-01 05:00", f"\n\n# boot\n{HEADER}2026-01-01 05:00").encode(),
    }
    name = "log.csv.gz" if kind == "gz" else "log.csv"
    Path(name).write_bytes(contents[kind])
    return name


@pytest.mark.parametrize(
    "kind",
    ["gz", "utf-16", "windows", "mac", "titled", "german", "quoted", "long cells", "restarted", "jsonl"],
)
def test_the_end_of_each_kind_of_file_has_the_right_rows_and_numbers(kind):
    encoding = "utf-16" if kind == "utf-16" else None
    data = read(save_as(kind, clean_log(3000)), **ROWS, latest=70, encoding=encoding)
    assert data.arrays()[0].ravel().tolist() == [row + 0.5 for row in range(2930, 3000)]
    assert places_in_files(data.source, data.indices())[1].tolist() == list(range(2930, 3000))


@pytest.fixture
def parsed_lines(monkeypatch):
    """Count the lines of text that the CSV reader gets."""
    counts = []
    original = delimited._Lines.__init__

    def counting(self, texts, *arguments, **options):
        original(self, (counts.append(text.count("\n")) or text for text in texts), *arguments, **options)

    monkeypatch.setattr(delimited._Lines, "__init__", counting)
    return counts


def test_only_the_end_of_a_log_is_parsed(parsed_lines):
    lines = lines_of(clean_log(50_000))
    lines[20_000] = "a line, that, would, stop, the, reader\n"
    assert loads(write("log.csv", lines), latest=100) == list(range(49_900, 50_000))
    assert sum(parsed_lines) < 10_000


def test_rotated_logs_are_ordered_by_their_times_and_old_ones_are_not_read():
    parts = np.array_split(lines_of(clean_log(9000)), 6)
    parts[0][700] = "a,b,c,d,e,f,g\n"
    parts[-1][-30:] = [line.replace("2026", "1970") for line in parts[-1][-30:]]
    for name, lines in zip("fbdcea", parts, strict=True):
        write(f"logs/{name}.csv", lines)
    write("logs/just-opened.csv", [])
    Path("logs/without-header.csv").touch()
    write("logs/header-without-end.csv", [], HEADER.strip())
    assert sorted(loads("logs", latest=2000, by=False)) == list(range(7000, 9000))
    write("logs/torn-header.csv", [], "time,he")
    assert sorted(loads("logs", latest=2000, by=False, **SKIP)) == list(range(7000, 9000))


def test_the_written_order_decides_unless_the_times_fall_or_a_column_names_series():
    table = clean_log(3000)
    table.loc[2995:, "time"] -= pd.Timedelta(days=900)
    assert sorted(loads(write("log.csv", lines_of(table)), latest=8)) == list(range(2992, 3000))
    by_time = list(range(2987, 2995))
    assert loads(write("backwards.csv", lines_of(table[::-1])), latest=8) == by_time
    assert loads(write("shuffled.csv", lines_of(table.sample(frac=1, random_state=0))), latest=8) == by_time
    assert loads(table, latest=8) == by_time
    expected = table[:2995].groupby("mode").tail(8).index.tolist()
    for option in ("series", "by", "group"):
        assert sorted(loads("log.csv", latest=8, **{option: "mode"})) == expected
    assert sorted(loads("log.csv", latest=8, by=table["mode"])) == expected


def test_each_client_and_each_given_split_has_its_latest_rows():
    for name, rows in {"north": slice(0, 50), "south": slice(100, 180)}.items():
        write(f"logs/{name}.csv", lines_of(clean_log(200)[rows]))
    assert loads("logs", latest=2) == [48, 49, 178, 179]
    table = clean_log(100).assign(split=["train"] * 80 + ["test"] * 20)
    table.to_csv("split.csv", index=False)
    assert loads("split.csv", latest=2) == [78, 79, 98, 99]


def test_a_category_of_older_rows_is_not_an_input():
    table = clean_log(100)
    table.loc[:9, "mode"] = "trial"
    data = read(table, **ROWS | {"columns": ["mode"]}, latest=50)
    assert data.schema.inputs[0].categories == ["boost", "eco"]
    assert data.arrays()[0][:, 0, 1].tolist() == (table["mode"][50:] == "eco").tolist()


@pytest.mark.parametrize("written", ["%d/%m/%Y %H:%M", "%m/%d/%Y %H:%M"])
def test_earlier_lines_tell_the_order_of_ambiguous_dates(written):
    table = clean_log(8000, start="2026-01-31")
    table.to_csv("log.csv", index=False, date_format=written)
    times = read("log.csv", **ROWS, latest=10).source.times
    assert pd.to_datetime(times, unit="D").round("s").tolist() == table["time"][-10:].tolist()


# bad_lines

TORN = {
    "short": lambda line: line[:23] + "\n",
    "joined to the next": lambda line: line[:23] + line,
    "joined within the time": lambda line: line[:15] + line,
    "joined to one whose last cell is empty": lambda line: line[:23] + line.rpartition(",")[0] + ",\n",
    "open quote": lambda line: '"' + line[:15] + "\n",
    "zeros": lambda line: line[:9] + "\0" * 500 + line,
}


@pytest.mark.each_value
@pytest.mark.parametrize("tear", TORN)
@pytest.mark.parametrize("row", [0, 40, 19_000])
def test_a_torn_line_is_skipped_with_a_note(tear, row):
    lines = lines_of(clean_log(max(100, row + 900)))
    lines[row] = TORN[tear](lines[row])
    assert loads(write("log.csv", lines), **SKIP) == [at for at in range(len(lines)) if at != row]
    assert notes_of(read("log.csv", **ROWS, **SKIP)) == [
        f"{Path('log.csv').absolute()}: skipped 1 bad line (line {row + 2})"
    ]


@pytest.mark.parametrize(("header_end", "row_end"), [(",", ""), ("", ","), (",", ",")])
def test_a_delimiter_at_the_end_of_each_line_does_not_make_it_bad(header_end, row_end):
    lines = [line[:-1] + row_end + "\n" for line in lines_of(clean_log(50))]
    lines[7] = TORN["short"](lines[7])
    write("log.csv", lines, HEADER[:-1] + header_end + "\n")
    assert loads("log.csv", **SKIP) == [row for row in range(50) if row != 7]


def test_a_line_that_is_torn_within_a_unix_time_is_skipped():
    lines = lines_of(clean_log(100).assign(time=1_767_225_600 + 60 * np.arange(100)))
    for row, digits in ((0, 4), (50, 9), (99, 1)):
        lines[row] = lines[row][:digits] + lines[row]
    data = read(write("log.csv", lines), **ROWS, time_column="time", resample=60, **SKIP)
    rows = [row for row in range(1, 99) if row != 50]
    assert data.source.times[data.indices()].tolist() == [1_767_225_600 + 60 * row for row in rows]


def test_rows_that_are_written_during_the_reading_are_left_for_the_next_one(monkeypatch):
    lines = lines_of(clean_log(60))
    write("log.csv", [*lines[:40], lines[40][:22]])

    def grow(scans):
        write("log.csv", lines)
        return good_rows_of_scans(scans)

    monkeypatch.setattr("roleml.library.data.tables.logs.good_rows", grow)
    assert loads("log.csv", **SKIP) == list(range(40))


@pytest.mark.parametrize(
    "debris", [b"\0" * 16384, b"\xff" * 4 + b"\n", b"2026-01-01 00:00:00,6\xfe\xff\x81,eco,1,fine\n"]
)
@pytest.mark.parametrize("rows_after", [0, 50])
@pytest.mark.parametrize("rows", [100, 3000])
def test_the_debris_of_a_power_cut_is_skipped(debris, rows_after, rows):
    lines = [line.encode() for line in lines_of(clean_log(rows))]
    lines.insert(rows - rows_after, debris)
    Path("log.csv").write_bytes(HEADER.encode() + b"".join(lines))
    assert loads("log.csv", latest=80, **SKIP) == list(range(rows - 80, rows))


def test_skipping_does_not_hide_another_encoding():
    text = clean_log(50).assign(mode="Störung").to_csv(index=False)
    Path("log.csv").write_bytes(text.encode("cp1252"))
    data = read("log.csv", **ROWS | {"columns": ["mode"]}, encoding="cp1252", **SKIP)
    assert data.schema.inputs[0].categories == ["Störung"]
    with pytest.raises(ValueError, match="cannot be read as utf-8"):
        read("log.csv", **ROWS, **SKIP)


def test_in_the_end_of_a_log_only_a_changed_format_makes_few_bad_lines_an_error():
    lines = lines_of(clean_log(5000))
    lines[-600:-100:25] = ["1,2\n"] * 20
    assert loads(write("burst.csv", lines), latest=50, **SKIP) == list(range(4950, 5000))
    with pytest.raises(ValueError, match="if the format has changed"):
        loads(write("changed.csv", [*lines, *["1,2\n"] * 4]), latest=50, **SKIP)


def test_a_training_on_the_latest_rows_warns_of_a_reset_clock_and_of_unread_files():
    write("logs/log.csv", [*lines_of(clean_log(200)), *lines_of(clean_log(20, start="1970"))])
    write("logs/log.csv.1", lines_of(clean_log(200, start="2025")))
    clock, rotated = notes_of(read("logs", **ROWS, latest=300))
    assert clock.endswith("check the clock")
    assert rotated.startswith("the rotated logs log.csv.1 are not read")


def test_a_frame_has_no_bad_lines():
    table = clean_log(50).astype({"time": str})
    table.loc[7, "time"] = "soon"
    assert read(table, target="state", columns=["heat"], **WHOLE, **SKIP).size() == 50


def test_a_last_line_without_its_end_is_skipped_in_any_text_table():
    Path("t.csv").write_text("size,price\n" + "".join(f"{row},{100 + row}.5\n" for row in range(30)) + "30,1")
    assert read("t.csv", target="price", **WHOLE).size() == 31
    assert read("t.csv", target="price", **WHOLE, **SKIP).arrays()[1].min() == 100.5


def test_torn_json_lines_and_torn_characters_are_skipped():
    table = clean_log(50).assign(mode="Störung")
    lines = Path(save_as("jsonl", table)).read_text().splitlines(keepends=True)
    write("log.jsonl", [*lines[:9], "{\n", lines[10][:30], *lines[11:49], lines[49][:-5]], "")
    assert loads("log.jsonl", **SKIP) == [*range(9), *range(12, 49)]
    Path("log.csv").write_bytes(table.to_csv(index=False).encode().rpartition(b"\xb6")[0])
    data = read("log.csv", **ROWS | {"columns": ["mode"]}, **SKIP)
    assert (data.size(), data.schema.inputs[0].categories) == (49, ["Störung"])


@pytest.mark.parametrize(("rows", "allowed"), [(100, 3), (1000, 10)])
def test_many_bad_lines_are_still_an_error(rows, allowed):
    lines = lines_of(clean_log(rows))
    lines[-allowed:] = ["1,2,3,4,5,6\n"] * allowed
    assert len(loads(write("log.csv", lines), **SKIP)) == rows - allowed
    lines[50] = "1,2\n"
    with pytest.raises(ValueError, match=f"{allowed + 1} of the {rows:,} lines .* from line 52 on"):
        loads(write("changed.csv", lines), **SKIP)


@pytest.mark.parametrize("tear", ["joined to the next", "joined within the time"])
def test_the_error_for_a_torn_line_names_the_option(tear):
    lines = lines_of(clean_log(100))
    lines[50] = TORN[tear](lines[50])
    with pytest.raises(ValueError, match=r"line 52 .* write 'bad_lines: skip'"):
        loads(write("log.csv", lines))


# the causes of too few rows


def long_format(table):
    rows = table.melt("time", ["heat", "load"], "sensor", "load_").rename(columns={"load_": "load"})
    rows["time"] += pd.to_timedelta(1 * (rows["sensor"] == "load"), "s")
    extra = rows[rows["sensor"] == "load"].assign(
        sensor="flow", time=lambda each: each["time"] + pd.Timedelta("1s")
    )
    return pd.concat([rows, extra]).assign(state=["a", "b", "c"] * len(table))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda table: pd.concat([table, table[10::20]]), "rows were stored twice; remove the copies"),
        (lambda table: pd.concat([table, table]), "since rows were stored twice; remove the copies"),
        (
            lambda table: table.drop(range(24, 36)),
            "an hour is absent, as at a clock change; write the times in UTC",
        ),
        (
            lambda table: table.assign(
                time=table["time"].mask(table.index >= 36, table["time"] - pd.Timedelta("1h"))
            ),
            "times repeat, as at a clock change; write the times in UTC",
        ),
        (long_format, "short bursts, as in long format; give each sensor a column"),
        (lambda table: table.drop(range(20, 45)), "gaps interrupt the rows"),
        (lambda table: table[:20], "the longest stretch has 20; pass more rows"),
    ],
)
def test_the_error_for_too_few_rows_names_its_cause(change, message):
    with pytest.raises(ValueError, match=message):
        read(change(clean_log(60, step="5min")), **ROWS | {"window": 30})


def test_daily_files_are_told_how_to_continue_each_other():
    for day, rows in clean_log(96, step="1h").groupby(lambda row: row // 24):
        write(f"logs/day{day}.csv", lines_of(rows))
    with pytest.raises(ValueError, match="daily files of one log, join them, or train with 'by: false'"):
        read("logs", **ROWS | {"window": 30})
    assert read("logs", **ROWS | {"window": 30}, by=False).size() == 67


# at a site


@pytest.mark.parametrize("tear", ["short", "joined within the time", "unfinished"])
def test_a_site_skips_min_count_rows_with_a_line_that_it_could_read(tear, impose, capsys):
    lines = lines_of(clean_log(103))
    row = 102 if tear == "unfinished" else 42
    lines[row] = lines[row][:-1] if tear == "unfinished" else TORN[tear](lines[row])
    impose(min_count=5)
    data = read(write("log.csv", lines), **ROWS, **SKIP)
    skipped = range(95, 103) if tear == "unfinished" else range(40, 45)
    assert loads("log.csv", **SKIP) == [at for at in range(103) if at not in skipped]
    assert "skipped 1 bad line" in capsys.readouterr().err
    assert not any("bad line" in text for text in [*notes_of(data), *logs.logged_warnings.texts()])


def test_a_site_skips_only_a_line_that_no_run_could_read(impose):
    lines = lines_of(clean_log(50))
    lines[20] = TORN["joined to the next"](lines[20])
    impose(min_count=5)
    assert len(loads(write("log.csv", lines), **SKIP)) == 49


def test_a_site_tells_no_count_of_bad_lines_and_lets_no_run_tear_one(impose):
    table = clean_log(100)
    impose(min_count=5)
    with pytest.raises(ValueError, match=r"^more than 1% of the lines of"):
        loads(write("changed.csv", [*lines_of(table), *["1,2\n"] * 7]), **SKIP)
    with pytest.raises(ValueError, match="which is not a date"):
        loads(write("log.csv", lines_of(table)), rename={"time": {"2026-01-01 00:30:00": "torn"}}, **SKIP)


@pytest.mark.parametrize("column", ["patient", "code"])
def test_a_site_looks_for_identifiers_in_the_whole_log(column, impose):
    table = clean_log(2400).assign(**{column: [f"p{row // 8}" for row in range(2400)]})
    table.assign(born=1930 + table.index // 8 * 37 % 60).to_csv("log.csv", index=False)
    impose(withholds_identifiers=True)
    with pytest.raises(ValueError, match=f"it withholds the column '{column}'"):
        read("log.csv", **ROWS | {"columns": ["heat", column]}, latest=40)
    inputs = read("log.csv", **ROWS | {"columns": None}, latest=40).schema.inputs
    assert [each.name for each in inputs] == ["heat", "mode", "load", "born"]


@pytest.mark.parametrize("rows", [240, 2400])
def test_a_site_looks_for_an_identifier_that_is_the_target_in_the_whole_log(rows, impose):
    table = clean_log(rows).assign(state=[f"p{row // 8}" for row in range(rows)])
    table.assign(born=1930 + table.index // 8 * 37 % 60).to_csv("log.csv", index=False)
    impose(withholds_identifiers=True)
    with pytest.raises(ValueError, match="it withholds the column 'state'"):
        read("log.csv", **ROWS, latest=40)


def test_a_site_reads_only_the_end_for_inputs_of_numbers(impose, parsed_lines):
    impose(withholds_identifiers=True)
    assert len(loads(write("log.csv", lines_of(clean_log(50_000))), latest=40)) == 40
    assert sum(parsed_lines) < 10_000


FLAG = {"columns": ["flag"], "normalize": False, **WHOLE}


def test_min_count_does_not_count_the_steps_that_a_rare_reading_fills(impose):
    table = clean_log(100).assign(flag=[7.0 * (row == 30) for row in range(100)]).drop(range(31, 36))
    options = {"window": 3, "resample": "1min", **FLAG}
    assert read(table, target="state", **options).arrays()[0].max() == 7
    impose(min_count=5, least_rows=5)
    assert read(table, target="state", **options).arrays()[0].max() == 0
    x, y = read(table, target="flag", horizon=2, **options).arrays()
    assert (x.max(), y.max()) == (0, 0)


def test_min_count_holds_for_readings_whose_means_would_hide_that_they_are_rare(impose):
    flags = np.random.default_rng(0).integers(0, 2, 800).astype(float)
    flags[[100, 700, 710, 720, 730, 740]] = 500  # among the training rows, it is rare
    impose(min_count=5, least_rows=5)
    data = read(
        clean_log(800).assign(flag=flags), target="state", window=1, resample="8min", **FLAG | {"test": 0.2}
    )
    assert data.arrays("train")[0].max() <= 1


def test_min_count_holds_for_steps_that_have_many_readings(impose):
    table = clean_log(800).assign(flag=[7.0 * (80 <= row < 88) for row in range(800)])
    table.loc[:15, "state"] = "rare"
    impose(min_count=5, least_rows=5)
    data = read(table, target="state", window=1, resample="8min", **FLAG)
    x, y = data.arrays()
    assert (x.max(), len(y)) == (0, 98)


def test_under_min_count_each_window_has_a_reading_of_its_own(impose):
    table = clean_log(9).drop([1, 3, 4, 6])[COLUMNS[:2]]
    options = {"target": False, "window": 2, "resample": "1min", **WHOLE}
    assert read(table, **options).size() == 8
    impose(min_count=5, least_rows=5)
    with pytest.raises(ValueError, match="needs 5 training windows"):
        read(table, **options).size()
