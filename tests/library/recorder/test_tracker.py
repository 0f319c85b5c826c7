"""The progress that follows from entries and reports, by a clock that the test sets."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from roleml.library.recorder.entries import Entry
from roleml.library.recorder.progress import Member, PlainDisplay, Progress, Step, Tracker
from tests.actors import at


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Any:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr("roleml.library.recorder.progress.time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def test_the_time_left_follows_the_pace_so_far(clock: Any) -> None:
    tracker = Tracker()
    clock.now = 110
    tracker.begin()
    tracker.add(Entry(50, at("a/r"), 2, {"steps": 10}))
    assert tracker.now().left_s is None
    clock.now = 120
    tracker.add(Entry(56, at("a/r"), 4, {"loss": 1}))
    clock.now = 125
    assert (tracker.now().elapsed_s, tracker.now().left_s) == (15, 6 * 3 - 5)
    assert str(tracker.now()) == "step 4/10  loss 1  0:15 elapsed  0:13 left"
    assert str(tracker.now(finished=True)) == "step 4/10  loss 1  0:15 elapsed"


def test_a_step_has_the_mean_of_all_actors_and_an_earlier_one_begins_a_new_run() -> None:
    tracker = Tracker()
    for actor, step, values in [("a", None, {"loss": 1, "seconds": 2}), ("a", None, {"loss": 5})]:
        tracker.add(Entry(9, at(f"{actor}/r"), step, values))
    assert tracker.now().done == 2
    tracker.add(Entry(9, at("b/r"), 1, {"loss": 4}))
    tracker.add(Entry(9, at("b/r"), 1, {"f1": 3}))
    tracker.add(Entry(9, at("b/r"), 2, {"chosen_step": 1, "loss": 9}))
    steps = [Step(1, {"loss": 2.5, "f1": 3}, 2, []), Step(2, {"loss": 5}, 0, [])]
    assert (tracker.now().steps, tracker.now().done) == (steps, 1)
    tracker.add(Entry(9, at("a/r"), 1, {"loss": 7}))
    assert tracker.now().steps == [Step(1, {"loss": 7}, 0, [])]


def test_members_are_the_actors_with_roles_and_then_those_that_work_for_the_leader() -> None:
    def reports(busy: str) -> dict[str, Any]:
        found = {name: {"roles": {"r": {"executing": name == busy}}} for name in ("c10", "c2", "s")}
        return found | {"recorder": {"roles": {"actor": {"executing": 1}}}}

    tracker = Tracker()
    assert tracker.now().members == []
    tracker.update(reports("c2"))
    assert tracker.now().members == [("s", False, None), ("c2", True, None), ("c10", False, None)]
    tracker.expect(at("c2/trainer"))
    tracker.add(Entry(9, at("s/coordinator"), 1, {"loss": 1, "participants": ["c10/trainer", "c2/trainer"]}))
    tracker.add(Entry(9, at("c10/trainer"), 1, {"seconds": 1, "loss": 3}))
    assert (tracker.role, tracker.now().steps[0].participants) == ("coordinator", ["c2", "c10"])
    assert tracker.now().members == [Member("c2", True, None), Member("c10", True, 3)]
    tracker.add(Entry(9, at("c10/trainer"), 2, {"loss": 2}))
    assert tracker.now().members[1] == Member("c10", True, 2)
    tracker.update(reports("s"))
    assert tracker.now().members == [Member("c2", False, None), Member("c10", False, 2)]


def test_the_first_hundred_different_warnings_are_kept() -> None:
    tracker = Tracker()
    for number in range(300):
        tracker.warn(str(number // 2))
    assert tracker.now().warnings == tuple(map(str, range(100)))


@pytest.mark.parametrize(
    ("elapsed_s", "done", "finished", "lines"),
    [(1020, 2, False, 0), (1021, 2, False, 1), (1000, 2, True, 1), (1111, 1, False, 0), (1112, 1, False, 1),
     (1112, 1, True, 0)],
)  # fmt: skip
def test_the_lines_of_a_long_run_are_further_apart(
    elapsed_s: float, done: int, finished: bool, lines: int, capsys: pytest.CaptureFixture[str]
) -> None:
    display = PlainDisplay()
    display(Progress(1000, done=1, total=9))
    display(Progress(elapsed_s, done=done, total=9, finished=finished))
    assert len(capsys.readouterr().err.splitlines()) == 1 + lines
