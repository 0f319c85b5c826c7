"""Random tables in many dialects: the fast and the careful reader return the values that were written."""

from __future__ import annotations

import gzip
import random
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.tables import csv_blocks, delimited, grid
from roleml.library.data.tables.formats import grid_of
from roleml.library.data.tables.table import Table

WAYS = ["careful", "numpy", pytest.param("pyarrow", marks=pytest.mark.extra)]
WORDS = ["red", "dark blue", "café", "a,b", "a;b", 'say "hi"', "NA", "average", "#1 fan", "it's"]
EPOCH = datetime(1970, 1, 1)


@pytest.fixture(params=WAYS)
def way(request, monkeypatch):
    """Choose the reader, and make its blocks small. Return the lengths of the blocks that a library read."""
    read = []

    def read_block(*args, **options):
        columns = None if request.param == "careful" else csv_blocks.read_block(*args, **options)
        read.extend(map(len, (columns or [])[:1]))
        return columns

    if request.param == "pyarrow":
        assert csv_blocks._arrow()
    else:
        monkeypatch.setattr(csv_blocks, "_arrow", lambda: None)
    monkeypatch.setattr(delimited, "read_block", read_block)
    monkeypatch.setattr(delimited, "_BLOCK_CHARACTERS", 1)  # the size of the first 100 lines
    monkeypatch.setattr(delimited, "_SLICES_PER_BLOCK", 3)
    monkeypatch.setattr(grid, "chunk_rows", lambda _: 30)
    return None if request.param == "careful" else read


def column(own, kind, rows, sign, order):
    """Return the kind of a random column, and pairs of a cell and its value."""

    def number(value, form):
        text = format(value, form)
        return text.translate(str.maketrans(".,", ",.")) if sign == "," else text, float(
            text.replace(",", "")
        )

    def day(form, seconds):
        when = EPOCH + timedelta(own.randrange(-900, 22_000), own.randrange(seconds))
        when = when.replace(day=1) if "%d" not in form else when
        return when.strftime(form), (when - EPOCH).days + (when - EPOCH).seconds / 86400

    def percent():
        text, value = number(own.uniform(0, 100), ".1f")
        return f"{text}%", value / 100

    make = {
        "short": lambda: number(own.gauss(0, 50), ".2f"),
        "long": lambda: number(own.gauss(0, 1), ".17g"),
        "exponent": lambda: number(own.gauss(0, 1e-9), "+.5e"),
        "ambiguous": lambda: number(own.uniform(1, 999), ".3f"),
        "thousands": lambda: number(own.uniform(0, 3000), ",.2f"),
        "whole": lambda: number(own.randrange(-(10**17), 10**17), "d"),
        "whole with thousands": lambda: number(own.randrange(1010), ",d"),
        "flag": lambda: number(own.randrange(2), "d"),
        "percent": percent,
        "day": lambda: day("%d/%m/%Y" if order == "day-first" else "%m/%d/%Y", 1),
        "day and time": lambda: day("%Y-%m-%d %H:%M:%S", 86400),
        "day of a month": lambda: day("%Y-%m", 1),
        "category": lambda: (own.choice(WORDS),) * 2,
        "text": lambda: (f"note {own.random()}" + "\nmore" * (own.random() < 0.004),) * 2,
    }[kind]
    kind = kind if kind in ("category", "text") else "date" if kind.startswith("day") else "number"
    gap = own.choice(["", "N/A", "null", *(["NA", "-", "NaN", "."] if kind in ("number", "date") else [])])
    share, nothing = own.choice([0, 0, 0.004, 0.2]), None if kind in ("category", "text") else np.nan
    return kind, [(gap, nothing) if at > 3 and own.random() < share else make() for at in range(rows)]


KINDS = [
    *("short", "long", "exponent", "ambiguous", "thousands", "whole", "whole with thousands", "flag"),
    *("percent", "day", "day and time", "day of a month", "category", "text"),
]


def written(folder, seed):
    """Write a random table. Return its file, and the kind and the values of each column."""
    own = random.Random(seed)
    delimiter, sign, end = own.choice(",;\t|"), own.choice(".,"), own.choice(["\n", "\r\n", "\r"])
    order, quoting, rows = own.choice(["day-first", "month-first"]), own.choice([0, 0, 0.5, 1]), 300
    kinds = own.sample(KINDS, 4)
    kinds.insert(own.randrange(5), "short")
    columns = {f"my {kind} {at}": column(own, kind, rows, sign, order) for at, kind in enumerate(kinds)}
    space = own.choice(["", "", "", " "])

    def line(cells):
        special = {delimiter, '"', "\n"}
        quoted = (
            '"' + cell.replace('"', '""') + '"' if special & set(cell) or own.random() < quoting else cell
            for cell in cells
        )
        return (delimiter + space).join(quoted)

    lines = [
        line(cell for cell, _ in row) for row in zip(*(each for _, each in columns.values()), strict=True)
    ]
    for extra in own.sample(["", delimiter * 4, line(columns), "# checked"], own.choice([0, 0, 1, 2])):
        lines.insert(own.randrange(100, rows), extra)
    lines = [*own.choice([[], ["Visits of the year", ""]]), line(columns), *lines]
    lines += own.choice(
        [[], [line(["Total", "", "", "", "7"])], ["", "Source: our own survey" + delimiter * 4]]
    )
    encoding = own.choice(["utf-8", "utf-8-sig"])
    content = (end.join(lines) + own.choice([end, ""])).encode(encoding)
    file = folder / own.choice(["t.csv", "t.csv.gz"])
    file.write_bytes(gzip.compress(content) if file.suffix == ".gz" else content)
    return file, {name: (kind, [value for _, value in cells]) for name, (kind, cells) in columns.items()}


