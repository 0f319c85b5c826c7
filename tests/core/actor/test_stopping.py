"""Stopping an actor: running handlers have time to finish, and may use their roles until then."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from roleml.core.actor import event_subscribers
from roleml.core.actor.actor import BaseActor
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, EventHandler, Service, Task
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import ErrorHandlingStrategy, Message, as_message
from roleml.core.status import Status
from roleml.shared import deadline
from roleml.shared.executors import OrderedExecutor
from roleml.shared.interfaces import Runnable
from tests.actors import DEADLINE_S, Actors, Emitter, Gate, Probe, at, in_thread, wait_until


class Worker(Role):
    """A role whose task uses everything that a handler may use, after the gate was opened."""

    finished = Event()

    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()

    @Task(expand=True)
    def work(self, _: RoleInstanceID) -> str:
        self.gate.pass_through()
        self.finished.emit({"n": 1})
        return str(self.call("helper", "help"))

    @Service(expand=True)
    def hang(self, _: RoleInstanceID) -> None:
        self.gate.pass_through()


class Helper(Role):
    """A role that helps another one of its actor, and subscribes to it."""

    heard = Event()

    @Service(expand=True)
    def help(self, _: RoleInstanceID) -> str:
        return "done"

    @EventHandler("worker", "finished", expand=True)
    def on_finished(self, _: RoleInstanceID, n: int) -> None:
        self.heard.emit({"n": n + 1})


class Listener(Probe):
    """A role that subscribes to the helper, on any actor."""

    @EventHandler("helper", "heard")
    def on_heard(self, source: RoleInstanceID, args: Any, payloads: Any) -> None:
        self.note(source, args, payloads)


@pytest.fixture
def probe(actors: Actors) -> Probe:
    probe = Probe()
    actors.start("P", {"probe": probe})
    return probe


def is_stopping(actor: Any) -> bool:
    return bool(actor._stopping)


def test_a_running_handler_may_emit_and_call_while_its_actor_stops(actors: Actors, probe: Probe) -> None:
    worker, here, there = Worker(), Listener(), Listener()
    roles = {"worker": worker, "helper": Helper(), "listener": here}  # both others end before the worker
    actor = actors.start("A", roles)
    actors.start("B", {"listener": there}, relationships={"helper": ["A/helper"]})
    task = probe.call_task(at("A/worker"), "work")
    worker.gate.entered()
    stopping = in_thread(actor.stop)
    wait_until(lambda: is_stopping(actor))
    worker.gate.open()
    assert task.result(DEADLINE_S) == "done"
    stopping.result(DEADLINE_S)
    assert here.next_args() == there.next_args() == {"n": 2}


def test_a_stop_lets_an_event_pass_through_all_roles_of_its_actor(actors: Actors, probe: Probe) -> None:
    class Relay(Role):
        finished = Event()

        def pass_on(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
            probe.call(at("B/outside"), "help")  # the stop goes on meanwhile
            passed.append(args["n"])
            self.finished.emit({"n": args["n"] + 1})

    passed: list[int] = []
    worker = Worker()
    relays = {f"relay{number}": Relay() for number in range(12)}
    actors.start("B", {"outside": Helper()})
    actor = actors.start("A", {"worker": worker, "helper": Helper(), **dict(reversed(relays.items()))})
    for source, relay in zip(["worker", *relays], relays.values(), strict=False):
        relay.subscribe(at(f"A/{source}"), "finished", relay.pass_on)
    probe.call_task(at("A/worker"), "work")
    worker.gate.entered()
    stopping = in_thread(actor.stop)
    wait_until(lambda: is_stopping(actor))
    worker.gate.open()
    stopping.result(DEADLINE_S)
    assert passed == list(range(1, 13))


def test_run_may_emit_and_call_after_stop_was_called(actors: Actors) -> None:
    class Running(Worker, Runnable):
        def __init__(self) -> None:
            super().__init__()
            self.stopped = threading.Event()
            self.value = ""

        def run(self) -> None:
            self.stopped.wait(DEADLINE_S)
            self.finished.emit({"n": 1})
            self.value = self.call("helper", "help")

        def stop(self) -> None:
            self.stopped.set()

    running, listener = Running(), Listener()
    actor = actors.start("A", {"worker": running, "helper": Helper(), "listener": listener})
    actor.stop()
    assert running.value == "done"
    assert listener.next_args() == {"n": 2}


def test_an_actor_that_a_stopping_one_waits_for_may_call_it(actors: Actors) -> None:
    class Asking(Role):
        def __init__(self) -> None:
            super().__init__()
            self.gate = Gate()

        @Service(expand=True)
        def begin(self, _: RoleInstanceID) -> str:
            self.gate.pass_through()
            return str(self.call(at("B/asked"), "ask"))

        @Service(expand=True)
        def answer(self, _: RoleInstanceID) -> str:
            return "called back"

    class Asked(Role):
        @Service(expand=True)
        def ask(self, caller: RoleInstanceID) -> str:
            return str(self.call(caller, "answer"))

    asking, probe = Asking(), Probe()
    actor = actors.start("A", {"asking": asking})
    actors.start("B", {"asked": Asked(), "probe": probe})
    call = in_thread(probe.call, at("A/asking"), "begin")
    asking.gate.entered()
    stopping = in_thread(actor.stop)
    wait_until(lambda: is_stopping(actor))
    with pytest.raises(HandlerError, match=r"A is stopping"):  # a new call
        probe.call(at("A/asking"), "answer")
    asking.gate.open()
    assert call.result(DEADLINE_S) == "called back"
    stopping.result(DEADLINE_S)


def test_without_a_time_limit_an_actor_waits_for_its_handlers_and_names_them(
    actors: Actors, probe: Probe, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deadline, "FIRST_REPORT_AFTER_S", 0.0)
    caplog.set_level("INFO")
    worker = Worker()
    actor = actors.start("A", {"worker": worker, "helper": Helper()})
    call = probe.call_task(at("A/worker"), "work")
    worker.gate.entered()
    stopping = in_thread(actor.stop)
    wait_until(lambda: "waiting for handlers of worker" in caplog.text)
    assert not stopping.done()
    worker.gate.open()
    assert call.result(DEADLINE_S) == "done"
    assert stopping.result(DEADLINE_S) is True


@pytest.mark.slow
def test_a_second_stop_can_limit_the_time_of_the_first(actors: Actors, probe: Probe) -> None:
    worker = Worker()
    actor = actors.start("A", {"worker": worker})
    call = in_thread(probe.call, at("A/worker"), "hang")
    worker.gate.entered()
    try:
        first = in_thread(actor.stop)
        wait_until(lambda: is_stopping(actor))
        assert in_thread(actor.stop, 0.05).result(DEADLINE_S) is False
        assert first.result(DEADLINE_S) is False
        with pytest.raises(HandlerError, match="actor A left before"):
            call.result(DEADLINE_S)
    finally:
        worker.gate.open()


@pytest.mark.parametrize("waits", ["for another actor", "for something else"])
def test_an_actor_stops_in_time_even_if_its_handlers_still_wait(
    actors: Actors, probe: Probe, waits: str, caplog: pytest.LogCaptureFixture
) -> None:
    class Patient(Worker):
        @Service(expand=True)
        def wait(self, _: RoleInstanceID) -> None:
            self.call(at("B/worker"), "hang")

    patient, busy = Patient(), Worker()
    actor = actors.start("A", {"worker": patient})
    actors.start("B", {"worker": busy})
    call = in_thread(probe.call, at("A/worker"), "wait" if waits == "for another actor" else "hang")
    (busy if waits == "for another actor" else patient).gate.entered()
    try:
        in_thread(actor.stop, 0.05).result(DEADLINE_S)
        with pytest.raises(HandlerError, match=r"actor A left before A/worker\.\w+ answered"):
            call.result(DEADLINE_S)
    finally:
        patient.gate.open()
        busy.gate.open()
    warning = "A stopped after waiting 0.05 s, and abandoned the work that was still running; roles: worker"
    assert warning in caplog.text
    assert ("pending calls: B/worker.hang" in caplog.text) == (waits == "for another actor")


def test_an_actor_stops_in_time_even_if_a_role_is_still_starting(actors: Actors) -> None:
    gate, probe = Gate(), Probe()

    def install(actor: BaseActor, name: str, spec: Any) -> type[Role]:
        with actor.management_lock:  # like `start_role`, while a role subscribes to others
            gate.pass_through()
        return Probe

    actor = actors.start("A", relationships={"manager": ["P/probe"]}, install_role=install)
    actors.start("P", {"probe": probe})
    probe.call_task(at("A/actor"), "assign-role", {"name": "late", "spec": None})
    gate.entered()
    try:
        assert in_thread(actor.stop, 0.05).result(DEADLINE_S) is False
    finally:
        gate.open()


def test_a_group_call_waits_for_a_member_that_is_being_restarted(actors: Actors, probe: Probe) -> None:
    between = Gate()
    first = actors.start("A", {"other": Helper(), "helper": Helper()})

    def ended(name: str, _: Status) -> None:
        if name == "other":  # the helper has already ended, but its actor has not
            between.pass_through()

    first.role_status_manager.add_callback(Status.TERMINATED, ended)
    stopping = in_thread(first.stop)
    between.entered()
    with pytest.raises(HandlerError, match="A is stopping, and no longer hosts role 'helper'"):
        probe.call(at("A/helper"), "help")
    call = in_thread(probe.call_group, [at("A/helper")], "help", on_error=ErrorHandlingStrategy.RETRY)
    between.open()
    stopping.result(DEADLINE_S)
    actors.start("A", {"helper": Helper()})
    assert call.result(DEADLINE_S) == [(at("A/helper"), "done")]


class Reader(Probe):
    """A role that subscribes to an emitter on another actor."""

    @EventHandler("emitter", "news")
    def on_news(self, source: RoleInstanceID, args: Any, payloads: Any) -> None:
        self.note(source, args, payloads)


@pytest.mark.parametrize("end", ["its actor stops", "its source stops", "the role that emitted it ends"])
def test_an_event_that_has_arrived_is_handled_although(
    actors: Actors, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    gate, emitter, reader = Gate(), Emitter(), Reader()
    source = actors.start("B", {"emitter": emitter})
    actor = actors.start("A", {"reader": reader}, relationships={"emitter": ["B/emitter"]})
    arrivals, submitted = ("event", "reader", at("B/emitter")), list[Any]()

    def read(content: object) -> Message:
        gate.pass_through()
        return as_message(content)

    original = OrderedExecutor.submit

    def submit(executor: OrderedExecutor, key: Any, job: Any, **options: Any) -> None:
        original(executor, key, job, **options)
        submitted.append(key)

    monkeypatch.setattr(event_subscribers, "as_message", read)
    monkeypatch.setattr(OrderedExecutor, "submit", submit)
    emitter.news.emit({"n": 1})
    gate.entered()
    ending = in_thread(
        {
            "its actor stops": actor.stop,
            "its source stops": source.stop,
            "the role that emitted it ends": lambda: source.stop_role("emitter"),
        }[end]
    )
    # The event is either waiting or lost.
    wait_until(lambda: submitted.count(arrivals) > 1 or not actor.report()["subscriptions"])
    gate.open()
    assert reader.next_args() == {"n": 1}
    ending.result(DEADLINE_S)
