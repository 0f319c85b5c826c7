"""The gate before the `run()` methods of a live run."""

from __future__ import annotations

import threading
from contextlib import contextmanager

import pytest

import roleml.essentials as rml
from roleml.hub.execution import saved_value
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
    roles = {"learner": learner, "worker": worker}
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
