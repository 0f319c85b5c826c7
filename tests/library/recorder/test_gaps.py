"""A record with entries that cannot be written or do not arrive, and the number of its requests."""

from __future__ import annotations

import errno
import io
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.core.actor.actor import BaseActor
from roleml.library.recorder import record as module
from roleml.library.recorder import recording
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine, read_logs
from roleml.library.recorder.record import Record, gaps_of, reports_in
from roleml.library.recorder.recording import Recording, Unrecorded, recorded
from roleml.library.recorder.writers import open_to_append
from roleml.messaging.exceptions import MsgConnectionError
from tests.actors import Actors, at

ENTRY, WARNING = Entry(1, at("a/r"), 1, {"loss": 1.0}), LogLine(1, "a", "WARNING", "", "careful")


def test_a_closed_record_takes_nothing_more(tmp_path: Path) -> None:
    shown, seen = Mock(), list[Entry]()
    with Record(tmp_path / "run", on_progress=shown, on_entry=seen.append) as record:
        assert json.loads((record.folder / "actors.json").read_text()).keys() == {"began", "actors"}
        record.add(ENTRY)
        for line in (WARNING, WARNING._replace(level="INFO", text="news")):
            record.add_log(line)
        record.add_reports({"a": 1, "b": 1})
        assert reports_in(record.folder) == {"a": 1, "b": 1}
        record.finish({"b": 2})
    record.add(ENTRY)
    record.add_log(WARNING)
    assert (seen, record.numbers.total(), len(read_logs(record.folder / "logs.jsonl"))) == ([ENTRY], 1, 2)
    (progress,) = shown.call_args.args
    assert (progress.done, progress.finished, progress.warnings) == (1, True, ("careful",))
    assert reports_in(record.folder) == {"a": 1, "b": 2}


def test_a_full_disk_is_one_warning_with_the_folder(tmp_path: Path, monkeypatch: Any, caplog: Any) -> None:
    full = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    with Record(tmp_path) as record, monkeypatch.context() as patch:
        for owner, name in ((module.Writers, "write"), (module.LogFile, "write"), (Record, "_write")):
            patch.setattr(owner, name, full)
        record.add(ENTRY)
        record.add_log(WARNING)
        record.add_reports({"a": 1})
    (text,) = caplog.messages
    assert f"cannot use {tmp_path}: No space left on device; free some space" in text


def test_each_gap_is_one_line_and_a_failed_display_is_left_alone(tmp_path: Path) -> None:
    shown = Mock(side_effect=KeyError)
    with Record(tmp_path, ["other"], on_progress=shown) as record:
        for _ in range(2):
            record.add(ENTRY)
            record.add_gap("one\n  line")
            record.show()
    first, second = gaps_of(tmp_path)
    assert first.startswith("metrics of r could not be written: unknown format of a record 'other'")
    assert (second, shown.call_count) == ("one line", 1)


def test_files_that_cannot_be_written_are_warnings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    warned: list[str] = []
    monkeypatch.setattr(module, "warn_once", lambda _, text: warned.append(text.partition(":")[0]))
    with Record(tmp_path) as record:
        (tmp_path / "actors.json").unlink()
        for name in ("logs.jsonl", "actors.json", "gaps.txt"):
            (tmp_path / name).mkdir()
        record.add_log(WARNING)
        record.add_reports({})
        record.add_gap("something")
    assert warned == [
        "the logs of the actors are not recorded",
        "the reports of the actors are not recorded",
        "the gaps of the record are not saved",
    ]


