"""The state of a relationship's members, for all pools and latest values of one role.

1. A lost member may only be cut off, so its tasks stay there.
2. Tasks belong to one process. A member that may have restarted is asked for its `Identity`.
3. A member gets no job until it has answered that question, and each latest value. A repeated job goes only
   to a member that has answered since the loss.
4. A member whose last job has failed or was cancelled loses ties. One that takes a large value is avoided.
5. A pool with ``rest_after`` gives a failing member a rest.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from roleml.core.actor.senders.job_queue import Standing
from roleml.core.actor.senders.outlet import Identity, Outlet, confirms, identity_in
from roleml.core.context import RoleInstanceID
from roleml.messaging.requests import Pending
from roleml.shared.clock import shared_clock
from roleml.shared.executors import shared_pool

#: The time until a member that has declined a task is asked whether it is in service. It doubles each time.
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.25, 30.0
#: The first rests of a member that keeps failing. The last one is repeated.
RESTS_S = (4.0, 16.0, 64.0, 256.0, 600.0)
#: The time for a member that was not failing to return, before the failing ones get the jobs.
RETURN_S = 60.0


class Listener(Protocol):
    """A sender, as its roster sees it. It gets these calls with the lock, and must not block."""

    title: str

    def admit(self, member: RoleInstanceID) -> None:
        """Let a member get tasks. It may be admitted already, and have another identity than before."""

    def suspend(self, member: RoleInstanceID) -> None:
        """Give a member no new tasks until `admit`."""

    def cut_off(self, member: RoleInstanceID) -> None:
        """Record that a suspended member has crashed, or has lost its connection."""

    def drop(self, member: RoleInstanceID) -> None:
        """Forget a suspended member that has stopped or left, and cancel its tasks."""

    def continue_in_background(self) -> None:
        """Let another thread make the calls that are due. Called with or without the lock."""


class Pool(Protocol):
    """The sender of a `WorkerPool`, as its roster and the other senders see it."""

    #: the number of failures in a row after which a member rests, or None
    rest_after: int | None

    def rank(self, member: RoleInstanceID) -> None:
        """Record that a member's standing may have changed. Needs the lock."""

    def fill_slots(self) -> None:
        """Give waiting jobs their members immediately, before the standings change again. Needs the lock."""

    def send_filled_slots(self) -> None:
        """Send the jobs of `fill_slots` in this thread, unless another one sends. Takes the lock."""


@dataclass(eq=False)
class _Setbacks:
    """The jobs of one pool that have failed or were cancelled at a member, since its last success."""

    failures: int = 0
    rests: int = 0
    is_resting: bool = False


@dataclass(eq=False)
class _Departure:
    """The suspension of a member that was not failing. The other members' rests outlast it for a while."""

    member: RoleInstanceID


@dataclass(eq=False)
class _Member:
    """A member that is online, or is lost and may return."""

    identity: Identity
    #: the number of `Roster.record_loss` calls before its last answer
    heard_after: int
    #: false while it is lost, and after it has declined a task
    is_admitted: bool = False
    #: false from any news of a start or return until it has told its identity
    is_identified: bool = True
    #: marks the one open question whose answer counts, if there is one
    question: object | None = None
    pause_s: float = FIRST_PAUSE_S
    #: the senders whose value it has yet to answer before any job
    awaited_by: dict[Listener, None] = field(default_factory=dict)
    #: by sender whose large value it is taking: `DOWNLOADING` or `LOADING`
    large_values: dict[Listener, Standing] = field(default_factory=dict)
    setbacks: dict[Pool, _Setbacks] = field(default_factory=dict)


