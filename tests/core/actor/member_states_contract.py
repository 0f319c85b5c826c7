"""The rules for members that are neither healthy nor dead as tests, which pass on every broker."""

from __future__ import annotations

import math
import queue

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import failures_of
from roleml.core.actor.senders import job_sender, recipients
from roleml.core.actor.senders.value_sender import LARGE_BYTES
from tests.actors import DEADLINE_S, at, wait_until
from tests.core.actor.senders_contract import (
    Worker,
    boss,
    complaints,
    error_of,
    result,
    start_worker,
)

LARGE = {"weights": bytes(LARGE_BYTES + 1)}


class Flaky(Worker):
    """A member whose `adopt` fails while it has `failures` left."""

    def __init__(self, failures):
        super().__init__(holds=False)
        self.failures = failures

    def adopt(self, _, version, weights=()):
        if self.failures:
            self.failures -= 1
            raise MemoryError("no room for the model")
        super().adopt(_, version, weights)


def start_flaky(actors, name, failures):
    return actors.start(name, {"worker": Flaky(failures)}).roles["worker"]


def members_of(pool, count):
    """Run some jobs one after the other, and return the name of the actor of each."""
    return [result(pool.submit("count", {"session": 0}))[0] for _ in range(count)]


def await_confirmed(role, member):
    wait_until(lambda: role.workers._sender._roster.is_confirmed(at(member)))


