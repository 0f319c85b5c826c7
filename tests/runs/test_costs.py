"""Comparisons by bytes and seconds, the cost of a target, and the intervals in a table."""

from __future__ import annotations

import json
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from scipy import stats

from roleml import runs
from roleml.cli.main import main
from roleml.runs.compare.costs import align_curves
from roleml.runs.options import IN_SWEEP
from roleml.runs.run import Run
from roleml.shared.usage import CommandError


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def record(
    kind: str, seed: int, values: list[float], nbytes: int | None, position: int = 0, old: bool = False
) -> None:
    """Record a run whose rounds cost `nbytes` and two seconds each."""
    run = Run(
        Path("runs", f"{kind}{seed}"),
        f"{kind}{seed}",
        settings={"kind": kind},
        seed=seed,
        state="complete",
        began="2026-01-01T00:00:00+00:00",
    )
    run.folder.mkdir(parents=True)
    rows: list[dict[str, Any]] = []
    for step, value in enumerate(values, 1):
        cost = (
            {"bytes": nbytes, "seconds": 2}
            if old
            else {"total_bytes": step * (nbytes or 0), "total_seconds": 2 * step}
        )
        rows.append(
            {"step": step, "val_accuracy": value, "participants": [], **({} if nbytes is None else cost)}
        )
    test = {
        "test_accuracy": value,
        "test_accuracy.ci_low": value - 0.04,
        "test_accuracy.ci_high": value + 0.03,
    }
    test |= {"test_own": 1.0} if kind == "local" else {}
    rows.append({"step": step, "chosen_step": step, **test})
    lines = (json.dumps({"time": 9.0, "source": "server/coordinator", **row}) + "\n" for row in rows)
    (run.folder / "record.jsonl").write_text("".join(lines))
    run.details[IN_SWEEP] = position
    run.save()


@pytest.fixture
def _study() -> None:
    for seed, end in enumerate((0.80, 0.81, 0.82)):
        record("server", seed, [0.5, 0.7 if seed else 0.8, end], 1_000_000, 0)
        record("local", seed, [0.4, 0.5, end - 0.2], 0, 1)
        record("gossip", seed, [0.5, 0.6, end - 0.015], 30_000_000 + seed * 3_000_000, 2)


def test_curves_at_different_places_are_interpolated_where_all_have_values() -> None:
    found = align_curves([{1: 0.0, 3: 4.0, 7: 0.0}, {2: 1.0, 6: 9.0}])
    places = [2, 3, 6]
    expected = np.c_[np.interp(places, [1, 3, 7], [0, 4, 0]), np.interp(places, [2, 6], [1, 9])]
    assert found == dict(zip(places, expected.tolist(), strict=True))
    assert align_curves([{1: 5.0}, {3: 7.0}]) == {2: [5, 7]}


@pytest.mark.usefixtures("_study")
def test_seeds_that_miss_the_target_make_its_cost_a_lower_bound() -> None:
    table = runs.compare(target=0.8)
    server, local, gossip = table.rows()
    assert [(row["kind"], row["runs at target"]) for row in table.rows()] == [
        ("server", 3),
        ("local", 0),
        ("gossip", 1),
    ]
    costs = [server[f"{axis} to target"] for axis in ("rounds", "bytes", "seconds")]
    assert costs == pytest.approx([8 / 3, 8e6 / 3, 16 / 3])
    assert (gossip["bytes to target"], gossip["bytes to target at least"]) == (None, 99e6)
    assert local["rounds to target"] is None
    assert [line.split(" | ")[-4:-1] for line in table.to_markdown().splitlines()[2:]] == [
        ["3 of 3", "2.7 ± 0.6", "2.67 ± 0.58"],
        ["0 of 3", "not reached", "not reached"],
        ["1 of 3", "> 3.0", "> 99.0"],
    ]
    assert r"$1 \mbox{ of } 3$ & $> 3.0$ & $> 99.0$" in table.to_latex()


@pytest.mark.usefixtures("_study")
def test_a_target_may_name_its_metric_and_direction() -> None:
    assert [row["runs at target"] for row in runs.compare(target="accuracy:min=0.45").rows()] == [0, 3, 0]


