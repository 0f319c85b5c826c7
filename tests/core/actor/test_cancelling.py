"""Cancelling tasks, including those that their handlers have called."""

from __future__ import annotations

import queue
import threading
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.status import Status
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.stats import Called
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at, in_thread, wait_until


def wait_for_cancellation() -> None:
    """Wait like a long step of work, until the task is cancelled."""
    cancelled = threading.Event()
    cancellation = current_cancellation.get()
    assert cancellation is not None
    cancellation.when_cancelled(cancelled.set)
    assert cancelled.wait(DEADLINE_S), "the task was not cancelled"


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.log: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.gate = Gate()

    def next(self) -> str:
        return self.log.get(timeout=DEADLINE_S)

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> str:
        """Work in two steps, and record how the task ended."""
        rml.check_cancelled()
        self.log.put("began")
        wait_for_cancellation()
        try:
            rml.check_cancelled()
        except rml.TaskCancelledError as e:
            self.log.put(str(e))
            raise
        return "went on"

    @rml.Task(expand=True)
    def quick(self, _: rml.RoleInstanceID, n: int = 0) -> int:
        self.log.put("quick")
        return n

    @rml.Task(expand=True, checkpoint=True)
    def late(self, _: rml.RoleInstanceID, cancelled: bool = False) -> str:
        """Return a result even if the task was cancelled."""
        self.log.put("late")
        if cancelled:
            wait_for_cancellation()
        return "too late"

    @rml.Task(expand=True)
    def stubborn(self, _: rml.RoleInstanceID) -> str:
        """Work without checking for a cancellation."""
        self.gate.pass_through()
        return "done"

    @rml.Service(expand=True)
    def ask(self, _: rml.RoleInstanceID) -> None:
        self.log.put("asked")
        self.gate.pass_through()


class Middle(rml.Role):
    """A role that calls tasks and services of others, and waits for them."""

    def __init__(self) -> None:
        super().__init__()
        self.log: queue.SimpleQueue[str] = queue.SimpleQueue()

    @rml.Task(expand=True)
    def delegate(self, _: rml.RoleInstanceID) -> Any:
        try:
            return self.call_task("worker", "work").result()
        except rml.TaskCancelledError as e:
            self.log.put(str(e))
            raise

    @rml.Task(expand=True)
    def delegate_to_all(self, _: rml.RoleInstanceID) -> None:
        self.call_task_group([at("W/worker")], "work")
        wait_for_cancellation()

    @rml.Task(expand=True)
    def ask(self, _: rml.RoleInstanceID, group: bool = False) -> None:
        try:
            if group:
                self.call_group([at("W/worker")], "ask", on_error=rml.ErrorHandlingStrategy.IGNORE)
            else:
                self.call("worker", "ask")
        except rml.TaskCancelledError as e:
            self.log.put(str(e))
            raise

    @rml.Task(expand=True)
    def ask_until_there(self, _: rml.RoleInstanceID) -> None:
        try:
            self.call_group([at("away/worker")], "ask", on_error=rml.ErrorHandlingStrategy.RETRY)
        except rml.TaskCancelledError as e:
            self.log.put(str(e))
            raise

    @rml.Task(expand=True)
    def call_late(self, _: rml.RoleInstanceID) -> None:
        self.log.put("began")
        wait_for_cancellation()
        for call in (self.call_task, self.call):
            try:
                call("worker", "quick" if call == self.call_task else "ask")
            except rml.TaskCancelledError as e:
                self.log.put(str(e))


@pytest.fixture
def worker() -> Worker:
    return Worker()


@pytest.fixture(params=["local", "remote"])
def probe(request: pytest.FixtureRequest, actors: Actors, worker: Worker) -> Probe:
    probe = Probe()
    if request.param == "local":
        actors.start("W", {"worker": worker, "probe": probe})
    else:
        actors.start("W", {"worker": worker})
        actors.start("P", {"probe": probe}, relationships={"worker": ["W/worker"]})
    return probe


@pytest.mark.parametrize("waits", [False, True])
def test_the_local_tasks_of_a_killed_actor_stop_without_an_error(
    actors: Actors, worker: Worker, waits: bool, caplog: pytest.LogCaptureFixture
) -> None:
    class Caller(rml.Role, rml.Runnable):
        def run(self) -> None:
            task = self.call_task("worker", "work")
            if waits:
                task.result()

    actor = actors.start("W", {"worker": worker, "caller": Caller()})
    assert worker.next() == "began"
    actor.kill()
    assert worker.next() == "W/caller cancelled W/worker.work"
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


