"""The decisions of a `WorkerPool`: which job starts next, and at which member.

There is no lock, clock or I/O here. Only the choice of a new session's member takes time that grows with the
number of members, and nothing takes longer because many jobs wait for their first attempt.
"""

from __future__ import annotations

import itertools
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field
from enum import IntEnum
from typing import cast

from roleml.core.context import RoleInstanceID


class Standing(IntEnum):
    """The degrees to which an online member is fit for a job. The last two also affect sessions."""

    READY = 0
    SUSPECT = 1
    """It comes last among equally busy members."""
    LOADING = 2
    """It is handling a large value, and gets no job while any member is in better standing."""
    DOWNLOADING = 3
    """A job would wait behind its large value, so it gets none while another member may be quicker."""
    RESTING = 4
    """It gets no job, since its last ones have failed."""
    HELD = 5
    """It gets no job until it has answered, or has taken a value."""
    UNABLE = 6
    """It keeps failing to take a value, so no job waits for it."""


#: The order in which members with a free slot get jobs, the lowest first: a tier, the number of running jobs,
#: and whether it loses ties. The tier is `READY` for a ready or suspect member, `SUSPECT` for a worse one
#: that has a session, and otherwise its standing.
_Place = tuple[Standing, int, bool]

_READY, _SUSPECT = Standing.READY, Standing.SUSPECT  # each job reads these, and an enum is slow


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
    #: the members at which it occupies a slot, the latest one last; some may be cut off
    members: tuple[RoleInstanceID, ...] = field(default=(), init=False)


@dataclass(eq=False)
class _Member[J: QueuedJob]:
    id: RoleInstanceID
    #: None while it is suspended
    standing: Standing | None = None
    #: None unless it has a free slot, and may use it
    place: _Place | None = None
    running: dict[J, None] = field(default_factory=dict)
    #: the jobs of its sessions that were due while it had no free slot
    parked: OrderedDict[J, None] = field(default_factory=OrderedDict)
    affinities: dict[Affinity, None] = field(default_factory=dict)
    #: the number of its newest session
    last_session: int = 0