def table_of(file, kinds=None, **options):
    cells = grid_of(file, ReadOptions(**options))
    return Table([cells], cells.names, kinds or {}, ReadOptions(**options))


def check(folder, seed):
    file, columns = written(folder, seed)
    table = table_of(file)
    assert {name: each.kind for name, each in table.columns.items()} == {
        name: kind for name, (kind, _) in columns.items()
    }, seed
    for name, (kind, values) in columns.items():
        wanted = np.array(values, object if kind in ("category", "text") else float)
        np.testing.assert_array_equal(table.values(name), wanted, f"{name}, seed {seed}", strict=True)


@pytest.mark.slow
def test_random_tables_have_the_values_that_were_written(way, tmp_path: Path) -> None:
    for seed in range(25):
        check(tmp_path, seed)
    assert way is None or sum(way) > 25 * 100


def test_a_wide_table_is_parsed_in_blocks_of_a_thousand_rows(tmp_path: Path, monkeypatch) -> None:
    values = np.random.default_rng(0).uniform(1, 9, (2500, 50)).round(2)
    file = tmp_path / "wide.csv"
    np.savetxt(file, values, "%.2f", ",", header=",".join(f"x{at:03}" for at in range(50)), comments="")
    block_rows = []

    def read_block(text, *args, **options):
        block_rows.append(text.count("\n"))
        return csv_blocks.read_block(text, *args, **options)

    monkeypatch.setattr(delimited, "read_block", read_block)
    monkeypatch.setattr(delimited, "_BLOCK_CHARACTERS", 25_000)  # holds only 100 rows
    table = table_of(file)
    np.testing.assert_array_equal(np.stack([table.values(name) for name in table.columns], axis=1), values)
    assert max(block_rows) == pytest.approx(1000, abs=1)


def plain(folder, changes, delimiter=","):
    """Write 300 rows, and replace some lines, by their number."""
    lines = ["x,n,label", *(f"{at}.5,{at},{'ab'[at % 2]}" for at in range(300))]
    lines = [changes.get(at, line.replace(",", delimiter)) for at, line in enumerate(lines, 1)]
    (file := folder / "t.csv").write_text("\n".join(lines) + "\n")
    return file


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("1.5,2,a,b", "line 222 of .* has 4 cells"),
        ('1.5,2,"a"b', "line 222 of .* has a wrong quote"),
        ("1.5x,2,a", "line 222 of .* has '1.5x' in the column 'x'"),
        ("nan(1),2,a", r"line 222 of .* has 'nan\(1\)'"),
        ("1.5,1_0,a", "line 222 of .* has '1_0'"),
        ("1.5,0x10,a", "line 222 of .* has '0x10'"),
        ("5%,2,a", "the column 'x' .* has the units %, none"),
    ],
)
def test_a_mistake_far_down_is_named(way, tmp_path: Path, line: str, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        table_of(plain(tmp_path, {222: line}))


def test_a_short_row_and_subtotals_far_down_get_their_notes(way, tmp_path: Path) -> None:
    changes = {150: "1.5,2", **dict.fromkeys((200, 201, 260), "1.5,2,Subtotal")}
    notes = [each.split(": ")[1][:22] for each in table_of(plain(tmp_path, changes)).grids[0].notes]
    assert notes == ["line 150 is the first ", "3 rows with 'Subtotal'"]


def test_numbers_are_read_again_if_their_column_has_another_meaning(way, tmp_path: Path) -> None:
    file = plain(tmp_path, {222: "1.250,007,a"})
    assert table_of(file, decimal=",").values("x")[219:221].tolist() == [219.5, 1250]
    assert table_of(file, {"n": "category"}).values("n")[219:221].tolist() == ["219", "007"]


def test_a_slow_read_reports_its_rows(tmp_path: Path, monkeypatch, caplog) -> None:
    caplog.set_level("INFO", "roleml.data.progress")
    file = plain(tmp_path, {})
    monkeypatch.setattr("roleml.library.data.common.progress._INTERVAL_S", 1000)
    table_of(file)
    assert caplog.messages == []
    monkeypatch.setattr("roleml.library.data.common.progress._INTERVAL_S", 0)
    table_of(file)
    assert caplog.messages == [f"reading {file}: 300 rows", f"converting {file}: 300 of 300 rows"]


@pytest.mark.parametrize("mark", ["-999,9", "9,999"])
def test_a_number_with_a_decimal_comma_stands_for_a_missing_one(way, tmp_path: Path, mark: str) -> None:
    cells = [mark if at in (7, 222) else f"{at},5" for at in range(300)]
    (file := tmp_path / "t.csv").write_text("x;y\n" + "".join(f"{cell};a\n" for cell in cells))
    wanted = [np.nan if at in (7, 222) else at + 0.5 for at in range(300)]
    np.testing.assert_array_equal(table_of(file, missing=[mark]).values("x"), wanted)


def test_a_number_that_stands_for_a_missing_one_shows_the_decimal_sign(way, tmp_path: Path) -> None:
    changes = {line: f"{line}.125;1;a" for line in range(3, 302)} | {2: "-999.0;1;a"}
    found = table_of(plain(tmp_path, changes, ";"), missing=["-999.0"]).values("x")
    np.testing.assert_array_equal(found, [np.nan, *np.arange(3, 302) + 0.125])
