"""A record is whole, or says that it is not."""

from __future__ import annotations

import csv
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.library.recorder import recording as module
from roleml.library.recorder.entries import RECORD, Entry, RecordReader, read_record
from roleml.library.recorder.record import Record, gaps_of
from roleml.library.recorder.recording import Recording, recorded
from tests.actors import DEADLINE_S, Actors, at, in_thread, wait_until


class Learner(rml.Role):
    metrics = rml.Metrics()


@pytest.fixture
def actors() -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


def test_a_recording_waits_as_long_as_actors_answer(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    roles = {f"c{i}": Learner() for i in range(4)}
    for name, role in roles.items():
        actors.start(name, {"learner": role})
    with Recording(actors.broker, tmp_path) as recording:
        ask = recording.actor.reports_of

        def only_one_in_time(names: list[str], _: float) -> Any:
            return dict.fromkeys(names) | ask(names[:1], DEADLINE_S)

        monkeypatch.setattr(recording.actor, "reports_of", only_one_in_time)
        recording.follow(roles)
        for role in roles.values():
            role.metrics.log(1, loss=1.0)
        recording.finish()
    assert (len(read_record(tmp_path / RECORD)), gaps_of(tmp_path)) == (4, [])


def test_expected_roles_are_recorded_from_their_first_entry(
    actors: Actors, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    early, late = Learner(), Learner()
    actors.start("early", {"learner": early})
    early.metrics.log(0, loss=1.0)  # before the recording
    with Recording(actors.broker, tmp_path) as recording:
        recording.expect([at("early/learner"), at("late/learner"), at("late/mute"), at("never/learner")])
        recording.follow(["early"])
        actors.start("late", {"learner": late, "mute": rml.Role()})
        for role in (early, late):
            role.metrics.log(1, loss=0.5)
        recording.finish()
        # `finish` has only just asked for the log of the late actor.
        wait_until(lambda: "unaccepted_subscriptions" not in recording.actor.report())
    entries = sorted((str(entry.source), entry.step) for entry in read_record(tmp_path / RECORD))
    assert (entries, gaps_of(tmp_path)) == ([("early/learner", 1), ("late/learner", 1)], [])
    assert [record.message for record in caplog.records if record.levelname in ("WARNING", "ERROR")] == []


def test_lost_entries_and_those_of_a_late_actor_are_counted(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "LAST_ENTRIES_S", 0.01)
    first, late, arrived = Learner(), Learner(), threading.Event()
    actors.start("first", {"learner": first})
    with Recording(actors.broker, tmp_path, on_entry=lambda _: arrived.set()) as recording:
        recording.follow(["first"])
        first.metrics.log(1, loss=threading.Lock())  # cannot be sent
        first.metrics.log(2, loss=1.0)
        actors.start("late", {"learner": late})
        late.metrics.log(1, loss=1.0)
        recording.follow(["first", "late"])
        assert arrived.wait(DEADLINE_S)
        recording.finish()
    assert gaps_of(tmp_path) == ["it lacks 2 of 3 entries, from first/learner, late/learner"]
    assert "the record is not whole: it lacks 2 of 3" in caplog.text


@pytest.mark.parametrize(
    ("kept", "steps", "is_whole"), [(3, [1, 2, 3, 4], True), (2, [1, 2, 3, 4], False), (0, [1, 4], False)]
)
def test_a_recording_catches_up_on_entries_that_reach_back_to_its_record(
    actors: Actors, tmp_path: Path, kept: int, steps: list[int], is_whole: bool
) -> None:
    actors.start("a", {"learner": (role := Learner())})
    role.metrics.log(0, loss=1.0)  # so that no answer has all entries
    logged: list[Entry] = []
    with Recording(actors.broker, None, name="all", on_entry=logged.append) as everything:
        everything.follow(["a"])
        with Recording(actors.broker, tmp_path) as recording:
            recording.follow(["a"])
            role.metrics.log(1, loss=1.0)
            recording.finish()
        role.metrics.log(2, loss=1.0)
        role.metrics.log(3, loss=1.0)
        everything.finish()
    with Recording(actors.broker, tmp_path) as recording:
        recording.follow(["a"])
        recording.catch_up(["a"], lambda source, count: logged[count - 1 - kept :])
        role.metrics.log(4, loss=1.0)
        recording.finish()
    assert [entry.step for entry in read_record(tmp_path / RECORD)] == steps
    assert (gaps_of(tmp_path) == []) == is_whole


def test_entries_between_two_recordings_are_a_gap(actors: Actors, tmp_path: Path) -> None:
    actors.start("a", {"learner": (role := Learner())})
    role.metrics.log(1, loss=1.0)
    for logs_between in (False, False, True):
        assert gaps_of(tmp_path) == []
        if logs_between:
            role.metrics.log(3, loss=1.0)
        with Recording(actors.broker, tmp_path) as recording:
            recording.follow(["a"])
            role.metrics.log(2, loss=1.0)
            recording.finish()
    assert gaps_of(tmp_path) == ["it lacks entries of a/learner from between two recordings"]


def test_entries_before_the_recording_of_a_simulation_are_a_gap(actors: Actors, tmp_path: Path) -> None:
    with recorded(actors.broker, tmp_path) as recording:
        actors.start("a", {"learner": (role := Learner())})
        role.metrics.log(1, loss=1.0)
        recording.follow(["a"])
        recording.finish()
    assert gaps_of(tmp_path) == ["it lacks 1 of 1 entries, from a/learner"]


def test_a_silent_actor_is_a_gap(actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Recording(actors.broker, tmp_path) as recording:
        monkeypatch.setattr(recording.actor, "reports_of", lambda names, _: dict.fromkeys(names))
        recording.follow(["frozen"])
        recording.finish()
    assert gaps_of(tmp_path) == ["frozen did not answer at the end, and may have logged more"]


def test_entries_that_cannot_be_written_are_one_gap(tmp_path: Path) -> None:
    (tmp_path / RECORD).mkdir()
    with Record(tmp_path) as record:
        for step in (1, 2):
            record.add(Entry(1.0, at("a/b"), step, {}))
    (gap,) = gaps_of(tmp_path)
    assert gap.startswith("metrics of b could not be written: ")


def test_a_record_continues_after_a_process_was_killed_within_a_line(tmp_path: Path) -> None:
    first, second = (Entry(float(step), at("a/b"), step, {}) for step in (1, 2))
    (tmp_path / RECORD).write_text(first.to_json() + '\n{"ti')
    with Record(tmp_path) as record:
        record.add(second)
    assert read_record(tmp_path / RECORD) == [first, second]


def test_a_display_that_fails_does_not_end_the_run(caplog: pytest.LogCaptureFixture) -> None:
    with Record(None, on_progress=lambda _: 1 / 0) as record:
        record.show()
        record.finish({})
    assert caplog.text.count("the progress is no longer shown") == 1


def test_a_growing_record_yields_each_entry_once(tmp_path: Path) -> None:
    entries = [Entry(1.0, at("a/b"), step, {}) for step in range(3)]
    text, reader, found = (
        "".join(each.to_json() + "\n" for each in entries),
        RecordReader(tmp_path / RECORD),
        [],
    )
    for end in range(len(text) + 1):
        (tmp_path / RECORD).write_text(text[:end])
        found += reader.new()
    assert found == entries


def test_a_spreadsheet_takes_names_for_text(tmp_path: Path) -> None:
    names = {
        "=1+1": "'=1+1",
        "-log p": "'-log p",
        " @A1": "' @A1",
        "a;=1": "a;'=1",
        "a\r=1": r"a\r=1",
        "a, b": "a, b",
    }
    with Record(tmp_path) as record:
        record.add(Entry(1.0, at("-a/b"), -1, dict.fromkeys(names, -0.5)))
    _, *rows = csv.reader((tmp_path / "record.csv").read_text().splitlines())
    assert rows == [["1.0", "'-a/b", "-1", cell, "-0.5"] for cell in names.values()]


def test_a_metric_may_have_the_name_of_a_key_of_its_line() -> None:
    entry = Entry(1.0, at("a/b"), 2, {"time": 0.5, "step": 7, "source": "web", "loss": 3.0})
    assert Entry.of_json(entry.to_json()) == entry


#: Longer than any test waits for a result.
FOREVER_S = 100 * DEADLINE_S


def test_following_waits_for_a_slow_subscription(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    actors.start("a", {"learner": (role := Learner())})
    with Recording(actors.broker, tmp_path) as recording:
        relationships, clock, later = recording.actor.ctx.relationships, [0.0], []
        add = relationships.add_to_relationship

        def sleep(seconds: float) -> None:  # the subscription begins after half a minute of this clock
            clock[0] = min(clock[0] + seconds, 30)
            while clock[0] == 30 and later:
                add(*later.pop())

        monkeypatch.setattr(relationships, "add_to_relationship", lambda *args: later.append(args))
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock[0], sleep=sleep))
        recording.follow(["a"], 60)
        monkeypatch.undo()
        role.metrics.log(1, loss=1.0)
        recording.finish()
    assert (len(read_record(tmp_path / RECORD)), gaps_of(tmp_path)) == (1, [])


@pytest.mark.parametrize("leaves", ["before its report", "before the subscription", "before the end"])
def test_a_recording_does_not_wait_for_an_actor_that_is_gone(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, leaves: str
) -> None:
    monkeypatch.setattr(module, "PROMPT_S", 0.01)
    actor = actors.start("a", {"learner": Learner()})
    with Recording(actors.broker, tmp_path) as recording:
        ask = recording.actor.reports_of

        def ask_and_leave(names: list[str], timeout_s: float) -> Any:
            reports = ask(names, timeout_s)
            actor.stop()
            return reports

        if leaves == "before its report":
            actor.stop()
        elif leaves == "before the subscription":
            monkeypatch.setattr(recording.actor, "reports_of", ask_and_leave)
        in_thread(recording.follow, ["a"], FOREVER_S).result(DEADLINE_S)
        actor.stop()
        in_thread(recording.finish, FOREVER_S).result(DEADLINE_S)
    assert gaps_of(tmp_path) == []
