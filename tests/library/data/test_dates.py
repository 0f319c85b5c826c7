"""Columns of dates have the values that `datetime` gives, in each notation, and are parsed in bulk."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from roleml.library.data.data import read
from roleml.library.data.tables import log_times, survey
from roleml.library.data.tables.table import Table
from roleml.library.data.tables.values import (
    DATE_ORDERS,
    parse_date,
    parse_dates,
    parse_number,
    utc_offset_minutes,
)

NOTATIONS = [
    "%Y-%m-%d",
    "%Y-%m-%dT%H:%M:%S",
    "%Y-%m-%dT%H:%M:%S.%fZ",
    "%Y-%m-%d %H:%M:%S%:z",
    "%Y-%m-%dT%H:%M:%S.%f%z",
    "%Y/%m/%d %H:%M UTC",
    "%d.%m.%Y",
    "%d.%m.%y, %H:%M:%S",
    "%d/%m/%Y %H:%M",
    "%m/%d/%Y %I:%M:%S %p",
    "%m-%d-%Y %I:%M%p %z",
    "%d-%b-%Y %H:%M",
    "%B %d, %Y %H:%M",
]
ZONES = [timezone(timedelta(minutes=minutes)) for minutes in (-480, 0, 330)]


def table_of(cells: list[str], folder: Path, **options: Any) -> Table:
    file = folder / "log.tsv"
    file.write_text("time\tx\n" + "".join(f"{cell}\t{at}\n" for at, cell in enumerate(cells)))
    return read(file, target=False, test=0, validation=0, **options).source.table


def days_of(cell: str, notation: str) -> float:
    time = datetime.strptime(cell, notation.replace("%:z", "%z"))
    return time.replace(tzinfo=time.tzinfo or UTC).timestamp() / 86400


@pytest.mark.parametrize("options", [{}, {"bad_lines": "skip"}])
@pytest.mark.parametrize("notation", NOTATIONS)
def test_a_log_has_the_times_of_strptime_without_a_call_for_each_row(
    notation: str, options: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    parsed = []
    for module in (survey, log_times):
        monkeypatch.setattr(module, "parse_date", lambda cell: parsed.append(cell) or parse_date(cell))
    step = timedelta(hours=25, seconds=61, microseconds=7)
    times = [datetime(1968, 1, 1, tzinfo=ZONES[at % 3]) + at * step for at in range(2000)]
    cells = [time.strftime(notation) for time in times[500:] if "%y" not in notation or time.year > 1968]
    table = table_of(cells, tmp_path, **options)
    expected = [days_of(cell, notation) for cell in cells]
    np.testing.assert_allclose(table.values("time"), expected, rtol=0, atol=1e-11)
    assert len(parsed) < len(cells) / 10
    latest = {-480: expected[1::3][-1], 330: expected[::3][-1]} if "z" in notation else {}
    assert dict(table.columns["time"].utc_offsets) == pytest.approx(latest, abs=1e-11)


def test_one_late_cell_decides_the_order_of_a_column(tmp_path: Path) -> None:
    cells = ["01/01/2024 10:00", "01/02/2024 10:00", "03/02/2024 10:00"]
    with pytest.raises(ValueError, match=r"'01/02/2024 10:00' in the column 'time' .* two ways"):
        table_of(cells, tmp_path)
    for notation in ("%d/%m/%Y %H:%M", "%m/%d/%Y %H:%M"):
        decided = [*cells, datetime(2024, 2, 13).strftime(notation)]
        assert table_of(decided, tmp_path).values("time").tolist() == pytest.approx(
            [days_of(cell, notation) for cell in decided], abs=1e-11
        )


@pytest.mark.parametrize("wrong", ["30.02.2024 10:00", "01.02.2024 10:00 CET", "01.02.2024 10"])
def test_a_wrong_cell_among_dates_is_named(wrong: str, tmp_path: Path) -> None:
    cells = [f"01.02.2024 10:{minute:02}" for minute in range(60)]
    with pytest.raises(ValueError, match=f"line 32 of .* has '{wrong}' in the column 'time'"):
        table_of([*cells[:30], wrong, *cells[30:]], tmp_path)


def one_of(texts: str) -> st.SearchStrategy[str]:
    return st.sampled_from(texts.split("|"))


#: dates and near misses
CELLS = st.tuples(
    one_of("1|02|13|31|2024|٢٠٢٤|Mar|sept"),
    one_of("-|/|.| |. "),
    one_of("1|02|13|30|mar|MAY|xyz"),
    one_of("-|/|.| |, "),
    one_of("1|24|024|1969"),
    one_of("||T00:00| 7:05:09|, 12:30:59.25| 25:61|\n1.1.2024"),
    one_of("||| PM|am"),
    one_of("|||Z| utc|+01|-0530|+02:"),
).map("".join)


@given(st.lists(CELLS, max_size=3))
@example(["1 mar/24"])
@example(["1.1.2024", "x\n1.1.2024"])
@example(["1.1.2024\n1.1.2024", "x"])
def test_many_cells_get_exactly_the_values_of_single_ones(cells: list[str]) -> None:
    dates = parse_dates(cells)
    if dates is not None:
        expected = [[parse_date(cell).get(order, np.nan) for cell in cells] for order in DATE_ORDERS]
        np.testing.assert_array_equal(dates.by_order, expected)
        assert dates.offsets == list(map(utc_offset_minutes, cells))
        assert all(parse_date(cell) and not parse_number(cell)[0] for cell in cells)
