"""Replies at difficult moments: while an actor stops, or a role pauses."""

from __future__ import annotations

import gc
import queue
import time
from typing import Any

import pytest

from roleml.core.role.base import Role
from roleml.core.role.channels import Service, Task
from roleml.core.status import Status
from roleml.messaging.codec import Body
from roleml.messaging.envelope import Kind
from tests.actors import Actors, Gate, Probe, at, in_thread, wait_until


class Slow(Role):
    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()

    @Service
    def wait(self, _: Any, args: Any, payloads: Any) -> Any:
        self.gate.pass_through()
        return "done"

    @Task
    def work(self, _: Any, args: Any, payloads: Any) -> Any:
        return "worked"

    @Service
    def ask_group(self, _: Any, args: Any, payloads: Any) -> Any:
        self.gate.pass_through()
        return self.call_group([self.id], "echo")

    @Service
    def ask_task_group(self, _: Any, args: Any, payloads: Any) -> Any:
        self.gate.pass_through()
        done = queue.SimpleQueue()
        self.call_task_group([self.id], "work", on_result=lambda t, i: done.put(i.result()))
        return done.get(timeout=200)

    @Service
    def echo(self, _: Any, args: Any, payloads: Any) -> Any:
        return "echo"


def test_a_pending_reply_is_sent_before_the_transport_stops(actors: Actors) -> None:
    slow, probe = Slow(), Probe()
    server = actors.start("S", {"slow": slow})
    actors.start("P", {"probe": probe})
    send = server._mailbox.server._answer_value

    def late(*arguments):
        time.sleep(1)  # the handler is done, so stop() continues, but this thread is slow
        send(*arguments)

    server._mailbox.server._answer_value = late
    slow.gate.open()
    call = in_thread(probe.call, at("S/slow"), "wait")
    slow.gate.entered()
    server.stop()
    assert call.result(120) == "done"


@pytest.mark.parametrize("channel", ["ask-group", "ask-task-group"])
def test_a_handler_can_call_its_own_pausing_role_through_a_group_call(actors: Actors, channel: str) -> None:
    slow, probe = Slow(), Probe()
    actor = actors.start("S", {"slow": slow})
    actors.start("P", {"probe": probe})
    control = actor.role_status_manager.ctrl("slow")
    call = in_thread(probe.call, at("S/slow"), channel)
    slow.gate.entered()
    pause = in_thread(control.pause)
    wait_until(lambda: control.status is Status.PAUSING)
    slow.gate.open()
    try:
        call.result(3)
        pause.result(3)
    finally:
        if not call.done():
            control._drain = lambda *a: True


def test_a_task_is_reported_as_accepted_before_its_handler_starts(actors: Actors) -> None:
    probe = Probe()
    server = actors.start("S", {"slow": Slow()})
    actors.start("P", {"probe": probe})
    happened = []
    mailbox = server._mailbox
    answer, submit = mailbox.server._answer, mailbox.executor.submit

    def noting(to, kind, *rest):
        happened.append(kind)
        answer(to, kind, *rest)

    mailbox.server._answer = noting

    def noting_start(key, job, **options):
        def run(started):
            def note() -> None:
                happened.append("started")
                started()

            job(note)

        submit(key, run, **options)

    mailbox.executor.submit = noting_start
    assert probe.call_task(at("S/slow"), "work").result(120) == "worked"
    assert happened[:2] == [Kind.ACCEPTED, "started"]


class Worker(Role):
    """A role with a long task, and one that fails."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()

    @Task
    def last(self, _: Any, args: Any, payloads: Any) -> None:
        self.gate.pass_through()

    @Task
    def fail(self, _: Any, args: Any, payloads: Any) -> None:
        raise RuntimeError("no")


def test_a_kept_task_is_reported_as_accepted_if_it_takes_long_or_fails(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, probe = Worker(), Probe()
    transport = actors.start("W", {"worker": worker, "slow": Slow()})._mailbox.transport
    actors.start("P", {"probe": probe})
    monkeypatch.setattr(transport, "keeps_tasks", True)
    sent, send = list[Kind](), transport.send
    monkeypatch.setattr(
        transport, "send", lambda envelopes, body: (sent.append(envelopes[0].kind), send(envelopes, body))
    )
    monkeypatch.setattr("roleml.messaging.server.ACCEPTED_AFTER_S", 300)
    assert probe.call_task(at("W/slow"), "work").result(120) == "worked"
    assert sent == [Kind.RESULT]
    assert probe.call_task(at("W/worker"), "fail").exception(120) is not None
    assert sent == [Kind.RESULT, Kind.ACCEPTED, Kind.RESULT]
    monkeypatch.setattr("roleml.messaging.server.ACCEPTED_AFTER_S", 0)
    invocation = probe.call_task(at("W/worker"), "last")  # returns before the task has ended
    worker.gate.open()
    invocation.result(120)
    assert sent[3:] == [Kind.ACCEPTED, Kind.RESULT]


def bodies_in_memory() -> dict[int, Body]:
    gc.collect()
    return {id(each): each for each in gc.get_objects() if type(each) is Body}


class Keeper(Role):
    """A role that measures, inside its handlers, the largest new message body that is still in memory."""

    def __init__(self) -> None:
        super().__init__()
        self._of_other_tests = bodies_in_memory()

    def _bodies(self, payloads: Any) -> tuple[int, int]:
        sizes = [body.nbytes for key, body in bodies_in_memory().items() if key not in self._of_other_tests]
        return len(payloads["weights"]), max(sizes, default=0)

    @Service
    def look(self, _: Any, args: Any, payloads: Any) -> tuple[int, int]:
        return self._bodies(payloads)

    @Task
    def work(self, _: Any, args: Any, payloads: Any) -> tuple[int, int]:
        return self._bodies(payloads)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["service", "task"])
def test_a_large_message_is_in_memory_only_once_while_its_handler_runs(actors: Actors, kind: str) -> None:
    probe = Probe()
    actors.start("K", {"keeper": Keeper()})
    actors.start("P", {"probe": probe})
    payloads = {"weights": bytes(1 << 20)}
    if kind == "service":
        seen = probe.call(at("K/keeper"), "look", payloads=payloads)
    else:
        seen = probe.call_task(at("K/keeper"), "work", payloads=payloads).result(120)
    length, largest_body = seen
    assert length == 1 << 20
    assert largest_body < 1 << 16
