"""The rotation of an open run: the few sites of a large fleet that have a process, and are its clients.

A site goes through these stages:

1. *Drawn*, at random from the available sites. It starts, and waits in a queue with one spare cohort.
2. *Taken* for a round, a turn or a sample. The first started sites of the queue are taken.
3. *Released* when none of its calls and sums is open. It may be drawn again like any other site.
4. *Leaving*, unless it was drawn again immediately. It gets no call until its process has ended.

Presence tells when a process has started or ended. No step looks at all sites of the fleet.
"""

from __future__ import annotations

import bisect
import random
import time
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.library.rounds.clients.participation import UnreachableQuorumError
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.clients.presence import CLIENT, START_S
from roleml.shared.units import counted

#: the name of the clients' role at each site
TRAINER = "trainer"
#: The most sites in a secure sum of a sample. Up to this number, each site shares secrets with all others.
LARGEST_GROUP = 64
#: A site is excluded after so many failures in a row.
MOST_FAILURES = 3
#: The run ends after so many failures in a row: a number of cohorts, and at least a number of sites.
HOPELESS_COHORTS = 5
HOPELESS_SITES = 30
#: A sample stops waiting for further sites if none was drawn or has started for this long.
GATHER_S = 60.0
#: the interval at which a wait looks for changes of the fleet
LOOK_S = 0.5
#: the failure of a site that answers without an update
NO_SAMPLES = "it has no samples for training"


class Fleet(Protocol):
    """The sites of an open run, as its hub knows them. One thread at a time calls these methods."""

    def available(self) -> Sequence[str]:
        """Return the sites that may be drawn now, sorted by name."""

    def size(self) -> int:
        """Return the number of sites that fit the run, including those that are not available."""

    def has_undecided(self) -> bool:
        """Return True if some sites are online, and are about to say whether they accept the run."""

    def set_active(self, sites: Collection[str]) -> None:
        """Give these sites a process, and end that of all others. This does not wait."""

    def before_rest(self, sites: Collection[str]) -> None:
        """Ask these sites, which have worked for the run, any last questions before their processes end."""


@dataclass(frozen=True)
class RotationSizes:
    """The numbers of sites that an open run works with, and its patience."""

    #: the sites that train at the same time
    cohort: int
    #: the run pauses while fewer sites are available
    at_least: int
    #: the most sites for statistics, or for the final test
    sample: int
    #: the time after which a site that has not started is replaced
    wait_s: float


