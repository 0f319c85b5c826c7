"""The steps of `resample` for times with an offset or a zone, and the note on them, compared with pandas."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

from roleml.library import floors
from roleml.library.data import read
from tests.library.data import test_live_logs
from tests.library.data.test_live_logs import notes_of

impose = test_live_logs.impose

OPTIONS = {
    "target": "state",
    "columns": ["load"],
    "window": 1,
    "normalize": False,
    "test": 0,
    "validation": 0,
}
FORMS = ["log.csv", "log.jsonl", "log.parquet", "pandas", "index", "pandas on arrow", "arrow", "polars"]


def meter(zone):
    """Return readings around the starts of daylight saving time in California and in London."""
    times = pd.date_range("2026-03-01", "2026-04-05", freq="1h", tz="UTC").tz_convert(zone)
    counts = np.arange(len(times))
    return pd.DataFrame({"load": counts + 0.5, "time": times, "state": np.where(counts % 5, "on", "off")})


def as_form(table, form):
    if form.endswith(".csv"):
        table.to_csv(form, index=False)
    elif form.endswith(".jsonl"):
        texts = table.assign(time=[time.isoformat().replace("+00:00", "Z") for time in table["time"]])
        texts.to_json(form, orient="records", lines=True)
    elif form.endswith(".parquet"):
        table.to_parquet(form)
    objects = {
        "pandas": lambda: table,
        "index": lambda: table.set_index("time"),
        "pandas on arrow": lambda: pa.table(table).to_pandas(types_mapper=pd.ArrowDtype),
        "arrow": lambda: pa.table(table),
        "polars": lambda: pl.from_pandas(table),
    }
    return objects[form]() if form in objects else form


def noted_offsets(source, **options):
    notes = [note for note in notes_of(read(source, **OPTIONS | options)) if "UTC" in note]
    assert len(notes) <= 1
    return re.findall(r"UTC([-+][\d:]+)", "".join(notes))


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("zone", "step", "offsets"),
    [
        ("America/Los_Angeles", "1d", ["-08:00", "-07:00"]),
        ("America/Los_Angeles", "2h", ["-07:00"]),
        ("America/Los_Angeles", "1h", []),
        ("Europe/London", "7d", ["+01:00"]),
        ("Asia/Kolkata", "1h", ["+05:30"]),
        ("Asia/Dhaka", "6h", []),
        ("UTC", "1d", []),
        (None, "1d", []),
    ],
)
def test_a_note_names_each_offset_that_is_not_a_multiple_of_the_step(form, zone, step, offsets):
    assert noted_offsets(as_form(meter(zone), form), resample=step) == offsets


@pytest.mark.parametrize("form", ["log.csv", "log.parquet", "pandas"])
def test_the_steps_follow_utc_until_the_zone_is_removed_as_the_note_says(form):
    table = meter("America/Los_Angeles")
    local = table.assign(time=table["time"].dt.tz_localize(None))
    in_utc = table.assign(time=table["time"].dt.tz_convert(None))
    for given, expected in ((table, in_utc), (local, table)):
        loads = read(as_form(given, form), resample="1d", **OPTIONS).arrays("all")[0].ravel()
        np.testing.assert_allclose(loads, expected.resample("1D", on="time")["load"].mean())
    loads = read(as_form(table, form), resample="7d", **OPTIONS).arrays("all")[0].ravel()
    np.testing.assert_allclose(loads, in_utc.resample("168h", on="time", origin="epoch")["load"].mean())


@pytest.mark.parametrize("form", ["log.csv", "log.parquet", "pandas"])
def test_only_the_offsets_of_the_latest_readings_count(form):
    source = as_form(meter("America/Los_Angeles"), form)
    assert noted_offsets(source, resample="1d", latest=200) == ["-07:00"]
    assert noted_offsets(source, resample="7h", latest=200) == []


@pytest.mark.parametrize("suffix", [".csv", ".parquet"])
@pytest.mark.parametrize("options", [{}, {"series": "file", "by": False}, {"rename": {"time": "when"}}])
def test_one_file_of_a_folder_is_enough_for_the_note(suffix, options):
    Path("meters").mkdir()
    for name, zone in {"a": "UTC", "b": "+05:30", "c": "+02:00"}.items():
        as_form(meter(zone), f"meters/{name}{suffix}")
    assert noted_offsets("meters", resample="1h", **options) == ["+05:30"]


@pytest.mark.parametrize("form", ["log.csv", "log.parquet"])
def test_there_is_no_note_without_resample_or_for_another_column(form):
    table = meter("UTC").assign(sent=meter("Asia/Kolkata")["time"])
    assert noted_offsets(as_form(table, form), time_column="sent") == []
    assert noted_offsets(form, time_column="time", resample="1d") == []


@pytest.mark.parametrize("form", ["log.csv", "log.parquet"])
def test_a_site_tells_its_zone_only_to_its_owner(form, impose, monkeypatch, capsys):
    table = meter("Asia/Kolkata")
    table.insert(0, "secret", 1)
    impose()
    monkeypatch.setattr(floors.Floors, "columns_of", lambda *_: [{"only": None, "never": ["secret"]}])
    assert noted_offsets(as_form(table, form), resample="1d") == []
    assert f"{floors.OWNER_WARNING}the steps of 'resample: 1d' follow UTC" in capsys.readouterr().err
