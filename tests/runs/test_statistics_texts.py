"""The figures of a study as text, files and a page."""

from __future__ import annotations

import csv
import json
import re
from pathlib import Path
from typing import Any

import pytest

from roleml.runs.statistics.page import page
from roleml.runs.statistics.result import Statistics
from roleml.runs.statistics.text import cells, findings, labels, notes, shown

TOTAL = {"count": 40, "missing": 2, "mean": 15.5, "std": 3.25, "counts": [10, 20, 10]}
OF_A = {"count": 10, "missing": 0, "mean": 12.0, "std": 1.0, "counts": [4, None, None]}
AGE = {
    "kind": "number",
    "edges": [0, 10, 20, 30],
    "all": TOTAL | {"quantiles": {"50%": 16}},
    "clients": {"a": OF_A, "b": {"count": 0}},
    "lacking": [],
    "differences": [],
}
WARD = {
    "kind": "category",
    "categories": ["x", "y", "z"],
    "all": {"count": 41, "missing": 0, "counts": [11, 30, 0, None]},
    "clients": {},
    "lacking": [],
    "differences": [],
}
DIFFERENCE = {"client": "a", "in": "values", "bin": 1, "share": 0.9, "others": 0.25, "exact": True}


def study(**changes: Any) -> dict[str, Any]:
    plain = {"format": 1, "min_count": 1, "absent": [], "noise": None, "secure": False, "clients": ["a", "b"]}
    return plain | {"columns": {"age": AGE, "ward": WARD}} | changes


@pytest.mark.parametrize(
    ("value", "column", "text"),
    [
        (None, None, "–"),
        (0, AGE, "0"),
        (1.23456, None, "1.235"),
        (999.94, None, "999.9"),
        (-12345.6, None, "-12,346"),
        (1e15, None, "1e+15"),
        (52.123456, {"kind": "number", "edges": [52.0, 52.001]}, "52.1235"),
        (52.123456, {"kind": "number", "edges": [52.0, 52.0]}, "52.12"),
        (31.9, {"kind": "date"}, "1970-02-01"),
        (-719_162, {"kind": "date"}, "0001-01-01"),
        (-719_163, {"kind": "date"}, "-719,163"),
        (3e6, {"kind": "date"}, "3,000,000"),
    ],
)
def test_a_number_has_the_digits_that_its_column_needs(value: Any, column: Any, text: str) -> None:
    assert shown(value, column) == text


def test_each_count_has_a_label() -> None:
    assert labels(AGE) == ["below 10", "10 to below 20", "20 or more"]
    assert labels(WARD) == ["x", "y", "z", "(rare ones)"]
    assert labels({"kind": "number"}) == ["all values"]


def test_all_rows_of_a_column_have_the_same_cells() -> None:
    column = AGE | {"clients": {"a": OF_A | {"min": 1, "max": 19}}}
    row = {"count": "10", "missing": "0", "mean": "12", "std": "1", "50%": "–"}
    assert cells(AGE, OF_A) == row
    assert cells(column, column["clients"]["a"]) == row | {"min": "1", "max": "19"}
    assert cells(column, column["all"])["min"] == "–"
    assert cells(WARD, WARD["all"]) == {"count": "41", "missing": "0"}


@pytest.mark.parametrize(
    ("column", "change", "text"),
    [
        (AGE, {}, "has 90% of its values below 20, versus 25% at the other clients"),
        (WARD, {"exact": False}, "has about 90% of its values equal to 'y', versus 25% at the other clients"),
        (AGE, {"in": "missing"}, "lacks 10% of its values, versus 75% at the other clients"),
        (AGE, {"in": "missing", "bin": 0}, "lacks 90% of its values, versus 25% at the other clients"),
    ],
)
def test_a_difference_is_told_with_both_shares(column: Any, change: Any, text: str) -> None:
    found = findings(column | {"lacking": ["b"], "differences": [DIFFERENCE | change]})
    assert list(found) == [("b", "has no values"), ("a", text)]


@pytest.mark.parametrize(
    ("changes", "beginnings"),
    [
        ({}, []),
        ({"absent": ["c", "d"]}, ["Not in these figures, since they did not answer: c, d."]),
        ({"min_count": 2}, ["Groups of fewer than 2 rows are hidden"]),
        ({"secure": True}, ["The totals were computed with secure aggregation."]),
        ({"clients": [*"abc"]}, ["Only in the totals, and not compared: c.", "The figures of c follow"]),
        ({"clients": [*"abcdefg"]}, ["Only in the totals, and not compared: c, d, e, f, g."]),
        ({"clients": [*"abcdefgh"]}, ["Only in the totals, and not compared: 6 clients."]),
    ],
)
def test_the_notes_tell_what_the_figures_leave_out(changes: Any, beginnings: list[str]) -> None:
    told = [each for each in notes(study(**changes)) if not each.startswith("Small groups are not hidden")]
    assert [note[: len(text)] for note, text in zip(told, beginnings, strict=True)] == beginnings


def test_the_notes_tell_the_noise_and_the_ranges_that_it_hides() -> None:
    columns = {"age": AGE, "ward": WARD, "weight": {"kind": "number", "clients": {}}}
    _, noise, lost = notes(study(noise={"epsilon": 2, "delta": 1e-6, "std": 6.6}, columns=columns))
    assert noise.startswith("All figures have noise (epsilon 2, delta 1e-06). Counts are off by about 7.")
    assert lost.startswith("The noise hides the range of weight;")


