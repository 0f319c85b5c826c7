"""The role that asks clients for sums over their tables, while they come and go."""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np

from roleml.core.actor.meter import Reading, counting
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.metrics import Metrics
from roleml.core.role.types import Message
from roleml.library.analytics.integers import Array, unpack
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.clients.presence import CLIENT, advise_on_quorum
from roleml.library.rounds.clients.rotation import LARGEST_GROUP, Fleet, Rotation, RotationSizes
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.updates.pipeline import Pipeline, read_steps
from roleml.shared.deadline import Deadline
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting_in_run
from roleml.shared.shares import share_of
from roleml.shared.units import counted

#: A client is left out after it has failed so often in a row. A restarted one fails once.
ATTEMPTS = 2
#: the pause before a client that cannot be reached, and cannot be left out, is asked again
RETRY_S = 0.1


class _Incomplete(Exception):
    """A client is missing in a sum, which therefore does not fit the sums before it."""


def _equal_groups(clients: Sequence[RoleInstanceID], at_least: int) -> list[frozenset[RoleInstanceID]]:
    """Divide clients into the fewest groups for secure sums. Leave some out, if groups would be too small."""
    count = math.ceil(len(clients) / LARGEST_GROUP)
    if count > 1 and len(clients) // count < at_least:
        count -= 1
        clients = clients[: count * LARGEST_GROUP]
    return [frozenset(clients[first::count]) for first in range(count)]


