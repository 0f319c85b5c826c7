"""The ends of a pool's jobs: at a stop, at the end of a run or a test, and after a timeout."""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
import logging
import queue
import signal
import threading

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import failures_of
from roleml.core.actor.senders import value_sender, worker_pool
from roleml.core.actor.senders.worker_pool import _Window
from roleml.shared.interruptions import StopSignals
from roleml.testing import hosted
from tests.actors import DEADLINE_S, in_thread, wait_until
from tests.core.actor.senders_contract import Worker, boss, complaints, result, start_worker

LEFT_JOBS = "lab/search.workers cancels 3 jobs, since its role stops; run() must wait for the futures"
UNREAD_MAP = "lab/search.workers.map has run no job of 'square', since its results were never read"


def start_search(actors, run, **methods):
    """Start a role with this `run`, a pool and a value. Return it, and a queue with the error of its end."""
    declarations = {"workers": rml.WorkerPool("worker"), "policy": rml.LatestValue("worker", "adopt")}
    role = type("Search", (rml.Role, rml.Runnable), {"run": run, **declarations, **methods})()
    lab, ended = (
        actors.make("lab", {"search": role}, relationships={"worker": ["a/worker"]}),
        queue.SimpleQueue(),
    )
    lab.when_returned(lambda _, error: ended.put(error))
    lab.start()
    return role, ended


def leave_jobs(role):
    role.futures = [role.workers.submit("hold", {"n": n}) for n in range(3)]


def keep_unread_map(role):
    role.results = role.workers.map("square", [{"n": 1}])


# the end of a run


@pytest.mark.parametrize(("run", "warning"), [(leave_jobs, LEFT_JOBS), (keep_unread_map, UNREAD_MAP)])
def test_the_end_of_a_role_warns_of_work_that_its_run_has_left(actors, caplog, run, warning):
    start_worker(actors, "a")
    role, ended = start_search(actors, run)
    assert ended.get(timeout=DEADLINE_S) is None
    assert complaints(caplog) == []
    assert role.base.stop()
    (complaint,) = complaints(caplog)
    assert complaint.startswith(warning)
    assert not failures_of(role.base).report().failures


def test_a_stop_right_after_the_return_of_run_warns_of_an_unread_map(actors, caplog):
    """The thread of `run()` is still alive while it tells its listeners."""
    declarations = {"run": keep_unread_map, "workers": rml.WorkerPool("worker")}
    role = type("Search", (rml.Role, rml.Runnable), declarations)()
    lab, stopped = actors.make("lab", {"search": role}), queue.SimpleQueue()
    lab.when_returned(lambda name, _: stopped.put(lab.stop_role(name)))
    lab.start()
    stopped.get(timeout=DEADLINE_S)
    (complaint,) = complaints(caplog)
    assert complaint.startswith(UNREAD_MAP)


def stop_after_signal(actor):
    with StopSignals() as signals:
        signals.hold()
        signal.raise_signal(signal.SIGINT)
        in_thread(actor.stop).result(DEADLINE_S)


def stop_after_keyboard_interrupt(actor):
    try:
        raise KeyboardInterrupt
    except KeyboardInterrupt:
        actor.stop()


@pytest.mark.parametrize("run", [leave_jobs, keep_unread_map])
@pytest.mark.parametrize(
    "stop", [stop_after_signal, stop_after_keyboard_interrupt, lambda actor: actor.kill()]
)
def test_a_signal_or_a_crash_gives_no_such_warning(actors, caplog, monkeypatch, run, stop):
    monkeypatch.setattr("roleml.shared.stop_limit.stop_limit.begin", lambda _: None)
    worker = start_worker(actors, "a")
    role, ended = start_search(actors, run)
    ended.get(timeout=DEADLINE_S)
    stop(role.base)
    worker.released.set()
    role.results = None
    assert complaints(caplog) == []


