"""Tasks with `concurrency=N`, and the warning about those without."""

from __future__ import annotations

import queue
import threading
import tracemalloc
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor import handler_stats
from roleml.core.status import Status
from roleml.messaging import budget
from tests.actors import DEADLINE_S, Actors, at, wait_until

WORKER = at("worker/worker")


class Worker(rml.Role):
    """A role whose tasks each run until the test lets one of them end."""

    def __init__(self) -> None:
        super().__init__()
        self.begun: list[int] = []
        self.permits = threading.Semaphore(0)
        self.most_running = 0
        self._running: set[int] = set()

    def _work(self, number: int, data: bytes = b"") -> Any:
        self._running.add(number)
        self.most_running = max(self.most_running, len(self._running))
        self.begun.append(number)
        assert self.permits.acquire(timeout=DEADLINE_S)
        self._running.discard(number)
        if number < 0:
            raise ValueError("negative")
        return data or number

    @rml.Task(expand=True, concurrency=1)
    def single(self, _: rml.RoleInstanceID, **request: Any) -> Any:
        return self._work(**request)

    @rml.Task(expand=True, concurrency=3)
    def triple(self, _: rml.RoleInstanceID, **request: Any) -> Any:
        return self._work(**request)

    @rml.Task(expand=True)
    def unlimited(self, _: rml.RoleInstanceID, **request: Any) -> Any:
        return self._work(**request)

    @rml.Task(expand=True)
    def other(self, _: rml.RoleInstanceID) -> str:
        return "task"

    @rml.Service(expand=True)
    def state(self, _: rml.RoleInstanceID) -> str:
        return "service"


def send(caller: rml.Role, channel: str, numbers: Any, **options: Any) -> list[rml.TaskInvocation]:
    return [caller.call_task(WORKER, channel, {"number": number}, **options) for number in numbers]


def results(tasks: list[rml.TaskInvocation]) -> list[Any]:
    return [task.result(DEADLINE_S) for task in tasks]