class Roster:
    """The one object that decides whether a member may get a job. Its `lock` also guards its senders."""

    def __init__(self, outlet: Outlet, relationship: str) -> None:
        self.outlet = outlet
        self.relationship = relationship
        self.lock = threading.Lock()
        self.listeners: list[Listener] = []
        self.pools: list[Pool] = []
        self._members: dict[RoleInstanceID, _Member] = {}
        self._losses = 0
        #: by pool: the latest one, until its member returns or `RETURN_S` has passed
        self._departures: dict[Pool, _Departure] = {}
        self._is_closed = False

    # news from `Members`, in order; these methods do not block

    def add_members(self, members: Collection[RoleInstanceID]) -> None:
        """Record that members are online. It is also called for known ones, which may have restarted."""
        with self.lock:
            for member in () if self._is_closed else members:
                state = self._members.get(member)
                if state is None:  # it has just answered `Members`
                    identity = Identity(self.outlet.process_of(member), role_mark=0)
                    self._members[member] = _Member(identity, self._losses)
                    self._admit(member)
                else:
                    state.is_identified = False
                    state.pause_s = FIRST_PAUSE_S
                    self._ask(member)
        self._wake_listeners()

    def remove_member(self, member: RoleInstanceID, *, has_crashed: bool) -> None:
        """Record that a member is offline, or has left. One that `has_crashed` may only be cut off."""
        with self.lock:
            state = self._members.get(member)
            if state is None:
                return
            state.question = None
            self._suspend(member)
            if has_crashed:
                for listener in self.listeners:
                    listener.cut_off(member)
            else:
                del self._members[member]
                for listener in self.listeners:
                    listener.drop(member)
        self._wake_listeners()

    def close(self) -> None:
        """Ask no more questions, since the role has ended."""
        self._is_closed = True

    def _wake_listeners(self) -> None:
        for listener in self.listeners:
            listener.continue_in_background()

    # The methods from here to `_send_question` need the lock.

    def identity(self, member: RoleInstanceID) -> Identity:
        """Return the process and role object that an admitted member's tasks are meant for."""
        return self._members[member].identity

    def complete_identity(self, member: RoleInstanceID, answering: Identity) -> None:
        """Learn the role mark of an admitted member from the answer to a task, if it is still unknown."""
        state = self._members[member]
        if state.identity == Identity(answering.process, role_mark=0):
            state.identity = answering

    def is_confirmed(self, member: RoleInstanceID) -> bool:
        """Return True if a member is admitted, and has not announced a start or return since."""
        state = self._members.get(member)
        return state is not None and state.is_admitted and state.is_identified

    def standing(self, member: RoleInstanceID, pool: Pool) -> Standing:
        """Return how fit an admitted member is for a job of a pool."""
        state = self._members[member]
        setbacks = state.setbacks.get(pool)
        if state.question is not None or state.awaited_by:
            return Standing.HELD
        if setbacks is not None and setbacks.is_resting:
            return Standing.RESTING
        if state.large_values:
            return max(state.large_values.values())
        return Standing.READY if setbacks is None else Standing.SUSPECT

    def describe_holds(self, pool: Pool) -> list[str]:
        """Return a clause for each admitted member that gets no job of a pool for the moment."""
        clauses = []
        for member, state in self._members.items():
            if senders := state.awaited_by or state.large_values:
                titles = " and ".join(sender.title for sender in senders)
                clauses.append(f"{member} has yet to take the value of {titles}")
            elif state.is_admitted and state.question is not None:
                clauses.append(f"{member} has yet to confirm that it is online")
            elif state.is_admitted and self.standing(member, pool) is Standing.RESTING:
                clauses.append(f"{member} is resting after its failed jobs")
        return clauses

    def _admit(self, member: RoleInstanceID) -> None:
        self._members[member].is_admitted = True
        self._departures = {pool: each for pool, each in self._departures.items() if each.member != member}
        for listener in self.listeners:
            listener.admit(member)

    def _suspend(self, member: RoleInstanceID) -> None:
        state = self._members[member]
        for pool in self.pools:
            if pool.rest_after is not None and state.is_admitted and not self._keeps_failing(member, pool):
                departure = self._departures[pool] = _Departure(member)
                shared_clock().after(RETURN_S, partial(self._forget_departure, pool, departure))
        state.is_admitted = False
        state.awaited_by.clear()
        state.large_values.clear()
        for listener in self.listeners:
            listener.suspend(member)

    def _rank(self, member: RoleInstanceID) -> None:
        if self._members[member].is_admitted:
            for pool in self.pools:
                pool.rank(member)

    # values

    def await_value(self, member: RoleInstanceID, sender: Listener) -> None:
        """Give an admitted member no job until `record_value`."""
        self._members[member].awaited_by[sender] = None
        self._rank(member)

    def record_large_value(self, member: RoleInstanceID, sender: Listener, *, has_arrived: bool) -> None:
        """Avoid an admitted member until `record_value`, since it is taking a large value."""
        self._members[member].large_values[sender] = Standing.LOADING if has_arrived else Standing.DOWNLOADING
        self._rank(member)

    def record_value(self, member: RoleInstanceID, sender: Listener) -> None:
        """Record that an admitted member has answered a sender's value."""
        state = self._members[member]
        if sender in state.awaited_by or sender in state.large_values:
            state.awaited_by.pop(sender, None)
            state.large_values.pop(sender, None)
            self._rank(member)

    # jobs

    def record_success(self, member: RoleInstanceID, pool: Pool) -> None:
        state = self._members[member]
        state.heard_after = self._losses
        if pool in state.setbacks:
            del state.setbacks[pool]
            self._rank(member)

    def record_cancellation(self, member: RoleInstanceID, pool: Pool) -> None:
        """Record that a member's job was cancelled. Its handler may still be running."""
        self._members[member].setbacks.setdefault(pool, _Setbacks())
        self._rank(member)

    def record_failure(self, member: RoleInstanceID, pool: Pool) -> float:
        """Record that a member's job has failed. Return the seconds of the rest that this begins, or 0."""
        setbacks = self._members[member].setbacks.setdefault(pool, _Setbacks())
        setbacks.failures += 1
        if self._keeps_failing(member, pool):
            self._end_rests_if_all_fail(pool)
        rest_s = 0.0
        if self._keeps_failing(member, pool) and not setbacks.is_resting:
            rest_s = RESTS_S[min(setbacks.rests, len(RESTS_S) - 1)]
            setbacks.rests += 1
            setbacks.is_resting = True
            shared_clock().after(rest_s, partial(self._end_rest, member, setbacks))
        self._rank(member)
        return rest_s

    def _keeps_failing(self, member: RoleInstanceID, pool: Pool) -> bool:
        setbacks = self._members[member].setbacks.get(pool)
        return pool.rest_after is not None and setbacks is not None and setbacks.failures >= pool.rest_after

    def _end_rests_if_all_fail(self, pool: Pool) -> None:
        """Count from zero again if no member does better, since the jobs may be to blame."""
        admitted = (member for member, state in self._members.items() if state.is_admitted)
        if pool not in self._departures and all(self._keeps_failing(member, pool) for member in admitted):
            for member, state in self._members.items():
                if pool in state.setbacks:
                    state.setbacks[pool] = _Setbacks()
                    self._rank(member)

    def record_loss(self) -> None:
        """Record that a job's member is lost. Others may be lost with it, although no news has come yet."""
        self._losses += 1

    def ask_if_unheard(self, member: RoleInstanceID) -> bool:
        """Return False if a member has answered since the last loss. Otherwise, hold it until it does."""
        is_unheard = self._members[member].heard_after < self._losses
        if is_unheard:
            self._ask(member)
        return is_unheard

    # questions

    def pause(self, member: RoleInstanceID) -> None:
        """Suspend a member that has declined or lost a task, until it confirms that it is in service.

        News usually follows within a moment. No news comes if only its role has ended, or is about to start.
        """
        state = self._members.get(member)
        if state is not None and state.is_admitted:
            self._suspend(member)
            self._ask_after_pause(member)

    def _ask(self, member: RoleInstanceID) -> None:
        shared_pool().submit(self._new_question(member))
        self._rank(member)

    def _ask_after_pause(self, member: RoleInstanceID) -> None:
        state = self._members[member]
        shared_clock().after(state.pause_s, self._new_question(member))
        state.pause_s = min(2 * state.pause_s, LONGEST_PAUSE_S)

    def _new_question(self, member: RoleInstanceID) -> Callable[[], None]:
        """Void a member's earlier question, and return the function that sends another one."""
        question = self._members[member].question = object()
        return partial(self._send_question, member, question)

    def _send_question(self, member: RoleInstanceID, question: object) -> None:
        if self._is_open(member, question):
            losses = self._losses
            probe = self.outlet.probe(member)
            self.outlet.when_done(probe, partial(self._take_answer, member, question, losses, probe))

    def _is_open(self, member: RoleInstanceID, question: object) -> bool:
        state = self._members.get(member)
        return state is not None and state.question is question and not self._is_closed

    def _take_answer(self, member: RoleInstanceID, question: object, losses: int, probe: Pending) -> None:
        is_in_service = confirms(probe, member)
        with self.lock:
            if not self._is_open(member, question):
                return
            if is_in_service:
                self._members[member].heard_after = losses
                self._identify(member, identity_in(probe))
            else:
                self._suspend(member)
                self._ask_after_pause(member)
        self._wake_listeners()

    def _identify(self, member: RoleInstanceID, identity: Identity) -> None:
        """Let a member work again, now that it has answered."""
        state = self._members[member]
        state.question = None
        if state.identity.process not in ("", identity.process):
            self._suspend(member)
            state.setbacks.clear()
        if state.is_admitted and state.is_identified:
            self._rank(member)
        else:
            state.identity = identity
            state.is_identified = True
            self._admit(member)

    def _forget_departure(self, pool: Pool, departure: _Departure) -> None:
        with self.lock:
            if self._departures.get(pool) is departure and not self._is_closed:
                del self._departures[pool]
                self._end_rests_if_all_fail(pool)

    def _end_rest(self, member: RoleInstanceID, setbacks: _Setbacks) -> None:
        with self.lock:
            setbacks.is_resting = False
            if member in self._members and not self._is_closed:
                self._rank(member)
