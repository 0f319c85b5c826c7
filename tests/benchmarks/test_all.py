"""The comparison of benchmark runs. The benchmarks themselves do not run here."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks import all as bench
from benchmarks import peer_plot


def row(name: str, value: float, **more: Any) -> dict[str, Any]:
    plain = {"target": "", "holds": None, "absolute": "", "more_is_better": False, "comparable": True}
    return {"name": name, "value": value, **plain, **more}


def run(
    *rows: dict[str, Any], machine: str = "m", quick: bool = False, date: str = "2026-01-01"
) -> dict[str, Any]:
    return {"date": date, "commit": "abc", "machine": machine, "quick": quick, "rows": {"broker": list(rows)}}


def test_only_runs_of_the_same_size_on_the_same_kind_of_machine_are_compared() -> None:
    history = [run(date="1"), run(date="2"), run(machine="other"), run(quick=True)]
    assert bench.last_like(run(), history)["date"] == "2"
    assert bench.last_like(run(machine="new"), history) is None


@pytest.mark.parametrize(
    ("now", "before", "factor"),
    [
        (row("x", 1.2), row("x", 1.0), 1.2),
        (row("x", 0.5, more_is_better=True), row("x", 1.0), 2.0),
        (row("x", 1.2, comparable=False), row("x", 1.0), None),
        (row("x", 1.2), None, None),
        (row("x", 0.0), row("x", 1.0), None),
    ],
)
def test_a_factor_above_one_means_worse(
    now: dict[str, Any], before: dict[str, Any] | None, factor: float | None
) -> None:
    assert bench.change(now, before) == (None if factor is None else pytest.approx(factor))


def test_the_table_marks_missed_targets() -> None:
    now = run(
        row("call", 1.2, target="at most 1.1", holds=False, absolute="6 s / 5 s"),
        row("rate", 0.95, target="at least 0.8", holds=True),
        row("new", 3.0),
    )
    lines = bench.table(now).splitlines()
    assert lines[0] == "`make bench` on 2026-01-01: m."
    assert lines[4:] == [
        "| broker | call | 1.20 | at most 1.1, **missed** | 6 s / 5 s |",
        "| broker | rate | 0.95 | at least 0.8 |  |",
        "| broker | new | 3.00 |  |  |",
    ]


def test_the_manual_has_the_figures_of_the_last_full_run_of_each_benchmark(tmp_path: Path) -> None:
    runs = [each for each in bench.read_history() if not each["quick"]]
    assert {name for each in runs for name in each["rows"]} >= bench.BENCHMARKS.keys()
    page = tmp_path / "page.md"
    page.write_bytes(bench.PAGE.read_bytes())
    for each in runs:
        known = {name: rows for name, rows in each["rows"].items() if name in bench.BENCHMARKS}
        bench.write_page({**each, "rows": known}, page)
    assert page.read_bytes() == bench.PAGE.read_bytes()


def test_figures_without_targets_are_written_between_the_marks_of_the_page(tmp_path: Path) -> None:
    begin, end = "<!-- made by make bench, broker: begin -->", "<!-- made by make bench, broker: end -->"
    page = tmp_path / "page.md"
    page.write_text(f"before\n{begin}\nold\n{end}\nafter\n", encoding="utf-8")
    bench.write_page(run(row("call", 1.2, target="at most 1.1", holds=False, absolute="6 s / 5 s")), page)
    assert page.read_text(encoding="utf-8").splitlines() == [
        "before",
        begin,
        '`make bench ARGS="--only broker"` on m:',
        "",
        "| measure | value | measured |",
        "|---|---|---|",
        "| call | 1.20 | 6 s / 5 s |",
        end,
        "after",
    ]


def test_only_the_manual_omits_the_details() -> None:
    now = run(row("call", 1.2), row("1000 idle actors: threads each", 0.01))
    assert bench.figures(now, "broker").splitlines()[4:] == ["| call | 1.20 |  |"]
    assert "threads each" in bench.table(now)


def test_the_plot_takes_each_programs_seconds_from_the_last_full_run() -> None:
    outdated = [row("25 MB: RoleML / Flower", 1.0, absolute="9.0 s / 9.0 s")]
    current = [
        row("25 MB: seconds", 2.0),
        row("25 MB: secure aggregation / plain mean", 1.5, absolute="3.0 s / 2.0 s"),
        row("25 MB: RoleML / NVFlare", 0.5, absolute="2.0 s / 4.0 s"),
    ]
    history = [
        {"quick": False, "rows": {"deployed": outdated}},
        {"quick": False, "rows": {"deployed": current}},
        {"quick": True, "rows": {"deployed": outdated}},
    ]
    times = peer_plot.latest_times(history, peer_plot.ON_SITES)
    assert times == {"25 MB": {"RoleML": 2.0, peer_plot.SECURE: 3.0, "NVFlare": 4.0}}


@pytest.mark.extra
def test_the_plot_of_the_saved_history_has_each_framework_and_workload(tmp_path: Path) -> None:
    peer_plot.write_plot(bench.read_history(), tmp_path / "peers.svg")
    drawn = (tmp_path / "peers.svg").read_text(encoding="utf-8")
    for label in (*peer_plot.COLOURS, "25 MB", "lenet", "logistic"):
        assert label in drawn


def test_the_saved_history_can_be_read(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    assert bench.read_history(history) == []
    history.write_text(json.dumps(run()) + "\n", encoding="utf-8")
    assert bench.read_history(history) == [run()]
    for each in bench.read_history():
        assert {"date", "commit", "machine", "quick", "rows"} <= each.keys()
