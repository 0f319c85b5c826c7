from __future__ import annotations

import itertools
import math
import queue
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from roleml.shared import executors
from roleml.shared.clock import Clock, shared_clock
from roleml.shared.executors import ElasticPool, OrderedExecutor, Started, shared_pool, waiting
from tests.actors import DEADLINE_S, wait_until

NAMES = itertools.count()


def pool(idle_s: float = 10.0, limit: int | None = None) -> ElasticPool:
    return ElasticPool(f"test-pool-{next(NAMES)}", idle_s=idle_s, limit=limit)


def threads_of(tested: ElasticPool) -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name.startswith(f"{tested._name}-")]


# the thread pool


@pytest.mark.parametrize(("limit", "jobs", "expected"), [(1, 2, True), (1, 1, False), (2, 3, False)])
def test_jobs_take_turns_only_while_one_is_queued_behind_a_single_other(
    limit: int, jobs: int, expected: bool
) -> None:
    tested, ended = pool(idle_s=0.01, limit=limit), threading.Event()
    for _ in range(jobs):
        tested.compute(lambda: ended.wait(DEADLINE_S))
    takes_turns = tested.takes_turns
    ended.set()
    assert takes_turns is expected
    wait_until(lambda: not tested.takes_turns)


def test_jobs_run_at_once_even_if_many_are_blocked() -> None:
    tested, together = pool(idle_s=0.01), threading.Barrier(51)
    for _ in range(50):
        tested.submit(lambda: together.wait(DEADLINE_S))
    together.wait(DEADLINE_S)
    wait_until(lambda: not threads_of(tested))


def test_a_job_may_wait_for_a_job_that_waits_for_a_job() -> None:
    tested, done = pool(idle_s=0.01), threading.Event()

    def nest(depth: int) -> None:
        if depth == 0:
            done.set()
        else:
            inner = threading.Event()
            tested.submit(lambda: (nest(depth - 1), inner.set()))
            assert inner.wait(DEADLINE_S)

    tested.submit(lambda: nest(100))
    assert done.wait(DEADLINE_S)


def test_idle_threads_are_reused_and_end_later() -> None:
    tested = pool(idle_s=0.05)
    seen: queue.SimpleQueue[int] = queue.SimpleQueue()
    for _ in range(20):
        tested.submit(lambda: seen.put(threading.get_ident()))
        seen.get(timeout=DEADLINE_S)
        wait_until(lambda: len(tested._idle) > 0)
    assert len(threads_of(tested)) == 1
    wait_until(lambda: not threads_of(tested))
    assert tested._idle == []
    tested.submit(lambda: seen.put(threading.get_ident()))
    seen.get(timeout=DEADLINE_S)


def test_no_job_is_lost_if_threads_are_just_ending() -> None:
    tested = pool(idle_s=0.0005)
    seen: queue.SimpleQueue[int] = queue.SimpleQueue()
    for n in range(500):
        tested.submit(lambda n=n: seen.put(n))  # type: ignore[misc]
        assert seen.get(timeout=DEADLINE_S) == n
        threading.Event().wait(0.0005)


@pytest.mark.parametrize("error", [ZeroDivisionError, SystemExit])
def test_an_error_of_a_job_is_logged_and_its_thread_continues(
    error: type[BaseException], caplog: pytest.LogCaptureFixture
) -> None:
    tested, done = pool(), threading.Event()

    def fail() -> None:
        raise error

    tested.submit(fail)
    wait_until(lambda: tested._idle)
    assert error.__name__ in caplog.text
    tested.submit(done.set)
    assert done.wait(DEADLINE_S)
    assert len(threads_of(tested)) == 1


def test_pool_threads_do_not_keep_the_process_alive_or_a_result() -> None:
    import gc
    import weakref

    class Big:
        pass

    tested, ran = pool(), threading.Event()
    big = Big()
    reference = weakref.ref(big)

    def job(held: Big = big) -> None:
        assert held
        ran.set()

    tested.submit(job)
    assert ran.wait(DEADLINE_S)
    del big, job
    wait_until(lambda: gc.collect() is not None and reference() is None)
    assert all(thread.daemon for thread in threads_of(tested))


def test_pool_and_clock_are_shared_by_the_process() -> None:
    assert shared_pool() is shared_pool()
    assert shared_clock() is shared_clock()


# the limit for computing jobs