def test_waiting_for_a_cancelled_task_ends_with_an_error(probe: Probe, worker: Worker) -> None:
    task = probe.call_task("worker", "work")
    told: queue.SimpleQueue[rml.TaskInvocation] = queue.SimpleQueue()
    task.add_done_callback(told.put)
    waiting = in_thread(task.result)
    assert worker.next() == "began"
    assert task.cancel()
    with pytest.raises(rml.TaskCancelledError, match=r"W/worker\.work was cancelled"):
        waiting.result(DEADLINE_S)
    assert isinstance(told.get(timeout=DEADLINE_S).exception(0), rml.TaskCancelledError)
    assert not task.cancel()


def test_the_handler_of_a_cancelled_task_ends_at_its_next_check(probe: Probe, worker: Worker) -> None:
    task = probe.call_task("worker", "work")
    assert worker.next() == "began"
    task.cancel()
    assert worker.next() == f"{probe.id} cancelled W/worker.work"


def test_cancelling_a_finished_task_has_no_effect(probe: Probe) -> None:
    task = probe.call_task("worker", "quick", {"n": 3})
    assert task.result(DEADLINE_S) == 3
    assert not task.cancel()
    assert task.result(0) == 3


@pytest.mark.parametrize("wait", [True, False])
def test_a_cancelled_task_of_a_paused_role_never_runs(
    actors: Actors, worker: Worker, wait: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """With two tasks for a paused role, the first waits for the role, and the second for the first."""
    probe = Probe()
    host = actors.start("W", {"worker": worker})
    actors.start("P", {"probe": probe}, relationships={"worker": ["W/worker"]})
    control = host.role_status_manager.ctrl("worker")
    control.pause()
    tasks = [probe.call_task("worker", "quick", wait=False) for _ in range(2)]
    assert [task.cancel() for task in tasks] == [True, True]
    control.ready()
    assert control.status is Status.READY
    assert probe.call_task("worker", "quick", {"n": 1}, wait=wait).result(DEADLINE_S) == 1
    wait_until(lambda: control.executing == 0)
    assert worker.log.qsize() == 1
    assert "failed" not in caplog.text


def test_outside_of_tasks_a_check_does_nothing() -> None:
    rml.check_cancelled()


def test_a_task_and_the_nested_task_that_it_waits_for_are_both_cancelled(
    actors: Actors, worker: Worker
) -> None:
    middle, probe = Middle(), Probe()
    actors.start("W", {"worker": worker})
    actors.start("M", {"middle": middle}, relationships={"worker": ["W/worker"]})
    actors.start("P", {"probe": probe})
    task = probe.call_task(at("M/middle"), "delegate")
    assert worker.next() == "began"
    task.cancel()
    assert middle.log.get(timeout=DEADLINE_S) == "W/worker.work was cancelled"
    assert worker.next() == "M/middle cancelled W/worker.work"


def test_nested_tasks_are_cancelled_even_if_the_handler_does_not_wait_for_them(
    actors: Actors, worker: Worker
) -> None:
    probe = Probe()
    actors.start("W", {"worker": worker})
    actors.start("M", {"middle": Middle(), "probe": probe})
    task = probe.call_task("middle", "delegate-to-all")
    assert worker.next() == "began"
    task.cancel()
    assert worker.next() == "M/middle cancelled W/worker.work"


@pytest.mark.parametrize("group", [False, True])
def test_a_cancelled_handler_stops_waiting_for_a_service(actors: Actors, worker: Worker, group: bool) -> None:
    middle, probe = Middle(), Probe()
    actors.start("W", {"worker": worker})
    actors.start("M", {"middle": middle, "probe": probe}, relationships={"worker": ["W/worker"]})
    task = probe.call_task("middle", "ask", {"group": group})
    worker.gate.entered()
    task.cancel()
    assert middle.log.get(timeout=DEADLINE_S) == "W/worker.ask was cancelled"
    worker.gate.open()


def test_a_cancelled_handler_stops_retrying(actors: Actors) -> None:
    middle, probe = Middle(), Probe()
    actor = actors.start("M", {"middle": middle, "probe": probe})
    task = probe.call_task("middle", "ask-until-there")
    again = Called("middle", at("away/worker"), "ask")
    wait_until(lambda: actor._mailbox.stats.calls[again] > 1)
    task.cancel()
    assert "cancelled" in middle.log.get(timeout=DEADLINE_S)


def test_a_cancelled_handler_cannot_make_new_calls(actors: Actors, worker: Worker) -> None:
    middle, probe = Middle(), Probe()
    actors.start("M", {"middle": middle, "worker": worker, "probe": probe})
    task = probe.call_task("middle", "call-late")
    assert middle.log.get(timeout=DEADLINE_S) == "began"
    task.cancel()
    for _ in range(2):
        text = middle.log.get(timeout=DEADLINE_S)
        assert text == "M/probe cancelled M/middle.call-late; a cancelled task cannot make calls"
    assert worker.log.empty()


def test_each_task_of_a_group_can_be_cancelled_alone(actors: Actors) -> None:
    workers = {name: Worker() for name in ("A", "B")}
    for name, worker in workers.items():
        actors.start(name, {"worker": worker})
    probe = Probe()
    actors.start("P", {"probe": probe})
    group = [at("A/worker"), at("B/worker")]
    done: queue.SimpleQueue[rml.RoleInstanceID] = queue.SimpleQueue()
    tasks = probe.call_task_group(group, "work", on_result=lambda member, _: done.put(member))
    assert list(tasks) == group
    assert workers["B"].next() == "began"
    tasks[group[1]].cancel()
    assert done.get(timeout=DEADLINE_S) == group[1]
    assert workers["B"].next() == "P/probe cancelled B/worker.work"
    assert done.empty()
    assert tasks[group[0]].cancel()


def test_with_wait_false_errors_of_the_call_come_from_the_invocation(actors: Actors, worker: Worker) -> None:
    actors.start("W", {"worker": worker})
    probe = Probe()
    actors.start("P", {"probe": probe})
    group = [at("W/worker"), at("gone/worker")]
    tasks = probe.call_task_group(group, "quick", {"n": 2}, wait=False)
    assert tasks[group[0]].result(DEADLINE_S) == 2
    with pytest.raises(rml.HandlerError, match="cannot reach gone/worker"):
        tasks[group[1]].result(DEADLINE_S)
    with pytest.raises(rml.ChannelNotFoundError):
        probe.call_task(group[0], "nothing", wait=False).result(DEADLINE_S)
    with pytest.raises(ValueError, match="leave out either"):
        probe.call_task_group(group, "quick", wait=False, on_call_error=rml.ErrorHandlingStrategy.RETRY)


def test_a_dropped_invocation_of_a_cancelled_task_logs_nothing(
    probe: Probe, worker: Worker, caplog: pytest.LogCaptureFixture
) -> None:
    task: Any = probe.call_task("worker", "work")
    assert worker.next() == "began"
    task.cancel()
    del task
    assert "cancelled" in worker.next()
    assert "never read" not in caplog.text


def test_cancelling_one_of_several_calls_with_the_same_key_cancels_all(probe: Probe, worker: Worker) -> None:
    tasks = [probe.call_task("worker", "work", key="round 7") for _ in range(2)]
    assert worker.next() == "began"
    assert tasks[1].cancel()
    assert "cancelled" in worker.next()
    with pytest.raises(rml.HandlerError, match="TaskCancelledError"):
        tasks[0].result(DEADLINE_S)


def test_the_result_of_a_cancelled_call_is_not_used_for_a_later_one(
    actors: Actors, worker: Worker, tmp_path: Path
) -> None:
    """Actors with checkpoints store results, and use them for later calls with the same key."""
    probe = Probe()
    host = actors.start("W", {"worker": worker}, checkpoint=tmp_path)
    actors.start("P", {"probe": probe}, relationships={"worker": ["W/worker"]})
    control = host.role_status_manager.ctrl("worker")
    for runs in (1, 2):
        task = probe.call_task("worker", "late", {"cancelled": runs == 1}, key="round 7")
        assert worker.next() == "late"
        if runs == 1:
            task.cancel()
            wait_until(lambda: control.executing == 0)
    assert task.result(DEADLINE_S) == "too late"
    assert probe.call_task("worker", "late", key="round 7").result(DEADLINE_S) == "too late"
    assert worker.log.empty(), "the last call was answered from the stored result"


def test_a_cancelled_task_runs_again_when_it_is_called_again(probe: Probe, worker: Worker) -> None:
    """This holds even if the first handler is still running."""
    first = probe.call_task("worker", "stubborn", key="round 7")
    worker.gate.entered()
    first.cancel()
    again = probe.call_task("worker", "stubborn", key="round 7")
    worker.gate.entered()
    worker.gate.open()
    assert again.result(DEADLINE_S) == "done"
