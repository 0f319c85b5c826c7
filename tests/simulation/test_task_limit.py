"""The number of tasks that compute at a time."""

from __future__ import annotations

import itertools
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

import roleml.essentials as rml
from roleml.shared.executors import shared_pool
from roleml.simulation import Experiment, run
from roleml.simulation.actors import task_limit
from roleml.simulation.actors.task_limit import TaskLimit, are_short
from tests.actors import wait_until


@pytest.mark.parametrize(
    ("ended", "processor_s", "short"),
    [(30, 0.1, True), (30, 3.0, False), (1, 0.001, False), (3, 0.04, False), (0, 0.0, False)],
)
def test_tasks_are_short_if_several_end_with_little_processor_time(
    ended: int, processor_s: float, short: bool
) -> None:
    assert are_short(ended, processor_s, 0.1) is short


def test_tasks_that_sleep_are_not_short() -> None:
    assert not are_short(30, 0.005, 0.1)


def test_a_limit_that_the_pool_has_raised_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    checks: list[Callable[[], None]] = []
    clock = SimpleNamespace(after=lambda _, job: checks.append(job) or checks.clear)
    monkeypatch.setattr(task_limit, "shared_clock", lambda: clock)
    monkeypatch.setattr(task_limit, "BUSY", 0)
    limit = TaskLimit(itertools.count(step=1000).__next__)
    limit.begin(8)
    try:
        assert shared_pool().limit == 1
        shared_pool().limit = 16
        checks.pop()()
        assert shared_pool().limit == 16
    finally:
        limit.end()


def test_short_tasks_take_turns_until_none_ends_any_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_limit, "INTERVAL_S", 0.01)
    monkeypatch.setattr(task_limit, "BUSY", 0)  # no task really runs
    ended = itertools.count(step=1000)
    limit = TaskLimit(lambda: next(ended))  # the counter is replaced below
    limit.begin(8)
    try:
        wait_until(lambda: shared_pool().limit == 1)
        ended = itertools.count(step=0)
        wait_until(lambda: shared_pool().limit == 8)
    finally:
        limit.end()
    assert shared_pool().limit is None


TASKS = 12


class Model(rml.Role, rml.Runnable):
    """A role whose tasks end in the way that `how` names. Most wait for run(), which makes batches."""

    def __init__(self, how):
        super().__init__()
        self.how = how
        self.ended = []
        self.requests = queue.SimpleQueue()
        self.barrier = threading.Barrier(TASKS)

    @rml.Task(expand=True)
    def predict(self, _):
        getattr(self, self.how)()
        self.ended.append(None)

    def waits_for_a_future(self):
        answer = Future()
        self.requests.put(answer.set_result)
        answer.result()

    def waits_for_an_event(self):
        answer = threading.Event()
        self.requests.put(lambda _: answer.set())
        answer.wait()

    def waits_for_a_queue(self):
        answer = queue.SimpleQueue()
        self.requests.put(answer.put)
        answer.get()

    def marks_its_wait(self):
        with rml.waiting():
            self.waits_for_a_future()

    def waits_for_all_others(self):
        self.barrier.wait()

    def sleeps(self):
        time.sleep(0.2)

    def computes(self):
        end_s = time.thread_time() + 0.05
        while time.thread_time() < end_s:
            pass

    def run(self):
        tasks = [self.call_task(self.id, "predict") for _ in range(TASKS)]
        while len(self.ended) < len(tasks):
            time.sleep(0.25)
            for _ in range(self.requests.qsize()):
                self.requests.get()(None)


@pytest.mark.first_rows(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "cores", "warns"),
    [
        ("waits_for_a_future", 2, True),
        ("waits_for_an_event", 1, True),
        ("waits_for_a_queue", 2, True),
        ("waits_for_a_future", TASKS, False),
        ("marks_its_wait", 2, False),
        ("waits_for_all_others", 2, False),
        ("sleeps", 2, False),
        ("computes", 2, False),
    ],
)
def test_a_batch_that_the_cores_limit_gets_one_warning(tmp_path, monkeypatch, caplog, how, cores, warns):
    monkeypatch.setattr(task_limit, "cores", lambda: cores)
    monkeypatch.setattr(task_limit, "BUSY", 1000)  # no task is short
    roles = {"model": {"class": Model, "options": {"how": how}}}
    outcome = run(Experiment(tmp_path / "app.yaml", {"profiles": [{"name": "a", "roles": roles}]}))
    assert [f"in {how} keep" in text and "rml.waiting()" in text for text in outcome.warnings] == [
        True
    ] * warns
    assert caplog.text.count("dynamic batch") == warns
