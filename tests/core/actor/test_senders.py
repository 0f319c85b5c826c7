"""`WorkerPool`, `LatestValue` and `HandlerError.lost` on the embedded broker."""

from __future__ import annotations

import concurrent.futures
import contextlib
import gc
import os
import queue
import threading

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import failures_of
from roleml.core.actor.senders.base import Sender
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import InvocationFailedError
from roleml.messaging.requests import Pending
from roleml.testing import hosted
from tests.actors import DEADLINE_S, Emitter, at, in_thread, wait_until
from tests.core.actor.member_states_contract import MemberStatesContract
from tests.core.actor.senders_contract import (
    LatestValueContract,
    PoolContract,
    Worker,
    admitted,
    await_online,
    boss,
    complaints,
    error_of,
    result,
    start_worker,
)


class TestPool(PoolContract):
    pass


class TestLatestValue(LatestValueContract):
    pass


class TestMemberStates(MemberStatesContract):
    pass


class Search(rml.Role):
    workers = rml.WorkerPool("worker")
    policy = rml.LatestValue("worker", "adopt")


@pytest.mark.parametrize(
    ("declare", "error", "text"),
    [
        (lambda: rml.WorkerPool(None), TypeError, "needs the name of a relationship"),
        (lambda: rml.WorkerPool("worker", slots=0), ValueError, "'slots' of a WorkerPool is 0"),
        (lambda: rml.WorkerPool("worker", slots=1.5), TypeError, "write a whole number from 1"),
        (lambda: rml.WorkerPool("worker", attempts=True), TypeError, "'attempts' of a WorkerPool"),
        (lambda: rml.WorkerPool("worker", rest_after=0), ValueError, "'rest_after' of a WorkerPool is 0"),
        (lambda: rml.LatestValue("", "adopt"), TypeError, "needs the name of a relationship"),
        (lambda: rml.LatestValue("worker", Worker.adopt), TypeError, "is given by its name"),
        (lambda: Search().workers.submit("square"), RuntimeError, "declare it in the class's body"),
        (lambda: Search().policy.publish(), RuntimeError, "declare it in the class's body"),
    ],
)
def test_a_wrong_declaration_or_use_says_what_to_write(declare, error, text):
    with pytest.raises(error, match=text):
        declare()


def test_a_subclass_inherits_the_declarations_and_may_add_more_for_the_same_relationship():
    changes = queue.SimpleQueue()

    class Wider(Search):
        urgent = rml.WorkerPool("worker")

        @rml.MemberHandler("worker")
        def on_worker(self, member, change):
            changes.put(change)

    worker = Worker()
    with hosted(Wider(), members={"worker": [worker]}) as test:
        held = test.role.workers.submit("hold", {"n": 0})
        worker.next_start()
        assert result(test.role.urgent.submit("square", {"n": 3})) == 9  # each pool has its own slots
        worker.released.set()
        result(held)
        assert changes.get(timeout=DEADLINE_S) == "joined"


def test_two_roles_of_one_class_have_their_own_jobs_and_values(actors):
    roles = {name: Search() for name in "ab"}
    workers = {name: start_worker(actors, name, holds=False) for name in roles}
    for name, role in roles.items():
        actors.start(f"lab-{name}", {"search": role}, relationships={"worker": [f"{name}/worker"]})
        role.policy.publish({"version": name})
    for name, role in roles.items():
        assert result(role.workers.submit("hold", {"n": 0})) == (name, 0)
        assert role.policy.flush(DEADLINE_S)
        assert set(workers[name].versions) == {name}


def test_a_member_may_be_a_role_of_the_same_actor_that_starts_later(actors):
    role, worker = Search(), Worker(holds=False)
    lab = actors.start("lab", {"search": role}, relationships={"worker": ["lab/worker"]})
    future = role.workers.submit("square", {"n": 4})
    role.policy.publish({"version": 1})
    wait_until(lambda: role.workers._sender.describe_stall() and not admitted(role))
    lab.add_role("worker", worker)
    lab.start_role("worker")
    assert result(future) == 16
    assert role.policy.flush(DEADLINE_S)
    assert worker.versions == [1]