def test_jobs_that_have_finished_or_came_after_the_run_give_no_warning(actors, caplog):
    worker = start_worker(actors, "a")
    role, ended = start_search(actors, leave_jobs)
    ended.get(timeout=DEADLINE_S)
    worker.released.set()
    list(map(result, role.futures))
    worker.released.clear()
    later = role.workers.submit("hold", {"n": 3})
    role.base.stop()
    assert later.cancelled()
    assert complaints(caplog) == []


def test_the_jobs_of_a_map_that_was_left_give_no_warning(actors, caplog, monkeypatch):
    def run(role):
        with pytest.raises(TimeoutError):
            next(role.workers.map("hold", [{"n": 0}, {"n": 1}], timeout=0))

    leave_pool, late = worker_pool._leave_pool, queue.SimpleQueue()
    monkeypatch.setattr(worker_pool, "_leave_pool", late.put)
    role, ended = start_search(actors, run)
    assert ended.get(timeout=DEADLINE_S) is None
    role.base.stop()
    leave_pool(late.get(timeout=DEADLINE_S))
    assert complaints(caplog) == []


def test_a_run_that_returns_because_of_its_stop_gives_no_warning(actors, caplog):
    has_submitted, must_return = threading.Event(), threading.Event()

    def run(role):
        leave_jobs(role)
        has_submitted.set()
        must_return.wait(DEADLINE_S)

    def stop(_):
        must_return.set()
        ended.get(timeout=DEADLINE_S)

    start_worker(actors, "a")
    role, ended = start_search(actors, run, stop=stop)
    assert has_submitted.wait(DEADLINE_S)
    role.base.stop()
    assert all(future.cancelled() for future in role.futures)
    assert complaints(caplog) == []


def test_a_dropped_map_is_named_immediately_unless_its_loop_has_begun(actors, caplog):
    start_worker(actors, "a")
    role = boss(actors, "a")
    assert next(role.workers.map("square", [{"n": 2}, {"n": 3}])) == 4
    role.workers.map("square", [])
    assert complaints(caplog) == []
    role.workers.map("square", [{"n": 1}])
    role.base.stop()
    (complaint,) = complaints(caplog)
    assert complaint.startswith("lab/boss.workers.map has run no job of 'square'")


# stops


def test_a_stop_interrupts_a_search_that_records_its_failed_trials(actors, caplog):
    failed = []

    def run(role):
        for trial in range(200):
            future = role.workers.submit("hold", {"n": trial})
            try:
                future.result()
            except concurrent.futures.CancelledError:
                failed.append(trial)

    worker = start_worker(actors, "a")
    role, ended = start_search(actors, run)
    worker.next_start()
    assert role.base.stop()
    assert (failed, ended.get(timeout=DEADLINE_S), complaints(caplog)) == ([0], None, [])


def test_after_a_stop_each_way_to_submit_raises_what_old_and_standard_programs_catch(actors):
    role = boss(actors, "a")
    session = role.workers.session()
    role.base.stop()
    for submit in (role.workers.submit, session.submit, lambda name: list(role.workers.map(name, [{}]))):
        with pytest.raises(RuntimeError, match="takes no more jobs") as refusal:
            submit("square")
        assert isinstance(refusal.value, concurrent.futures.CancelledError)


def test_a_callback_that_replaces_a_job_at_the_stop_is_no_failure(actors, caplog):
    role = boss(actors, "a")
    role.workers.submit("square", {"n": 1}).add_done_callback(lambda _: role.workers.submit("square"))
    role.base.stop()
    assert (failures_of(role.base).recorded(), complaints(caplog)) == ([], [])


def test_a_stop_starts_no_waiting_job_in_the_slot_of_a_cancelled_one(actors):
    worker = start_worker(actors, "a")
    role = boss(actors, "a")
    futures = [role.workers.submit("hold", {"n": n}) for n in range(4)]
    worker.next_start()
    sender = role.workers._sender
    for future in futures:  # the thread that cancels them may pause after each
        future.add_done_callback(lambda _: sender._send_one())
    role.base.stop()
    assert sender.outlet._mailbox.stats.calls.total() == 1