class Rotation:
    """The keeper of a role's relationship `client` in an open run. Use it in the thread of the run."""

    def __init__(self, role: Role, pool: ClientPool, fleet: Fleet, sizes: RotationSizes) -> None:
        self.fleet = fleet
        self.sizes = sizes
        self.excluded: dict[str, str] = {}
        """The sites that are no longer drawn, each with the reason."""
        self.seed: int | None = None
        """The seed of the draws, if it is not the run's seed. Set it before `begin`."""
        self._role = role
        self._pool = pool
        self._draws = random.Random()
        #: the drawn sites in the order of their turns, each with the time since which it is awaited
        self._queue: dict[str, float] = {}
        self._taken: set[str] = set()
        #: the sites that should have a process, and those of them that have been taken since they got it
        self._active: set[str] = set()
        self._used: set[str] = set()
        #: the sites whose processes have yet to end, each with the time of its release
        self._leaving: dict[str, float] = {}
        #: the sites that have had their share: of the privacy budget, or of the current sample
        self._retired: set[str] = set()
        self._failures: Counter[str] = Counter()
        self._failures_in_a_row = 0
        self._last_failure = ""
        self._has_trained = False
        #: the pool's arrivals at the last update, and the last time that a site was drawn or has started
        self._arrivals = 0
        self._progress_s = 0.0

    def begin(self, rounds_done: int = 0) -> None:
        """Seed the draws of a run, or of the rest of an interrupted one."""
        seed = self._role.ctx.seed if self.seed is None else self.seed
        self._draws = random.Random(f"{seed}/rotation/{rounds_done}")
        self._has_trained = rounds_done > 0

    def finish(self) -> None:
        """Let all sites rest, after the run's last call."""
        self._queue.clear()
        self._taken.clear()
        self._apply()

    # taking and releasing

    def taken(self) -> list[RoleInstanceID]:
        """Return the clients that were taken and not released, in the order of their names."""
        return _clients(sorted(self._taken))

    def spare(self) -> list[RoleInstanceID]:
        """Return the clients that have started and wait for their turns, but at most a cohort."""
        return _clients(self._started(self._queue)[: self.sizes.cohort])

    def take(self, count: int) -> list[RoleInstanceID]:
        """Take up to `count` clients that have started, without waiting, and draw their successors."""
        count = max(count, 0)
        self._update(count)
        return self._take(self._started(self._queue)[:count])

    def take_cohort(self) -> bool:
        """Take a whole cohort without waiting, or else no site. Return True if there was one."""
        self._update(self.sizes.cohort)
        sites = self._next_in_turn(self.sizes.cohort)
        if len(sites) < self.sizes.cohort or self.is_paused():
            return False
        self._take(sites)
        return True

    def release(self, clients: Iterable[RoleInstanceID]) -> None:
        """Give back clients that have no open call. They rest from the next draw on, unless it has them."""
        self._taken.difference_update(client.actor_name for client in clients)

    def retire(self, clients: Iterable[RoleInstanceID]) -> None:
        """Release clients that have done all that they may do, and never draw them again."""
        sites = {client.actor_name for client in clients}
        self._taken -= sites
        self._retired |= sites

    def is_paused(self) -> bool:
        """Return True if fewer sites are available than the run needs."""
        return self._count_available(without=self.excluded) < self.sizes.at_least

    def count_free(self) -> int:
        """Return the number of available sites that could still be taken."""
        return self._count_available(without={*self._taken, *self.excluded, *self._retired})

    def _count_available(self, without: Iterable[str]) -> int:
        available = self.fleet.available()
        return len(available) - sum(_has(available, site) for site in without)

    def wait(self) -> None:
        """Wait briefly for a site to start, after a take has found too few. Call this in a loop.

        Raises:
            UnreachableQuorumError: so many sites have failed that waiting cannot help.
        """
        self.require_hope()
        if self.is_paused():
            warn_once(
                self._role.logger,
                f"the run pauses while it has fewer than {counted(self.sizes.at_least, 'available site')}",
            )
        self._pool.wait(self._arrivals, LOOK_S)

    # samples

    def begin_sample(self) -> None:
        """Release all sites, and let `gather` have each site of the fleet once."""
        self._taken.clear()
        self._retired.clear()

    def gather(self, count: int, at_least: int = 0) -> list[RoleInstanceID]:
        """Take up to `count` further clients for the sample, and give them time to start.

        This returns fewer if no others are to be expected, or if their number has not grown for `wait_s`.
        For `at_least` clients, it waits up to `wait_s`.
        """
        began_s = grown_s = time.monotonic()
        most = 0
        while True:
            self._update(count)
            sites = self._next_in_turn(count)
            now_s = time.monotonic()
            if len(sites) > most:
                most, grown_s = len(sites), now_s
            expects_more = len(sites) < len(self._queue) or self.fleet.has_undecided()
            has_news = now_s - self._progress_s < GATHER_S  # a site that comes and goes always has some
            is_growing = expects_more and has_news and now_s - grown_s < self.sizes.wait_s
            is_too_small = len(sites) < at_least and now_s - began_s < self.sizes.wait_s
            if len(sites) == count or not (is_growing or is_too_small):
                self._retired.update(sites)
                return self._take(sites)
            self._pool.wait(self._arrivals, LOOK_S)

    # failures

    def record_success(self, clients: Iterable[RoleInstanceID]) -> None:
        """Forget the earlier failures of clients that have sent an update."""
        for client in clients:
            self._failures.pop(client.actor_name, None)
            self._failures_in_a_row = 0
            self._has_trained = True

    def record_failure(self, client: RoleInstanceID, reason: str) -> None:
        """Count that a client's work has failed. A site that always fails is excluded."""
        self._failures_in_a_row += 1
        self._last_failure = f"{client.actor_name}: {reason}"
        self._count_failure(client.actor_name, reason)

    def readmit_if_needed(self, clients: Iterable[RoleInstanceID]) -> None:
        """After a round has succeeded without these clients, undo their exclusion if it pauses the run."""
        if self.is_paused():
            for client in clients:
                self.excluded.pop(client.actor_name, None)

    def require_hope(self) -> None:
        """Raise UnreachableQuorumError if all sites seem to fail, or too few others are left."""
        if self._failures_in_a_row >= max(HOPELESS_SITES, HOPELESS_COHORTS * self.sizes.cohort):
            raise UnreachableQuorumError(
                f"the last {self._failures_in_a_row} sites all failed, such as {self._last_failure}"
            )
        if self._retired and len({*self._retired, *self.excluded}) >= self.fleet.size():
            raise UnreachableQuorumError("all sites have had the turns that their privacy budget allows")
        if not self.excluded or not self.is_paused():
            return
        may_return = self.fleet.size() - len(self.excluded) >= self.sizes.at_least
        if not (may_return and (self._has_trained or self.count_free() or self.fleet.has_undecided())):
            site, reason = next(iter(self.excluded.items()))
            raise UnreachableQuorumError(
                f"it needs {counted(self.sizes.at_least, 'site')}, and {len(self.excluded)} of "
                f"{self.fleet.size()} always fail, such as {site}: {reason}"
            )

    def _count_failure(self, site: str, reason: str) -> None:
        self._failures[site] += 1
        if self._failures[site] >= MOST_FAILURES:
            del self._failures[site]
            self.excluded[site] = reason
            self._role.logger.info("%s is no longer drawn: %s", site, reason)

    # the queue

    def _take(self, sites: Collection[str]) -> list[RoleInstanceID]:
        for site in sites:
            del self._queue[site]
        self._taken.update(sites)
        self._used.update(sites)
        return _clients(sorted(sites))

    def _next_in_turn(self, count: int) -> list[str]:
        """Return up to `count` started sites from the head of the queue.

        A site keeps its place for `START_S`. So the draws alone decide the cohorts, unless starts are slow.
        """
        started = set(self._started(self._queue))
        now_s = time.monotonic()
        sites: list[str] = []
        for site, since_s in self._queue.items():
            if len(sites) == count:
                break
            if site in started:
                sites.append(site)
            elif now_s - since_s < START_S:
                break
        return sites

    def _update(self, wanted: int) -> None:
        """Fill the queue with so many sites and one spare cohort, and let all other free sites rest."""
        if self._arrivals != self._pool.arrivals:
            self._arrivals = self._pool.arrivals
            self._progress_s = time.monotonic()
        available = self.fleet.available()
        self._drop_unusable(available)
        self._draw(wanted + self.sizes.cohort - len(self._queue), available)
        self._apply()

    def _drop_unusable(self, available: Sequence[str]) -> None:
        """Remove the sites from the queue that are no longer available, or have not started in time."""
        now_s = time.monotonic()
        started = set(self._started(self._active))
        for site, since_s in list(self._queue.items()):
            if not _has(available, site):
                del self._queue[site]
            elif site in started:
                self._queue[site] = now_s
            elif now_s - since_s >= self.sizes.wait_s:
                del self._queue[site]
                if started:  # otherwise, the broker may be the cause
                    self._count_failure(site, f"it did not start within {self.sizes.wait_s:g} s")

    def _draw(self, count: int, available: Sequence[str]) -> None:
        """Add up to `count` sites to the queue. Each available site that is free has the same chance."""
        if count <= 0:
            return
        unfree = {*self._queue, *self._taken, *self.excluded, *self._retired}
        drawn = self._draws.sample(available, min(len(available), count + len(unfree)))
        free = [site for site in drawn if site not in unfree]
        if not free:
            return
        self._progress_s = time.monotonic()
        self._queue |= dict.fromkeys(free[:count], self._progress_s)
        if len(free) <= count:  # the queue has the whole fleet, which would always form the same cohorts
            self._queue = dict(self._draws.sample(list(self._queue.items()), len(self._queue)))

    def _apply(self) -> None:
        """Tell the fleet which sites need a process, and make them and the leaving ones the clients."""
        now_s = time.monotonic()
        running = set(self._running(self._leaving))
        self._leaving = {
            site: since_s
            for site, since_s in self._leaving.items()
            if site in running and now_s - since_s < self.sizes.wait_s
        }
        active = self._taken.union(self._queue).difference(self._leaving)
        resting = self._running(sorted(self._active - active))
        if self._used.intersection(resting):
            self.fleet.before_rest(sorted(self._used.intersection(resting)))
        self._leaving |= dict.fromkeys(resting, now_s)
        self._used &= active
        if active != self._active:
            self._active = active
            self.fleet.set_active(active)
        self._set_clients(set(_clients([*active, *self._leaving])))

    def _set_clients(self, clients: set[RoleInstanceID]) -> None:
        relationships = self._role.ctx.relationships
        before = self._pool.all()
        if clients - before:
            relationships.add_to_relationship(CLIENT, *sorted(clients - before))
        if before - clients:
            relationships.remove_from_relationship(CLIENT, *sorted(before - clients))
        self._pool.forget_former_clients()

    def _running(self, sites: Iterable[str]) -> list[str]:
        """Return those of these sites whose roles are known to be in service, in the same order."""
        absent = self._pool.away() | self._role.base.unconfirmed(self._role.name, CLIENT)
        present = self._pool.all() - absent
        return [client.actor_name for client in _clients(sites) if client in present]

    def _started(self, sites: Iterable[str]) -> list[str]:
        """Return those of these sites that can be called: they run, and their processes are not ending."""
        return self._running(site for site in sites if site in self._active)


def _clients(sites: Iterable[str]) -> list[RoleInstanceID]:
    return [RoleInstanceID(site, TRAINER) for site in sites]


def _has(sorted_sites: Sequence[str], site: str) -> bool:
    index = bisect.bisect_left(sorted_sites, site)
    return index < len(sorted_sites) and sorted_sites[index] == site