class JobQueue[J: QueuedJob]:
    """The unfinished jobs of a pool, and the slots of its members."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._waiting = OrderedDict[J, None]()
        #: the jobs that wait for another attempt, ahead of the others, by their numbers
        self._requeued: dict[int, J] = {}
        self._members: dict[RoleInstanceID, _Member[J]] = {}
        #: by their places: the members that can take a job, the longest idle one first
        self._free = defaultdict[_Place, OrderedDict[_Member[J], None]](OrderedDict)
        #: the members that may have both a parked job and a free slot
        self._may_unpark = OrderedDict[_Member[J], None]()
        #: counts the members that are not suspended
        self._standings = Counter[Standing]()
        self._numbers = itertools.count(1)  # of jobs and of sessions

    @property
    def open_members(self) -> int:
        """The number of members that are not suspended."""
        return self._standings.total()

    @property
    def stalled_jobs(self) -> int:
        """The number of waiting jobs if no member could take one even with a free slot, and otherwise 0."""
        if self._standings[_READY]:  # the usual case
            return 0
        if self._count_members(up_to=Standing.LOADING) or self._standings[Standing.DOWNLOADING] == 1:
            return 0
        return len(self._waiting) + len(self._requeued)

    @property
    def has_only_unable_members(self) -> bool:
        return 0 < self._standings[Standing.UNABLE] == self.open_members

    def standing_of(self, member_id: RoleInstanceID) -> Standing | None:
        member = self._members.get(member_id)
        return None if member is None else member.standing

    def _count_members(self, up_to: Standing) -> int:
        return sum(count for standing, count in self._standings.items() if standing <= up_to)

    def _is_avoided(self, tier: Standing) -> bool:
        """Return True if jobs wait for other members instead of using a free slot in this tier."""
        if tier is Standing.LOADING:
            return self._count_members(up_to=_SUSPECT) > 0
        return self._count_members(up_to=Standing.DOWNLOADING) > 1

    def jobs(self) -> list[J]:
        """Return all unfinished jobs, the running ones first."""
        running = (job for member in self._members.values() for job in member.running)
        parked = (job for member in self._members.values() for job in member.parked)
        return list(dict.fromkeys([*running, *parked, *self.waiting_jobs()]))

    def waiting_jobs(self) -> list[J]:
        """Return the jobs that wait for any member."""
        return [*self._requeued.values(), *self._waiting]

    # members

    def rank(self, member_id: RoleInstanceID, standing: Standing) -> bool:
        """Let a member get jobs according to its standing. Return True if that has changed."""
        if member_id not in self._members:
            self._members[member_id] = _Member(member_id)
        member = self._members[member_id]
        if member.standing is standing:
            return False
        self._set_standing(member, standing)
        return True

    def suspend(self, member_id: RoleInstanceID) -> None:
        """Give a member no new jobs."""
        if member_id in self._members:
            self._set_standing(self._members[member_id], None)

    def break_sessions_at(self, member_id: RoleInstanceID) -> list[J]:
        """Break the sessions of a member. Return their jobs, for `remove`."""
        affinities = self._members[member_id].affinities if member_id in self._members else ()
        return [job for affinity in list(affinities) for job in self.break_session(affinity)]

    def _set_standing(self, member: _Member[J], standing: Standing | None) -> None:
        if member.standing is not None:
            self._standings[member.standing] -= 1
        if standing is not None:
            self._standings[standing] += 1
        member.standing = standing
        self._update_place(member)

    def break_session(self, affinity: Affinity) -> list[J]:
        """Mark a session as broken. Return its jobs, for `remove`."""
        self._untie(affinity)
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
        """Return the next job that can start, and occupy a slot for it at the last of its `members`."""
        while self._may_unpark:
            member, _ = self._may_unpark.popitem(last=False)
            if member.parked and member.place is not None:
                job, _ = member.parked.popitem(last=False)
                return self._start(job, member)
        while self._free and (self._requeued or self._waiting):
            place = min(self._free)
            tier = place[0]
            if tier > _SUSPECT and self._is_avoided(tier):
                return None
            job = self._pop_first()
            if job.affinity is None:
                return self._start(job, next(iter(self._free[place])))
            member = self._member_of(job.affinity)
            if member.place is not None:
                return self._start(job, member)
            member.parked[job] = None
        return None

    def _pop_first(self) -> J:
        if self._requeued:
            return self._requeued.pop(min(self._requeued))
        job, _ = self._waiting.popitem(last=False)
        return job

    def requeue(self, job: J) -> None:
        """Put a job at the head of the queue. It keeps any slots."""
        self._requeued[job.number] = job

    def resume(self, job: J) -> None:
        """Undo `requeue`, if the job still waits."""
        self._requeued.pop(job.number, None)

    def remove(self, job: J) -> None:
        """Remove a job that is waiting or running."""
        affinity = job.affinity
        for member_id in job.members:
            self.release_slot(job, member_id)
        self._waiting.pop(job, None)
        self._requeued.pop(job.number, None)
        if affinity is not None:
            if affinity.member is not None:
                self._members[affinity.member].parked.pop(job, None)
            del affinity.jobs[job]
            self._untie_if_finished(affinity)

    def end_session(self, affinity: Affinity) -> None:
        """Record that a session gets no more jobs."""
        affinity.is_open = False
        self._untie_if_finished(affinity)

    def _member_of(self, affinity: Affinity) -> _Member[J]:
        """Return the member of a session. A new one gets a fit member that has the fewest."""
        if affinity.member is None:
            chosen = min(
                (member for member in self._members.values() if member.standing is not None),
                key=_order_for_sessions,
            )
            chosen.affinities[affinity] = None
            chosen.last_session = next(self._numbers)
            affinity.member = chosen.id
            self._update_place(chosen)
        return self._members[affinity.member]

    def _untie_if_finished(self, affinity: Affinity) -> None:
        is_finished = not affinity.is_open and not affinity.jobs
        if is_finished and affinity.member is not None and not affinity.is_broken:
            self._untie(affinity)

    def _untie(self, affinity: Affinity) -> None:
        assert affinity.member is not None
        member = self._members[affinity.member]
        member.affinities.pop(affinity, None)
        self._update_place(member)

    # slots

    def _start(self, job: J, member: _Member[J]) -> J:
        member.running[job] = None
        job.members += (member.id,)
        self._update_place(member)
        return job

    def release_slot(self, job: J, member_id: RoleInstanceID) -> None:
        """Free a job's slot at one of its members."""
        member = self._members[member_id]
        del member.running[job]
        job.members = without(job.members, member_id)
        self._update_place(member)

    def _update_place(self, member: _Member[J]) -> None:
        old, new = member.place, self._place_of(member)
        if new == old:
            return
        if old is not None:
            del self._free[old][member]
            if not self._free[old]:
                del self._free[old]
        if new is not None:
            self._free[new][member] = None
            if member.parked:
                self._may_unpark[member] = None
        member.place = new

    def _place_of(self, member: _Member[J]) -> _Place | None:
        standing, load = member.standing, len(member.running)
        if standing is None or load >= self._slots:
            return None
        if standing <= _SUSPECT:
            return _READY, load, standing is _SUSPECT
        if standing >= Standing.HELD:
            return None
        if member.affinities:
            return _SUSPECT, load, standing is Standing.RESTING
        return None if standing is Standing.RESTING else (standing, load, False)


def _order_for_sessions[J: QueuedJob](member: _Member[J]) -> tuple[int, ...]:
    assert member.standing is not None
    unfitness = max(member.standing, _SUSPECT)
    return unfitness, len(member.affinities), len(member.running), member.standing, member.last_session


def without[T](items: tuple[T, ...], item: T) -> tuple[T, ...]:
    """Return a tuple without the first occurrence of one of its items."""
    if len(items) == 1:  # as with nearly each job
        return ()
    index = items.index(item)
    return items[:index] + items[index + 1 :]
