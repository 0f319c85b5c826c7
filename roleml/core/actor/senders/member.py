"""A member's named states, and all their transitions. There is no lock, clock or I/O here.

A member has one `Presence`, and one `Uptake` for each `LatestValue`. Its `Standing` follows from these, and
from the outcomes of its last jobs. `invariants.py` says which combinations must never occur.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum, auto

from roleml.core.actor.senders.job_queue import Standing
from roleml.core.actor.senders.outlet import Identity
from roleml.core.context import RoleInstanceID
from roleml.messaging.requests import Pending


class Presence(StrEnum):
    """The knowledge of whether a member is in service. In the first three states, it is *admitted*."""

    ONLINE = auto()
    UNHEARD = auto()
    """It has not answered since another member was lost, and is being asked."""
    ANNOUNCED = auto()
    """It has announced a start or return, and is being asked for its identity."""
    PAUSED = auto()
    """It has declined a task, or may have returned from a loss. It is asked until it confirms."""
    LOST = auto()
    """It is offline. It may only be cut off, so its tasks stay there."""


class Uptake(StrEnum):
    """The progress of a member with one `LatestValue`."""

    ABSENT = auto()
    """It is not admitted."""
    CURRENT = auto()
    """It has the latest value, or none was published."""
    BEHIND = auto()
    """It has yet to answer the latest value, but may work meanwhile."""
    DOWNLOADING = auto()
    """It is behind, and a large value is on its way."""
    LOADING = auto()
    """It is behind, and its handler has a large value."""
    UNPROVEN = auto()
    """It has yet to answer the latest value, and has taken none since it was admitted, or last failed."""
    OUTPACED = auto()
    """It has yet to answer the latest value, and keeps failing to take values that are outdated by then."""
    FAILED = auto()
    """It has failed to take the latest value, and is offered it again."""
    UNABLE = auto()
    """It has failed to take the latest value, and its attempt before has failed too. The offers go on."""


#: For each event: the states that it changes, and the state that follows. All other states stay.
type Event[S] = dict[S, S]

P, U = Presence, Uptake

DOUBTED: Event[Presence] = {P.ONLINE: P.UNHEARD}
ANNOUNCED: Event[Presence] = {P.ONLINE: P.ANNOUNCED, P.UNHEARD: P.ANNOUNCED, P.LOST: P.PAUSED}
CONFIRMED: Event[Presence] = dict.fromkeys([P.UNHEARD, P.ANNOUNCED, P.PAUSED], P.ONLINE)
DECLINED: Event[Presence] = dict.fromkeys([P.ONLINE, P.UNHEARD, P.ANNOUNCED], P.PAUSED)
WENT_OFFLINE: Event[Presence] = dict.fromkeys(P, P.LOST)

SUSPENDED: Event[Uptake] = dict.fromkeys(U, U.ABSENT)
ADMITTED_WITH_VALUE: Event[Uptake] = dict.fromkeys(U, U.CURRENT)
ADMITTED_WITHOUT_VALUE: Event[Uptake] = dict.fromkeys(U, U.UNPROVEN)
PUBLISHED: Event[Uptake] = {U.CURRENT: U.BEHIND, U.FAILED: U.UNPROVEN, U.UNABLE: U.UNPROVEN}
LARGE_VALUE_DUE: Event[Uptake] = dict.fromkeys([U.BEHIND, U.LOADING], U.DOWNLOADING)
LARGE_VALUE_ARRIVED: Event[Uptake] = dict.fromkeys([U.BEHIND, U.DOWNLOADING], U.LOADING)
#: the states in which a member owes a first answer to the latest value, and those in which that was an error
LACKING = frozenset([U.BEHIND, U.DOWNLOADING, U.LOADING, U.UNPROVEN, U.OUTPACED])
FAILING = frozenset([U.FAILED, U.UNABLE])
TOOK_LATEST: Event[Uptake] = dict.fromkeys(LACKING | FAILING, U.CURRENT)
TOOK_OLDER: Event[Uptake] = dict.fromkeys(LACKING, U.BEHIND)
FAILED_OLDER: Event[Uptake] = dict.fromkeys(LACKING, U.UNPROVEN)
FAILED_OLDER_IN_A_ROW: Event[Uptake] = dict.fromkeys(LACKING, U.OUTPACED)
FAILED_LATEST: Event[Uptake] = dict.fromkeys(LACKING, U.FAILED)
FAILED_LATEST_IN_A_ROW: Event[Uptake] = dict.fromkeys(LACKING | FAILING, U.UNABLE)

#: the best standing that each state allows
STANDINGS = {
    U.CURRENT: Standing.READY,
    U.BEHIND: Standing.READY,
    U.LOADING: Standing.LOADING,
    U.DOWNLOADING: Standing.DOWNLOADING,
    U.ABSENT: Standing.HELD,
    U.UNPROVEN: Standing.HELD,
    U.FAILED: Standing.HELD,
    U.OUTPACED: Standing.UNABLE,
    U.UNABLE: Standing.UNABLE,
}


@dataclass(eq=False)
class Delivery:
    """A value on its way to one member. The request is missing while it is being sent."""

    member: RoleInstanceID
    version: int
    is_large: bool
    #: the process that its member had at the start
    process: str
    task: Pending | None = None
    #: false once it is answered, cancelled or given up
    is_open: bool = True
    #: if its member has returned meanwhile: the version that was the latest then
    version_at_return: int = 0
    #: with ``changes=True``: the version on which it builds
    base: int = 0


@dataclass(eq=False)
class Copy:
    """A member's copy of one `LatestValue`."""

    state: Uptake = Uptake.ABSENT
    #: it stays while the member is lost, which may only be cut off
    delivery: Delivery | None = None
    #: the last version that was taken, and the role object that has taken it
    version: int = 0
    holder: Identity | None = None
    #: the task of its last attempt since it was admitted, if that has failed
    failure: Pending | None = None
    #: counts its failed attempts at the latest value
    offers: int = 0
    #: counts its last attempts that have failed, each after a newer value was published
    late_failures: int = 0
    #: with ``changes=True``: the version on which changes can build, and the process that keeps it
    base: int = 0
    process_of_base: str = ""


