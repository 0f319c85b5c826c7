"""The progress of a run, calculated from logged metrics and reports."""

from __future__ import annotations

from typing import Any

import pytest

import roleml.essentials as rml
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.progress import Member, Tracker, clock


def tracker(*entries: tuple[float, str, int | None, dict[str, Any]]) -> Tracker:
    tracker = Tracker()
    for time, source, step, values in entries:
        tracker.add(Entry(time, rml.RoleInstanceID.of(source), step, values))
    return tracker


def report(**executing: int) -> dict[str, Any]:
    return {"roles": {name: {"executing": number} for name, number in executing.items()}}


def test_the_role_with_the_fewest_actors_determines_the_steps() -> None:
    clients = ["c1/trainer", "c10/trainer", "c9/trainer"]
    found = tracker(
        (100, "s/coordinator", 0, {"steps": 4, "participants": []}),
        (101, "c1/trainer", 1, {"loss": 0.5, "seconds": 1.0}),
        (101, "c10/trainer", 1, {"loss": 0.25, "seconds": 1.0}),
        (101, "c9/trainer", 1, {"loss": 0.75, "seconds": 1.0}),
        (102, "s/coordinator", 1, {"accuracy": 0.5, "participants": clients, "seconds": 1.5, "bytes": 7}),
    )
    now = found.now()
    assert now.position == "round 1/4"
    (step,) = now.steps
    assert (step.metrics, step.seconds, step.participants) == ({"accuracy": 0.5}, 1.5, ["c1", "c9", "c10"])
    assert now.members == [Member("c1", True, 0.5), Member("c9", True, 0.75), Member("c10", True, 0.25)]
    assert now.left_s == pytest.approx(6, abs=5)  # 3 more steps of 2 seconds
    found.update({"c1": report(trainer=1), "c9": report(trainer=0), "c10": report(trainer=0)})
    assert [member.busy for member in found.now().members] == [True, False, False]


def test_the_slowest_peer_determines_the_step() -> None:
    now = tracker(
        (101, "a/peer", 1, {"loss": 1.0}),
        (102, "a/peer", 2, {"loss": 0.5}),
        (103, "b/peer", 1, {"loss": 2.0}),
    ).now()
    assert now.position == "step 1"
    assert now.left_s is None
    assert [step.metrics["loss"] for step in now.steps] == [1.5, 0.5]
    assert [member.name for member in now.members] == ["a", "b"]


def test_steps_without_a_number_are_counted_and_a_new_run_resets_the_count() -> None:
    entries = [(100 + i, "a/learner", None, {"loss": 1.0}) for i in range(3)]
    assert tracker(*entries).now().position == "step 3"
    assert tracker(*entries, (110, "a/learner", 0, {"steps": 5})).now().position == "step 0/5"


def test_an_application_without_metrics_shows_its_busy_actors() -> None:
    silent = Tracker()
    silent.update({"a": report(worker=1, actor=0), "b": report(worker=0), "recorder": report(actor=1)})
    now = silent.now()
    assert now.position == ""
    assert now.members == [Member("a", True, None), Member("b", False, None)]


def test_durations_are_formatted_like_a_clock() -> None:
    assert [clock(seconds) for seconds in (0.4, 59.6, 3599, 3600)] == ["0:00", "1:00", "59:59", "1:00:00"]


def test_only_what_has_changed_is_calculated_again() -> None:
    found = tracker(
        (101, "a/peer", 1, {"loss": 1.0}),
        (101, "b/peer", 1, {"loss": 3.0}),
        (102, "a/peer", 2, {"loss": 1.0}),
    )
    before = found.now()
    found.add(Entry(103, rml.RoleInstanceID("b", "peer"), 2, {"loss": 2.0}))
    after = found.now()
    assert after.steps[0] is before.steps[0]
    assert after.members[0] is before.members[0]
    assert (after.steps[1].metrics, after.members[1].metric) == ({"loss": 1.5}, 2.0)
