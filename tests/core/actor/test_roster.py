"""A member's states and transitions, without actors, threads or a clock."""

from __future__ import annotations

import random
from dataclasses import dataclass
from functools import partial

import pytest

from roleml.core.actor.senders.invariants import broken_invariants
from roleml.core.actor.senders.job_queue import Standing
from roleml.core.actor.senders.member import FAILING, Presence, Uptake
from roleml.core.actor.senders.outlet import Identity
from roleml.core.actor.senders.recipients import MOST_LATE_FAILURES, OFFER_PAUSES_S, Recipients
from roleml.core.actor.senders.roster import RESTS_S, RETURN_S, Roster
from roleml.core.context import RoleInstanceID
from roleml.messaging.envelope import Kind
from roleml.messaging.requests import Pending

A, B, C = (RoleInstanceID(name, "worker") for name in "abc")


@dataclass
class Process:
    """The truth about a member."""

    identity: Identity
    version: int = 0


class Pool:
    """A pool without jobs, which remembers the standings that it was told."""

    title, rest_after = "workers", 3

    def __init__(self):
        self.standings = {}

    def rank(self, member):
        self.standings[member.id] = member.standing(self.title)

    def suspend(self, member):
        self.standings.pop(member.id, None)

    admit, cut_off, drop = rank, suspend, suspend

    def standing_of(self, member):
        return self.standings.get(member)

    def fill_slots(self):
        pass


class World:
    """A roster with a pool and a value. It acts as the outlet, and checks each step."""

    def __init__(self, *members):
        self.roster, self.pool = Roster(self, "worker"), Pool()
        self.roster.pools.append(self.pool)
        self.value = Recipients(self.roster, "policy", cancel=lambda _: None)
        self.processes, self.starts = {}, 0
        #: the steps that the roster has put off, with their delays, and its unanswered questions
        self.timers, self.questions = [], []
        for member in members:
            self.start(member)

    # the outlet

    def process_of(self, member):
        return self.processes[member].identity.process

    def after(self, delay_s, step):
        self.timers.append((delay_s, step))
        return partial(self.timers.remove, (delay_s, step))

    def soon(self, step):
        self.after(0, step)

    def ask_identity(self, member, take):
        self.questions.append((member, take))

    # steps

    def check(self):
        assert broken_invariants(self.roster) == []

    def locked(self, step, *arguments, **options):
        with self.roster.lock:
            outcome = step(*arguments, **options)
        self.check()
        return outcome

    def start(self, member):
        self.starts += 1
        self.processes[member] = Process(Identity(f"process {self.starts}", self.starts))
        self.announce(member)

    def announce(self, member):
        self.roster.add_members([member])
        self.check()
        self.fire(0)

    def lose(self, member, *, has_crashed=True):
        self.roster.remove_member(member, has_crashed=has_crashed)
        self.check()

    def fire(self, delay_s):
        """Take the steps that were put off by this delay."""
        for timer in [each for each in self.timers if each[0] == delay_s]:
            self.timers.remove(timer)
            timer[1]()
            self.check()

    def confirm(self, index=0, *, is_in_service=True):
        member, take = self.questions.pop(index)
        take(self.processes[member].identity if is_in_service else None)
        self.check()

    def publish(self, *, is_large=False):
        self.locked(self.value.record_version, self.value.version + 1, is_large=is_large)

    def send(self, member):
        return self.locked(self.value.begin_delivery, member)

    def answer(self, delivery, *, fails=False):
        process = self.processes[delivery.member]
        task = Pending("", Kind.TASK, ("lab", "boss"), delivery.member, "adopt")
        task.process, task.role_mark = process.identity
        if fails:
            task.fail(MemoryError())
        else:
            process.version = delivery.version
        self.locked(self.value.record_answer, delivery, task)

    def deliver(self, member, *, fails=False):
        self.answer(self.send(member), fails=fails)

    def fail_jobs(self, member, count):
        """Return the seconds of the rest that the last failure begins."""
        return [self.locked(self.roster.record_failure, member, self.pool) for _ in range(count)][-1]

    def state(self, member):
        return self.roster.members[member].copies["policy"].state, self.pool.standing_of(member)


