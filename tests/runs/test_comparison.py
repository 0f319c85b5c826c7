"""Which runs are one row of a comparison, what the rows are called, and what is warned of."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import pytest

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry
from roleml.runs.compare.comparison import Group, Value, compare
from roleml.runs.compare.recorded_run import RecordedRun, name_curves
from roleml.runs.reading.curves import Curves
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from roleml.simulation.sweep.ranking import best_of


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(
    name: str, config: Any = None, values: Any = (1.0,), metric: str = "loss", **facts: Any
) -> RecordedRun:
    described = Run(Path(name), name, **{"state": "complete", **facts})
    return RecordedRun(Path(name), config, {metric: dict(enumerate(values))}, [metric], described)


def rows(*runs: RecordedRun) -> list[tuple[str, int]]:
    return [(group.label, len(group.runs)) for group in compare(runs).groups]


def test_a_group_has_the_steps_of_all_its_runs_and_the_ends_of_each() -> None:
    group = Group({}, [run("a", values=[9, 1, 3]), run("b", values=[9, 7]), run("c", metric="other")])
    assert group.curve("loss") == {0: (9, 0), 1: (4, pytest.approx(math.sqrt(18)))}
    ends = [group.final("loss"), group.final("loss", 2), group.best("loss"), group.best("loss", "max")]
    assert [each and each.mean for each in ends] == [5, 5, 4, 9]
    assert (group.count("loss"), group.curve("x"), group.final("x"), group.best("x")) == (2, {}, None, None)
    assert Value.of([2]) == (2, None)


def test_rows_are_sorted_only_by_numbers() -> None:
    assert rows(run("a", {"n": 10}), run("b", {"n": 9}), run("c", {"n": 10})) == [("9", 1), ("10", 2)]
    assert rows(run("a", {"n": "z"}), run("b", {"n": 9})) == [("z", 1), ("9", 1)]


@pytest.mark.parametrize(("count", "columns", "others"), [(8, 8, 0), (9, 1, 9)])
def test_more_than_eight_differences_are_no_columns(count: int, columns: int, others: int) -> None:
    found = compare([run(f"r{value}", {f"k{n}": value for n in range(count)}) for value in (1, 2)])
    assert (len(found.settings), len(found.others)) == (columns, others)


def test_folders_with_equal_names_are_shown_with_their_parents() -> None:
    assert rows(run("a/x"), run("b/y")) == [("x", 1), ("y", 1)]
    assert rows(run("a/x"), run("b/x")) == [("a/x", 1), ("b/x", 1)]


@pytest.mark.parametrize(
    ("second", "code", "labels"),
    [
        (2, "A", ["1", "2"]),
        (2, None, ["1", "2"]),
        (1, None, ["A", "unknown"]),
        (2, "B", ["n 1, code A", "n 2, code B"]),
    ],
)
def test_the_code_is_a_column_if_it_differs_or_alone_tells_rows_apart(
    second: int, code: str | None, labels: list[str]
) -> None:
    runs = run("a", {"n": 1}, code={"hash": "A"}), run("b", {"n": second}, code={"hash": code})
    assert [label for label, _ in rows(*runs)] == labels


@pytest.mark.parametrize(
    ("seed", "value", "left_out", "warning"),
    [
        (1, 1.0, ["b (the same settings, seed and results as a)"], ""),
        (1, 2.0, [], "the runs a, b have the same settings, code and seed"),
        (2, 1.0, [], "the runs a, b have different seeds, but the same results"),
        (2, 2.0, [], ""),
        (None, 1.0, [], ""),
    ],
)
def test_repetitions_need_other_seeds_and_other_numbers(
    seed: int | None, value: float, left_out: list[str], warning: str
) -> None:
    found = compare([run("a", {"n": 1}, seed=1), run("b", {"n": 1}, [value], seed=seed)])
    assert found.left_out == left_out
    assert [each[: len(warning)] for each in found.warnings] == [warning] * bool(warning)


def test_without_a_complete_run_all_reasons_are_told() -> None:
    with pytest.raises(CommandError, match=r"(?m)complete:\n  a \(failed: first\)\n  b \(running\)$"):
        compare([run("a", state="failed", reason="first\nsecond"), run("b", state="running")])


def test_four_metrics_are_compared_unless_more_are_asked_for() -> None:
    runs = [run(name, metric=name) for name in "abcde"]
    assert (compare(runs).metrics, compare(runs, "edcba").metrics) == (list("abcd"), list("edcba"))


@pytest.mark.parametrize(("result", "value"), [({"loss": 7}, 7), ({"loss": "text"}, 2), (7, 2)])
def test_the_result_of_a_run_wins_over_its_last_value(result: Any, value: float) -> None:
    recorded = run("a", values=[1, 2], result=result)
    assert (recorded.result("loss"), math.isnan(recorded.result("other"))) == (value, True)


@pytest.mark.parametrize(
    ("metric", "wanted", "line"),
    [
        ("val_loss", None, "best by val_loss (1): n=1"),
        ("val_loss", "loss:max", "best by val_loss (2): n=2"),
        ("accuracy", None, "best by accuracy (2): n=2; without validation data, this value is optimistic"),
        ("cost", None, None),
    ],
)
def test_the_best_combination_is_one_that_has_not_diverged(
    metric: str, wanted: str | None, line: str | None
) -> None:
    runs = [run(f"r{n}", {"n": n}, [n or math.nan], metric) for n in range(3)]
    assert best_of(compare(runs), wanted) == line
    assert best_of(compare(runs[1:2]), wanted) is None


def test_there_is_no_best_without_a_direction_or_a_finite_value() -> None:
    comparison = compare([run(f"r{n}", {"n": n}, [math.nan], "cost") for n in range(2)])
    assert best_of(comparison, "cost:min") is None
    with pytest.raises(CommandError, match="whether a low cost is good; write cost:min or cost:max"):
        best_of(comparison, "cost")


def test_entries_without_steps_are_counted_for_each_actor_and_averaged() -> None:
    curves = Curves()
    for actor, loss in [("a", 1.0), ("a", 2.0), ("b", 5.0)]:
        curves.add(Entry(0, RoleInstanceID(actor, "x"), None, {"loss": loss}))
    assert list(curves.steps()) == [("x", 1, {"loss": 3}), ("x", 2, {"loss": 2})]


def test_the_main_metrics_begin_with_the_test_and_have_no_details() -> None:
    curves = Curves()
    names = ["loss", "loss.worst", "seconds", "clients.test_loss", "test_loss"]
    curves.add(Entry(0, RoleInstanceID("s", "x"), 1, dict.fromkeys(names, 1.0)))
    assert name_curves(curves)[1] == ["test_loss", "clients.test_loss", "loss"]


def test_a_run_without_the_option_architecture_had_a_server() -> None:
    options = [{"lr": 1}, {"lr": 2, "architecture": "server", "baselines": False}]
    both = [run(str(each["lr"]), {"lr": each["lr"]}, details={"options": each}) for each in options]
    assert compare(both).settings == ["lr"]


def test_a_run_without_the_coordinators_option_baselines_repeats_one_with_its_default() -> None:
    both = [run("old", {"options": {"rounds": 3}}), run("new", {"options": {"rounds": 3, "baselines": None}})]
    assert len(compare(both).groups) == 1