class ConcurrencyContract:
    """The behaviour that is the same on each broker, and within one actor."""

    @pytest.fixture
    def worker(self) -> Any:
        worker = Worker()
        yield worker
        worker.permits.release(1000)

    @pytest.mark.parametrize(("channel", "limit"), [("single", 1), ("triple", 3)])
    def test_further_tasks_wait_without_a_thread_and_delay_no_other_channel(
        self, caller: rml.Role, worker: Worker, channel: str, limit: int
    ) -> None:
        threads = threading.active_count()
        tasks = send(caller, channel, range(40))
        assert caller.call(WORKER, "state") == "service"
        assert caller.call_task(WORKER, "other").result(DEADLINE_S) == "task"
        wait_until(lambda: len(worker.begun) == limit)
        assert threading.active_count() < threads + 30
        for begun in range(limit + 1, 41):
            worker.permits.release()
            wait_until(lambda begun=begun: len(worker.begun) >= begun)
        worker.permits.release(limit)
        assert results(tasks) == list(range(40))
        assert worker.begun[limit:] == list(range(limit, 40))
        assert worker.most_running == limit

    def test_a_cancelled_task_never_runs_and_a_failed_one_frees_its_place(
        self, caller: rml.Role, worker: Worker
    ) -> None:
        failing, cancelled, last = send(caller, "single", [-1, 1, 2])
        caller.call(WORKER, "state")
        assert cancelled.cancel()
        caller.call_task(WORKER, "other").result(DEADLINE_S)
        worker.permits.release(3)
        assert last.result(DEADLINE_S) == 2
        assert isinstance(failing.exception(DEADLINE_S), rml.HandlerError)
        assert worker.begun == [-1, 2]

    def test_a_repeated_call_of_a_running_task_shares_its_place(
        self, caller: rml.Role, worker: Worker, caplog: pytest.LogCaptureFixture
    ) -> None:
        caplog.set_level("INFO", "roleml.managers.task")
        tasks = send(caller, "single", [1], key="a")
        wait_until(lambda: worker.begun)
        tasks += send(caller, "single", [2], key="b") + send(caller, "single", [1], key="a")
        wait_until(lambda: "already running" in caplog.text)
        worker.permits.release(3)
        assert results(tasks) == [1, 2, 1]
        assert worker.begun == [1, 2]

    def test_payloads_beyond_the_budget_arrive_unchanged(
        self, caller: rml.Role, worker: Worker, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(budget.MEMORY, "limit", budget.MEMORY.used + 50_000)
        payloads = [np.random.default_rng(size).bytes(size) for size in (20_000, 20_001, 40_000, 600_000) * 2]
        tasks = [caller.call_task(WORKER, "single", {"number": 0}, {"data": each}) for each in payloads]
        caller.call(WORKER, "state")
        worker.permits.release(len(tasks))
        assert results(tasks) == payloads


class TestBetweenActors(ConcurrencyContract):
    @pytest.fixture
    def caller(self, actors: Actors, worker: Worker) -> rml.Role:
        actors.start("worker", {"worker": worker})
        return actors.start("caller", {"caller": rml.Role()}).roles["caller"]


class TestWithinOneActor(ConcurrencyContract):
    @pytest.fixture
    def caller(self, actors: Actors, worker: Worker) -> rml.Role:
        return actors.start("worker", {"worker": worker, "caller": rml.Role()}).roles["caller"]


def test_all_callers_share_the_limit_and_an_override_inherits_it(actors: Actors) -> None:
    class Overriding(Worker):
        def single(self, caller: rml.RoleInstanceID, args: Any, payloads: Any) -> Any:
            return super().single(caller, **args)

    worker, callers = Overriding(), [rml.Role() for _ in range(3)]
    actors.start("worker", {"worker": worker, "caller": callers[0]})
    actors.start("first", {"caller": callers[1]})
    actors.start("second", {"caller": callers[2]})
    tasks = [task for number, caller in enumerate(callers) for task in send(caller, "single", [number])]
    wait_until(lambda: worker.begun)
    worker.permits.release(3)
    assert results(tasks) == [0, 1, 2]
    assert worker.most_running == 1


@pytest.mark.parametrize("completes", [True, False], ids=["paused", "given up"])
def test_a_pause_runs_the_admitted_tasks_that_wait_behind_those_of_other_actors(
    actors: Actors, completes: bool
) -> None:
    worker, local, remote = Worker(), rml.Role(), rml.Role()
    control = actors.start("worker", {"worker": worker, "caller": local}).role_status_manager.ctrl("worker")
    actors.start("remote", {"caller": remote})
    tasks = send(remote, "single", [0, 1, 2])
    remote.call(WORKER, "state")
    wait_until(lambda: worker.begun)
    tasks += send(local, "single", [3, 4])

    def run_in_pause(_: Status) -> None:
        worker.permits.release(3 if completes else 1)
        wait_until(lambda: 3 in worker.begun)

    control.add_callback(Status.PAUSING, run_in_pause)
    assert control.try_pause(DEADLINE_S if completes else 0) == completes
    assert worker.begun == ([0, 3, 4] if completes else [0, 3])
    control.ready()
    remote.call(WORKER, "state")
    worker.permits.release(5)
    assert results(tasks) == list(range(5))
    assert worker.begun.index(1) < worker.begun.index(2)
    assert worker.most_running == 1


def test_a_forbidden_caller_is_refused_without_a_wait(actors: Actors) -> None:
    worker, friend, stranger = Worker(), rml.Role(), rml.Role()
    host = actors.make("worker")
    host.add_role("worker", worker, callers=["friend"])
    host.start()
    actors.start("friend", {"caller": friend})
    actors.start("stranger", {"caller": stranger})
    tasks = send(friend, "single", [1])
    with pytest.raises(rml.CallerError, match="stranger"):
        results(send(stranger, "single", [2]))
    worker.permits.release()
    assert results(tasks) == [1]


@pytest.mark.parametrize(
    ("value", "error"),
    [(0, ValueError), (-1, ValueError), (1.0, TypeError), ("2", TypeError), (True, TypeError)],
)
def test_a_bad_concurrency_is_rejected_at_the_declaration(value: Any, error: type[Exception]) -> None:
    with pytest.raises(error, match=r"concurrency of a task is .*; write a whole number from 1"):
        rml.Task(concurrency=value)


def test_a_pile_up_is_reported_once_with_the_option(
    actors: Actors, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    timers: queue.SimpleQueue[Any] = queue.SimpleQueue()
    clock = type("Clock", (), {"after": lambda _, delay_s, job: timers.put(job)})()
    monkeypatch.setattr(handler_stats, "shared_clock", lambda: clock)
    monkeypatch.setattr(handler_stats, "PILE", 4)
    worker, callers = Worker(), {f"caller{number}": rml.Role() for number in range(6)}
    actors.start("worker", {"worker": worker})
    actors.start("caller", callers)
    tasks = [task for caller in callers.values() for task in send(caller, "unlimited", [0])]
    wait_until(lambda: len(worker.begun) == 6)
    timers.get(timeout=DEADLINE_S)()
    assert "pile up" not in caplog.text, "one task for each caller is no pile"
    tasks += send(callers["caller0"], "unlimited", range(4))
    wait_until(lambda: len(worker.begun) == 10)
    while not timers.empty():
        timers.get()()
    worker.permits.release(10)
    results(tasks)
    (warning,) = [each for each in caplog.messages if "pile up" in each]
    assert "worker/worker.unlimited: 10 are running" in warning
    assert "@rml.Task(concurrency=N)" in warning


def test_events_beyond_the_budget_wait_on_disk_even_if_another_role_has_read_them(
    actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Source(rml.Role):
        news = rml.Event()

    class Listener(rml.Role):
        def __init__(self) -> None:
            super().__init__()
            self.may_run = threading.Event()
            self.sums: list[int] = []

        @rml.EventHandler("source", "news", expand=True, one_at_a_time=True)
        def on_news(self, _: rml.RoleInstanceID, data: Any) -> None:
            assert self.may_run.wait(DEADLINE_S)
            self.sums.append(int(data.sum()))

    monkeypatch.setattr(budget.MEMORY, "limit", budget.MEMORY.used + 500_000)
    source, slow, fast = Source(), Listener(), Listener()
    fast.may_run.set()
    actors.start("listener", {"slow": slow, "fast": fast}, relationships={"source": ["source/source"]})
    actors.start("source", {"source": source})
    tracemalloc.start()
    try:
        for number in range(100):
            source.news.emit(payloads={"data": np.full(200_000, number, np.uint8)})
        wait_until(lambda: len(fast.sums) == 100)
        waiting_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        slow.may_run.set()
    wait_until(lambda: len(slow.sums) == 100)
    assert slow.sums == fast.sums == [200_000 * number for number in range(100)]
    assert waiting_bytes < 5_000_000, "the events have 20 MB"
