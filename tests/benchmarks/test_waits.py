"""The benchmark of everyday commands runs, and notices if a command and its baseline disagree."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.waits import WORKS, Pair, checkpoint_bytes, measure


@pytest.mark.parametrize(
    ("printed", "differs"), [("a.jsonl: 5 rows", False), ("a.jsonl: 6 rows", True), ("", True)]
)
def test_a_row_says_if_the_results_differ(printed: str, differs: bool) -> None:
    pair = Pair("rows", ["-c", f"print({printed!r})"], ["-c", "print('b.csv: 5 rows')"], None, "rows")
    assert measure(pair, 1).holds is (False if differs else None)


@pytest.mark.long
@pytest.mark.cold_starts
@pytest.mark.parametrize("name", WORKS)
def test_each_command_agrees_with_its_baseline(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    rows = [measure(pair._replace(target=None), 1) for pair in WORKS[name](0.1)]
    assert {row.holds for row in rows} == {None}


@pytest.mark.long
@pytest.mark.cold_starts
def test_checkpoints_write_at_most_14_copies_of_a_large_model_in_a_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert checkpoint_bytes(1, 14).holds
