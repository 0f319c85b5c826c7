"""The members of a relationship, for all pools and latest values of one role.

1. A lost member may only be cut off, so its tasks stay there.
2. Tasks belong to one process. A member that may have restarted is asked for its `Identity`.
3. A member gets no job until it has answered that question, and has taken each value. A repeated job goes
   only to a member that has answered since the loss.
4. A member whose last job has failed or was cancelled loses ties. One that takes a large value is avoided.
5. A pool gives a member a rest after ``rest_after`` failed jobs.

All timers and questions go through the outlet, so a test can replace that.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Protocol

from roleml.core.actor.senders import member as events
from roleml.core.actor.senders.job_queue import Standing
from roleml.core.actor.senders.member import Copy, Event, Member, Presence, Setbacks
from roleml.core.actor.senders.outlet import Identity, Outlet
from roleml.core.context import RoleInstanceID
from roleml.shared.forks import renew_locks

#: The first pauses before a member that has declined a task is asked whether it is in service.
PAUSES_S = (0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0)
#: The first rests of a member that keeps failing.
RESTS_S = (4.0, 16.0, 64.0, 256.0, 600.0)
#: The time for a suspended member to return, before only the others count as the relationship's members.
RETURN_S = 60.0


def nth_or_last(times_s: tuple[float, ...], index: int) -> float:
    return times_s[min(index, len(times_s) - 1)]


class Listener(Protocol):
    """A pool or a latest value, as its roster sees it. It gets these calls with the lock, and never waits."""

    title: str

    def admit(self, member: Member) -> None:
        """Let a member get tasks. It may be admitted already, and have another identity than before."""

    def suspend(self, member: Member) -> None:
        """Give a member no new tasks until `admit`."""

    def cut_off(self, member: Member) -> None:
        """Record that a suspended member has crashed, or has lost its connection."""

    def drop(self, member: Member) -> None:
        """Forget a suspended member that has stopped or left, and cancel its tasks."""


class Pool(Listener, Protocol):
    """The sender of a `WorkerPool`, as its roster and the other senders see it."""

    #: the number of failures in a row after which a member rests, or None
    rest_after: int | None

    def rank(self, member: Member) -> None:
        """Record that a member's standing may have changed. Needs the lock."""

    def standing_of(self, member: RoleInstanceID) -> Standing | None:
        """Return the standing by which a member gets jobs, or None if it is suspended. Needs the lock."""

    def fill_slots(self) -> None:
        """Give waiting jobs their members immediately, before the standings change again. Needs the lock."""

    def send_filled_slots(self) -> None:
        """Send the jobs of `fill_slots` in this thread, unless another one sends. Takes the lock."""


