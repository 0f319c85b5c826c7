"""Tasks: acceptance, invocations, callbacks, and results when a role ends."""

from __future__ import annotations

import logging
import queue
import threading
from typing import Any

import pytest

from roleml.core.actor.actor import take_last_step
from roleml.core.actor.calls import Invocation
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service, Task
from roleml.core.role.exceptions import CallerError, HandlerError, TaskResultTimeoutError
from roleml.core.role.types import TaskInvocation
from roleml.core.status import Status
from roleml.messaging.requests import Pending
from roleml.shared.executors import Instant
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at, in_thread, wait_until


class Worker(Role):
    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()

    @Task(expand=True)
    def double(self, _: RoleInstanceID, n: int) -> int:
        return 2 * n

    @Task
    def nothing(self, _: RoleInstanceID, args: Any, payloads: Any) -> None: ...

    @Task
    def give(self, _: RoleInstanceID, args: Any, payloads: Any) -> Any:
        return payloads["what"]

    @Task
    def wait(self, _: RoleInstanceID, args: Any, payloads: Any) -> Any:
        self.gate.pass_through(threading.get_ident())
        return args.get("n")

    @Task
    def blame(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        raise CallerError("no such thing")

    @Task
    def crash(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        raise KeyError("lost")

    @Task
    def wait_and_crash(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        self.gate.pass_through()
        raise KeyError("lost")

    @Task
    def time_out(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        raise TimeoutError("too slow")

    @Task
    def exit(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        raise SystemExit(3)

    @Service
    def exit_service(self, _: RoleInstanceID, args: Any, payloads: Any) -> None:
        raise SystemExit(3)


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


def test_the_invocation_returns_the_result(probe: Probe) -> None:
    task = probe.call_task("worker", "double", {"n": 4})
    assert isinstance(task, TaskInvocation)
    assert task.result() == task.result(0) == 8
    assert task.exception() is None
    assert probe.call_task("worker", "nothing").result(DEADLINE_S) is None


def test_a_task_is_accepted_before_it_is_done_and_runs_in_another_thread(
    probe: Probe, worker: Worker
) -> None:
    task = probe.call_task("worker", "wait", {"n": 1})
    assert worker.gate.entered() != threading.get_ident()
    with pytest.raises(TaskResultTimeoutError, match=r"W/worker\.wait within 0\.01 s"):
        task.result(0.01)
    with pytest.raises(TaskResultTimeoutError):
        task.exception(0)
    worker.gate.open()
    assert task.result(DEADLINE_S) == 1


def test_tasks_of_one_channel_run_in_parallel(probe: Probe, worker: Worker) -> None:
    tasks = [probe.call_task("worker", "wait", {"n": n}) for n in range(20)]
    assert len({worker.gate.entered() for _ in tasks}) == 20
    worker.gate.open()
    assert [task.result(DEADLINE_S) for task in tasks] == list(range(20))


@pytest.mark.parametrize(
    ("channel", "error", "text"),
    [
        ("blame", CallerError, "(?m)^no such thing$"),
        ("crash", HandlerError, r"W/worker\.crash raised KeyError: 'lost'"),
        ("time-out", HandlerError, "TimeoutError: too slow"),
        ("double", HandlerError, "TypeError: .*'n'"),
    ],
)
def test_the_invocation_raises_the_error_of_the_handler(
    probe: Probe, channel: str, error: type[Exception], text: str
) -> None:
    task = probe.call_task("worker", channel)
    for _ in range(2):
        with pytest.raises(error, match=text) as caught:
            task.result(DEADLINE_S)
        assert type(caught.value) is error
    assert type(task.exception(DEADLINE_S)) is error


def test_sys_exit_in_a_handler_ends_neither_its_actor_nor_its_caller(actors: Actors, worker: Worker) -> None:
    probe = Probe()
    actors.start("W", {"worker": worker})
    actors.start("P", {"probe": probe})
    with pytest.raises(HandlerError):
        probe.call(at("W/worker"), "exit-service")
    with pytest.raises(HandlerError):
        probe.call_task(at("W/worker"), "exit").result(DEADLINE_S)
    assert probe.call_task(at("W/worker"), "double", {"n": 1}).result(DEADLINE_S) == 2


def test_a_local_task_passes_by_reference(actors: Actors, worker: Worker) -> None:
    probe, thing = Probe(), threading.Lock()
    actors.start("W", {"worker": worker, "probe": probe})
    assert probe.call_task("worker", "give", payloads={"what": thing}).result(DEADLINE_S) is thing


def test_a_remote_task_gets_and_returns_copies(actors: Actors, worker: Worker) -> None:
    probe, thing = Probe(), [1]
    actors.start("W", {"worker": worker})
    actors.start("P", {"probe": probe})
    task = probe.call_task(at("W/worker"), "give", payloads={"what": thing})
    assert task.result(DEADLINE_S) == [1]
    assert task.result(DEADLINE_S) is not thing
    assert task.result() is task.result()


def test_the_sender_may_change_its_data_as_soon_as_the_task_is_accepted(
    actors: Actors, worker: Worker
) -> None:
    probe, thing = Probe(), list(range(1000))
    actors.start("W", {"worker": worker})
    actors.start("P", {"probe": probe})
    task = probe.call_task(at("W/worker"), "give", payloads={"what": thing})
    thing.clear()
    assert task.result(DEADLINE_S) == list(range(1000))


@pytest.mark.parametrize("dropped", ["before it failed", "after it failed"])
def test_a_failure_that_nobody_reads_is_logged_once_by_the_caller(
    probe: Probe, worker: Worker, dropped: str, caplog: pytest.LogCaptureFixture
) -> None:
    task: TaskInvocation | None = probe.call_task("worker", "wait-and-crash")
    worker.gate.entered()
    if dropped == "before it failed":
        task = None
    worker.gate.open()
    if task is not None:
        wait_until(lambda: "done" in repr(task))
        assert not caplog.records
        task = None
    text = "W/worker.wait-and-crash failed, but its result was never read"
    wait_until(lambda: text in caplog.text)
    assert caplog.text.count(text) == 1
    assert "KeyError: 'lost'" in caplog.text  # the traceback of the handler


def test_a_failure_that_was_read_is_not_logged(
    probe: Probe, worker: Worker, caplog: pytest.LogCaptureFixture
) -> None:
    errors: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
    assert probe.call_task("worker", "crash").exception(DEADLINE_S)
    probe.call_task("worker", "crash").add_done_callback(lambda task: errors.put(task.exception()))
    assert errors.get(timeout=DEADLINE_S)
    probe.call_task_group([worker.id], "crash", on_result=lambda _, task: errors.put(task.exception()))
    assert errors.get(timeout=DEADLINE_S)
    probe.call_task_group([worker.id], "crash")
    wait_until(lambda: "never read" in caplog.text)
    assert caplog.text.count("never read") == 1


def test_the_callee_logs_a_failure_at_a_lower_level(probe: Probe, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG, "roleml.managers.task"):
        assert probe.call_task("worker", "crash").exception(DEADLINE_S)
    assert "W/worker.crash failed; the caller gets the error" in caplog.text


# callbacks


def test_a_callback_is_called_once_with_the_invocation(probe: Probe, worker: Worker) -> None:
    calls: queue.SimpleQueue[TaskInvocation] = queue.SimpleQueue()
    task = probe.call_task("worker", "wait", {"n": 1})
    task.add_done_callback(calls.put)
    worker.gate.entered()
    assert calls.empty()
    worker.gate.open()
    seen = calls.get(timeout=DEADLINE_S)
    assert seen.result(0) == 1
    task.add_done_callback(calls.put)
    assert calls.get_nowait().result(0) == 1
    assert calls.empty()


def test_an_instant_callback_runs_in_the_thread_that_ends_the_task(probe: Probe, worker: Worker) -> None:
    calls: queue.SimpleQueue[tuple[int, TaskInvocation]] = queue.SimpleQueue()
    task = probe.call_task("worker", "wait")
    task.add_done_callback(Instant(lambda done: calls.put((threading.get_ident(), done))))
    handler = worker.gate.entered()
    worker.gate.open()
    assert calls.get(timeout=DEADLINE_S) == (handler, task)


def test_a_callback_is_work_from_the_moment_at_which_its_task_is_none(
    probe: Probe, worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    work: queue.SimpleQueue[Any] = queue.SimpleQueue()
    succeed = Pending.succeed

    def look_first(pending: Pending, value: Any) -> Any:
        if pending.channel == "wait":
            work.put(take_last_step(actor, "look", True, []).awaited)
        return succeed(pending, value)

    actor: Any = probe.base
    probe.call_task("worker", "wait").add_done_callback(lambda _: None)
    worker.gate.entered()
    monkeypatch.setattr(Pending, "succeed", look_first)
    worker.gate.open()
    assert work.get(timeout=DEADLINE_S) == (f"a task's callback at {actor.profile.name}",)
    wait_until(lambda: not take_last_step(actor, "look", True, []).awaited)


def test_a_callback_is_also_called_after_a_failure(probe: Probe) -> None:
    calls: queue.SimpleQueue[TaskInvocation] = queue.SimpleQueue()
    probe.call_task("worker", "crash").add_done_callback(calls.put)
    assert isinstance(calls.get(timeout=DEADLINE_S).exception(0), HandlerError)


def test_an_error_in_a_callback_is_logged_and_has_no_other_effect(
    probe: Probe, worker: Worker, caplog: pytest.LogCaptureFixture
) -> None:
    calls: queue.SimpleQueue[TaskInvocation] = queue.SimpleQueue()

    def fail(_: TaskInvocation) -> None:
        raise ArithmeticError("bad callback")

    task = probe.call_task("worker", "wait")
    task.add_done_callback(fail)
    task.add_done_callback(calls.put)
    worker.gate.open()
    calls.get(timeout=DEADLINE_S)
    wait_until(lambda: caplog.text.count("ArithmeticError: bad callback") == 1)
    task.add_done_callback(fail)
    assert caplog.text.count("ArithmeticError: bad callback") == 2


def test_callbacks_see_the_context_of_the_caller(probe: Probe, worker: Worker, actors: Actors) -> None:
    contexts: queue.SimpleQueue[Context] = queue.SimpleQueue()
    task = probe.call_task("worker", "wait")
    task.add_done_callback(lambda _: contexts.put(Context.active_context()))
    actors.start("Z")
    worker.gate.open()
    assert contexts.get(timeout=DEADLINE_S) is probe.ctx
    task.add_done_callback(lambda _: contexts.put(Context.active_context()))
    assert contexts.get_nowait() is probe.ctx


def test_several_threads_can_wait_for_the_same_task(probe: Probe, worker: Worker) -> None:
    task = probe.call_task("worker", "wait", {"n": 5})
    waiters = [in_thread(task.result) for _ in range(20)]
    worker.gate.entered()
    worker.gate.open()
    assert [waiter.result(DEADLINE_S) for waiter in waiters] == [5] * 20


# ended roles and lost actors


def test_the_result_of_a_finished_task_is_sent_even_if_the_role_ends(probe: Probe, worker: Worker) -> None:
    task = probe.call_task("worker", "wait", {"n": 9})
    worker.gate.entered()
    actor: Any = worker.base
    ending = in_thread(actor.stop_role, "worker")
    wait_until(lambda: actor.role_status_manager.ctrl("worker").status is Status.TERMINATING)
    worker.gate.open()
    assert task.result(DEADLINE_S) == 9
    ending.result(DEADLINE_S)


def test_a_role_that_ends_waits_for_all_tasks_of_a_caller(probe: Probe, worker: Worker) -> None:
    tasks = [probe.call_task("worker", "wait", {"n": n}) for n in range(2)]
    for _ in tasks:
        worker.gate.entered()
    actor: Any = worker.base
    control = actor.role_status_manager.ctrl("worker")
    assert control.try_pause(0.01) is False
    worker.gate.open()
    control.pause()
    assert [task.result(DEADLINE_S) for task in tasks] == [0, 1]


def test_the_tasks_of_a_lost_actor_fail_and_name_it(actors: Actors, worker: Worker) -> None:
    probe = Probe()
    server = actors.start("W", {"worker": worker})
    actors.start("P", {"probe": probe})
    task = probe.call_task(at("W/worker"), "wait")
    worker.gate.entered()
    done: queue.SimpleQueue[TaskInvocation] = queue.SimpleQueue()
    task.add_done_callback(done.put)
    server._mailbox.transport.stop()
    with pytest.raises(HandlerError, match=r"actor W left before W/worker\.wait answered"):
        task.result(DEADLINE_S)
    done.get(timeout=DEADLINE_S)
    worker.gate.open()


def test_the_repr_of_an_invocation_has_its_task_and_state(probe: Probe, worker: Worker) -> None:
    task = probe.call_task("worker", "wait")
    assert isinstance(task, Invocation)
    worker.gate.entered()
    assert repr(task) == "<task W/worker.wait, running>"
    worker.gate.open()
    task.result(DEADLINE_S)
    assert repr(task) == "<task W/worker.wait, done>"


# promises, which tests use as results


def promise(description: str = "") -> Any:
    from roleml.core.actor.default.managers.task import Promise  # type: ignore[import-not-found]

    return Promise(description)


def test_a_promise_is_an_invocation_fulfilled_by_its_creator() -> None:
    made = promise("some task")
    assert isinstance(made, TaskInvocation)
    with pytest.raises(TaskResultTimeoutError, match=r"some task"):
        made.result(0.01)
    waiting = in_thread(made.result)
    made.set_result(3)
    assert waiting.result(DEADLINE_S) == made.result() == 3
    assert made.exception() is None


@pytest.mark.parametrize("error", [HandlerError("x"), CallerError("y")])
def test_a_promise_accepts_the_errors_of_tasks(error: Exception) -> None:
    made = promise()
    made.set_result(error)
    assert made.exception(0) is error
    with pytest.raises(type(error)):
        made.result()


def test_a_promise_refuses_other_errors_and_a_second_result() -> None:
    made = promise()
    with pytest.raises(AssertionError):
        made.set_result(ValueError("not of a task"))
    made.set_result(None)
    with pytest.raises(AssertionError):
        made.set_result(None)


def test_a_promise_calls_its_callbacks_once_and_logs_their_errors(caplog: pytest.LogCaptureFixture) -> None:
    calls: list[Any] = []
    made = promise()
    with caplog.at_level(logging.ERROR):
        made.add_done_callback(lambda _: 1 / 0)
        made.add_done_callback(calls.append)
        made.set_result(1)
        made.add_done_callback(calls.append)
        made.add_done_callback(lambda _: 1 / 0)
    assert calls == [made, made]
    assert caplog.text.count("ZeroDivisionError: ") == 2