class TableServer(Role):
    """The base class of roles that calculate with sums over the members of the relationship `client`."""

    metrics = Metrics()

    #: the largest `min_count` in the rules of the clients that have described their tables
    _min_count_of_sites = 1
    #: see `rely_on_devices`
    __least, __waits_for_all = 0, False
    #: in an open run: the source of the clients, and the sample as the disjoint groups of its secure sums
    __rotation: Rotation | None = None
    __groups: Sequence[Collection[RoleInstanceID]] = ()

    def __init__(
        self,
        updates: Sequence[Any] = (),
        deadline_s: float | None = None,
        at_least: int | float = 0.5,
        min_clients: int | None = None,
    ) -> None:
        """
        Args:
            updates: `[secure-sum]` hides each client's part of the sums from this role.
            deadline_s: the time limit for each answer of a client, in seconds.
            at_least: the number or share of clients without which the work does not continue.
            min_clients: a run begins when this many clients are online. By default it waits for all clients
                that are still starting, for up to ten seconds.
        """
        super().__init__()
        if other := [step.name for step in read_steps(updates) if step.name != "secure-sum"]:
            raise option_error(
                "updates", f"has {other[0]}, and sums over tables are exact; use only secure-sum"
            )
        if not at_least > 0 or (isinstance(at_least, float) and at_least > 1):
            raise option_error(
                "at_least", f"is {at_least}; write a number of clients, or a share such as 0.8"
            )
        step = Pipeline(updates).secure
        for name in {name for each in read_steps(updates) for name in each.options} & {"bits", "limit"}:
            warn_once(self.logger, f"{name!r} of 'secure-sum' has no effect on sums over tables; remove it")
        self.clients = ClientPool(self)
        self.secure: SecureSums | None = None
        if step is not None:
            self.secure = SecureSums(self, step.threshold, step.timeout_s, pool=self.clients)
        self.deadline_s, self.at_least, self.min_clients = deadline_s, at_least, min_clients
        #: the clients that are asked
        self.members: list[RoleInstanceID] = []
        #: grows whenever a member may have missed a message
        self.changes = 0
        #: the bytes that the runtime has counted for all work within `completely`
        self.nbytes = 0
        #: true if offline clients are waited for until the deadline, and a sum may then lack some
        self.waits = False
        self._threshold = step.threshold if step else 1
        self._failures: Counter[RoleInstanceID] = Counter()
        self._reasons: dict[RoleInstanceID, str] = {}
        #: the clients that could not be reached at their last failure; their absence may be reported later
        self._lost: set[RoleInstanceID] = set()
        self.__answered: set[RoleInstanceID] = set()
        self._running = threading.Lock()

    def rely_on_devices(self, at_least: int, *, waits: bool) -> None:
        """Never go on with fewer clients than `at_least`. With `waits`, wait for each one that is offline."""
        self.__least, self.__waits_for_all = at_least, waits
        if self.deadline_s is None:
            self.clients.expect_returns()

    def draw_clients_from(self, fleet: Fleet, sizes: RotationSizes) -> Rotation:
        """Make the next run an open one, whose clients are a sample of a fleet. A hub calls this."""
        self.__rotation = Rotation(self, self.clients, fleet, sizes)
        self.deadline_s = self.deadline_s or sizes.wait_s  # no particular site may hold up the run
        return self.__rotation

    def _fleet_size(self) -> int | None:
        """Return the number of sites of which the members are a sample, or None unless the run is open."""
        return None if self.__rotation is None else self.__rotation.fleet.size()

    @MemberHandler(CLIENT)
    def on_client(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Leave out clients that are offline, until they are back."""
        if change in ("joined", "back"):
            self._failures.pop(client, None)
        self.clients.record(client, change)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Wait for the clients, and refuse other runs within the context."""
        self.require(self._running.acquire(blocking=False), "another run is in progress; wait until it ends")
        try:
            self._failures.clear()
            self.clients.wait_for(self.min_clients, self.logger)
            if self.__rotation is not None:
                self.__rotation.begin()
                self.__groups = ()
            self.members, self.changes = sorted(self.clients.all()), self.changes + 1
            yield
        finally:
            self._running.release()

    def completely[T](self, work: Callable[[], T]) -> T:
        """Do work whose sums all need the same clients. If one leaves, begin again without it."""
        while True:
            if self.__rotation is None:
                members = self._available()
            else:
                members = self.__available_in_sample(self.__rotation)
            for client in sorted(set(self.members) - set(members)):
                self.logger.warning("continuing without %s: %s", client, self._why(client))
            self.changes += members != self.members
            self.members = members
            left_out = self.clients.all().difference(members)
            self._reasons = {client: why for client, why in self._reasons.items() if client in left_out}
            cost = Reading()
            try:
                with counting(self) as cost:
                    result = work()
            except _Incomplete:
                self.changes += 1
                continue
            finally:
                self.nbytes += cost.nbytes
            for client in members:
                self._failures.pop(client, None)
            return result

    def _leave_out_of_sample(self, clients: Collection[RoleInstanceID], reason: str) -> None:
        """Do the current work of an open run without some members. Call this before its first sum.

        The groups stay as they are, so that they stay disjoint. One that gets too small is left out too.

        Raises:
            RuntimeError: no group reaches the threshold of the secure sums.
        """
        remaining = set(self.members).difference(clients)
        groups = [remaining.intersection(group) for group in self.__groups]
        members = sorted(client for group in groups if len(group) >= self._threshold for client in group)
        if not members:
            raise RuntimeError(
                f"a secure sum needs {self._threshold} sites, and the sample has too few, since {reason}; "
                "correct these data, or raise 'sample_size' in 'fleet' if there are more sites"
            )
        self.members = members

    def _missing_clients(self) -> set[RoleInstanceID]:
        """Return the clients that have not answered the last question."""
        return set(self.clients.all()) - self.__answered

    def total(self, question: str, length: int, /, **details: Any) -> Array:
        """Return the sum of the members' answers to a question. Call this within `completely`."""
        payloads = {"question": question, "secure": bool(self.secure), "details": details}
        row = np.zeros(length, np.int64)
        if not self.secure:
            self.each(
                "answer", payloads, lambda own: np.add(row, unpack(own, length), out=row), some=self.waits
            )
            return row
        return np.asarray(self.secure_total(self.secure, self.each("answer", payloads), {"row": row})["row"])

    def secure_total(
        self, sums: SecureSums, receipts: Mapping[RoleInstanceID, Any], like: Mapping[str, Any] | None = None
    ) -> dict[str, Array]:
        """Return the secure sum of the arrays that all members hold. Call this within `completely`."""
        if self.__waits_for_all:
            sums.waits = True
            sums.deadline_s = self.deadline_s
        if self.__rotation is None:
            return self.__sum_of_group(sums, receipts, like, self.members)
        totals = []
        for group in self.__groups:
            members = [client for client in self.members if client in group]
            if members:
                totals.append(
                    self.__sum_of_group(sums, {each: receipts[each] for each in members}, like, members)
                )
        common = [name for name in totals[0] if all(name in each for each in totals)]
        return {name: np.sum([each[name] for each in totals], axis=0) for name in common}

    def __sum_of_group(
        self,
        sums: SecureSums,
        receipts: Mapping[RoleInstanceID, Any],
        like: Mapping[str, Any] | None,
        members: Collection[RoleInstanceID],
    ) -> dict[str, Array]:
        """Return one secure sum, which must have all of these `members`."""
        try:
            total = sums.add_up(receipts, like=like)
        except TooFewClientsError as error:
            reasons = {**dict.fromkeys(error.lost, "it is offline"), **error.failed}
            raise self._without(reasons or dict.fromkeys(members, str(error))) from error
        if missing := set(members) - set(total.clients):
            raise self._without({client: total.failed.get(client, "it is offline") for client in missing})
        return dict(total.values)

    def each(
        self,
        task: str,
        payloads: Mapping[str, Any],
        read: Callable[[Any], Any] = lambda answer: answer,
        *,
        some: bool = False,
    ) -> dict[RoleInstanceID, Any]:
        """Call a task of the members within `completely`, and return their answers in order.

        `read` converts an answer, or raises ValueError. With `some`, `at_least` answers are enough.
        """
        values, reasons = {}, dict.fromkeys(self.members, "it did not answer before the deadline")
        lost = set()
        messages = dict.fromkeys(self.members, Message({}, payloads))
        some = some and (self.waits or not self.__waits_for_all)  # a restarted client fails once
        waits = self.waits or self.__waits_for_all
        for answer in self.clients.ask(task, messages, timeout_s=self.deadline_s, waits=waits):
            try:
                values[answer.client] = read(answer.result())
                del reasons[answer.client]
            except (ValueError, RoleInteractionError) as error:
                reasons[answer.client] = str(error)
                if answer.lost:
                    lost.add(answer.client)
        if reasons and not (some and len(values) >= self._needed()):
            raise self._without(reasons, lost)
        self.__answered = set(values)
        for client, reason in reasons.items():
            self.changes += 1
            self.logger.warning("continuing without %s: %s", client, reason)
        if task == "describe":
            asked = (table.get("min_count", 1) for table in values.values())
            self._min_count_of_sites = max([self._min_count_of_sites, *asked])
        return dict(sorted(values.items()))

    def _without(
        self, reasons: Mapping[RoleInstanceID, str], lost: Collection[RoleInstanceID] = ()
    ) -> _Incomplete:
        self._lost = self._lost.difference(reasons).union(lost)
        self._failures.update(reasons.keys())
        self._reasons.update(reasons)
        return _Incomplete()

    def _why(self, client: RoleInstanceID) -> str:
        return self._reasons.get(client, "it is offline")

    def _needed(self) -> int:
        size, own = len(self.clients.all()), self.at_least
        own = share_of(size, own, up=True) if isinstance(own, float) else own
        return max(own, self._threshold, min(self.__least, size))

    def __available_in_sample(self, rotation: Rotation) -> list[RoleInstanceID]:
        """Return the sampled clients that still work. If that is less than half, draw a new sample.

        Raises:
            UnreachableQuorumError: too many sites always fail.
        """
        at_least = min(max(rotation.sizes.at_least, self._threshold), rotation.sizes.sample)
        smallest_group = at_least if at_least <= LARGEST_GROUP else max(self._threshold, LARGEST_GROUP // 2)
        while True:
            sample = {client for group in self.__groups for client in group}
            failed = {client for client in sample if self._failures[client] >= ATTEMPTS}
            members = sorted(sample - failed - self.clients.away())
            if len(members) >= max(smallest_group, len(sample) / 2):
                return members
            for client in sorted(failed - self._lost):
                rotation.record_failure(client, self._why(client))
            rotation.record_success(members)
            self._failures.clear()
            rotation.begin_sample()
            rotation.require_hope()
            while rotation.is_paused():
                rotation.take(0)
                rotation.wait()
            self.__groups = _equal_groups(rotation.gather(rotation.sizes.sample, at_least), smallest_group)

    def __forget_former_clients(self) -> None:
        """Drop all that is known of the clients that were removed."""
        if self.clients.has_former_clients():
            self.clients.forget_former_clients()
            known = self.clients.all()
            self._lost &= known
            for client in self._failures.keys() - known:
                del self._failures[client]

    def _available(self) -> list[RoleInstanceID]:
        """Return the clients to ask. Wait while too many are offline, and raise if too many have failed."""
        deadline = Deadline()
        first_members = self.clients.all()
        while True:
            self.__forget_former_clients()
            arrivals, known, needed = self.clients.arrivals, self.clients.all(), self._needed()
            away = set() if self.waits else self.clients.away() & known
            failed = {client for client in known - away if self._failures[client] >= ATTEMPTS}
            if len(members := known - away - failed) >= needed and not (away and self.__waits_for_all):
                return sorted(members)
            broken = failed - self._lost
            # removed clients count as offline if the run needs them, or has been waiting for them
            planned = max(len(known), len(first_members))
            if self.clients.is_depleted(needed):
                planned = max(planned, needed)
            if planned - len(broken) < needed:
                why = f"; {min(broken)} failed: {self._why(min(broken))}" if broken else ""
                raise RuntimeError(f"{self.id} needs {needed} clients and has {len(known - broken)}{why}")
            if failed - broken and len(known - failed) < needed:
                self._failures.subtract(failed - broken)  # one more attempt for each
                self.clients.wait(arrivals, RETRY_S)
                continue
            need = f"the run needs {counted(needed, 'client')}, and {self.clients.describe_presence()}"
            if failed:
                need += f", but {counted(len(failed), 'client')} failed"
            names = ", ".join(map(str, sorted(away))) or "clients"
            deadline.report(self.logger, "waiting for %s to return: %s", names, need)
            with waiting_in_run(f"{need}; {advise_on_quorum(needed, self._threshold)}", deadline.waited_s):
                self.clients.wait(arrivals)