class Roster:
    """The one object that decides whether a member may get a job. Its `lock` also guards its senders."""

    def __init__(self, outlet: Outlet, relationship: str) -> None:
        self.outlet = outlet
        self.relationship = relationship
        self.lock = threading.Lock()
        #: is notified when a member is admitted or suspended, and when a delivery of a value has ended
        self.changed = threading.Condition(self.lock)
        self.values: list[Listener] = []
        self.pools: list[Pool] = []
        #: for each sender: a function that lets another thread make the calls that are due
        self.wakers: list[Callable[[], None]] = []
        self.members: dict[RoleInstanceID, Member] = {}
        #: those that were suspended within `RETURN_S`, unless they were unable to take a value
        self.departed: dict[RoleInstanceID, Member] = {}
        self._losses = 0
        #: for each step of `after` that is still to come: the function that cancels it
        self._timers: dict[object, Callable[[], None]] = {}
        self.is_closed = False

    # news from `Members`, in order; these methods do not block

    def add_members(self, ids: Collection[RoleInstanceID]) -> None:
        """Record that members are online. It is also called for known ones, which may have restarted."""
        with self.lock:
            for each in () if self.is_closed else ids:
                member = self.members.get(each)
                if member is None:  # it has just answered `Members`
                    identity = Identity(self.outlet.process_of(each), role_mark=0)
                    copies = {value.title: Copy() for value in self.values}
                    member = self.members[each] = Member(each, identity, self._losses, copies)
                    self._admit(member)
                else:
                    member.pauses = 0
                    self._ask(member, events.ANNOUNCED)
        self._wake_senders()

    def remove_member(self, member_id: RoleInstanceID, *, has_crashed: bool) -> None:
        """Record that a member is offline, or has left. One that `has_crashed` may only be cut off."""
        with self.lock:
            member = self.members.get(member_id)
            if member is None:
                return
            self._suspend(member, events.WENT_OFFLINE)
            for listener in self._listeners():
                (listener.cut_off if has_crashed else listener.drop)(member)
            if not has_crashed:
                del self.members[member_id]
        self._wake_senders()

    def _listeners(self) -> list[Listener]:
        return [*self.values, *self.pools]

    def _wake_senders(self) -> None:
        for wake in self.wakers:
            wake()

    def close(self) -> None:
        """Ask no more questions, since the role has ended. No timer keeps its values in memory."""
        with self.lock:
            self.is_closed = True
            while self._timers:
                self._timers.popitem()[1]()

    def reset_after_fork(self) -> None:
        renew_locks(self)
        self.changed = threading.Condition(self.lock)

    def is_confirmed(self, member_id: RoleInstanceID) -> bool:
        """Return True if a member is admitted, and has not announced a start or return since."""
        member = self.members.get(member_id)
        return member is not None and member.presence in (Presence.ONLINE, Presence.UNHEARD)

    # The methods from here to `_send_question` need the lock.

    def after(self, delay_s: float, step: Callable[[], object]) -> None:
        """Take a step later, with the lock, unless the role has ended by then."""

        def take_step() -> None:
            with self.lock:
                if self._timers.pop(take_step, None) is None:
                    return
                step()
            self._wake_senders()

        if not self.is_closed:
            self._timers[take_step] = self.outlet.after(delay_s, take_step)

    def rank(self, member: Member) -> None:
        """Tell the pools that a member's standing may have changed."""
        if member.is_admitted:
            for pool in self.pools:
                pool.rank(member)

    def _admit(self, member: Member) -> None:
        member.apply(events.CONFIRMED)
        self.departed.pop(member.id, None)
        for listener in self._listeners():
            listener.admit(member)
        self.changed.notify_all()

    def _suspend(self, member: Member, event: Event[Presence]) -> None:
        if self.pools and member.is_admitted and member.inability() is None:
            departed = self.departed[member.id] = replace(member)  # a new object for each departure
            self.after(RETURN_S, partial(self._forget_departure, departed))
        member.apply(event)
        for listener in self._listeners():
            listener.suspend(member)
        self.changed.notify_all()

    def _forget_departure(self, departed: Member) -> None:
        if self.departed.get(departed.id) is departed:
            del self.departed[departed.id]
            self.end_rests_if_all_fail()

    # jobs

    def record_success(self, member_id: RoleInstanceID, pool: Pool) -> None:
        member = self.members[member_id]
        member.heard_after = self._losses
        if member.setbacks.pop(pool.title, None):
            self.rank(member)

    def record_cancellation(self, member_id: RoleInstanceID, pool: Pool) -> None:
        """Record that a member's job was cancelled. Its handler may still be running."""
        member = self.members[member_id]
        member.setbacks.setdefault(pool.title, Setbacks())
        self.rank(member)

    def record_failure(self, member_id: RoleInstanceID, pool: Pool) -> float:
        """Record that a member's job has failed. Return the seconds of the rest that this begins, or 0."""
        member = self.members[member_id]
        setbacks = member.setbacks.setdefault(pool.title, Setbacks())
        setbacks.failures += 1
        if _keeps_failing(member, pool):
            self.end_rests_if_all_fail()
        rest_s = 0.0
        if _keeps_failing(member, pool) and not setbacks.is_resting:
            rest_s = nth_or_last(RESTS_S, setbacks.rests)
            setbacks.rests += 1
            setbacks.is_resting = True
            self.after(rest_s, partial(self._end_rest, member, setbacks))
        self.rank(member)
        return rest_s

    def _end_rest(self, member: Member, setbacks: Setbacks) -> None:
        setbacks.is_resting = False
        self.rank(member)

    def end_rests_if_all_fail(self) -> None:
        """Count from zero again in each pool where no member does better, since the jobs may be to blame."""
        for pool in self.pools:
            able = (each for each in self.members.values() if each.is_admitted and each.inability() is None)
            if all(_keeps_failing(member, pool) for member in chain(self.departed.values(), able)):
                for member in self.members.values():
                    if _keeps_failing(member, pool):
                        member.setbacks[pool.title] = Setbacks()
                        self.rank(member)

    def record_loss(self) -> None:
        """Record that a job's member is lost. Others may be lost with it, although no news has come yet."""
        self._losses += 1

    def ask_if_unheard(self, member_id: RoleInstanceID) -> bool:
        """Return False if a member has answered since the last loss. Otherwise, hold it until it does."""
        member = self.members[member_id]
        is_unheard = member.heard_after < self._losses
        if is_unheard:
            self._ask(member, events.DOUBTED)
        return is_unheard

    # questions

    def pause(self, member_id: RoleInstanceID) -> None:
        """Suspend a member that has declined or lost a task, until it confirms that it is in service.

        News usually follows within a moment. No news comes if only its role has ended, or is about to start.
        """
        member = self.members.get(member_id)
        if member is not None and member.is_admitted:
            self._suspend_and_ask_later(member)

    def _ask(self, member: Member, event: Event[Presence]) -> None:
        member.apply(event)
        self.outlet.soon(partial(self._send_question, member, member.events))
        self.rank(member)

    def _suspend_and_ask_later(self, member: Member) -> None:
        self._suspend(member, events.DECLINED)
        pause_s = nth_or_last(PAUSES_S, member.pauses)
        member.pauses += 1
        self.outlet.after(pause_s, partial(self._send_question, member, member.events))

    def _send_question(self, member: Member, question: int) -> None:
        if member.events == question and not self.is_closed:
            self.outlet.ask_identity(member.id, partial(self._take_answer, member, question, self._losses))

    def _take_answer(self, member: Member, question: int, losses: int, identity: Identity | None) -> None:
        """Take the identity of a member that is in service, or None. It was asked after so many `losses`."""
        with self.lock:
            if member.events != question or self.is_closed:
                return
            if identity is None:
                self._suspend_and_ask_later(member)
            else:
                member.heard_after = losses
                self._identify(member, identity)
        self._wake_senders()

    def _identify(self, member: Member, identity: Identity) -> None:
        """Let a member work again, now that it has answered."""
        if member.identity.process not in ("", identity.process):
            self._suspend(member, events.DECLINED)
            member.setbacks.clear()
        if member.presence is Presence.UNHEARD:
            member.apply(events.CONFIRMED)
            self.rank(member)
        else:
            member.identity = identity
            self._admit(member)


def _keeps_failing(member: Member, pool: Pool) -> bool:
    setbacks = member.setbacks.get(pool.title)
    return pool.rest_after is not None and setbacks is not None and setbacks.failures >= pool.rest_after