@pytest.mark.usefixtures("_study")
@pytest.mark.parametrize(
    ("target", "text"),
    [("high", "write a number"), ("nan", "write a number"), ("test_accuracy=1", "with a curve")],
)
def test_an_impossible_target_is_refused(target: str, text: str) -> None:
    with pytest.raises(CommandError, match=text):
        runs.compare(target=target)


@pytest.mark.usefixtures("_study")
def test_an_interval_has_the_errors_of_the_seeds_and_of_the_test_part() -> None:
    seeds = stats.t.ppf(0.975, 2) * stats.sem([0.80, 0.81, 0.82])
    row, (single,) = runs.compare().rows()[0], runs.compare("runs/server0").rows()
    ends = ["test_accuracy.ci_low", "test_accuracy.ci_high"]
    assert [row[end] for end in ends] == pytest.approx(
        [0.81 - np.hypot(seeds, 0.04), 0.81 + np.hypot(seeds, 0.03)]
    )
    assert [single[end] for end in ends] == pytest.approx([0.76, 0.83])
    assert "[0.763, 0.849]" in repr(runs.compare())


@pytest.mark.usefixtures("_study")
def test_a_run_without_traffic_is_a_horizontal_line_and_lines_differ_in_grey() -> None:
    by_rounds, by_bytes = runs.compare().plot().axes
    server, local, gossip = by_bytes.lines
    assert (by_rounds.get_xlabel(), by_bytes.get_xlabel(), by_bytes.get_xscale()) == (
        "round",
        "bytes sent",
        "log",
    )
    assert (list(server.get_xdata()), gossip.get_xdata()[0], gossip.get_xdata()[-1]) == (
        [1e6, 2e6, 3e6],
        36e6,
        90e6,
    )
    assert local.get_ydata() == pytest.approx([0.61] * 101)
    assert local.get_transform() == by_bytes.get_yaxis_transform()
    assert len({line.get_marker() for line in by_bytes.lines}) == len(by_bytes.collections) == 3


@pytest.mark.usefixtures("_study")
def test_a_score_that_most_rows_lack_is_printed_only_on_request() -> None:
    assert "test_own" in runs.compare().to_csv()
    assert "test_own" in repr(runs.compare(metrics=["test_accuracy", "test_own"]))
    assert "test_own" not in repr(runs.compare())


@pytest.mark.usefixtures("_study")
def test_a_chosen_test_score_is_drawn_as_its_validation_curve() -> None:
    table = runs.compare(metrics=["test_accuracy"], target=0.8)
    (axes,) = table.plot(x="rounds").axes
    assert (axes.get_ylabel(), [each.get_text() for each in axes.texts]) == (
        "validation accuracy",
        ["target"],
    )
    assert "test_accuracy" in repr(table)


def test_the_markers_of_neighbouring_equal_curves_do_not_hide_each_other() -> None:
    for name in "abcdef":
        record(name, 0, [step / 10 for step in range(8)], 500)
    first = [line.get_markevery() for line in runs.compare().plot().axes[0].lines]
    assert len(first) == 6
    assert all(one != other for one, other in pairwise(first))


def test_records_without_totals_are_added_up_or_named() -> None:
    record("old", 0, [0.1, 0.2], 500, old=True)
    record("own", 0, [0.3, 0.4], None)
    (axes,) = runs.compare().plot(x="bytes").axes
    assert ([list(line.get_xdata()) for line in axes.lines], axes.get_title()[-5:]) == (
        [[500, 1000]],
        ": own",
    )
    with pytest.raises(CommandError, match="total_seconds"):
        runs.compare("runs/own0").plot(x="seconds")


@pytest.mark.usefixtures("_study")
def test_the_command_has_the_axis_the_target_and_markdown() -> None:
    assert main(["compare", "-x", "seconds", "--target", "0.8", "--plot", "a.svg", "--markdown", "a.md"]) == 0
    assert "training time (s)" in Path("a.svg").read_text()
    assert Path("a.md").read_text() == runs.compare(target=0.8).to_markdown()