class MemberStatesContract:
    """The fixture `actors` creates actors on the tested broker."""

    # work belongs to processes

    def test_a_restarted_member_declines_a_job_that_was_meant_for_its_predecessor(self, actors, monkeypatch):
        first = start_worker(actors, "a", holds=False)
        role = boss(actors, "a", attempts=2)
        role.policy.publish({"version": 1})
        assert role.policy.flush(DEADLINE_S)
        await_confirmed(role, "a/worker")
        for news in ("add_members", "remove_member"):
            monkeypatch.setattr(role.workers._sender._roster, news, lambda *_, **__: None)
        first.base.kill()
        second = start_worker(actors, "a", holds=False)
        assert result(role.workers.submit("square", {"n": 3})) == 9
        assert [second.next_start()[1] for _ in range(2)] == [1, 3]
        assert second.began.empty()

    def test_a_replaced_role_runs_no_job_before_it_has_the_value(self, actors, monkeypatch):
        actor = start_worker(actors, "a", holds=False).base
        role = boss(actors, "a", attempts=1)
        role.policy.publish({"version": 1})
        assert role.policy.flush(DEADLINE_S)
        monkeypatch.setattr(role.workers._sender._roster, "add_members", lambda *_: None)
        actor.stop_role("worker")
        actor.add_role("worker", second := Worker(holds=False))
        actor.start_role("worker")
        assert result(role.workers.submit("square", {"n": 3})) == 9
        assert [second.next_start()[1] for _ in range(2)] == [1, 3]

    def test_a_crash_costs_an_attempt_even_if_only_the_successor_reveals_it(self, actors, monkeypatch):
        first = start_worker(actors, "a")
        role = boss(actors, "a", attempts=1)
        future = role.workers.submit("hold", {"n": 0})
        first.next_start()
        wait_until(lambda: any(task.accepted for task in role.base._mailbox.unanswered))
        await_confirmed(role, "a/worker")
        for news in ("add_members", "remove_member"):
            monkeypatch.setattr(role.workers._sender._roster, news, lambda *_, **__: None)
        first.base.kill()
        second = start_worker(actors, "a", holds=False)
        assert error_of(future).lost
        assert second.began.empty()

    def test_a_member_that_announces_itself_again_gets_no_value_that_it_has(self, actors):
        worker = start_worker(actors, "a", holds=False)
        role = boss(actors, "a")
        role.policy.publish({"version": 1}, LARGE)
        assert role.policy.flush(DEADLINE_S)
        role.workers._sender._roster.add_members([worker.id])  # as after each of its announcements
        assert role.policy.flush(DEADLINE_S)
        assert result(role.workers.submit("square", {"n": 2})) == 4
        assert worker.versions == [1]

    def test_a_member_cancels_the_jobs_of_a_restarted_caller_but_no_other_task(self, actors):
        worker = start_worker(actors, "a")
        first, other = boss(actors, "a"), rml.Role()
        actors.start("other", {"other": other})
        first.workers.submit("hold", {"n": "job"})
        first.call_task(worker.id, "hold", {"n": "task"})
        foreign = other.call_task(worker.id, "hold", {"n": "foreign"})
        for _ in range(3):
            worker.next_start()
        first.base.kill()
        second = boss(actors, "a")  # its start is enough
        assert worker.cancelled.get(timeout=DEADLINE_S) == "job"
        own = second.workers.submit("hold", {"n": "new"})
        worker.next_start()
        worker.released.set()
        assert [result(own), result(foreign)] == [("a", "new"), ("a", "foreign")]
        assert worker.cancelled.empty()

    def test_a_late_job_of_an_earlier_caller_cancels_itself_and_not_its_successors(self, actors, monkeypatch):
        worker = start_worker(actors, "a")
        first, delayed = boss(actors, "a"), queue.SimpleQueue()
        mailbox = worker.base._mailbox
        await_confirmed(first, "a/worker")
        deliver = mailbox.deliver

        def delay_jobs(envelope, body):
            if envelope.channel == "hold":
                delayed.put((envelope, body))
            else:
                deliver(envelope, body)

        with monkeypatch.context() as patch:
            patch.setattr(mailbox, "deliver", delay_jobs)
            first.workers.submit("hold", {"n": "old"})
            old = delayed.get(timeout=DEADLINE_S)
        first.base.kill()
        new = boss(actors, "a").workers.submit("hold", {"n": "new"})
        assert worker.next_start() == ("a", "new")
        mailbox.deliver(*old)
        wait_until(
            lambda: mailbox.server.job_owners("lab") == {new._sender.outlet._mailbox.transport.incarnation}
        )
        worker.released.set()
        assert result(new) == ("a", "new")

    # ready means proven

    def test_a_new_member_gets_no_job_until_it_has_taken_the_value(self, actors, caplog, monkeypatch):
        monkeypatch.setattr(job_sender, "STALL_WARNING_S", 0.1)
        monkeypatch.setattr(job_sender, "HELD_WARNING_S", 0.1)
        role = boss(actors, "a")
        role.policy.publish({"version": 1})
        worker = start_worker(actors, "a")
        assert worker.next_start() == ("a", 1)
        future = role.workers.submit("square", {"n": 3})
        reason = "1 job cannot start, since a/worker has yet to take the value of lab/boss.policy"
        wait_until(lambda: f"lab/boss.workers: {reason}" in complaints(caplog))
        (wait,) = role.base.report()["waits"]
        assert (wait["reason"], wait["lacks_quorum"]) == (reason, False)
        assert worker.began.empty()
        worker.released.set()
        assert result(future) == 9

    def test_the_first_job_of_a_session_also_waits_for_the_value(self, actors):
        role = boss(actors, "a")
        role.policy.publish({"version": 1})
        worker = start_worker(actors, "a")
        worker.next_start()
        with role.workers.session() as session:
            future = session.submit("square", {"n": 3})
        wait_until(lambda: role.base.report().get("waits"))
        assert worker.began.empty()
        worker.released.set()
        assert result(future) == 9

    @pytest.fixture
    def quick_offers(self, monkeypatch):
        monkeypatch.setattr(recipients, "OFFER_PAUSES_S", (0.02,))

    @pytest.mark.usefixtures("quick_offers")
    def test_a_member_that_fails_to_take_the_value_gets_no_job_until_a_later_offer_succeeds(self, actors):
        sick, _ = start_flaky(actors, "sick", math.inf), start_worker(actors, "a", holds=False)
        role = boss(actors, "sick", "a")
        role.policy.publish({"version": 1}, {"weights": bytes(100)})
        assert not role.policy.flush(DEADLINE_S)
        assert set(members_of(role.workers, 20)) == {"a"}
        sick.failures = 0
        wait_until(lambda: "sick" in members_of(role.workers, 2))
        assert sick.values == [(1, [0] * 100)]
        assert role.policy.flush(DEADLINE_S)
        assert not failures_of(role.base).recorded()

    @pytest.mark.usefixtures("quick_offers")
    def test_one_failure_of_the_only_member_fails_no_job(self, actors):
        role = boss(actors, "a")
        role.policy.publish({"version": 1})
        future = role.workers.submit("square", {"n": 3})
        worker = start_flaky(actors, "a", 1)
        assert result(future) == 9
        assert [worker.next_start()[1] for _ in range(2)] == [1, 3]

    @pytest.mark.usefixtures("quick_offers")
    def test_jobs_fail_with_the_error_of_the_handler_until_there_is_a_value_that_fits(self, actors):
        for name in "ab":
            start_worker(actors, name, holds=False)
        role = boss(actors, "a", "b")
        role.policy.publish({"version": "broken"})
        assert not role.policy.flush(DEADLINE_S)
        for _ in range(2):  # the first jobs wait for a second offer
            with role.workers.session() as session:
                futures = [pool.submit("square", {"n": 3}) for pool in (role.workers, session)]
            for error in map(error_of, futures):
                assert (error.remote_type, error.lost) == ("ValueError", False)
                assert "this value does not fit" in str(error)
        role.policy.publish({"version": 2})
        assert result(role.workers.submit("square", {"n": 3})) == 9

    def test_jobs_fail_although_each_value_is_replaced_before_its_handler_fails(self, actors):
        role = boss(actors, "a")

        class Outpaced(Worker):
            def adopt(self, _, version, weights=()):
                role.policy.publish({"version": version + 1})
                raise MemoryError("no room for the model")

        role.policy.publish({"version": 1})
        future = role.workers.submit("square", {"n": 3})
        worker = actors.start("a", {"worker": Outpaced(holds=False)})
        assert error_of(future).remote_type == "MemoryError"
        worker.stop()

    @pytest.mark.usefixtures("quick_offers")
    def test_a_session_ends_if_its_member_cannot_take_the_value(self, actors):
        sick = start_flaky(actors, "sick", 0)
        role = boss(actors, "sick", "a")
        with role.workers.session() as session:
            assert result(session.submit("count", {"session": 0}))[0] == "sick"
            start_worker(actors, "a", holds=False)
            sick.failures = math.inf
            role.policy.publish({"version": 1})
            assert not role.policy.flush(DEADLINE_S)
            error = error_of(session.submit("count", {"session": 0}))
        assert error.lost
        assert "sick/worker cannot take the value of lab/boss.policy" in str(error)
        with role.workers.session() as session:
            assert result(session.submit("count", {"session": 1}))[0] == "a"

    # the better member

    def test_a_job_goes_to_the_member_with_the_fewest_jobs(self, actors):
        began = queue.SimpleQueue()
        workers = [start_worker(actors, name, began) for name in "abc"]
        role = boss(actors, *"abc", slots=3)
        for name in "abc":
            await_confirmed(role, f"{name}/worker")
        futures = [role.workers.submit("hold", {"n": n}) for n in range(3)]
        assert sorted(began.get(timeout=DEADLINE_S)[0] for _ in futures) == list("abc")
        for worker in workers:
            worker.released.set()

    @pytest.mark.parametrize("setback", ["failed", "cancelled"])
    def test_a_member_loses_ties_after_a_setback_until_its_next_success(self, actors, setback):
        began = queue.SimpleQueue()
        workers = [start_worker(actors, name, began) for name in "ab"]
        role = boss(actors, "a", "b")
        for name in "ab":
            await_confirmed(role, f"{name}/worker")
        future = role.workers.submit("square" if setback == "failed" else "hold", {"n": -1})
        suspect = began.get(timeout=DEADLINE_S)[0]
        assert error_of(future) if setback == "failed" else future.cancel()
        assert suspect not in members_of(role.workers, 4)
        both = [role.workers.submit("hold", {"n": n}) for n in range(2)]
        for worker in workers:
            worker.released.set()
        assert {result(each)[0] for each in both} == {"a", "b"}
        assert set(members_of(role.workers, 2)) == {"a", "b"}

    def test_a_member_that_takes_a_large_value_is_avoided_unless_it_has_a_session(self, actors):
        slow = start_worker(actors, "slow")
        role = boss(actors, "slow", "fast")
        with role.workers.session() as session:
            assert result(session.submit("count", {"session": 1}))[0] == "slow"
            fast = start_worker(actors, "fast", holds=False)
            await_confirmed(role, "fast/worker")
            role.policy.publish({"version": 1}, LARGE)
            slow.next_start()
            assert result(session.submit("count", {"session": 1})) == ("slow", 2)
        wait_until(lambda: fast.id not in role.policy._sender.recipients.lacking)
        futures = [role.workers.submit("count", {"session": 0}) for _ in range(8)]
        assert {result(future)[0] for future in futures} == {"fast"}
        fast.base.stop()
        assert members_of(role.workers, 1) == ["slow"]
        slow.released.set()

    def test_a_member_that_takes_a_small_value_is_not_avoided(self, actors):
        slow, _ = start_worker(actors, "slow"), start_worker(actors, "fast", holds=False)
        role = boss(actors, "slow", "fast")
        for name in ("slow", "fast"):
            await_confirmed(role, f"{name}/worker")
        role.policy.publish({"version": 1})
        slow.next_start()
        assert set(members_of(role.workers, 4)) == {"slow", "fast"}
        slow.released.set()

    def test_a_resting_member_works_again_when_the_last_healthy_one_stops(self, actors, monkeypatch):
        class Sick(Worker):
            def count(self, _, session):
                raise OSError("no space left on device")

        monkeypatch.setattr("roleml.core.actor.senders.roster.RESTS_S", (10 * DEADLINE_S,))
        monkeypatch.setattr("roleml.core.actor.senders.roster.RETURN_S", 0.05)
        healthy = start_worker(actors, "healthy")
        role = boss(actors, "healthy", "sick", rest_after=2)
        held = role.workers.submit("hold", {"n": 0})
        healthy.next_start()
        actors.start("sick", {"worker": Sick()})
        futures = [role.workers.submit("count", {"session": 0}) for _ in range(6)]
        assert all(error_of(future).remote_type == "OSError" for future in futures[:2])
        healthy.released.set()
        assert {result(future)[0] for future in [held, *futures[2:]]} == {"healthy"}
        healthy.base.stop()
        assert result(role.workers.submit("square", {"n": 3})) == 9
