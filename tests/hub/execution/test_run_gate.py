"""The gate before the `run()` methods of a live run."""

from __future__ import annotations

import errno
import threading
from contextlib import contextmanager, nullcontext
from functools import partial

import pytest

import roleml.essentials as rml
from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.run_methods import RunEndedError
from roleml.hub.execution import saved_value
from roleml.hub.execution.error_causes import comes_from_full_disk
from roleml.hub.execution.run_actor import RunActor
from roleml.hub.execution.run_book import RunBook
from roleml.hub.execution.run_gate import RunGate
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until


class Runner(rml.Role, rml.Runnable):
    has_run = False

    def run(self):
        self.has_run = True


def test_a_role_that_is_removed_at_the_gate_neither_waits_for_the_book_nor_is_awaited(tmp_path):
    roles = {"removed": Runner(), "kept": Runner()}
    actors = Actors()
    actor = actors.make("worker1", roles, cls=RunActor)
    book = RunBook(tmp_path, ["worker1"], ().__contains__)
    gate = RunGate(actor, roles, tmp_path, book, lambda _: None)
    try:
        actor.start()
        gate.open()
        in_thread(lambda: actor.stop_role("removed")).result(DEADLINE_S)
        book.open(lambda _: None)
        in_thread(lambda: book.await_end(lambda _: None, is_elastic=False)).result(DEADLINE_S)
        assert [role.has_run for role in roles.values()] == [False, True]
    finally:
        gate.close()
        actor.leave(DEADLINE_S)


class Caller(rml.Role, rml.Runnable):
    """Fails once it is released, with an error of the given kind."""

    def __init__(self, kind):
        super().__init__()
        self.kind = kind
        self.has_begun, self.may_fail = threading.Event(), threading.Event()

    def run(self):
        self.has_begun.set()
        self.may_fail.wait(DEADLINE_S)
        if self.kind == "own":
            raise ValueError("a mistake")
        try:
            raise rml.HandlerError("the centre was lost")
        except rml.HandlerError as error:
            if self.kind == "wrapped":
                raise RuntimeError("no weights") from error
            raise


class RestartableBook:
    """A book whose server is replaced by `restart`."""

    def __init__(self, folder):
        self.folder = folder
        self.restart()

    def restart(self):
        self.book = RunBook(self.folder, ["worker1"], ().__contains__)
        self.book.open(lambda _: None)

    def __getattr__(self, name):
        return getattr(self.book, name)


@pytest.mark.parametrize(
    ("kind", "restarts", "begins_again"),
    [("call", True, True), ("wrapped", True, True), ("own", True, False), ("call", False, False)],
)
def test_only_a_failed_call_across_a_servers_restart_lets_a_run_method_begin_again(
    tmp_path, kind, restarts, begins_again
):
    role = Caller(kind)
    actor = Actors().make("worker1", {"caller": role}, cls=RunActor)
    book = RestartableBook(tmp_path)
    gate = RunGate(actor, ["caller"], tmp_path, book, lambda _: None)
    gate.after_lost_server = lambda _: gate.close()  # in place of the end of the process
    has_ended = threading.Event()
    actor.when_returned(lambda *_: has_ended.set())
    try:
        actor.start()
        gate.open()
        assert role.has_begun.wait(DEADLINE_S)
        if restarts:
            book.restart()
        role.may_fail.set()
        assert has_ended.wait(DEADLINE_S)
        assert (tmp_path / "worker1.caller.ended").exists() != begins_again
        with nullcontext() if begins_again else pytest.raises(RunEndedError):
            book.require_no_failure()
    finally:
        gate.close()
        actor.leave(DEADLINE_S)


@pytest.mark.parametrize(("number", "is_full"), [(errno.ENOSPC, True), (errno.EACCES, False)])
def test_only_a_checkpoint_without_room_is_blamed_on_the_disk(number, is_full):
    refusal = OSError(number, "refused")
    unsaved = CheckpointError("the checkpoint cannot be written")
    unsaved.__cause__ = refusal
    assert (
        comes_from_full_disk(unsaved) == comes_from_full_disk(ExceptionGroup("steps", [unsaved])) == is_full
    )
    assert not comes_from_full_disk(refusal)  # the role's own file may be on another disk


