"""The clients of a server, and their presence, as `core/actor/members.py` reports it."""

from __future__ import annotations

import logging
import math
import threading
import time
from functools import partial

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange
from roleml.core.role.helpers import check_cancelled
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting, waiting_in_run
from roleml.shared.units import counted
from roleml.shared.waiting import poll_s

CLIENT = "client"
"""The name of the relationship that lists the clients."""
#: the time that a client has to start before a run begins without it
START_S = 10.0
#: the interval at which those who wait for clients check whether their own actor still runs
LOOK_EVERY_S = 1.0
#: the first interval while the state of some clients is still unknown; dormant ones do not announce it
UNKNOWN_EVERY_S = 0.05


class Clients:
    """The members of a relationship of a role's actor. `ClientPool` also asks them."""

    def __init__(self, role: Role, relationship: str = CLIENT) -> None:
        self._role = role
        self._relationship = relationship
        self._lock = threading.Condition()
        self._away: set[RoleInstanceID] = set()
        self._joined_s = -math.inf
        self._departures = 0
        #: the clients when `removals` last looked, and the number that it has found missing so far
        self._last_seen: frozenset[RoleInstanceID] = frozenset()
        self._seen_removals = 0
        #: the number of the forgotten clients, and the names of their roles, such as "trainer"
        self._forgotten = 0
        self._former_roles: set[str] = set()
        #: the task whose cancellation ends a wait
        self._waiter: Cancellation | None = None
        #: the number of times that a client joined or came back
        self.arrivals = 0

    def all(self) -> frozenset[RoleInstanceID]:
        """Return all clients, including those that are offline."""
        return self._role.ctx.members(self._relationship)

    def away(self) -> set[RoleInstanceID]:
        """Return the clients whose actors are offline, or not started yet."""
        with self._lock:
            return set(self._away)

    def is_away(self, client: RoleInstanceID) -> bool:
        """Return True if the client is no longer a member, or its actor is offline or not started yet."""
        return client in self._away or (client[1] in self._former_roles and client not in self.all())

    def describe_presence(self) -> str:
        """Return a phrase such as "3 of 8 are online"."""
        clients = self.all()
        return describe_online(len(clients - self.away()), len(clients))

    def describe_need(self, shown_round: int, needed: int) -> str:
        """Return a phrase such as "round 124 needs 4 clients, and 3 of 8 are online"."""
        return (
            f"round {shown_round} needs {counted(needed, self._relationship)}, and {self.describe_presence()}"
        )

    def describe_shortage(self, shown_round: int, needed: int, fewest_updates: int) -> str:
        """Return the phrase of `describe_need`, and the remedy of `advise_on_quorum`."""
        return f"{self.describe_need(shown_round, needed)}; {advise_on_quorum(needed, fewest_updates)}"

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Mark a client as online or offline, given the change that a member handler has got."""
        with self._lock:
            if change in ("lost", "left"):
                self._away.add(client)
                if change == "left":
                    self._departures += 1
                    self._lock.notify_all()
                return
            self._away.discard(client)
            self.arrivals += 1
            if change == "joined":
                self._joined_s = time.monotonic()
            self._lock.notify_all()

    def removals(self) -> int:
        """Return an upper bound for the number of clients that were removed. It is 0 if there are none.

        A member handler learns of a removal late, so this also compares the members with those of last time.
        """
        clients = self.all()
        with self._lock:
            if clients is not self._last_seen:
                self._seen_removals += len(self._last_seen - clients)
                self._last_seen = clients
            return max(self._seen_removals, self._forgotten + len(self._away - clients))

    def is_depleted(self, needed: int) -> bool:
        """Return True if removals have left fewer members than `needed`, so that a run waits for new ones."""
        return self.removals() > 0 and len(self.all()) < needed

    def has_former_clients(self) -> bool:
        """Return True if clients have left since the last `forget_former_clients`."""
        return not self.away() <= self.all()

    def forget_former_clients(self) -> None:
        """Drop all that is known of the clients that have left. Without this, they stay among `away`."""
        self.removals()  # so that it lets go of their names
        with self._lock:
            former = self._away - self.all()
            self._former_roles.update(client[1] for client in former)
            self._forgotten += len(former)
            self._away -= former

    def wait(self, arrivals: int, timeout_s: float = LOOK_EVERY_S) -> None:
        """Wait until the counter `self.arrivals` exceeds `arrivals`, but at most `timeout_s`.

        The wait also ends if a client leaves the relationship.

        Raises:
            TaskCancelledError: the waiting task was cancelled.
        """
        departures = self._departures
        task = current_cancellation.get()
        if task is not None and task is not self._waiter:
            self._waiter = task
            task.when_cancelled(self._wake_waiters)
        with waiting(), self._lock:
            self._lock.wait_for(
                lambda: (
                    self.arrivals > arrivals or self._departures > departures or (task and task.cancelled)
                ),
                timeout_s,
            )
        check_cancelled()

    def wait_for_return(self, arrivals: int) -> None:
        """Wait for an arrival beyond this number, or only briefly if no client is known to be offline."""
        if self.away().isdisjoint(self.all()):
            self.wait(arrivals)
        else:
            self.wait(arrivals, poll_s(LOOK_EVERY_S))

    def _wake_waiters(self) -> None:
        """Let all threads in `wait` check their condition again."""
        with self._lock:
            self._lock.notify_all()

    def wait_for(self, number: int | None = None, logger: logging.Logger | None = None) -> None:
        """Wait until this many clients are online; by default all, except those that start too late."""
        deadline = Deadline()
        began_s = time.monotonic()
        while True:
            arrivals = self.arrivals
            clients = self.all()
            away = self.away()
            unknown = self._role.base.unconfirmed(self._role.name, self._relationship) - away
            there = len(clients) - len(clients & (away | unknown))
            wanted = len(clients) if number is None else number
            if unknown:
                since_s = max(self._joined_s, began_s)
            else:
                since_s = self._joined_s
            if number is None:
                left_s = since_s + START_S - time.monotonic()
            else:
                left_s = math.inf
            if there >= wanted or left_s <= 0:
                return
            deadline.report(
                logger or self._role.logger, "waiting for clients: %d of %d are online", there, wanted
            )
            if unknown:
                look_s = max(UNKNOWN_EVERY_S, deadline.waited_s / 4)
            else:
                look_s = math.inf
            # each client that is missing has to arrive
            reason = partial(self._describe_start, number)
            with waiting_in_run(reason, deadline.waited_s, lacks_quorum=False):
                self.wait(arrivals + wanted - there - 1, min(left_s, look_s, poll_s(LOOK_EVERY_S)))

    def _describe_start(self, number: int | None) -> str:
        """Return the reason for `wait_for`."""
        kind, presence = self._relationship, self.describe_presence()
        if number is None:
            return f"the run gives its {kind}s {START_S:g} s to start, and {presence}"
        remedy = "start one" if number == 1 else "start more, or lower 'min_clients'"
        return f"the run needs {counted(number, kind)} to begin, and {presence}; {remedy}"


def advise_on_quorum(needed: int, fewest_updates: int) -> str:
    """Return the remedy for a lack of clients. A merger or secure sum needs `fewest_updates` of them."""
    if needed == 1:
        return "start one"
    if needed <= fewest_updates:
        return "start more, since the merger or secure sum needs them"
    return "start more, or lower 'at_least'"


def describe_online(online: int, members: int) -> str:
    """Return a phrase such as "3 of 8 are online"."""
    if not members:
        return "none is online"
    return f"{online} of {members} {'is' if online == 1 else 'are'} online"