@pytest.mark.parametrize("timeout_s", [None, 10 * DEADLINE_S])
def test_a_stop_ends_the_flushes_of_a_run(actors, monkeypatch, timeout_s):
    def run(role):
        role.policy.publish({"version": 1})
        flushed.extend(role.policy.flush(timeout_s) for _ in range(2))

    monkeypatch.setattr(value_sender, "LAST_FLUSH_S", 0.05)
    flushed, worker = [], start_worker(actors, "a")
    role, _ = start_search(actors, run, stop=lambda _: None)
    worker.next_start()
    assert in_thread(role.base.stop).result(DEADLINE_S)
    assert flushed == [False, False]
    worker.released.set()


def test_a_run_may_still_flush_a_last_value_during_its_stop(actors, monkeypatch):
    def run(role):
        assert is_stopping.wait(DEADLINE_S)
        role.policy.publish({"version": "last"})
        flushed.append(role.policy.flush())

    def stop(role):
        is_stopping.set()
        wait_until(lambda: role.policy._sender._flushes_of_run)

    monkeypatch.setattr(value_sender, "LAST_FLUSH_S", DEADLINE_S)
    flushed, is_stopping, worker = [], threading.Event(), start_worker(actors, "a")
    role, _ = start_search(actors, run, stop=stop)
    stopping = in_thread(role.base.stop)
    wait_until(lambda: role.policy._sender._is_stopping)
    worker.released.set()
    assert stopping.result(DEADLINE_S)
    assert (flushed, worker.versions) == ([True], ["last"])


# the end of a test


class Search(rml.Role):
    workers = rml.WorkerPool("worker")
    policy = rml.LatestValue("worker", "adopt")


def test_hosted_runs_all_queued_jobs_and_raises_the_failure_of_the_last():
    worker = Worker()
    with (  # noqa: PT012  # the end of the block raises
        pytest.raises(rml.HandlerError, match="-1 is negative"),
        hosted(Search(), members={"worker": [worker]}) as search,
    ):
        for n in [*range(199), -1]:
            search.role.workers.submit("square", {"n": n})
    assert worker.began.qsize() == 200


def test_hosted_runs_the_queued_jobs_of_a_role_whose_run_lasts_until_its_stop(monkeypatch):
    class Service(Search, rml.Runnable):
        is_stopped = threading.Event()

        def run(self):
            self.is_stopped.wait(DEADLINE_S)

        def stop(self):
            self.is_stopped.set()

    monkeypatch.setattr("roleml.testing.private_actors.GRACE_S", DEADLINE_S)
    with hosted(Service(), members={"worker": [Worker()]}) as service:
        futures = [service.role.workers.submit("square", {"n": n}) for n in range(200)]
    assert list(map(result, futures)) == [n * n for n in range(200)]


def test_hosted_warns_of_the_jobs_that_it_cancels(caplog, monkeypatch):
    monkeypatch.setattr("roleml.testing.private_actors.GRACE_S", 0.5)
    with hosted(Search(), members={"worker": []}) as search:
        futures = [search.role.workers.submit("square", {"n": n}) for n in range(2)]
    assert all(future.cancelled() for future in futures)
    assert "unfinished work: no member can take 2 jobs of hosted/search.workers" in caplog.text


def test_hosted_finishes_jobs_that_callbacks_submit_and_the_latest_value():
    def submit(n):
        if n < 50:
            search.role.workers.submit("square", {"n": n}).add_done_callback(lambda _: submit(n + 1))
        search.role.policy.publish({"version": n})

    worker = Worker(holds=False)
    with hosted(Search(), members={"worker": [worker]}) as search:
        submit(0)
    assert 50 in worker.versions


