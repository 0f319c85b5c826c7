"""The decisions of a `WorkerPool`: which job starts next, and at which member.

There is no lock, clock or I/O here. Only the choice of a new session's member takes time that grows with the
number of members, and nothing takes longer because many jobs wait for their first attempt.
"""

from __future__ import annotations

import itertools
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Generic, TypeVar, cast

from roleml.core.context import RoleInstanceID

J = TypeVar("J", bound="QueuedJob")


@dataclass(eq=False)
class Affinity:
    """The tie between the jobs of a session and one member."""

    #: chosen when the first job is due
    member: RoleInstanceID | None = None
    #: true until the session's block has ended
    is_open: bool = True
    #: true once its member is lost
    is_broken: bool = False
    #: its unfinished jobs
    jobs: dict[QueuedJob, None] = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class QueuedJob:
    """The place of a job in its pool."""

    affinity: Affinity | None
    #: counts the submissions
    number: int = field(default=0, init=False)
    #: the member that runs it
    member: RoleInstanceID | None = field(default=None, init=False)


@dataclass(eq=False)
class _Member(Generic[J]):
    id: RoleInstanceID
    #: false while it gets no new jobs
    is_open: bool = False
    running: dict[J, None] = field(default_factory=dict)
    #: the jobs of its sessions that were due while it had no free slot
    parked: OrderedDict[J, None] = field(default_factory=OrderedDict)
    affinities: dict[Affinity, None] = field(default_factory=dict)
    #: the number of its newest session
    last_session: int = 0


class JobQueue(Generic[J]):
    """The unfinished jobs of a pool, and the slots of its members."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._waiting = OrderedDict[J, None]()
        #: the jobs that wait for another attempt, ahead of the others, by their numbers
        self._requeued: dict[int, J] = {}
        self._members: dict[RoleInstanceID, _Member[J]] = {}
        #: by the number of running jobs: the open members with a free slot, the longest idle one first
        self._free: dict[int, OrderedDict[_Member[J], None]] = {}
        #: the members that may have both a parked job and a free slot
        self._may_unpark = OrderedDict[_Member[J], None]()
        self._open_members = 0
        self._numbers = itertools.count(1)  # of jobs and of sessions

    @property
    def stalled_jobs(self) -> int:
        """The number of waiting jobs if no member is open, and otherwise 0."""
        return 0 if self._open_members else len(self._waiting) + len(self._requeued)

    def jobs(self) -> list[J]:
        """Return all unfinished jobs, the running ones first."""
        running = (job for member in self._members.values() for job in member.running)
        parked = (job for member in self._members.values() for job in member.parked)
        return [*running, *parked, *self._requeued.values(), *self._waiting]

    # members

    def open(self, member_id: RoleInstanceID) -> None:
        """Let a member get jobs."""
        member = self._members.setdefault(member_id, _Member(member_id))
        if not member.is_open:
            member.is_open = True
            self._open_members += 1
            self._offer_slot(member)

    def suspend(self, member_id: RoleInstanceID) -> list[J]:
        """Give a member no new jobs, and break its sessions. Return their jobs, for `remove`."""
        member = self._members.get(member_id)
        if member is None or not member.is_open:
            return []
        self._withdraw_slot(member)
        member.is_open = False
        self._open_members -= 1
        return [job for affinity in list(member.affinities) for job in self.break_session(affinity)]

    def break_session(self, affinity: Affinity) -> list[J]:
        """Mark a session as broken. Return its jobs, for `remove`."""
        assert affinity.member is not None
        del self._members[affinity.member].affinities[affinity]
        affinity.is_broken = True
        return cast("list[J]", list(affinity.jobs))

    def running_at(self, member_id: RoleInstanceID) -> list[J]:
        """Return the jobs that a member runs, the oldest first."""
        member = self._members.get(member_id)
        return [] if member is None else list(member.running)

    def forget(self, member_id: RoleInstanceID) -> None:
        """Forget a suspended member that has no jobs."""
        self._members.pop(member_id, None)

    # jobs

    def add(self, job: J) -> None:
        """Append a new job. Its session must not be broken."""
        job.number = next(self._numbers)
        self._waiting[job] = None
        if job.affinity is not None:
            job.affinity.jobs[job] = None

    def start_next(self) -> J | None:
        """Return the next job that can start, with its `member` set, and occupy a slot for it."""
        while self._may_unpark:
            member, _ = self._may_unpark.popitem(last=False)
            if member.parked and self._has_free_slot(member):
                job, _ = member.parked.popitem(last=False)
                return self._start(job, member)
        while self._free and (self._requeued or self._waiting):
            job = self._pop_first()
            if job.affinity is None:
                return self._start(job, next(iter(self._free[min(self._free)])))
            member = self._member_of(job.affinity)
            if self._has_free_slot(member):
                return self._start(job, member)
            member.parked[job] = None
        return None

    def _pop_first(self) -> J:
        if self._requeued:
            return self._requeued.pop(min(self._requeued))
        job, _ = self._waiting.popitem(last=False)
        return job

    def requeue(self, job: J) -> None:
        """Move a running job to the head of the queue."""
        self._release_slot(job)
        self._requeued[job.number] = job

    def remove(self, job: J) -> None:
        """Remove a job that is waiting or running."""
        affinity = job.affinity
        if job.member is not None:
            self._release_slot(job)
        elif job in self._waiting:
            del self._waiting[job]
        elif job.number in self._requeued:
            del self._requeued[job.number]
        else:
            assert affinity is not None
            del self._member_of(affinity).parked[job]
        if affinity is not None:
            del affinity.jobs[job]
            self._untie_if_finished(affinity)

    def end_session(self, affinity: Affinity) -> None:
        """Record that a session gets no more jobs."""
        affinity.is_open = False
        self._untie_if_finished(affinity)

    def _member_of(self, affinity: Affinity) -> _Member[J]:
        """Return the member of a session. A new one gets the member that has the fewest."""
        if affinity.member is None:
            chosen = min(
                (member for member in self._members.values() if member.is_open),
                key=lambda member: (len(member.affinities), len(member.running), member.last_session),
            )
            chosen.affinities[affinity] = None
            chosen.last_session = next(self._numbers)
            affinity.member = chosen.id
        return self._members[affinity.member]

    def _untie_if_finished(self, affinity: Affinity) -> None:
        is_finished = not affinity.is_open and not affinity.jobs
        if is_finished and affinity.member is not None and not affinity.is_broken:
            self._members[affinity.member].affinities.pop(affinity, None)

    # slots

    def _start(self, job: J, member: _Member[J]) -> J:
        self._withdraw_slot(member)
        member.running[job] = None
        job.member = member.id
        self._offer_slot(member)
        return job

    def _release_slot(self, job: J) -> None:
        assert job.member is not None
        member = self._members[job.member]
        self._withdraw_slot(member)
        del member.running[job]
        job.member = None
        self._offer_slot(member)

    def _has_free_slot(self, member: _Member[J]) -> bool:
        return member.is_open and len(member.running) < self._slots

    def _offer_slot(self, member: _Member[J]) -> None:
        if self._has_free_slot(member):
            self._free.setdefault(len(member.running), OrderedDict())[member] = None
            if member.parked:
                self._may_unpark[member] = None

    def _withdraw_slot(self, member: _Member[J]) -> None:
        if self._has_free_slot(member):
            load = len(member.running)
            del self._free[load][member]
            if not self._free[load]:
                del self._free[load]
