"""The contracts of `WorkerPool` and `LatestValue` as tests, which pass on every broker."""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
import logging
import queue
import threading

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import failures_of
from roleml.core.actor.senders import job_sender
from roleml.core.actor.senders.declaration import rosters_of
from tests.actors import DEADLINE_S, at, in_thread, wait_until


class Worker(rml.Role):
    """A member whose tasks `hold` and `adopt` wait until the test releases them."""

    def __init__(self, began=None, *, holds=True):
        super().__init__()
        self.began = queue.SimpleQueue() if began is None else began
        self.cancelled = queue.SimpleQueue()
        self.released = threading.Event()
        self.values = []
        self.cache = {}
        if not holds:
            self.released.set()

    def wait_for_release(self, what):
        self.began.put((self.profile.name, what))
        try:
            with rml.waiting():
                while not self.released.wait(0.005):
                    rml.check_cancelled()
        except rml.TaskCancelledError:
            self.cancelled.put(what)
            raise

    def next_start(self):
        return self.began.get(timeout=DEADLINE_S)

    @rml.Task(expand=True)
    def hold(self, _, n):
        self.wait_for_release(n)
        return self.profile.name, n

    @rml.Task(expand=True)
    def square(self, _, n):
        self.began.put((self.profile.name, n))
        if n < 0:
            raise ValueError(f"{n} is negative")
        return n * n

    @rml.Task(expand=True)
    def count(self, _, session):
        self.cache[session] = self.cache.get(session, 0) + 1
        return self.profile.name, self.cache[session]

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _, version, weights=()):
        self.wait_for_release(version)
        if version == "broken":
            raise ValueError("this value does not fit")
        self.values.append((version, list(weights)))

    @property
    def versions(self):
        return [version for version, _ in self.values]


def boss(actors, *workers, **options):
    """Start a role with a pool `workers` and a value `policy` for the roles `worker` of these actors."""

    class Boss(rml.Role):
        workers = rml.WorkerPool("worker", **options)
        policy = rml.LatestValue("worker", "adopt")

        @rml.Task(expand=True)
        def delegate(self, _, n, publishes=False):
            if publishes:
                self.policy.publish({"version": n})
            return self.workers.submit("hold", {"n": n}).result()

    role = Boss()
    actors.start("lab", {"boss": role}, relationships={"worker": [f"{name}/worker" for name in workers]})
    return role


def start_worker(actors, name, began=None, *, holds=True):
    role = Worker(began, holds=holds)
    actors.start(name, {"worker": role})
    return role


def await_online(role, count):
    wait_until(lambda: role.workers._sender._queue.open_members == count)


def admitted(role):
    """Return the members that the senders of a role's only relationship count as in service."""
    (roster,) = rosters_of(role)
    with roster.lock:
        return [member.id for member in roster.members.values() if member.is_admitted]


def result(future):
    return future.result(DEADLINE_S)


def error_of(future):
    return future.exception(DEADLINE_S)