def nested(tested: ElasticPool, depth: int, wait: Callable[[threading.Event], bool]) -> threading.Event:
    """Run a job that waits for another, which waits for the next one, and so on."""
    done = threading.Event()

    def job() -> None:
        if depth == 0 or wait(nested(tested, depth - 1, wait)):
            done.set()

    tested.compute(job)
    return done


def test_the_limit_for_computing_jobs_is_respected() -> None:
    tested, ended = pool(limit=2), queue.SimpleQueue[int]()
    running: set[int] = set()

    def job() -> None:
        running.add(threading.get_ident())
        ended.put(len(running))
        running.discard(threading.get_ident())

    for _ in range(200):
        tested.compute(job)
    assert max(ended.get(timeout=DEADLINE_S) for _ in range(200)) <= 2
    assert len(threads_of(tested)) <= 3


def test_a_waiting_job_lets_a_queued_one_begin() -> None:
    def wait(other: threading.Event) -> bool:
        with waiting():
            return other.wait(DEADLINE_S)

    assert nested(pool(limit=1), 50, wait).wait(DEADLINE_S)


def test_jobs_that_wait_for_a_disk_or_a_gpu_count_for_the_limit() -> None:
    tested, begun, go_on = pool(limit=2), threading.Semaphore(0), threading.Event()
    for _ in range(8):
        tested.compute(lambda: (begun.release(), go_on.wait(DEADLINE_S)))
    assert all(begun.acquire(timeout=DEADLINE_S) for _ in range(2))
    assert not begun.acquire(timeout=2 * executors.GROW_AFTER_S)
    go_on.set()
    assert all(begun.acquire(timeout=DEADLINE_S) for _ in range(6))


def test_a_pool_that_may_grow_doubles_its_limit_until_jobs_no_longer_wait_for_queued_ones() -> None:
    tested = ElasticPool(limit=1, grow_after_s=0.01)
    assert nested(tested, 10, lambda other: other.wait(DEADLINE_S)).wait(DEADLINE_S)
    assert tested.limit == 16


def test_a_pool_does_not_grow_while_a_job_computes(monkeypatch: pytest.MonkeyPatch) -> None:
    readings, go_on, done = list[float](), threading.Event(), threading.Event()

    def always_busy() -> float:
        readings.append(time.monotonic())
        return readings[-1]

    monkeypatch.setattr(executors, "_processor_clock", lambda: always_busy)
    tested, begun = ElasticPool(limit=1, grow_after_s=0.001), threading.Event()
    tested.compute(lambda: (begun.set(), go_on.wait(DEADLINE_S)))
    assert begun.wait(DEADLINE_S)
    tested.compute(done.set)
    wait_until(lambda: len(readings) > 20)
    assert tested.limit == 1
    go_on.set()
    assert done.wait(DEADLINE_S)