def test_a_member_that_is_merely_behind_gets_jobs_and_one_that_has_failed_gets_none():
    world = World(A)
    world.publish()
    delivery = world.send(A)
    world.publish()
    assert world.state(A) == (Uptake.BEHIND, Standing.READY)
    world.answer(delivery, fails=True)
    assert world.state(A) == (Uptake.UNPROVEN, Standing.HELD)
    delivery = world.send(A)
    world.publish()
    world.answer(delivery)
    assert world.state(A) == (Uptake.BEHIND, Standing.READY)


def test_a_failed_value_is_offered_again_after_growing_pauses_and_nothing_waits_for_that():
    world = World(A)
    world.publish()
    world.deliver(A, fails=True)
    assert world.state(A) == (Uptake.FAILED, Standing.HELD)
    for pause_s in OFFER_PAUSES_S[:3]:
        assert not world.value.due
        world.fire(pause_s)
        assert not world.value.lacking
        world.deliver(A, fails=True)
        assert world.state(A) == (Uptake.UNABLE, Standing.UNABLE)
    world.fire(OFFER_PAUSES_S[3])
    world.deliver(A)
    assert world.state(A) == (Uptake.CURRENT, Standing.READY)


def test_a_new_value_needs_no_pause_and_voids_the_timers_of_the_old_one():
    world = World(A)
    world.publish()
    world.deliver(A, fails=True)
    ((_, old_timer),) = world.timers
    world.publish()
    assert world.state(A) == (Uptake.UNPROVEN, Standing.HELD)
    world.deliver(A, fails=True)
    old_timer()
    assert (world.state(A), world.value.due) == ((Uptake.UNABLE, Standing.UNABLE), {})


def test_no_job_waits_for_ever_for_a_member_that_fails_more_slowly_than_values_are_published():
    world = World(A)
    world.publish()
    for failures in range(1, MOST_LATE_FAILURES + 2):
        delivery = world.send(A)
        world.publish()
        world.answer(delivery, fails=True)
        world.publish()
        is_unable = world.state(A) == (Uptake.OUTPACED, Standing.UNABLE)
        assert is_unable == (failures >= MOST_LATE_FAILURES)
    world.deliver(A)
    assert world.state(A) == (Uptake.CURRENT, Standing.READY)


def test_a_large_value_passes_through_its_states():
    world = World(A)
    world.publish(is_large=True)
    delivery = world.send(A)
    assert world.state(A) == (Uptake.DOWNLOADING, Standing.DOWNLOADING)
    world.locked(world.value.record_arrival, delivery)
    assert world.state(A) == (Uptake.LOADING, Standing.LOADING)


def test_a_value_from_before_a_return_does_not_prove_a_member():
    world = World(A)
    world.publish(is_large=True)
    delivery = world.send(A)
    world.lose(A)
    world.publish()
    world.announce(A)
    world.confirm()
    world.answer(delivery)
    assert world.state(A) == (Uptake.UNPROVEN, Standing.HELD)


@pytest.mark.parametrize(
    ("returns", "standing"), [(World.announce, Standing.RESTING), (World.start, Standing.READY)]
)
def test_a_rest_outlasts_a_cut_but_not_a_restart(returns, standing):
    world = World(A, B)
    assert world.fail_jobs(A, 3) == RESTS_S[0]
    world.lose(A)
    returns(world, A)
    world.confirm()
    assert world.pool.standing_of(A) is standing


def test_a_member_that_cannot_take_the_value_is_no_reason_for_the_rest_of_another():
    world = World(A, B)
    world.fail_jobs(A, 3)
    for _ in range(2):
        world.publish()
        world.deliver(A)
        world.deliver(B, fails=True)
    assert world.pool.standing_of(A) is Standing.SUSPECT
    assert world.fail_jobs(A, 3) == 0


