"""Checkpoints of actors, and resuming from them."""

from __future__ import annotations

import io
import json
import threading
import zlib
from collections import Counter
from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import IO, Any

import numpy as np
import pytest

from roleml.core.actor import idempotency
from roleml.core.actor.checkpoint_file import CHECKSUM_BYTES, read_frame
from roleml.core.actor.checkpoints import CheckpointError, Checkpoints
from roleml.core.actor.elements import Elements
from roleml.core.actor.idempotency import TaskName
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service, Task
from roleml.core.role.elements import Element, ElementImplementation, Factory
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Stateful
from roleml.core.status import StatusTransferCallbackError
from roleml.messaging.codec import Body, Codec
from roleml.shared.interfaces import Runnable
from roleml.shared.stop_limit import stop_limit
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at, in_thread


class Tally:
    """An object with state."""

    def __init__(self) -> None:
        self.n = 0

    def state_dict(self) -> dict[str, int]:
        return {"n": self.n}

    def load_state_dict(self, state_dict: Mapping[str, int]) -> None:
        self.n = state_dict["n"]


class Counting(Role):
    """A role that counts its calls."""

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.RLock()
        self.count = 0
        self.ran: Counter[str] = Counter()
        self.gate = Gate()
        self.fails = False

    tally: Element[Any] = Element(Tally, default_constructor=Tally)

    def quiescent(self) -> AbstractContextManager[Any]:
        return self.lock

    def state_dict(self) -> dict[str, Any]:
        return {"count": self.count, "array": np.arange(3.0)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        assert state_dict["array"].tolist() == [0.0, 1.0, 2.0]
        self.count = state_dict["count"]

    def _up(self) -> int:
        with self.lock:
            self.count += 1
            self.tally().n += 10
            return self.count

    @Service(expand=True)
    def bump(self, _: RoleInstanceID) -> int:
        return self._up()

    @Service(expand=True, checkpoint=True)
    def bump_and_save(self, _: RoleInstanceID) -> int:
        return self._up()

    @Task(expand=True, checkpoint=True)
    def work(self, _: RoleInstanceID) -> int:
        self.ran["work"] += 1
        if self.fails:
            raise ValueError("not today")
        return self._up()

    @Task(expand=True)
    def wait(self, _: RoleInstanceID) -> int:
        self.ran["wait"] += 1
        self.gate.pass_through()
        return self._up()


class Silent(Role):
    """A role with state, but without channels."""

    def __init__(self, word: str = "") -> None:
        super().__init__()
        self.word = word

    def state_dict(self) -> str:
        return self.word

    def load_state_dict(self, state_dict: str) -> None:
        self.word = state_dict


@pytest.fixture
def probe(actors: Actors) -> Probe:
    probe = Probe()
    actors.start("P", {"probe": probe})
    return probe


def start(actors: Actors, folder: Path, role: Role | None = None, **more: Any) -> Any:
    """Start the actor ``A``, and resume from its checkpoint if there is one."""
    options = {"checkpoint": folder, "resume": True, **more}
    return actors.start("A", {"role": role or Counting()}, **options)


def content(folder: Path, actor: str = "A") -> Any:
    return Codec().decode(Body.from_frame(read_frame(folder / f"{actor}.checkpoint")[0]))


# saving


def test_an_actor_continues_from_its_last_checkpoint(actors: Actors, probe: Probe, tmp_path: Path) -> None:
    first = start(actors, tmp_path)
    assert probe.call(at("A/role"), "bump-and-save") == 1
    assert probe.call(at("A/role"), "bump") == 2  # not saved
    first.stop()

    second = Counting()
    start(actors, tmp_path, second)
    assert (second.count, second.tally().n) == (1, 10)
    assert probe.call(at("A/role"), "bump") == 2
    assert probe.call_task(at("A/role"), "work").result(DEADLINE_S) == 3
    assert content(tmp_path)["roles"]["role"]["state"]["count"] == 3


def test_a_handler_that_a_stop_has_abandoned_saves_nothing(
    actors: Actors, probe: Probe, tmp_path: Path
) -> None:
    class Late(Counting, Runnable):
        has_ended = threading.Event()

        def run(self) -> None:
            self.has_ended.wait(DEADLINE_S)

        def stop(self) -> None:  # it is called after the handler was abandoned, and before the role ends
            self.gate.open()
            self.has_ended.wait(DEADLINE_S)

        @Task(expand=True)
        def save_late(self, _: RoleInstanceID) -> None:
            self.gate.pass_through()
            self._up()
            try:
                self.save_checkpoint()
            finally:
                self.has_ended.set()

    role = Late()
    actor = start(actors, tmp_path, role)
    probe.call(at("A/role"), "bump-and-save")
    probe.call_task(at("A/role"), "save-late")
    role.gate.entered()
    actor.stop(0.01)
    assert role.has_ended.wait(DEADLINE_S)
    assert (role.count, content(tmp_path)["roles"]["role"]["state"]["count"]) == (2, 1)


def test_the_limit_of_a_stop_waits_for_a_checkpoint_that_is_being_written(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    role, gate = Counting(), Gate()
    start(actors, tmp_path, role)
    monkeypatch.setattr(Checkpoints, "_write", lambda *_: gate.pass_through())
    saving = in_thread(role.save_checkpoint)
    gate.entered()
    assert stop_limit.is_paused
    gate.open()
    saving.result(DEADLINE_S)
    assert not stop_limit.is_paused


def test_without_a_folder_nothing_is_saved(actors: Actors, probe: Probe, tmp_path: Path) -> None:
    role = Counting()
    actors.start("A", {"role": role})
    assert probe.call(at("A/role"), "bump-and-save") == 1
    role.save_checkpoint()
    assert not role.keeps_checkpoints
    assert list(tmp_path.iterdir()) == []


def test_saving_one_role_keeps_the_saved_state_of_the_others(
    actors: Actors, probe: Probe, tmp_path: Path
) -> None:
    first = actors.make("A", {"role": Counting(), "silent": Silent("a")}, checkpoint=tmp_path)
    first.start()
    first.roles["role"].save_checkpoint()
    first.roles["silent"].word = "b"  # changed, but not saved
    probe.call(at("A/role"), "bump-and-save")
    assert content(tmp_path)["roles"]["silent"]["state"] == "a"
    first.stop()

    second = start(actors, tmp_path)  # the other role is added later
    probe.call(at("A/role"), "bump-and-save")
    late = Silent()
    second.add_role("silent", late)
    assert late.word == ""
    second.start_role("silent")
    assert late.word == "a"
    assert second.roles["role"].count == 2


def test_elements_are_saved_by_their_serialisers_or_their_own_state(actors: Actors, tmp_path: Path) -> None:
    def write(obj: Any, file: IO[str]) -> None:
        json.dump(obj, file)

    class Worker(Role):
        table: Element[Any] = Element(
            dict,
            default_constructor=dict,
            default_serializer=write,
            default_serializer_mode="text",
            default_deserializer=json.load,
            default_deserializer_mode="text",
        )
        blob: Element[Any] = Element(
            bytes,
            default_constructor=bytes,
            default_serializer=lambda obj, file: file.write(obj),
            default_deserializer=lambda file: file.read(),
        )
        merger: Factory[Any] = Factory(object)
        unused: Element[Any] = Element(Tally, default_constructor=Tally)
        plain: Element[Any] = Element(list, default_constructor=list)

    class Maker(Tally):
        def __call__(self) -> list[int]:
            self.n += 1
            return [self.n]

    def actor() -> Any:
        made = actors.make("A", {"role": Worker()}, checkpoint=tmp_path, resume=True)
        made.implement_element("role", "merger", ElementImplementation(constructor=Maker()))
        made.start()
        return made

    first = actor()
    role = first.roles["role"]
    role.table()["x"] = 1
    assert role.blob() == b""
    role.blob.deserialize(io.BytesIO(b"\0\1"))
    role.plain().append(1)
    assert [role.merger(), role.merger()] == [[1], [2]]
    role.save_checkpoint()
    first.stop()
    assert set(content(tmp_path)["roles"]["role"]["elements"]) == {"table", "blob", "merger"}

    role = actor().roles["role"]
    assert (role.table(), role.blob(), role.merger(), role.plain()) == ({"x": 1}, b"\0\1", [3], [])


def test_no_other_handler_runs_between_a_handler_and_its_checkpoint(
    actors: Actors, probe: Probe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    role, gate = Counting(), Gate()
    start(actors, tmp_path, role)
    save = Checkpoints.save

    def slowly(self: Checkpoints, name: str | None = None) -> None:
        gate.pass_through()
        save(self, name)

    monkeypatch.setattr(Checkpoints, "save", slowly)
    saving = in_thread(probe.call, at("A/role"), "bump-and-save")
    gate.entered()
    other = in_thread(probe.call, at("A/role"), "bump")
    gate.open()
    assert saving.result(DEADLINE_S) == 1
    assert other.result(DEADLINE_S) == 2
    assert content(tmp_path)["roles"]["role"]["state"]["count"] == 1


def test_saving_waits_for_a_running_handler_that_saves_its_own_role(
    actors: Actors, probe: Probe, tmp_path: Path
) -> None:
    class Held(Counting):
        @Task(expand=True, checkpoint=True)
        def hold(self, _: RoleInstanceID) -> int:
            self.gate.pass_through()
            return self._up()

    role = Held()
    actor = actors.start("A", {"role": role, "silent": Silent("a")}, checkpoint=tmp_path)
    task = probe.call_task(at("A/role"), "hold", key="a")
    role.gate.entered()
    saving = in_thread(actor.roles["silent"].save_checkpoint)
    role.gate.open()
    assert task.result(DEADLINE_S) == 1
    saving.result(DEADLINE_S)
    assert content(tmp_path)["roles"]["role"]["state"]["count"] == 1
    assert content(tmp_path)["roles"]["silent"]["state"] == "a"


def test_an_older_state_does_not_replace_a_newer_one(
    actors: Actors, probe: Probe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    role, gate, part = Counting(), Gate(), Checkpoints._part

    def slowly(self: Checkpoints, name: str) -> Any:
        taken = part(self, name)
        if name == "silent":
            gate.pass_through()
        return taken

    monkeypatch.setattr(Checkpoints, "_part", slowly)
    actor = actors.start("A", {"role": role, "silent": Silent("a")}, checkpoint=tmp_path)
    saving = in_thread(actor.roles["silent"].save_checkpoint)
    gate.entered()  # it has already taken the older state of the other role
    assert probe.call_task(at("A/role"), "work", key="a").result(DEADLINE_S) == 1
    gate.open()
    saving.result(DEADLINE_S)
    assert content(tmp_path)["roles"]["role"]["state"]["count"] == 1
    assert len(content(tmp_path)["roles"]["role"]["answers"]) == 1


def test_a_role_with_both_methods_is_stateful() -> None:
    assert isinstance(Counting(), Stateful)
    assert not isinstance(Probe(), Stateful)


# repeated tasks


def test_a_task_with_the_same_key_runs_once(actors: Actors, probe: Probe, tmp_path: Path) -> None:
    first = Counting()
    actor = start(actors, tmp_path, first)
    call = lambda key: probe.call_task(at("A/role"), "work", key=key).result(DEADLINE_S)  # noqa: E731
    assert [call("a"), call("a"), call("b"), call("b")] == [1, 1, 2, 2]
    assert first.ran["work"] == 2
    actor.stop()

    second = Counting()
    start(actors, tmp_path, second)
    assert call("b") == 2
    assert second.ran["work"] == 0
    assert call("a") == 3  # only the last result is stored
    assert call("") == 4
    assert call("") == 5


def test_without_checkpoints_a_call_joins_a_running_task_with_the_same_key(
    actors: Actors, probe: Probe
) -> None:
    role = Counting()
    actors.start("A", {"role": role})
    one = probe.call_task(at("A/role"), "wait", key="a")
    role.gate.entered()
    same = probe.call_task(at("A/role"), "wait", key="a")
    other = probe.call_task(at("A/role"), "wait", key="b")
    role.gate.entered()
    role.gate.open()
    assert one.result(DEADLINE_S) == same.result(DEADLINE_S)
    assert other.result(DEADLINE_S) != one.result(DEADLINE_S)
    assert role.ran["wait"] == 2
    assert probe.call_task(at("A/role"), "wait", key="a").result(DEADLINE_S) == 3


def test_a_task_that_failed_runs_again(actors: Actors, probe: Probe, tmp_path: Path) -> None:
    role = Counting()
    start(actors, tmp_path, role)
    role.fails = True
    with pytest.raises(HandlerError, match="not today"):
        probe.call_task(at("A/role"), "work", key="a").result(DEADLINE_S)
    role.fails = False
    assert probe.call_task(at("A/role"), "work", key="a").result(DEADLINE_S) == 1


def test_the_key_of_a_group_call_is_separate_for_each_member(
    actors: Actors, probe: Probe, tmp_path: Path
) -> None:
    roles = {name: Counting() for name in ("A", "B", "C")}
    for name, role in roles.items():
        actors.start(name, {"role": role}, checkpoint=tmp_path)
    group = [at(f"{name}/role") for name in roles]
    for _ in range(2):
        done: list[int] = []
        ended = threading.Semaphore(0)

        def take(_: RoleInstanceID, task: Any, done: list[int] = done, ended: Any = ended) -> None:
            done.append(task.result())
            ended.release()

        probe.call_task_group(group, "work", key="round 1", on_result=take)
        assert all(ended.acquire(timeout=DEADLINE_S) for _ in group)
        assert done == [1, 1, 1]
    assert [role.ran["work"] for role in roles.values()] == [1, 1, 1]


def test_a_key_that_is_too_long_is_refused_at_the_call(actors: Actors, probe: Probe) -> None:
    actors.start("A", {"role": Counting()})
    assert probe.call_task(at("A/role"), "work", key="k" * 200).result(DEADLINE_S) == 1
    with pytest.raises(ValueError, match="at most 200 bytes, not 202"):
        probe.call_task(at("A/role"), "work", key="é" * 101)
    with pytest.raises(ValueError, match="at most 200 bytes"):
        probe.call_task_group([at("A/role")], "work", key="k" * 201)


def test_a_result_that_cannot_be_encoded_is_not_stored(
    actors: Actors, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    class Local(Role):
        @Task(expand=True, checkpoint=True)
        def make(self, _: RoleInstanceID) -> object:
            return object()

    actor = actors.start("A", {"role": Local()}, checkpoint=tmp_path)
    call = lambda: actor.call_task("role", "role", "make", ({}, {}), "a").result(DEADLINE_S)  # noqa: E731
    assert call() is not call()
    assert "cannot save the result of role.make" in caplog.text


def serve(checkpoints: Checkpoints, task_id: str, work: Any) -> Any:
    task = TaskName(("P", "probe"), "role", "work", task_id)
    return checkpoints.serve("role", work, save=True, task=task, task_id=task_id)


def checkpoints_of(folder: Path, role: Role) -> Checkpoints:
    return Checkpoints(folder, "A", {"role": role}, Elements(), resume=True)


def test_a_redelivered_task_gets_its_result_from_the_checkpoint(tmp_path: Path) -> None:
    assert serve(checkpoints_of(tmp_path, Silent()), "17", lambda: {"x": np.ones(2)})["x"].tolist() == [1, 1]
    again = serve(checkpoints_of(tmp_path, Silent()), "17", lambda: pytest.fail("it ran again"))
    assert again["x"].tolist() == [1, 1]


def test_the_number_of_stored_results_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "MOST_ANSWERS", 2)
    checkpoints = checkpoints_of(tmp_path, Silent())
    ran: list[str] = []
    for role in "abac":
        task = TaskName(("P", role), "role", "work", f"{role}{len(ran)}")
        checkpoints.serve("role", partial(ran.append, role), save=True, task=task)
    assert [place[0][1] for place in content(tmp_path)["roles"]["role"]["answers"]] == ["a", "c"]


def test_one_crash_does_not_count_for_a_task_that_saved_a_checkpoint(tmp_path: Path) -> None:
    first = checkpoints_of(tmp_path, Silent())
    assert first.survived == []
    seen = []

    def run() -> None:
        first.save()
        seen.append(checkpoints_of(tmp_path, Silent()).survived)

    serve(first, "17", run)
    assert seen == [[("P", "17")]]

    def die() -> None:
        first.save()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        serve(first, "18", die)
    second = checkpoints_of(tmp_path, Silent())
    assert second.survived == [("P", "18")]
    second.start()
    assert checkpoints_of(tmp_path, Silent()).survived == []  # the next crash counts


# errors


def test_an_actor_that_starts_from_scratch_does_not_overwrite_a_checkpoint(
    actors: Actors, tmp_path: Path
) -> None:
    first = actors.start("A", {"role": Silent("a")}, checkpoint=tmp_path)
    first.roles["role"].save_checkpoint()
    first.stop()
    with pytest.raises(CheckpointError, match=r"A\.checkpoint: continue from it with --resume"):
        actors.make("A", checkpoint=tmp_path)
    actors.make("A", checkpoint=tmp_path / "elsewhere")


def test_resuming_needs_a_folder(actors: Actors) -> None:
    with pytest.raises(CheckpointError, match="needs a folder"):
        actors.make("A", resume=True)


def test_an_unusable_checkpoint_is_refused_with_the_reason(actors: Actors, tmp_path: Path) -> None:
    first = actors.start("A", {"role": Silent("a")}, checkpoint=tmp_path)
    first.roles["role"].save_checkpoint()
    file = tmp_path / "A.checkpoint"
    (tmp_path / "B.checkpoint").write_bytes(file.read_bytes())
    (tmp_path / "C.checkpoint").write_bytes(file.read_bytes()[:-1])
    frame = Codec().encode({"format": 99}).to_frame()
    (tmp_path / "D.checkpoint").write_bytes(frame + zlib.crc32(frame).to_bytes(CHECKSUM_BYTES, "big"))
    (tmp_path / "E.checkpoint").mkdir()
    for name, text in (
        ("B", "is a checkpoint of actor A, not B"),
        ("C", r"C\.checkpoint is damaged, or not a checkpoint; restore the file from a copy, or delete it"),
        ("D", r"D\.checkpoint is not a checkpoint that this version of RoleML reads: use the version"),
        ("E", "cannot be read"),
    ):
        with pytest.raises(CheckpointError, match=text):
            actors.make(name, checkpoint=tmp_path, resume=True)


@pytest.mark.slow
def test_any_damaged_byte_in_a_checkpoint_is_detected(actors: Actors, tmp_path: Path) -> None:
    first = actors.start("A", {"role": Silent("a")}, checkpoint=tmp_path)
    first.roles["role"].save_checkpoint()
    file = tmp_path / "A.checkpoint"
    whole = file.read_bytes()
    for place in range(0, len(whole), 7):
        file.write_bytes(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :])
        with pytest.raises(CheckpointError, match=r"A\.checkpoint is damaged.* delete it to start again"):
            Checkpoints(tmp_path, "A", {}, Elements(), resume=True)


def test_an_error_in_load_state_dict_is_reported_with_the_file_and_a_remedy(
    actors: Actors, tmp_path: Path
) -> None:
    class Renamed(Silent):
        def load_state_dict(self, state_dict: Any) -> None:
            raise KeyError("word")

    first = start(actors, tmp_path, Silent("a"))
    first.roles["role"].save_checkpoint()
    first.stop()
    actor = actors.make("A", {"role": Renamed()}, checkpoint=tmp_path, resume=True)
    with pytest.raises(
        StatusTransferCallbackError,
        match=r"role role cannot load its state from .*A\.checkpoint: KeyError: 'word'; .* to start again",
    ):
        actor.start()


class Schedule(Role):
    """A role that changes its state, but does not save it."""

    def __init__(self) -> None:
        super().__init__()
        self.rate, self.same, self.seen = 1.0, [1.0], list[int]()

    @Service(expand=True)
    def step(self, _: RoleInstanceID) -> None:
        self.rate *= 0.5
        self.seen.append(1)
        self.same = [1.0]


def test_there_is_one_warning_about_changed_attributes_that_are_not_saved(
    actors: Actors, probe: Probe, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    roles = {"schedule": Schedule(), "idle": Schedule(), "counting": Counting()}
    actors.start("A", roles, checkpoint=tmp_path)
    probe.call(at("A/counting"), "bump-and-save")
    assert not caplog.records
    for _ in range(2):
        probe.call(at("A/schedule"), "step")
        probe.call(at("A/counting"), "bump-and-save")
    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert record.getMessage().startswith(
        "checkpoints do not include rate, seen of role schedule, so they start"
    )
    assert "implement state_dict and load_state_dict in Schedule" in record.getMessage()


def test_a_state_that_cannot_be_saved_fails_the_call_and_keeps_the_last_checkpoint(
    actors: Actors, probe: Probe, tmp_path: Path
) -> None:
    role = Counting()
    start(actors, tmp_path, role)
    assert probe.call_task(at("A/role"), "work", key="a").result(DEADLINE_S) == 1
    role.state_dict = lambda: {"count": object()}  # type: ignore[method-assign]
    with pytest.raises(HandlerError, match=r"state of actor A cannot be saved: .*count.*object"):
        probe.call(at("A/role"), "bump-and-save")
    with pytest.raises(HandlerError, match="cannot be saved"):
        probe.call_task(at("A/role"), "work", key="b").result(DEADLINE_S)
    assert content(tmp_path)["roles"]["role"]["state"]["count"] == 1
    del role.state_dict
    assert probe.call_task(at("A/role"), "work", key="a").result(DEADLINE_S) == 1
    assert probe.call_task(at("A/role"), "work", key="b").result(DEADLINE_S) == 4  # it ran again


def test_a_folder_that_cannot_be_written_to_is_named(actors: Actors, tmp_path: Path) -> None:
    actor = actors.start("A", {"role": Silent("a")}, checkpoint=tmp_path / "file")
    (tmp_path / "file").write_text("")
    with pytest.raises(CheckpointError, match=r"checkpoint of actor B cannot be written: .*file"):
        actors.make("B", checkpoint=tmp_path / "file")
    with pytest.raises(CheckpointError, match=r"checkpoint of actor A cannot be written: .*file"):
        actor.roles["role"].save_checkpoint()


@pytest.mark.parametrize(
    ("role", "text"),
    [(Probe(), "Probe has no state_dict"), (Silent(), r"element role\.tally, which is not implemented")],
)
def test_a_role_that_cannot_load_its_state_does_not_start(
    actors: Actors, probe: Probe, tmp_path: Path, role: Role, text: str
) -> None:
    first = start(actors, tmp_path, Silent("a") if isinstance(role, Probe) else Counting())
    if not isinstance(role, Probe):
        probe.call(at("A/role"), "bump")
    first.roles["role"].save_checkpoint()
    first.stop()
    actor = actors.make("A", {"role": role}, checkpoint=tmp_path, resume=True)
    with pytest.raises(StatusTransferCallbackError) as caught:
        actor.start()
    assert isinstance(caught.value.__cause__, CheckpointError)
    assert caught.match("role")
    with pytest.raises(CheckpointError, match=text):
        raise caught.value.__cause__


def test_a_save_during_a_restart_keeps_the_state_of_roles_that_are_not_restored_yet(
    actors: Actors, tmp_path: Path
) -> None:
    gate, names = Gate(), ("restored", "loading", "waiting")

    class Loading(Silent):
        def load_state_dict(self, state_dict: str) -> None:
            gate.pass_through()
            super().load_state_dict(state_dict)

    first = actors.start("A", {name: Silent("old") for name in names}, checkpoint=tmp_path)
    first.save_checkpoint()
    first.stop()
    roles = {"restored": Silent(), "loading": Loading(), "waiting": Silent()}
    second = actors.make("A", roles, checkpoint=tmp_path, resume=True)
    starting = in_thread(second.start)
    gate.entered()
    roles["restored"].word = "new"
    second.save_checkpoint()
    gate.open()
    starting.result(DEADLINE_S)
    second.kill()
    roles = {name: Silent() for name in names}
    actors.start("A", roles, checkpoint=tmp_path, resume=True)
    assert [role.word for role in roles.values()] == ["new", "old", "old"]


def test_a_state_that_could_not_be_loaded_stays_for_the_next_try(actors: Actors, tmp_path: Path) -> None:
    class Broken(Silent):
        def load_state_dict(self, state_dict: str) -> None:
            raise KeyError(state_dict)

    first = actors.start("A", {"role": Silent("old")}, checkpoint=tmp_path)
    first.save_checkpoint()
    first.stop()
    second, repaired = actors.start("A", checkpoint=tmp_path, resume=True), Silent()
    second.add_role("role", Broken())
    with pytest.raises(StatusTransferCallbackError):
        second.start_role("role")
    second.add_role("role", repaired)
    second.start_role("role")
    assert repaired.word == "old"