def test_hosted_finishes_a_chain_of_tasks_that_is_longer_than_its_list_of_roles():
    class Player(rml.Role):
        @rml.Task(expand=True)
        def hit(self, _, partner, left):
            hits.append(left)
            if left:
                self.call_task(partner, "hit", {"partner": self.id, "left": left - 1})

    hits, partner = [], Player()
    with hosted(Player(), members={"partner": [partner]}) as player:
        player.call_task("hit", {"partner": partner.id, "left": 100})
    assert sorted(hits) == list(range(101))


def test_an_error_that_asyncio_has_delivered_counts_as_read():
    async def ask(pool):
        with pytest.raises(rml.HandlerError, match="-1 is negative"):
            await asyncio.wrap_future(pool.submit("square", {"n": -1}))

    with hosted(Search(), members={"worker": [Worker()]}) as search:
        asyncio.run(ask(search.role.workers))
        assert not failures_of(search.role.base).report().failures


# waits


def test_map_yields_all_results_if_the_callbacks_of_its_futures_are_late(actors, monkeypatch):
    start_worker(actors, "a")
    pool, late = boss(actors, "a").workers, queue.SimpleQueue()
    submit = pool._sender.submit

    def submit_and_finish(*arguments):
        future = submit(*arguments)
        wait_until(future.done)
        future.when_done = late.put
        return future

    any_job_ends_within = _Window._any_job_ends_within

    def wait_after_late_callback(jobs, timeout_s):
        late.get(timeout=DEADLINE_S)(None)
        return any_job_ends_within(jobs, timeout_s)

    monkeypatch.setattr(pool._sender, "submit", submit_and_finish)
    monkeypatch.setattr(_Window, "_any_job_ends_within", wait_after_late_callback)
    assert list(pool.map("square", ({"n": n} for n in range(20)))) == [n * n for n in range(20)]


def test_map_raises_at_its_timeout_and_cancels_the_other_jobs(actors):
    worker = start_worker(actors, "a")
    role = boss(actors, "a")
    assert list(role.workers.map("square", [{"n": 3}], timeout=DEADLINE_S)) == [9]
    results = role.workers.map("hold", ({"n": n} for n in itertools.count()), timeout=0.05)
    with pytest.raises(TimeoutError, match=r"a job of 'hold' in lab/boss\.workers"):
        next(results)
    wait_until(lambda: not role.workers._sender._queue.jobs())
    worker.released.set()


def test_a_wait_for_a_result_ends_at_its_timeout_and_may_be_repeated(actors):
    worker = start_worker(actors, "a")
    future = boss(actors, "a").workers.submit("hold", {"n": 0})
    worker.next_start()
    for timeout in (0, 0.01):
        with pytest.raises(TimeoutError, match="which is at a/worker"):
            future.result(timeout)
    worker.released.set()
    assert result(future) == ("a", 0)


@pytest.mark.parametrize(
    "wait",
    [lambda pool: pool.submit("hold", {"n": 1}).result(), lambda pool: next(pool.map("hold", [{"n": 1}]))],
)
def test_a_long_wait_for_a_job_is_logged_with_its_state(actors, caplog, monkeypatch, wait):
    def is_logged(state):
        text = f"waiting for a job of 'hold' in lab/boss.workers, which {state} (for "
        return any(message.startswith(text) for message in caplog.messages)

    monkeypatch.setattr("roleml.shared.deadline.FIRST_REPORT_AFTER_S", 0.01)
    caplog.set_level(logging.INFO, "roleml.managers.task")
    worker = start_worker(actors, "a")
    pool = boss(actors, "a").workers
    first = pool.submit("hold", {"n": 0})
    waited = in_thread(wait, pool)
    wait_until(lambda: is_logged("has no free member yet"))
    first.cancel()
    wait_until(lambda: is_logged("is at a/worker"))
    worker.released.set()
    assert result(waited) == ("a", 1)