def complaints(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


class PoolContract:
    """Tests of `WorkerPool`. The fixture `actors` creates actors on the tested broker."""

    def test_the_futures_work_with_the_standard_library(self, actors):
        start_worker(actors, "a"), start_worker(actors, "b")
        pool = boss(actors, "a", "b", slots=2).workers
        futures = [pool.submit("square", {"n": n}) for n in range(30)]
        assert all(isinstance(future, concurrent.futures.Future) for future in futures)
        finished = concurrent.futures.as_completed(futures, DEADLINE_S)
        assert sorted(map(result, finished)) == [n * n for n in range(30)]

        async def awaited():
            return await asyncio.wrap_future(pool.submit("square", message=rml.Message({"n": 7})))

        assert asyncio.run(awaited()) == 49

    def test_jobs_wait_for_a_free_slot_and_start_in_order(self, actors):
        worker = start_worker(actors, "a")
        pool = boss(actors, "a", slots=2).workers
        futures = [pool.submit("hold", {"n": n}) for n in range(6)]
        assert {worker.next_start()[1] for _ in range(2)} == {0, 1}
        assert pool._sender.outlet._mailbox.stats.calls.total() == 2
        for n in range(4):
            futures[n].cancel()
            assert worker.next_start() == ("a", n + 2)
        worker.released.set()
        assert list(map(result, futures[4:])) == [("a", 4), ("a", 5)]

    def test_a_busy_member_gets_no_job_while_another_one_is_free(self, actors):
        slow, fast = start_worker(actors, "slow"), Worker(holds=False)
        role = boss(actors, "slow", "fast")
        first = role.workers.submit("hold", {"n": 0})
        slow.next_start()
        actors.start("fast", {"worker": fast})
        assert [name for name, _ in role.workers.map("hold", ({"n": n} for n in range(20)))] == ["fast"] * 20
        slow.released.set()
        assert result(first) == ("slow", 0)

    @pytest.mark.parametrize("end", ["kill", "leave"])
    def test_the_job_of_a_lost_member_goes_to_the_head_of_the_queue(self, actors, end, caplog):
        caplog.set_level(logging.INFO, "roleml.managers.task")
        first = start_worker(actors, "a")
        role = boss(actors, "a", "b")
        futures = [role.workers.submit("hold", {"n": n}) for n in range(3)]
        first.next_start()
        if end == "kill":
            first.base.kill()
        else:
            role.ctx.relationships.remove_from_relationship("worker", at("a/worker"))
        assert first.cancelled.get(timeout=DEADLINE_S) == 0
        await_online(role, 0)
        second = start_worker(actors, "b", holds=False)
        assert list(map(result, futures)) == [("b", n) for n in range(3)]
        assert [second.next_start()[1] for _ in range(3)] == [0, 1, 2]
        repetition = "lab/boss.workers repeats a job of 'hold', since a/worker has not finished it"
        wait_until(lambda: repetition in caplog.messages)

    def test_a_member_that_returns_gets_new_jobs(self, actors):
        first = start_worker(actors, "a")
        pool = boss(actors, "a").workers
        assert result(pool.submit("square", {"n": 2})) == 4
        futures = [pool.submit("hold", {"n": n}) for n in range(3)]
        wait_until(lambda: first.next_start()[1] == 0)
        first.base.kill()
        start_worker(actors, "a", holds=False)
        assert list(map(result, futures)) == [("a", n) for n in range(3)]

    def test_a_fatal_job_fails_after_its_attempts_and_spares_the_other_members(self, actors):
        began = queue.SimpleQueue()
        workers = {name: start_worker(actors, name, began) for name in "abc"}
        pool = boss(actors, *workers, attempts=2).workers
        future = pool.submit("hold", {"n": 0})
        victims = []
        for _ in range(2):
            victims.append(began.get(timeout=DEADLINE_S)[0])
            workers.pop(victims[-1]).base.kill()
        error = error_of(future)
        assert isinstance(error, rml.HandlerError)
        assert error.lost
        assert f"after 2 attempts, since it has lost {victims[0]}/worker, {victims[1]}/worker" in str(error)
        assert result(pool.submit("square", {"n": 3})) == 9
        assert began.get(timeout=DEADLINE_S) == (*workers, 3)

    def test_a_clean_stop_costs_no_attempt_even_if_it_abandons_the_job(self, actors):
        began = queue.SimpleQueue()
        workers = {name: start_worker(actors, name, began) for name in "abc"}
        future = boss(actors, *workers, attempts=1).workers.submit("hold", {"n": 0})
        for _ in range(2):
            stopped = workers.pop(began.get(timeout=DEADLINE_S)[0])
            stopped.base.stop(0.3)
            stopped.released.set()
        (last,) = workers.values()
        last.released.set()
        assert result(future) == (last.profile.name, 0)

    def test_a_stopping_member_finishes_its_job_and_gets_no_other(self, actors):
        first = start_worker(actors, "a")
        pool = boss(actors, "a", "b", slots=2, attempts=1).workers
        running = pool.submit("hold", {"n": 0})
        first.next_start()
        stopping = in_thread(first.base.stop)
        wait_until(lambda: first.base._stopping)
        later = pool.submit("hold", {"n": 1})
        start_worker(actors, "b", holds=False)
        first.released.set()
        assert [result(running), result(later)] == [("a", 0), ("b", 1)]
        result(stopping)

    def test_a_member_whose_role_was_removed_fails_no_job(self, actors):
        removed, _ = start_worker(actors, "a"), start_worker(actors, "b")
        role = boss(actors, "a", "b", attempts=1)
        await_online(role, 2)
        removed.base.stop_role("worker")
        assert list(role.workers.map("square", ({"n": n} for n in range(9)))) == [n * n for n in range(9)]
        await_online(role, 1)
        removed.base.add_role("worker", Worker())
        removed.base.start_role("worker")
        await_online(role, 2)

    def test_the_error_of_a_handler_is_not_retried(self, actors):
        worker = start_worker(actors, "a")
        pool = boss(actors, "a").workers
        error = error_of(pool.submit("square", {"n": -1}))
        assert (type(error), error.remote_type, error.lost) == (rml.HandlerError, "ValueError", False)
        assert isinstance(error_of(pool.submit("sqare", {"n": 1})), rml.ChannelNotFoundError)
        assert result(pool.submit("square", {"n": 2})) == 4
        assert [worker.next_start()[1], worker.next_start()[1]] == [-1, 2]

    def test_cancelling_removes_a_waiting_job_and_cancels_a_running_one(self, actors):
        worker = start_worker(actors, "a")
        pool = boss(actors, "a").workers
        running, waiting, last = (pool.submit("hold", {"n": n}) for n in range(3))
        worker.next_start()
        assert [waiting.cancel(), running.cancel(), running.cancel()] == [True] * 3
        assert worker.cancelled.get(timeout=DEADLINE_S) == 0
        assert concurrent.futures.wait([running, waiting], DEADLINE_S).done == {running, waiting}
        assert worker.next_start() == ("a", 2)
        worker.released.set()
        result(last)
        assert not last.cancel()

    def test_a_cancelled_task_cancels_only_its_own_jobs_and_no_value(self, actors):
        worker = start_worker(actors, "a")
        role, user = boss(actors, "a"), rml.Role()
        actors.start("user", {"user": user})
        await_online(role, 1)
        first = user.call_task(role.id, "delegate", {"n": 1, "publishes": True})
        assert [worker.next_start(), worker.next_start()] == [("a", 1)] * 2
        second = user.call_task(role.id, "delegate", {"n": 2})
        first.cancel()
        assert worker.next_start() == ("a", 2)
        assert worker.cancelled.get(timeout=DEADLINE_S) == 1
        worker.released.set()
        assert second.result(DEADLINE_S) == ("a", 2)
        assert role.policy.flush(DEADLINE_S)
        assert set(worker.versions) == {1}
        assert worker.cancelled.empty()

    def test_a_handler_that_blocks_a_members_queue_still_gets_its_result_after_the_loss(self, actors):
        outcomes = queue.SimpleQueue()

        class Blocked(rml.Role):
            workers = rml.WorkerPool("worker")

            @rml.MemberHandler("worker", "joined")
            def on_worker(self, member, change):
                if member.actor_name == "a":
                    outcomes.put(self.workers.submit("hold", {"n": 0}).result())

        first = start_worker(actors, "a")
        actors.start("lab", {"boss": Blocked()}, relationships={"worker": ["a/worker", "b/worker"]})
        first.next_start()
        first.base.kill()
        start_worker(actors, "b", holds=False)
        assert outcomes.get(timeout=DEADLINE_S) == ("b", 0)

    def test_the_caller_may_change_its_arrays_after_submit(self, actors):
        pool, weights = boss(actors, "a").workers, np.zeros(3)
        futures = []
        for version in range(3):
            weights[:] = version
            futures.append(pool.submit("adopt", {"version": version}, {"weights": weights}))
        weights[:] = -1
        worker = start_worker(actors, "a", holds=False)
        list(map(result, futures))
        assert worker.values == [(version, [version] * 3) for version in range(3)]

    def test_a_value_that_cannot_be_sent_is_an_error_at_the_call(self, actors):
        role = boss(actors, "a")
        with pytest.raises(rml.CallerError, match=r"payloads\['lock'\]"):
            role.workers.submit("square", {}, {"lock": threading.Lock()})
        with pytest.raises(rml.CallerError, match=r"payloads\['lock'\]"):
            role.policy.publish({}, {"lock": threading.Lock()})
        with pytest.raises(rml.CallerError, match="args must map names to values"):
            role.workers.submit("square", [1])

    def test_map_reads_an_endless_input_a_bounded_distance_ahead(self, actors):
        start_worker(actors, "a"), start_worker(actors, "b")
        pool, numbers = boss(actors, "a", "b").workers, itertools.count()
        squares = pool.map("square", (rml.Message({"n": n}) for n in numbers))
        assert list(itertools.islice(squares, 100)) == [n * n for n in range(100)]
        assert next(numbers) <= 100 + 2 * 32

    def test_leaving_the_loop_of_map_cancels_the_other_jobs(self, actors):
        began = queue.SimpleQueue()
        start_worker(actors, "fast", began, holds=False)
        role = boss(actors, "fast", "slow")
        slow = Worker()

        def jobs():
            yield {"n": 0}
            began.get(timeout=DEADLINE_S)
            actors.start("slow", {"worker": slow})
            await_online(role, 2)
            yield from ({"n": n} for n in itertools.count(1))

        for _ in role.workers.map("hold", jobs()):
            held = slow.next_start()[1]
            break
        assert slow.cancelled.get(timeout=DEADLINE_S) == held
        wait_until(lambda: not role.workers._sender._queue.jobs())

    def test_a_session_stays_with_its_member_and_new_ones_are_spread(self, actors):
        start_worker(actors, "a"), start_worker(actors, "b")
        role = boss(actors, "a", "b")
        await_online(role, 2)
        with role.workers.session() as first, role.workers.session() as second:
            futures = {
                session: [session.submit("count", {"session": id(session)}) for _ in range(5)]
                for session in (first, second)
            }
            for session, own in futures.items():
                assert list(map(result, own)) == [(session.member.actor_name, n) for n in range(1, 6)]
            assert first.member != second.member
            assert result(role.workers.submit("square", {"n": 3})) == 9  # idle sessions hold no slot
        with pytest.raises(RuntimeError, match="has ended; submit within its block"):
            first.submit("count", {"session": 0})

    @pytest.mark.parametrize("end", ["kill", "stop"])
    def test_a_session_fails_after_its_member_has_restarted(self, actors, end):
        first = start_worker(actors, "a")
        pool = boss(actors, "a").workers
        with pool.session() as session:
            assert result(session.submit("count", {"session": 0})) == ("a", 1)
            getattr(first.base, end)()
            start_worker(actors, "a")
            for _ in range(2):
                error = error_of(session.submit("count", {"session": 0}))
                assert error.lost
                assert "a/worker was lost or has restarted; begin a new session" in str(error)
        with pool.session() as session:
            assert result(session.submit("count", {"session": 1})) == ("a", 1)

    def test_all_jobs_of_a_lost_session_fail_with_one_error(self, actors):
        worker = start_worker(actors, "a")
        role = boss(actors, "a")
        with role.workers.session() as session:
            futures = [session.submit("hold", {"n": n}) for n in range(3)]
        worker.next_start()
        worker.base.kill()
        concurrent.futures.wait(futures, DEADLINE_S)
        assert error_of(futures[0]).lost
        assert not failures_of(role.base).report().failures
        assert all(error_of(future).lost for future in futures)

    def test_the_job_of_a_session_runs_in_no_other_process_before_the_loss_is_known(
        self, actors, monkeypatch
    ):
        first = start_worker(actors, "a")
        pool = boss(actors, "a").workers
        with pool.session() as session:
            assert result(session.submit("count", {"session": 0})) == ("a", 1)
            monkeypatch.setattr(pool._sender._roster, "remove_member", lambda *_, **__: None)
            first.base.kill()
            second = start_worker(actors, "a")
            assert error_of(session.submit("count", {"session": 0})).lost
            assert second.cache == {}

    @pytest.mark.parametrize("host", ["a", "lab"])
    def test_a_session_fails_after_its_role_was_replaced_within_its_actor(self, actors, host):
        other = actors.start("a")
        role = boss(actors, host)
        actor = other if host == "a" else role.base

        def start_role():
            actor.add_role("worker", Worker())
            actor.start_role("worker")
            assert result(role.workers.submit("square", {"n": 2})) == 4

        start_role()
        with role.workers.session() as session:
            assert result(session.submit("count", {"session": 0})) == (host, 1)
            actor.stop_role("worker")
            start_role()
            assert error_of(session.submit("count", {"session": 0})).lost

    def test_an_answer_counts_even_if_the_news_of_its_members_stop_overtakes_it(self, actors, monkeypatch):
        worker = start_worker(actors, "a")
        role = boss(actors, "a", slots=2)
        monkeypatch.setattr(role.workers._sender, "_pass_on", lambda *_: None)
        with role.workers.session() as session:
            futures = [role.workers.submit("hold", {"n": 0}), session.submit("hold", {"n": 1})]
        worker.next_start(), worker.next_start()
        worker.released.set()
        wait_until(lambda: not role.base._mailbox.unanswered)
        worker.base.stop()
        assert list(map(result, futures)) == [("a", 0), ("a", 1)]

    def test_the_jobs_of_a_lost_member_keep_their_order(self, actors):
        first, role = start_worker(actors, "a"), boss(actors, "a", "b", slots=4)
        futures = [role.workers.submit("hold", {"n": n}) for n in range(6)]
        for _ in range(4):
            first.next_start()
        first.base.kill()
        wait_until(lambda: role.workers._sender._queue.stalled_jobs == 6)
        second = start_worker(actors, "b", holds=False)
        list(map(result, futures))
        assert [second.next_start()[1] for _ in range(6)] == list(range(6))

    def test_jobs_without_an_online_member_show_in_the_log_and_the_report(self, actors, caplog, monkeypatch):
        monkeypatch.setattr(job_sender, "STALL_WARNING_S", 0.3)
        role = boss(actors, "a")
        futures = [role.workers.submit("square", {"n": n}) for n in range(2)]
        reason = "2 jobs cannot start, since no member of 'worker' is online; start a/worker"
        wait_until(lambda: role.base.report().get("waits"))
        (wait,) = role.base.report()["waits"]
        assert (wait["role"], wait["reason"], wait["lacks_quorum"]) == ("boss", reason, True)
        wait_until(lambda: any("lab/boss.workers: " in text for text in complaints(caplog)))
        start_worker(actors, "a")
        assert list(map(result, futures)) == [0, 1]
        assert "waits" not in role.base.report()

    def test_the_stop_of_a_role_cancels_its_jobs_and_ends_its_run(self, actors, caplog):
        class Search(rml.Role, rml.Runnable):
            workers = rml.WorkerPool("worker")

            def run(self):
                self.futures = [self.workers.submit("hold", {"n": n}) for n in range(3)]
                self.futures[-1].result()

            def stop(self):
                pass

        worker, role, ended = start_worker(actors, "a"), Search(), queue.SimpleQueue()
        lab = actors.make("lab", {"search": role}, relationships={"worker": ["a/worker"]})
        lab.when_returned(lambda _, error: ended.put(error))
        lab.start()
        worker.next_start()
        assert in_thread(lab.stop).result(DEADLINE_S)
        assert all(future.cancelled() for future in role.futures)
        with pytest.raises(RuntimeError, match="takes no more jobs"):
            role.workers.submit("hold", {"n": 3})
        assert worker.cancelled.get(timeout=DEADLINE_S) == 0
        assert ended.get(timeout=DEADLINE_S) is None
        assert complaints(caplog) == []


class LatestValueContract:
    """Tests of `LatestValue`. The fixture `actors` creates actors on the tested broker."""

    def test_a_busy_member_skips_to_the_latest_value(self, actors):
        slow, fast = start_worker(actors, "slow"), start_worker(actors, "fast", holds=False)
        policy, weights = boss(actors, "slow", "fast").policy, np.zeros(2)
        for version in range(20):
            weights[:] = version
            policy.publish({"version": version}, {"weights": weights})
            weights[:] = -1
            wait_until(lambda version=version: version in fast.versions)
            if version == 0:
                slow.next_start()
        assert not policy.flush(0.05)
        slow.released.set()
        assert policy.flush(DEADLINE_S)
        assert slow.values == [(0, [0, 0]), (19, [19, 19])]

    def test_idle_members_share_one_upload(self, actors):
        workers = [start_worker(actors, name, holds=False) for name in "abc"]
        role = boss(actors, *"abc")
        await_online(role, 3)
        wait_until(lambda: len(admitted(role)) == 3)
        before = role.base.sent.nbytes
        role.policy.publish({"version": 1}, {"weights": bytes(1_000_000)})
        assert role.policy.flush(DEADLINE_S)
        assert 1_000_000 < role.base.sent.nbytes - before < 1_100_000
        assert [worker.versions for worker in workers] == [[1]] * 3

    def test_flush_at_the_start_waits_for_members_that_are_not_known_yet(self, actors):
        workers = [start_worker(actors, name, holds=False) for name in "ab"]
        policy = boss(actors, "a", "b", "absent").policy
        assert policy.flush(0)
        policy.publish({"version": 1})
        assert policy.flush(DEADLINE_S)
        assert [set(worker.versions) for worker in workers] == [{1}, {1}]

    @pytest.mark.parametrize("end", ["kill", "stop"])
    def test_a_member_that_returns_or_joins_gets_only_the_latest_value(self, actors, end, caplog):
        first = start_worker(actors, "a", holds=end == "kill")
        role = boss(actors, "a")
        role.policy.publish({"version": 0})
        first.next_start()
        getattr(first.base, end)()
        wait_until(lambda: not admitted(role))
        for version in range(1, 5):
            role.policy.publish({"version": version})
        assert role.policy.flush(DEADLINE_S)
        returned, joined = start_worker(actors, "a", holds=False), start_worker(actors, "b", holds=False)
        role.ctx.relationships.add_to_relationship("worker", at("b/worker"))
        wait_until(lambda: 4 in returned.versions and 4 in joined.versions)
        assert set(returned.versions) == set(joined.versions) == {4}
        assert complaints(caplog) == []

    @pytest.mark.parametrize("host", ["a", "lab"])
    def test_a_role_that_is_replaced_within_its_actor_gets_the_value(self, actors, host):
        other = actors.start("a")
        role = boss(actors, host)
        actor = other if host == "a" else role.base
        role.policy.publish({"version": 1})
        for worker in (Worker(holds=False), Worker(holds=False)):
            actor.add_role("worker", worker)
            actor.start_role("worker")
            wait_until(lambda worker=worker: 1 in worker.versions)
            assert role.policy.flush(DEADLINE_S)
            actor.stop_role("worker")

    def test_a_failed_handler_is_logged_and_gets_the_next_value(self, actors, caplog):
        worker = start_worker(actors, "a", holds=False)
        role = boss(actors, "a")
        role.policy.publish({"version": "broken"})
        assert not role.policy.flush(DEADLINE_S)
        assert "a/worker has not taken a value of lab/boss.policy" in complaints(caplog)[0]
        assert "this value does not fit" in caplog.text
        assert not failures_of(role.base).recorded()
        role.policy.publish({"version": 2})
        assert role.policy.flush(DEADLINE_S)
        assert set(worker.versions) == {2}