def test_a_rest_goes_on_while_any_healthy_member_may_return():
    world = World(A, B, C)
    world.fail_jobs(C, 3)
    world.lose(A)
    world.lose(B)
    world.announce(B)
    world.confirm()
    assert world.fail_jobs(B, 3) == RESTS_S[0]
    world.fire(RETURN_S)
    assert world.pool.standings == {B: Standing.SUSPECT, C: Standing.SUSPECT}


def test_an_answer_to_a_question_from_before_a_loss_does_not_prove_that_a_member_has_survived_it():
    world = World(A)
    world.locked(world.roster.record_loss)
    for has_further_loss in (True, False):
        assert world.locked(world.roster.ask_if_unheard, A)
        assert world.roster.members[A].presence is Presence.UNHEARD
        world.fire(0)
        if has_further_loss:
            world.locked(world.roster.record_loss)
        world.confirm()
    assert not world.locked(world.roster.ask_if_unheard, A)


def test_an_answer_from_before_the_news_of_a_loss_admits_nobody():
    world = World(A)
    world.announce(A)
    world.lose(A)
    world.confirm()
    assert (world.roster.members[A].presence, world.pool.standings) == (Presence.LOST, {})


def test_a_closed_roster_leaves_no_timer_behind():
    world = World(A, B)
    world.publish()
    world.deliver(A, fails=True)
    world.lose(B)
    assert len(world.timers) == 2
    world.roster.close()
    assert world.timers == []


def test_the_invariants_notice_a_member_that_has_failed_but_gets_jobs():
    world = World(A)
    world.publish()
    world.deliver(A, fails=True)
    world.pool.standings[A] = Standing.READY
    rule = "a/worker (online, failed) breaks: for policy, a member whose last attempt has failed gets no job"
    assert rule in broken_invariants(world.roster)


def take_random_step(world, draw):
    member = draw.choice([A, B, C])
    deliveries, is_admitted = world.value.deliveries(), member in world.pool.standings
    match draw.choice(["publish", "presence", "job", "timer", *["send", "answer", "confirm"] * 3]):
        case "publish":
            world.publish(is_large=draw.random() < 0.3)
        case "presence" if draw.random() < 0.3:
            world.lose(member, has_crashed=draw.random() < 0.7)
        case "presence":
            draw.choice([world.announce, world.start])(member)
        case "job" if is_admitted and draw.random() < 0.8:
            world.fail_jobs(member, draw.choice([1, 3]))
        case "job" if is_admitted:
            world.locked(world.roster.record_loss)
            world.locked(world.roster.ask_if_unheard, member)
        case "timer" if world.timers:
            world.fire(draw.choice(world.timers)[0])
        case "confirm" if world.questions:
            world.confirm(draw.randrange(len(world.questions)), is_in_service=draw.random() < 0.9)
        case "send" if member in world.value.due:
            world.send(member)
        case "answer" if deliveries and draw.random() < 0.2:
            value = world.value
            world.locked(
                draw.choice([value.record_refusal, value.repeat, value.record_arrival]), deliveries[0]
            )
        case "answer" if deliveries:
            world.answer(draw.choice(deliveries), fails=draw.random() < 0.3)


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 1000), marks=pytest.mark.long)])
def test_in_random_histories_no_member_gets_jobs_with_a_value_from_before_the_last_flush(seeds):
    seen = set()
    for seed in seeds:
        world, draw, flushed = World(A, B, C), random.Random(seed), 0
        for _ in range(300):
            take_random_step(world, draw)
            if not world.value.lacking and not world.value.members_in(FAILING):
                flushed = world.value.version
            for member, standing in world.pool.standings.items():
                assert standing >= Standing.HELD or world.processes[member].version >= flushed, seed
            for member in world.roster.members.values():
                seen |= {member.presence, member.copies["policy"].state}
    assert seen == {*Presence, *Uptake}