class Model:
    steps = 0

    def state_dict(self):
        return {"steps": self.steps}

    def load_state_dict(self, state_dict):
        self.steps = state_dict["steps"]


class Trainer(rml.Role, rml.Runnable):
    model = rml.Element(Model, default_constructor=Model)

    def run(self):
        self.model().steps += 1


def test_a_returned_run_method_without_a_state_gets_its_model_back(tmp_path):
    for _ in range(2):
        trainer = Trainer()
        actor = Actors().make("center", {"trainer": trainer}, cls=RunActor, checkpoint=tmp_path, resume=True)
        book = RunBook(tmp_path, ["center"], ().__contains__)
        book.open(lambda _: None)
        gate = RunGate(actor, ["trainer"], tmp_path, book, lambda _: None)
        try:
            actor.start()
            gate.open()
            in_thread(partial(book.await_end, lambda _: None, is_elastic=False)).result(DEADLINE_S)
            assert trainer.model().steps == 1
        finally:
            gate.close()
            actor.leave(DEADLINE_S)


class Learner(rml.Role, rml.Runnable):
    needs_no_checkpoint = True
    policy = rml.LatestValue("worker", "adopt")

    def run(self):
        self.policy.publish({"version": 0})


class Worker(rml.Role):
    def __init__(self):
        super().__init__()
        self.versions = []

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _, version):
        self.versions.append(version)


@contextmanager
def learner_process(folder, early_version=None):
    """Yield a learner that is past its gate, with its new worker and the gate. Then let its actor crash."""
    learner, worker, actors = Learner(), Worker(), Actors()
    roles = {"worker": worker, "learner": learner}  # a member that starts later may get a value twice
    actor = actors.make("center", roles, cls=RunActor, relationships={"worker": ["center/worker"]})
    book = RunBook(folder, ["center"], ().__contains__)
    gate = RunGate(actor, roles, folder, book, lambda _: None)
    has_passed = threading.Event()
    actor.when_returned(lambda *_: has_passed.set())
    try:
        actor.start()
        if early_version is not None:
            learner.policy.publish({"version": early_version})
        gate.open()
        book.open(lambda _: None)
        in_thread(lambda: book.await_end(lambda _: None, is_elastic=False)).result(DEADLINE_S)
        assert has_passed.wait(DEADLINE_S)
        assert learner.policy.flush(DEADLINE_S)
        yield learner, worker, gate
    finally:
        actor.leave(DEADLINE_S)


@pytest.mark.parametrize(("end", "restored"), [("crash", []), ("later crash", [3]), ("stop", [3])])
def test_a_restarted_role_never_publishes_a_value_that_a_handler_has_replaced(
    tmp_path, monkeypatch, end, restored
):
    monkeypatch.setattr(saved_value, "QUIET_S", 0.01 if end == "later crash" else 10 * DEADLINE_S)
    with learner_process(tmp_path) as (learner, worker, gate):
        assert worker.versions == [0]
        learner.policy.publish({"version": 3})
        if end == "later crash":
            wait_until(lambda: list(tmp_path.glob("center.*.value")))
        elif end == "stop":
            gate.close()
    with learner_process(tmp_path) as (_, worker, _):
        assert worker.versions == restored
    gate.close()


def test_the_value_of_a_returned_run_outlasts_several_restarts(tmp_path):
    for _ in range(3):
        with learner_process(tmp_path) as (_, worker, _):
            assert worker.versions == [0]


def test_the_value_of_a_returned_run_does_not_replace_one_that_a_handler_has_just_published(tmp_path):
    with learner_process(tmp_path):
        pass
    for early_version in (3, None):
        with learner_process(tmp_path, early_version) as (_, worker, _):
            assert worker.versions == [3]