def test_jobs_and_values_wait_for_all_members_without_blocking_their_caller(actors):
    first, role = start_worker(actors, "a", holds=False), Search()
    lab = actors.make("lab", {"search": role}, relationships={"worker": ["a/worker", "b/worker"]})
    lab.wait_for_members(DEADLINE_S)
    lab.start()
    await_online(role, 1)
    future = role.workers.submit("square", {"n": 2})
    role.policy.publish({"version": 1})
    assert not role.policy.flush(0.05)
    assert first.began.empty()
    start_worker(actors, "b", holds=False)
    assert result(future) == 4
    assert role.policy.flush(DEADLINE_S)


def test_a_job_of_a_relationship_without_members_says_so(actors):
    role = boss(actors)
    role.workers.submit("square", {"n": 1})
    wait_until(lambda: role.base.report().get("waits"))
    reason = "1 job cannot start, since the relationship 'worker' has no members"
    assert role.base.report()["waits"][0]["reason"] == reason


def test_a_callback_may_wait_for_the_next_job_and_its_failure_is_recorded(actors):
    worker = start_worker(actors, "a")
    role, results = boss(actors, "a"), queue.SimpleQueue()
    first, second = role.workers.submit("hold", {"n": 0}), role.workers.submit("square", {"n": 5})
    first.add_done_callback(lambda _: 1 / 0)
    first.add_done_callback(lambda _: results.put(second.result()))
    worker.released.set()
    assert results.get(timeout=DEADLINE_S) == 25
    assert [each.error_type for each in failures_of(role.base).recorded()] == ["ZeroDivisionError"]


def test_a_failed_job_counts_as_unnoticed_until_its_error_is_read(actors, caplog):
    start_worker(actors, "a")
    role = boss(actors, "a")
    read, dropped = (role.workers.submit("square", {"n": n}) for n in (-1, -2))
    concurrent.futures.wait([read, dropped], DEADLINE_S)
    assert len(failures_of(role.base).report().failures) == 2
    with pytest.raises(rml.HandlerError, match="-1 is negative"):
        read.result()
    del read, dropped
    wait_until(lambda: gc.collect() >= 0 and complaints(caplog))
    (failure,) = failures_of(role.base).report().failures
    assert "-2 is negative" in failure.text


def test_map_yields_the_results_before_an_error_of_its_input_or_of_a_job(actors):
    start_worker(actors, "a")
    role = boss(actors, "a", slots=4)

    def broken():
        yield from ({"n": n} for n in range(3))
        raise OSError("the file has ended")

    for jobs, error in ((broken(), OSError), ([{"n": n} for n in (0, 1, 2, -1, -2, 5)], rml.HandlerError)):
        results = []
        with pytest.raises(error):
            results.extend(role.workers.map("square", jobs))
        assert results == [0, 1, 4]
    assert not failures_of(role.base).report().failures
    with pytest.raises(TypeError, match="one item for each job"):
        role.workers.map("square", {"n": 1})


def test_map_keeps_fast_members_busy_behind_a_slow_job(actors):
    slow, fast = start_worker(actors, "slow"), Worker(holds=False)
    role = boss(actors, "slow", "fast")
    results = in_thread(list, role.workers.map("hold", ({"n": n} for n in range(50))))
    slow.next_start()
    actors.start("fast", {"worker": fast})
    assert [fast.next_start()[1] for _ in range(49)] == list(range(1, 50))
    slow.released.set()
    assert [n for _, n in result(results)] == list(range(50))


def test_sessions_that_follow_each_other_take_turns(actors):
    for name in "abc":
        start_worker(actors, name)
    role = boss(actors, *"abc")
    await_online(role, 3)
    members = []
    for _ in range(6):
        with role.workers.session() as session:
            members.append(result(session.submit("count", {"session": 0}))[0])
    assert sorted(members[:3]) == sorted(members[3:]) == list("abc")


