"""The top of a report, and its tables of classes."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.runs.reading.reader import Link, Run
from roleml.runs.reading.scores import Scores
from roleml.runs.report.summary import Status, by_class, summary
from roleml.runs.run import Run as Description

RUN = Run(Path("study"), [], {}, 1e9, 1e9 + 61, None)


def result(**values: Any) -> Any:
    return SimpleNamespace(step=None, title="Result", note="", groups={"tested": Scores.of(values)})


def words(html: str) -> str:
    return " ".join(re.sub("<[^>]+>", " ", html).split())


def top(run: Run = RUN, *, live: bool = False, **values: Any) -> str:
    return re.sub(r" began \S+ \S+", "", words(summary(run, result(**values), Status.of(run, live=live))))


def test_the_facts_have_the_duration_and_all_bytes() -> None:
    run = replace(RUN, actors={name: {"sent": {"nbytes": 1500}} for name in "ab"})
    assert top(run) == "study finished duration 1:01 2 actors 3.0 kB through the broker"
    assert (
        top(replace(run, actor_count=9, complete=False))
        == "study not finished duration 1:01 9 actors 3.0 kB through the broker"
    )


@pytest.mark.parametrize(
    ("silent_s", "is_stalled", "has_estimate"), [(1, False, True), (1, True, False), (600, False, False)]
)
def test_only_a_run_that_advances_has_time_left(monkeypatch, silent_s, is_stalled, has_estimate) -> None:
    entries = [
        Entry(1e9 + step, RoleInstanceID("a", "x"), step, {"steps": 800, "loss": 1}) for step in (1, 2)
    ]
    run = replace(RUN, entries=entries, began=1e9, ended=1e9 + 2)
    monkeypatch.setattr("time.time", lambda: run.ended + silent_s)
    assert (" left" in words(summary(run, result(), Status("running", is_stalled)))) == has_estimate


def test_only_a_live_page_has_a_bar() -> None:
    entries = [Entry(1e9 + step, RoleInstanceID("a", "x"), step, {"steps": 8, "loss": 1}) for step in (1, 2)]
    run = replace(RUN, entries=entries)
    assert 'style="width:25.0%"' in summary(run, result(), Status("running"))
    assert "width:" not in summary(run, result(), Status("finished"))
    assert top(run) == "study finished step 2/8 duration 1:01 1 actor"


@pytest.mark.parametrize(
    ("state", "reason", "end"),
    [
        ("complete", None, "a b 1 more warning c"),
        ("interrupted", None, "The run was interrupted Its numbers are not final. a b 1 more warning c"),
        ("failed", "why", "The run failed why 3 warnings a b c"),
    ],
)
def test_warnings_are_folded_after_two_and_all_after_a_failure(
    state: Any, reason: str | None, end: str
) -> None:
    run = replace(
        RUN, warnings=list("abc"), description=Description(Path(), "id", state=state, reason=reason)
    )
    assert top(run).partition("0 actors ")[2] == end


def test_a_warning_is_shown_once_with_its_place_from_the_log() -> None:
    logs = [
        LogLine(0, "a", level, "", text) for level, text in [("INFO", "talk"), *[("ERROR", "lost here")] * 2]
    ]
    assert top(replace(RUN, warnings=["lost", "other"], logs=logs)).endswith("0 actors other lost here")


def test_tiles_are_numbers_with_their_worst_client() -> None:
    values = {"a": 2, "a.q1": 1, "a.worst": 1, "a.count": 7, "b": "nan", "c": "text", "d": 3, "d.worst": 4}
    assert (
        top(**values).partition("Result tested ")[2]
        == "2 a worst of 7: 1 nan b 3 d worst of all: 4 4 d.worst"
    )


def test_a_confusion_matrix_is_shaded_by_the_share_of_its_row() -> None:
    html = by_class(result(confusion=[[1, 3], [0, 0]]))
    assert re.findall(r"--share:(\d+)%", html) == ["25", "75", "0", "0"]
    assert words(html).startswith("confusion matrix tested 0 1 0 1 3 1 0 0 Rows")


@pytest.mark.parametrize(
    "values",
    [
        {"other": [[1]]},
        {"confusion": 1},
        {"confusion": [1]},
        {"confusion": [["a"]]},
        {"confusion": [[1], [1, 2]]},
        {"other": {"f1": [1]}},
        {"per_class": [[1]]},
        {"per_class": {"f1": 1}},
    ],
)
def test_what_is_no_table_of_classes_is_not_shown(values: dict[str, Any]) -> None:
    assert by_class(result(**values)) == ""


@pytest.mark.parametrize(("classes", "more"), [(50, ""), (52, " 2 more classes are in the record.")])
def test_classes_beyond_fifty_are_counted(classes: int, more: str) -> None:
    assert words(by_class(result(per_class={"f1": [7] * classes}))).endswith(f"48 7 49 7{more}")


def test_links_are_sorted_by_size_and_empty_ones_left_out() -> None:
    actors = {"a": {"links": {"b": 1, "a": 0, "gone": 9}}, "b": {"links": {"a": 2}}}
    assert replace(RUN, actors=actors).links() == [Link("b", "a", 2), Link("a", "b", 1)]