@pytest.mark.parametrize(
    ("actors", "cost_s", "waits", "surveys"),
    [(1, 0, [0.25] * 9, [1, 2]), (15, 0, [0.25] * 9, [1.5]), (1, 1 / 128, [0.25, 0.25, 1.5625], [2.0625])],
)
def test_many_actors_are_asked_and_a_slow_display_is_called_more_rarely(
    actors: int, cost_s: float, waits: list[float], surveys: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    waited, surveyed, shown = list[float](), list[float](), Mock()
    clock = SimpleNamespace(
        time=float, monotonic=lambda: 7 + sum(waited), thread_time=lambda: shown.call_count * cost_s
    )
    monkeypatch.setattr(module, "time", clock)
    record, looked = Record(None, on_progress=shown), Mock()
    monkeypatch.setattr(
        record._ended, "wait", lambda seconds: len(waited) == len(waits) or waited.append(seconds)
    )
    record.begin(actors, lambda: surveyed.append(sum(waited)), looked)
    record.stop_watching()
    assert (waited, surveyed, looked.call_count) == (waits, surveys, len(waits))


@pytest.mark.parametrize("lines", [b"", b"a\n", b"a\n" * io.DEFAULT_BUFFER_SIZE], ids=len)
@pytest.mark.parametrize("rest", [0, 1, io.DEFAULT_BUFFER_SIZE + 1])
def test_an_incomplete_last_line_is_removed_however_long(lines: bytes, rest: int, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(lines + b"x" * rest)
    open_to_append(tmp_path / "file").close()
    assert (tmp_path / "file").read_bytes() == lines


class Others:
    """The actor of a recording. All roles of the others are called `r`, and no entry of theirs arrives."""

    def __init__(self) -> None:
        #: the process and the number of entries of each actor that answers
        self.told: dict[str, tuple[int, int]] = {}
        self.ctx = self.stop = self.start = self.add_role = Mock()

    def report(self) -> Any:
        return {"subscriptions": [{"source": f"{name}/r"} for name in self.told]}

    def reports_of(self, names: Any, _: float) -> Any:
        found = {
            name: {
                "pid": pid,
                "log_remote": False,
                "roles": {"r": {"events": {"metrics": n}, "executing": 0}},
            }
            for name, (pid, n) in self.told.items()
        }
        return {name: found.get(name) for name in names}


@pytest.fixture
def others(monkeypatch: pytest.MonkeyPatch) -> Others:
    others = Others()
    monkeypatch.setattr(recording, "BaseActor", lambda *_, **__: others)
    monkeypatch.setattr(recording, "LAST_ENTRIES_S", 0)
    monkeypatch.setattr(Record, "begin", lambda *_: None)
    return others


@pytest.mark.parametrize(
    ("from_start", "later", "gaps"),
    [
        (False, {"a": (1, 3)}, []),
        (True, {"a": (1, 3)}, ["it lacks 3 of 3 entries, from a/r"]),
        (False, {"a": (1, 5)}, ["it lacks 2 of 2 entries, from a/r"]),
        (False, {"a": (2, 5)}, ["it lacks 5 of 5 entries, from a/r"]),
        (False, {"a": (1, 2)}, ["it lacks 2 of 2 entries, from a/r"]),
        (False, dict.fromkeys("abcd", (1, 3)), ["it lacks 9 of 9 entries, from b/r, c/r, d/r"]),
        (False, dict.fromkeys("abcd", (1, 4)), ["it lacks 13 of 13 entries, from a/r, b/r, c/r and 1 more"]),
    ],
)
def test_entries_are_missing_if_reports_count_them_since_the_beginning(
    others: Others, from_start: bool, later: Any, gaps: list[str], tmp_path: Path
) -> None:
    others.told = {"a": (1, 3)}
    with Recording("", tmp_path, from_start=from_start) as record:
        record.follow(["a"])
        others.told = later
        record.follow(later)
        record.finish()
    assert gaps_of(tmp_path) == gaps


@pytest.mark.parametrize(
    ("now", "kept", "gap"),
    [((1, 3), 0, False), ((1, 4), 0, True), ((2, 3), 0, True), ((2, 3), 2, True), ((2, 3), 3, False)],
)
def test_entries_between_two_recordings_are_a_gap_unless_all_are_caught_up(
    others: Others, now: tuple[int, int], kept: int, gap: bool, tmp_path: Path
) -> None:
    for others.told["a"] in ((1, 3), now):
        with Recording("", tmp_path) as record:
            record.follow(["a"])
            if others.told["a"][0] == 2:
                record.catch_up(["a"], lambda *_: [ENTRY._replace(time=time) for time in range(kept)])
            record.finish()
    assert (gaps_of(tmp_path), record.entries) == (
        ["it lacks entries of a/r from between two recordings"] * gap,
        kept,
    )


def test_only_a_folder_needs_the_broker_to_admit_a_recording(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recording, "Recording", made := Mock(side_effect=MsgConnectionError("refused")))
    for display in (None, print):
        with recorded("", None, display) as found:
            assert (type(found), made.called) == (Unrecorded, display is print)
    with pytest.raises(MsgConnectionError), recorded("", tmp_path):
        pass


def test_no_log_is_awaited_from_an_actor_without_the_native_role(tmp_path: Path) -> None:
    actors = Actors()
    actors.start("worker")
    actors.start("observer", cls=BaseActor)
    try:
        with Recording(actors.broker, tmp_path, name="recorder") as made:
            made.follow(["worker", "observer"])
            members = made.actor.ctx.relationships.all_relationships().values()
            followed = {member for each in members for member in each if member.actor_name != "recorder"}
    finally:
        actors.stop()
    assert followed == {at("worker/actor")}