def test_a_session_that_waits_for_its_member_delays_no_other_job(actors):
    began = queue.SimpleQueue()
    workers = [start_worker(actors, name, began) for name in "ab"]
    role = boss(actors, "a", "b")
    await_online(role, 2)
    with role.workers.session() as session:
        futures = [session.submit("hold", {"n": n}) for n in range(3)]
        assert result(role.workers.submit("square", {"n": 3})) == 9
        assert futures.pop(1).cancel()
        for worker in workers:
            worker.released.set()
        assert list(map(result, futures)) == [(session.member.actor_name, n) for n in (0, 2)]


def test_a_cancelled_task_stops_waiting_in_flush(actors):
    class Learner(Search):
        @rml.Task
        def share(self, caller, args, payloads):
            self.policy.publish({"version": 1})
            try:
                self.policy.flush()
            finally:
                ended.set()

    ended, worker = threading.Event(), Worker()
    with hosted(Learner(), members={"worker": [worker]}) as test:
        task = test.call_task("share")
        worker.next_start()
        reason = "the latest value of hosted/learner.policy has yet to reach worker1/worker"
        wait_until(lambda: [each["reason"] for each in test.role.base.report().get("waits", ())] == [reason])
        task.cancel()
        assert ended.wait(DEADLINE_S)
        worker.released.set()


def test_a_member_in_the_same_actor_may_change_its_value_without_harm_to_others(actors):
    class Trainer(Worker):
        def adopt(self, _, version, weights):
            super().adopt(_, version, weights)
            weights += 7

    role, local = Search(), Trainer(holds=False)
    members = {"worker": ["lab/worker", "a/worker"]}
    actors.start("lab", {"worker": local, "search": role}, relationships=members)
    role.policy.publish({"version": 1}, {"weights": np.zeros(2)})
    assert role.policy.flush(DEADLINE_S)
    late = start_worker(actors, "a", holds=False)
    assert role.policy.flush(DEADLINE_S)
    assert local.values[0] == late.values[0] == (1, [0, 0])


def test_an_abandoned_map_may_be_collected_while_the_pool_is_locked(actors):
    start_worker(actors, "a", holds=False)
    pool = boss(actors, "a", "absent").workers
    results = pool.map("square", ({"n": n} for n in range(1000)))
    next(results)
    with pool._sender._lock:
        in_thread(results.close).result(DEADLINE_S)
    assert result(pool.submit("square", {"n": 3})) == 9


def test_a_handler_may_still_use_the_pool_after_the_stop_has_ended_the_run(actors):
    class Listener(Search, rml.Runnable):
        def run(self):
            self.never = self.idle.submit("square", {"n": 1})
            has_submitted.set()
            try:
                self.never.result()
            finally:
                source.news.emit({"n": 3})

        def stop(self):
            pass

        idle = rml.WorkerPool("nobody")

        @rml.EventHandler("source", "news", expand=True)
        def on_news(self, _, n):
            squares.append(self.workers.submit("square", {"n": n}).result())

    squares, source, has_submitted = [], Emitter(), threading.Event()
    start_worker(actors, "a")
    lab = actors.start(
        "lab", {"source": source, "search": Listener()}, relationships={"worker": ["a/worker"]}
    )
    assert has_submitted.wait(DEADLINE_S)
    assert lab.stop(DEADLINE_S)
    assert squares == [9]


