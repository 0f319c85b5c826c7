"""The number of tasks that compute at a time."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from roleml.shared.executors import shared_pool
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