def test_the_terminal_shows_a_row_for_each_column_and_then_the_findings(tmp_path: Path) -> None:
    columns = {"age": AGE | {"lacking": ["b"]}, "ward": WARD}
    assert repr(Statistics(study(columns=columns), tmp_path)).splitlines() == [
        "column  count  missing  mean   std  50%",
        "age        40        2  15.5  3.25   16",
        "ward       41        0  y: 30, x: 11, (rare ones): –",
        "",
        "age: b has no values",
        "",
        "Small groups are not hidden: 'min_count' is 1.",
    ]


@pytest.mark.parametrize(("clients", "last"), [(20, "age: 19 has no values"), (23, "The page has 3 more.")])
def test_the_terminal_shows_twenty_findings(clients: int, last: str, tmp_path: Path) -> None:
    columns = {"age": AGE | {"lacking": list(map(str, range(clients)))}}
    assert repr(Statistics(study(columns=columns), tmp_path)).splitlines()[-3] == last


@pytest.mark.parametrize(("first", "end"), [(0, "c: 2, b: 1"), (1, "c: 2, a: 1, ...")])
def test_the_terminal_shows_four_categories(first: int, end: str, tmp_path: Path) -> None:
    column = WARD | {"categories": [*"abcde"], "all": {"counts": [first, 1, 2, 3, 4, 0]}}
    row = repr(Statistics(study(columns={"ward": column}), tmp_path)).splitlines()[1]
    assert row.endswith(f"  e: 4, d: 3, {end}")


def test_the_files_have_all_figures_and_dates_as_dates(tmp_path: Path) -> None:
    content = study(columns={"age": AGE, "ward": WARD, "day": AGE | {"kind": "date", "clients": {}}})
    statistics = Statistics.of({"statistics": content}, tmp_path)
    statistics.write()
    assert json.loads((tmp_path / "statistics.json").read_text("utf-8")) == content
    assert statistics.page.read_text("utf-8") == page(content)
    rows = csv.DictReader((tmp_path / "statistics.csv").read_text("utf-8").splitlines())
    assert [[row[key] for key in ("column", "client", "count", "50%", "categories")] for row in rows] == [
        ["age", "", "40", "16", ""],
        ["age", "a", "10", "", ""],
        ["age", "b", "0", "", ""],
        ["ward", "", "41", "", "{'x': 11, 'y': 30, 'z': 0, '(rare ones)': None}"],
        ["day", "", "40", "1970-01-17", ""],
    ]


def test_the_bars_of_a_column_have_one_scale_and_hidden_ones_share_the_rest() -> None:
    text = page(study(columns={"age": AGE}))
    assert re.findall(r'title="([^"]+)"><i class="(\w*)" style="height:([\d.]+)%', text) == [
        ("below 10: 10 rows, 25.0%", "", "50.0"),
        ("10 to below 20: 20 rows, 50.0%", "", "100.0"),
        ("20 or more: 10 rows, 25.0%", "", "50.0"),
        ("below 10: 4 rows, 40.0%", "", "80.0"),
        ("10 to below 20: hidden", "hatched", "60.0"),
        ("20 or more: hidden", "hatched", "60.0"),
    ]
    assert re.findall(r'left:([\d.]+)%">(\d+)<', text) == [("0.0", "0"), ("33.3", "10"), ("66.7", "20")]
    assert re.findall(r'bars faint">([^<]+)', text) == ["no values"]
    assert "<b>42</b>rows" in text
    assert "No client differs by more than chance explains." in text
    assert "statistics.json has all" not in text


@pytest.mark.parametrize(("kind", "ticks"), [("number", [0, 2, 4, 6, 8]), ("date", [0, 3, 6])])
def test_an_axis_has_few_ticks(kind: str, ticks: list[int]) -> None:
    column = AGE | {"kind": kind, "edges": range(11), "all": TOTAL | {"counts": [4] * 10}, "clients": {}}
    text = page(study(columns={"age": column}))
    assert re.findall(r"left:(\d)\d?\.0%", text) == list(map(str, ticks))


def test_of_many_clients_the_page_shows_twenty_and_those_that_differ() -> None:
    column = AGE | {"clients": dict.fromkeys(map(str, range(23)), OF_A), "lacking": ["22"]}
    text = page(study(columns={"age": column}))
    rows = [("total", "all clients"), *(("alike", str(each)) for each in range(20)), ("differs", "22 ≠")]
    assert re.findall(r'<tr class="(\w+)"><th scope="row">([^<]+)', text) == rows
    assert "<b>22</b> has no values" in text
    assert "statistics.json has all" in text


def test_of_many_categories_the_page_shows_twelve_and_those_that_differ() -> None:
    figures = {"count": 105, "missing": 0, "counts": [*range(1, 15), 0]}
    column = WARD | {"categories": [*"abcdefghijklmn"], "all": figures}
    text = page(study(columns={"ward": column | {"differences": [DIFFERENCE | {"bin": 0}]}}))
    assert "".join(re.findall(r'<span title="(\w)">', text)) == "acdefghijklmn"
    assert re.findall(r"</i>(\d+)", text) == ["1", *map(str, range(3, 15))]
    assert "statistics.json has all" in text