@pytest.mark.parametrize("error", [KeyboardInterrupt, MemoryError])
def test_an_error_while_sending_blocks_no_later_job_or_value(actors, monkeypatch, error):
    worker = start_worker(actors, "a", holds=False)
    role = boss(actors, "a")
    assert result(role.workers.submit("square", {"n": 1})) == 1
    post, errors = role.base._mailbox.post, []

    def fail_once(kind, *arguments, **options):
        if kind is Kind.TASK and errors:
            raise errors.pop()
        return post(kind, *arguments, **options)

    monkeypatch.setattr(role.base._mailbox, "post", fail_once)
    wait_until(lambda: admitted(role))
    begin_sending, this_thread = Sender._begin_sending, threading.current_thread()

    def begin_only_here_before_error(sender):  # Ctrl-C never reaches a thread of the pool
        return None if errors and threading.current_thread() is not this_thread else begin_sending(sender)

    monkeypatch.setattr(Sender, "_begin_sending", begin_only_here_before_error)
    wait_until(lambda: not role.workers._sender._is_sending)
    errors.append(error())
    with pytest.raises(error):
        role.workers.submit("square", {"n": 2}).result(DEADLINE_S)
    assert result(role.workers.submit("square", {"n": 3})) == 9
    wait_until(lambda: not role.policy._sender._is_sending)
    errors.append(error())
    with contextlib.suppress(KeyboardInterrupt):
        role.policy.publish({"version": 1})
    assert role.policy.flush(DEADLINE_S) == (error is KeyboardInterrupt)
    role.policy.publish({"version": 2})
    assert role.policy.flush(DEADLINE_S)
    assert worker.versions[-1] == 2


def test_a_failure_at_the_broker_is_named_and_repeated(actors, monkeypatch, caplog):
    worker = start_worker(actors, "a", holds=False)
    role = boss(actors, "a", attempts=2)
    post = role.base._mailbox.post

    def lose_tasks(kind, source, targets, channel, *arguments, **options):
        if kind is not Kind.TASK:
            return post(kind, source, targets, channel, *arguments, **options)
        task = Pending("", kind, source, targets[0], channel)
        task.fail(InvocationFailedError("the broker has lost it"))
        return [task]

    monkeypatch.setattr(role.base._mailbox, "post", lose_tasks)
    error = error_of(role.workers.submit("square", {"n": 1}))
    assert error.lost
    assert str(error).endswith("The last error was: the broker has lost it")
    role.policy.publish({"version": 1})
    warning = "lab/boss.policy will send its value to a/worker again: the broker has lost it"
    wait_until(lambda: warning in complaints(caplog))
    monkeypatch.undo()
    assert role.policy.flush(DEADLINE_S)
    assert set(worker.versions) == {1}


def test_a_killed_actor_cancels_no_task_at_its_members(actors):
    worker = start_worker(actors, "a")
    role = boss(actors, "a")
    future = role.workers.submit("hold", {"n": 0})
    worker.next_start()
    role.base.kill()
    assert future.cancelled()
    assert not any(task.cancelled for task in worker.base._mailbox.server._tasks._tasks.values())
    worker.released.set()
    with pytest.raises(rml.HandlerError, match="its role has ended"):
        role.policy.publish({"version": 1})


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
@pytest.mark.posix
def test_a_forked_child_gets_an_error_instead_of_waiting(actors):
    role = boss(actors, "a")
    future = role.workers.submit("square", {"n": 1})
    child = os.fork()
    if not child:
        refused = 0
        for use in (future.result, lambda: role.workers.submit("square"), role.policy.flush):
            try:
                use()
            except RuntimeError as error:
                refused += "a forked process cannot use lab/boss." in str(error)
        os._exit(refused)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3


@pytest.mark.parametrize("relay", ["a/relay", "user/relay"])
def test_lost_tells_a_lost_callee_from_a_handler_whose_own_call_was_lost(actors, relay):
    class Relay(rml.Role):
        @rml.Service
        def forward(self, caller, args, payloads):
            return self.call(at("absent/worker"), "anything")

    user = rml.Role()
    worker = Worker()
    actors.start("a", {"worker": worker, "relay": Relay()})
    actors.start("user", {"user": user, "relay": Relay()})
    with pytest.raises(rml.HandlerError) as relayed:
        user.call(at(relay), "forward")
    with pytest.raises(rml.HandlerError) as direct:
        user.call(at("absent/worker"), "anything")
    failed, held = user.call_task(worker.id, "square", {"n": -1}), user.call_task(worker.id, "hold", {"n": 0})
    errors = [relayed.value, error_of(failed), direct.value]
    worker.base.kill()
    errors.append(error_of(held))
    assert [error.lost for error in errors] == [False, False, True, True]
    assert {(type(error), error.code) for error in errors} == {(rml.HandlerError, "RML-R003")}