@pytest.fixture
def busy_process(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The only clock of a system without one for each thread, while some thread computes all the time."""
    clock = Mock(side_effect=time.monotonic)
    monkeypatch.setattr(executors, "time", SimpleNamespace(process_time=clock, sleep=time.sleep))
    monkeypatch.setattr(executors, "_processor_clock", lambda: clock)
    monkeypatch.setattr(executors, "is_starved", lambda _: False)
    return clock


@pytest.mark.usefixtures("busy_process")
def test_without_clocks_for_threads_another_busy_thread_does_not_keep_jobs_in_a_deadlock() -> None:
    tested = ElasticPool(limit=1, grow_after_s=0.001)
    assert nested(tested, 3, lambda other: other.wait(DEADLINE_S)).wait(DEADLINE_S)


def test_without_clocks_for_threads_a_job_that_moves_on_counts_as_computing(
    busy_process: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executors, "_instructions", lambda _: {"job": busy_process.call_count})
    tested = ElasticPool(limit=1, grow_after_s=0.001)
    begun, go_on, done = threading.Event(), threading.Event(), threading.Event()
    tested.compute(lambda: (begun.set(), go_on.wait(DEADLINE_S)))
    assert begun.wait(DEADLINE_S)
    tested.compute(done.set)
    wait_until(lambda: busy_process.call_count > 2 * executors.UNMOVED_INTERVALS)
    assert tested.limit == 1
    go_on.set()
    assert done.wait(DEADLINE_S)


def test_without_clocks_for_threads_a_long_call_does_not_lift_the_memory_limit(busy_process: Mock) -> None:
    tested = ElasticPool(limit=1, grow_after_s=0.001)
    tested.memory_limit = 1
    begun, go_on, done = threading.Event(), threading.Event(), threading.Event()
    tested.compute(lambda: (begun.set(), go_on.wait(DEADLINE_S)))
    assert begun.wait(DEADLINE_S)
    tested.compute(done.set)
    intervals = 2 * (executors.UNMOVED_INTERVALS + executors.STALLS_OF_DEADLOCK)
    wait_until(lambda: done.is_set() or busy_process.call_count > intervals)
    assert not done.is_set()
    go_on.set()
    assert done.wait(DEADLINE_S)


def test_a_pool_does_not_grow_while_a_job_gets_too_little_of_a_processor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_starved = Mock(return_value=True)
    monkeypatch.setattr(executors, "is_starved", is_starved)
    tested = ElasticPool(limit=1, grow_after_s=0.005)
    done = threading.Event()
    tested.compute(lambda: done.wait(DEADLINE_S))
    tested.compute(done.set)
    wait_until(lambda: is_starved.call_count > 5)
    assert tested.limit == 1
    is_starved.return_value = False
    assert done.wait(DEADLINE_S)


def test_linux_tells_a_thread_that_can_run_from_one_that_waits() -> None:
    assert executors.is_starved(threading.current_thread()) == (sys.platform == "linux")
    done = threading.Event()
    thread = threading.Thread(target=done.wait, args=(DEADLINE_S,))
    thread.start()
    wait_until(lambda: not executors.is_starved(thread))
    done.set()


def test_only_the_jobs_that_end_a_deadlock_exceed_the_memory_limit(caplog: pytest.LogCaptureFixture) -> None:
    tested = ElasticPool(limit=1, grow_after_s=0.005)
    tested.memory_limit = 3
    together = threading.Barrier(6)
    for _ in range(5):
        tested.compute(lambda: together.wait(DEADLINE_S))
    together.wait(DEADLINE_S)
    assert tested.limit == 3
    assert caplog.text.count("may not fit into memory") == 2


def test_tasks_of_a_simulation_may_wait_for_each_other_with_locks_of_their_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(shared_pool(), "limit", 1)
    assert nested(shared_pool(), 1, lambda other: other.wait(DEADLINE_S)).wait(DEADLINE_S)


def test_queued_jobs_begin_when_the_limit_is_removed() -> None:
    tested, together = pool(limit=1), threading.Barrier(6)
    for _ in range(5):
        tested.compute(lambda: together.wait(DEADLINE_S))
    tested.limit = None
    together.wait(DEADLINE_S)


# ordered jobs


def ordered(overlap_after_s: float = 10 * DEADLINE_S) -> OrderedExecutor:
    return OrderedExecutor(pool(), shared_clock().after, overlap_after_s=overlap_after_s)


def test_jobs_with_the_same_key_start_in_order() -> None:
    executor, starts = ordered(), queue.SimpleQueue[int]()

    def job(n: int, started: Started) -> None:
        started()
        starts.put(n)

    for n in range(500):
        executor.submit("key", partial(job, n))
    assert [starts.get(timeout=DEADLINE_S) for _ in range(500)] == list(range(500))
    wait_until(lambda: not executor._queues)


def test_any_number_of_long_jobs_can_run_in_parallel() -> None:
    executor, together = ordered(overlap_after_s=0.01), threading.Barrier(101)

    def job(started: Started) -> None:
        started()
        started()
        together.wait(DEADLINE_S)

    for _ in range(100):
        executor.submit("key", job)
    together.wait(DEADLINE_S)
    wait_until(lambda: not executor._queues)


class Timers:
    """Timers for an executor, whose time passes only in `fire`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._now = 0.0
        self._set = queue.SimpleQueue[tuple[float, Callable[[], Any]]]()
        monkeypatch.setattr(
            executors, "time", SimpleNamespace(**vars(time) | {"monotonic": lambda: self._now})
        )

    def after(self, seconds: float, function: Callable[[], Any]) -> None:
        self._set.put((seconds, function))

    def fire(self, executor: OrderedExecutor, late_s: float = 1e-12) -> float:
        """Wait until a timer is set, run it, and return its delay."""
        seconds, function = self._set.get(timeout=DEADLINE_S)
        wait_until(lambda: executor._queues["key"].due != math.inf)  # the job has read the clock
        self._now += seconds + late_s
        function()
        return seconds


def test_the_time_halves_with_each_long_job_in_a_row_and_a_short_one_restores_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    timers, go_on, begun = Timers(monkeypatch), threading.Event(), threading.Semaphore(0)

    def long(started: Started) -> None:
        started()
        begun.release()
        assert go_on.wait(DEADLINE_S)

    executor = OrderedExecutor(pool(), timers.after)
    for job in (long, long, long, lambda started: started(), long, long):
        executor.submit("key", job)
    assert [timers.fire(executor) for _ in range(3)] == pytest.approx([0.01, 0.005, 0.0025])
    assert all(begun.acquire(timeout=DEADLINE_S) for _ in range(4))
    assert timers.fire(executor) + timers.fire(executor) == pytest.approx(
        0.01
    )  # the short job had set the first one
    assert begun.acquire(timeout=DEADLINE_S)
    go_on.set()


def test_a_late_timer_gives_the_job_more_time_once(monkeypatch: pytest.MonkeyPatch) -> None:
    timers, go_on, overtaken = Timers(monkeypatch), threading.Event(), threading.Event()
    executor = OrderedExecutor(pool(), timers.after)
    executor.submit("key", lambda started: (started(), go_on.wait(DEADLINE_S)))
    executor.submit("key", lambda _: overtaken.set())
    timers.fire(executor, late_s=0.002)
    assert not overtaken.is_set()
    assert timers.fire(executor, late_s=0.002) == pytest.approx(0.008)
    assert overtaken.wait(DEADLINE_S)
    go_on.set()


def test_a_job_that_is_suspended_while_it_sets_the_timer_is_not_overtaken() -> None:
    threads, timers, order = [], [], []

    class ByHand(ElasticPool):
        def submit(self, job: Callable[[], Any]) -> None:
            threads.append(job)

    def after(_: float, function: Callable[[], Any]) -> None:
        timers.append(function)
        if len(timers) == 1:
            function()

    executor = OrderedExecutor(ByHand(), after, overlap_after_s=0.0)
    for n in range(2):
        executor.submit("key", lambda started, n=n: (started(), order.append(n)))
    threads.pop()()
    assert (order, threads) == ([0, 1], [])


def test_after_a_single_long_job_the_short_ones_behind_it_need_one_more_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls, timers = list[Callable[[], Any]](), Timers(monkeypatch)
    begun, go_on, done = threading.Event(), threading.Event(), threading.Semaphore(0)

    class Counted(ElasticPool):
        def submit(self, job: Callable[[], Any]) -> None:
            calls.append(job)
            super().submit(job)

    def long(started: Started) -> None:
        started()
        begun.set()
        assert go_on.wait(DEADLINE_S)

    def short(started: Started) -> None:
        started()
        done.release()

    executor = OrderedExecutor(Counted(), timers.after)
    executor.submit("key", long)
    assert begun.wait(DEADLINE_S)
    for _ in range(100):
        executor.submit("key", short)
    timers.fire(executor)
    for _ in range(100):
        assert done.acquire(timeout=DEADLINE_S)
    go_on.set()
    assert len(calls) == 2


@pytest.mark.parametrize("queued", [True, False], ids=["queued before", "submitted later"])
def test_a_job_does_not_wait_for_one_that_waits(queued: bool) -> None:
    executor, turn, done = ordered(), threading.Event(), threading.Event()
    begun, go_on = threading.Event(), threading.Event()

    def first(started: Started) -> None:
        started()
        begun.set()
        assert go_on.wait(DEADLINE_S)
        with waiting():
            go_on.clear()
            assert turn.wait(DEADLINE_S)
        done.set()

    executor.submit("key", first)
    assert begun.wait(DEADLINE_S)
    if queued:
        executor.submit("key", lambda _: turn.set())
    go_on.set()
    if not queued:
        wait_until(lambda: not go_on.is_set())
        executor.submit("key", lambda _: turn.set())
    assert done.wait(DEADLINE_S)


def test_a_job_that_has_not_called_started_blocks_only_its_own_key() -> None:
    executor, hold = ordered(overlap_after_s=0.0), threading.Event()
    happened: queue.SimpleQueue[str] = queue.SimpleQueue()

    def first(_: Started) -> None:
        with waiting():
            assert hold.wait(DEADLINE_S)
        happened.put("first")

    executor.submit("key", first)
    executor.submit("key", lambda _: happened.put("second"))
    executor.submit("other", lambda _: happened.put("other"))
    assert happened.get(timeout=DEADLINE_S) == "other"
    assert happened.empty()
    hold.set()
    assert [happened.get(timeout=DEADLINE_S) for _ in range(2)] == ["first", "second"]


@pytest.mark.parametrize("error", [ArithmeticError, SystemExit])
def test_the_next_job_runs_after_a_failed_one(error: type[BaseException], caplog: Any) -> None:
    executor, done = ordered(), threading.Event()

    def fail(_: Started) -> None:
        raise error

    executor.submit("key", fail)
    executor.submit("key", lambda _: done.set())
    assert done.wait(DEADLINE_S)
    wait_until(lambda: not executor._queues)
    assert error.__name__ in caplog.text


def test_a_job_may_submit_the_next_one_of_its_key() -> None:
    executor, order, done = ordered(), [], threading.Event()

    def job(n: int) -> Callable[[Started], Any]:
        def run(_: Started) -> None:
            order.append(n)
            if n < 50:
                executor.submit("key", job(n + 1))
            else:
                done.set()

        return run

    executor.submit("key", job(0))
    assert done.wait(DEADLINE_S)
    assert order == list(range(51))


@settings(max_examples=30)
@given(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from(["hold", "start", "fail"])), max_size=40))
def test_the_jobs_of_each_key_run_once_and_in_order(jobs: list[tuple[str, str]]) -> None:
    lanes = OrderedExecutor(shared_pool(), shared_clock().after, overlap_after_s=DEADLINE_S)
    ran: queue.SimpleQueue[tuple[str, int]] = queue.SimpleQueue()

    def make(n: int, lane: str, kind: str) -> Callable[[Started], Any]:
        def job(started: Started) -> None:
            if kind == "start":
                started()
            ran.put((lane, n))
            if kind == "fail":
                raise ArithmeticError

        return job

    for n, (lane, kind) in enumerate(jobs):
        lanes.submit(lane, make(n, lane, kind))
    seen = [ran.get(timeout=DEADLINE_S) for _ in jobs]
    for lane in "abc":
        assert [n for each, n in seen if each == lane] == [n for n, job in enumerate(jobs) if job[0] == lane]
    wait_until(lambda: not lanes._queues)


