"""The settings, the numbers and the picture of a comparison, one by one."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import pytest
from matplotlib.figure import Figure

from roleml.runs.compare.comparison import compare
from roleml.runs.compare.differences import (
    MISSING,
    differences,
    format_distinctly,
    format_setting,
    relevant_settings,
    without_seeds,
)
from roleml.runs.compare.plot import plot
from roleml.runs.compare.recorded_run import RecordedRun, read_run
from roleml.runs.compare.table import ComparisonTable, to_text
from roleml.runs.run import Run


def runs(*curves: dict[str, list[float]], lrs: Any = None) -> list[RecordedRun]:
    return [
        RecordedRun(
            Path(f"run{i}"),
            {"lr": lr, "seed": i},
            {name: dict(enumerate(values, 1)) for name, values in each.items()},
            list(each),
        )
        for i, (each, lr) in enumerate(zip(curves, lrs or range(len(curves)), strict=True))
    ]


def test_where_a_run_computes_and_what_it_writes_is_not_a_setting() -> None:
    actor = {"broker": "b", "log_file": "f", "name": "a"}
    config = {
        "profiles": [actor],
        "experiment": {"workers": 2, "actor": actor},
        "other": [actor | {"workers": 2}],
    }
    assert relevant_settings(config | {"num_threads": 1}) == {
        "profiles": [{"name": "a"}],
        "experiment": {"actor": {"name": "a"}},
        "other": [actor | {"workers": 2}],
    }
    own = {"seed": 1, "files": ["run/a", "other/a", "run", 3]}
    assert without_seeds(own, Path("run")) == {"files": ["$run/a", "other/a", "run", 3]}


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (MISSING, "default"), (None, "none"), ([], "none"), (0, "0"), ("", '""'), (" a", '" a"'),
        ("a\nb", r'"a\nb"'), ({"type": "adam"}, "adam"), ({"type": "a", "options": {"b": 1}}, "a(b=1)"),
        ({"a": {"b": 1}}, "a(b=1)"), ({"a": 1}, "{a: 1}"), ({"type": "a", "b": {}}, "{type: a, b: {}}"),
        (["a", {"b": {}}], "a, b"), ([1, "a"], "[1, a]"),
    ],
    ids=range(14),
)  # fmt: skip
def test_a_setting_is_shown_in_its_shortest_form(value: Any, text: str) -> None:
    assert format_setting(value) == text


def test_a_name_is_shown_without_its_escapes() -> None:
    assert format_distinctly(["$t[@][kg]", ["a$t[$]c[0-1]"]]) == ["@[kg]", "a$c[0-1]"]
    assert len(set(format_distinctly(["$t[$]c[0-1]", "$c[0-1]"]))) == 2


def test_different_values_never_have_the_same_label() -> None:
    assert (format_distinctly([1, "a", 1]), format_distinctly([1, "1"])) == (["1", "a", "1"], ["1", '"1"'])


@pytest.mark.parametrize(
    ("one", "other", "columns"),
    [
        ({"a": {"lr": 1}, "b": {"lr": 1}}, {"a": {"lr": 2}, "b": {"lr": 2}}, {"lr": ["1", "2"]}),
        (
            {"a": {"lr": 1}, "b": {"lr": 1}},
            {"a": {"lr": 2}, "b": {}},
            {"a.lr": ["1", "2"], "b.lr": ["1", "default"]},
        ),
        ({"m": {"class": "a", "options": {"x": 1}}}, {"m": {"class": "b"}}, {"m.class": ["a", "b"]}),
        ({"m": {"class": "a", "options": {"x": 1}}}, {"m": {"class": "a"}}, {"x": ["1", "default"]}),
        (
            {"m": {"class": "a", "x": 1}},
            {"m": {"class": "b"}},
            {"m.class": ["a", "b"], "x": ["1", "default"]},
        ),
        ({"o": {"type": "a", "options": {"x": 1}}}, {"o": {"type": "b"}}, {"o": ["a(x=1)", "b"]}),
        (
            {"profiles": [{"name": "c", "count": 1}]},
            {"profiles": [{"name": "c", "count": 2}]},
            {"count": ["1", "2"]},
        ),
        ({"profiles": ["a"]}, {"profiles": ["a", "b"]}, {"profiles": ["a", "a, b"]}),
        (None, {"a": 1}, {"configuration": ["none", "{a: 1}"]}),
    ],
)
def test_each_difference_is_one_column_with_a_short_name(one: Any, other: Any, columns: Any) -> None:
    assert differences([one, other]) == columns


@pytest.mark.parametrize(
    ("values", "cells"),
    [
        ([12.3456, 0.1], ["12.35", "0.10"]),
        ([12.3456, 0.09], ["12.35", "0.09000"]),
        ([0.0, 0.0], ["0.000", "0.000"]),
        ([1e-4, 9e-5], ["0.000100", "9.00e-05"]),
        ([1e9, 12345.6], ["1.00e+09", "12346"]),
    ],
)
def test_a_column_has_four_digits_and_no_value_vanishes(values: list[float], cells: list[str]) -> None:
    lines = to_text(compare(runs(*({"x": [value]} for value in values)))).splitlines()
    assert [line.split()[2] for line in lines[1:]] == cells


def test_a_mean_of_fewer_runs_says_their_number() -> None:
    comparison = compare(runs({"x": [1.0], "y": [1.0]}, {"x": [3.0]}, lrs=[1, 1]))
    assert to_text(comparison).splitlines()[1].endswith(" 2.0 ± 1.4  1.000 (n=1)")
    assert 2.0 in ComparisonTable(comparison).rows()[0].values()


def test_numbers_that_a_role_has_only_returned_are_metrics(tmp_path: Path) -> None:
    with Run.begin(tmp_path, name="run") as run:
        run.result = {"loss": 0.5, "f1": 0.25, "norm": math.inf, "rounds": 3, "name": "a"}
    entry = {"time": 1, "source": "a/r", "step": 1, "loss": 2.0}
    (tmp_path / "record.jsonl").write_text(json.dumps(entry) + "\n")
    found = read_run(tmp_path)
    assert (found.main, found.curves["loss"], found.curves["f1"]) == (
        ["loss", "f1", "norm", "r.loss"],
        {0: 0.5},
        {0: 0.25},
    )
    assert (found.result("loss"), found.result("r.loss"), math.isnan(found.result("name"))) == (0.5, 2, True)


@pytest.mark.parametrize(
    ("names", "config", "wanted", "metric"),
    [
        (["test_loss", "x", "loss"], {}, None, "loss"),
        (["loss", "val_accuracy"], {}, None, "val_accuracy"),
        (["accuracy", "loss", "val_loss"], {"a": {"metric": "loss"}}, None, "val_loss"),
        (["loss", "x"], {"a": {"metric": "x"}}, None, "loss"),
        (["loss", "x"], {"a": [{"metric": "x", "mode": "min"}]}, None, "x"),
        (["clients.x", "clients.val_x"], {}, "clients.x", "clients.val_x"),
        (["loss"], {}, "other", None),
    ],
)
def test_runs_are_ranked_on_validation_data(names: Any, config: Any, wanted: Any, metric: Any) -> None:
    assert RecordedRun(Path(), config, {name: {} for name in names}, names).ranking_metric(wanted) == metric


def test_the_picture_has_a_panel_for_each_metric_and_a_band_for_repetitions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved: list[Figure] = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, _, **__: saved.append(figure))
    curves = [{"x": [value, value], "y": [1.0], "z": [1.0]} for value in (1.0, 2.0, 3.0, 7.0)]
    plot(compare(runs(*curves, lrs=[1, 1, 1, 2]), ["x", "y", "z"]), tmp_path / "new" / "plot.png")
    plot(compare(runs({"x": [1.0]})), tmp_path / "plot.png")
    figure, single = saved
    x, y, *_ = shown = [axes for axes in figure.axes if axes.get_visible()]
    assert [(axes.get_ylabel(), axes.get_xlabel()) for axes in shown] == [(n, "step") for n in "xyz"]
    assert [list(line.get_ydata()) for line in x.lines] == [[2, 2], [7, 7]]
    assert [set(band.get_paths()[0].vertices[:, 1]) for band in x.collections] == [{1, 3}]
    assert [line.get_marker() for line in y.lines if line.get_label() in ("1", "2")] == ["o", "s"]
    assert all(tick % 1 == 0 for tick in x.get_xticks())
    assert ([each.get_title().get_text() for each in figure.legends], single.legends) == (["lr"], [])
    assert (list(figure.get_size_inches()), (tmp_path / "new").is_dir()) == (pytest.approx([7, 5.8]), True)