@dataclass(eq=False)
class Setbacks:
    """The jobs of one pool that have failed or were cancelled at a member, since its last success."""

    failures: int = 0
    rests: int = 0
    is_resting: bool = False


@dataclass(eq=False)
class Member:
    """A member that is online, or is lost and may return."""

    id: RoleInstanceID
    #: the process and role object that its tasks are meant for
    identity: Identity
    #: the number of `Roster.record_loss` calls before its last answer
    heard_after: int
    #: by the title of each `LatestValue`
    copies: dict[str, Copy]
    presence: Presence = Presence.PAUSED
    #: counts the events of its presence; only the answer to a question since the last one counts
    events: int = 0
    #: counts the pauses before such questions, since the last news of it
    pauses: int = 0
    #: by the title of each pool
    setbacks: dict[str, Setbacks] = field(default_factory=dict)

    def apply(self, event: Event[Presence]) -> None:
        self.presence = event.get(self.presence, self.presence)
        self.events += 1

    @property
    def is_admitted(self) -> bool:
        return self.presence in DECLINED

    def standing(self, pool: str) -> Standing:
        """Return how fit this member is for a job of the pool with this title."""
        if self.presence is not Presence.ONLINE:
            return Standing.HELD
        standing = max((STANDINGS[copy.state] for copy in self.copies.values()), default=Standing.READY)
        setbacks = self.setbacks.get(pool)
        if setbacks is None:
            return standing
        return max(standing, Standing.RESTING if setbacks.is_resting else Standing.SUSPECT)

    def inability(self) -> tuple[str, Pending] | None:
        """Return the title of a value for which this member's standing is `UNABLE`, and the failed task."""
        for title, copy in self.copies.items():
            if STANDINGS[copy.state] is Standing.UNABLE and copy.failure is not None:
                return title, copy.failure
        return None

    def describe_hold(self, pool: str) -> str:
        """Return a clause if this admitted member gets no job of a pool for the moment, or an empty text."""
        for states, verb in ((FAILING, "has failed to take"), (LACKING - {U.BEHIND}, "has yet to take")):
            if titles := [title for title, copy in self.copies.items() if copy.state in states]:
                return f"{self.id} {verb} the value of {' and '.join(titles)}"
        if self.presence is not Presence.ONLINE:
            return f"{self.id} has yet to confirm that it is online"
        is_resting = self.standing(pool) is Standing.RESTING
        return f"{self.id} is resting after its failed jobs" if is_resting else ""