# the clock


class AtOnce(ElasticPool):
    """A pool that runs jobs in the thread of the clock, so in its order."""

    def submit(self, job: Callable[[], Any]) -> None:
        job()


def test_the_clock_runs_jobs_in_the_order_they_are_due() -> None:
    clock, order = Clock(AtOnce()), queue.SimpleQueue[str]()
    clock.after(1.0, lambda: order.put("late"))
    clock.after(0.5, lambda: order.put("middle"))
    clock.after(0.0, lambda: order.put("now"))
    assert [order.get(timeout=DEADLINE_S) for _ in range(3)] == ["now", "middle", "late"]


def test_a_cancelled_job_does_not_run_and_can_be_cancelled_again() -> None:
    clock, order = Clock(AtOnce()), queue.SimpleQueue[str]()
    cancel = clock.after(0.5, lambda: order.put("cancelled"))
    clock.after(0.52, lambda: order.put("kept"))
    cancel()
    cancel()
    assert order.get(timeout=DEADLINE_S) == "kept"
    assert order.empty()
    assert clock._entries == []


def test_the_clock_drops_cancelled_jobs_before_they_are_due() -> None:
    clock, done = Clock(AtOnce()), threading.Event()
    cancels = [clock.after(3600 + number, done.clear) for number in range(5)]
    for cancel in cancels[:3]:
        cancel()
    clock.after(0.0, done.set)
    assert done.wait(DEADLINE_S)
    wait_until(lambda: len(clock._entries) == 2)


def test_a_queue_that_has_ended_cancels_its_timer() -> None:
    submitted, cancelled = threading.Event(), threading.Event()
    executor = OrderedExecutor(pool(), lambda *_: cancelled.set, overlap_after_s=DEADLINE_S)
    executor.submit("key", lambda started: (submitted.wait(DEADLINE_S), started()))
    executor.submit("key", lambda started: started())
    assert not cancelled.is_set()
    submitted.set()
    assert cancelled.wait(DEADLINE_S)


def test_a_slow_job_does_not_delay_the_clock() -> None:
    clock, hold, done = Clock(pool()), threading.Event(), threading.Event()
    clock.after(0.0, lambda: hold.wait(DEADLINE_S))
    clock.after(0.001, done.set)
    assert done.wait(DEADLINE_S)
    hold.set()
