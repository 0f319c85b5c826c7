"""Clients that take turns at their own pace, without waiting for each other."""

from __future__ import annotations

import bisect
import random
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Mapping

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.clients.rotation import Rotation
from roleml.library.rounds.round import Round
from roleml.shared.deadline import Deadline


class Turns:
    """The open calls of an asynchronous architecture. A turn is one call of a task at one client.

    Turns outlast rounds, and are cancelled when the run ends. A turn that exceeds the coordinator's
    `deadline_s` is cancelled, too. Only `begin_round` and `_find_idle` look at all clients.

    Args:
        task: the name of the clients' task.
        limited: give no client more turns than the run has rounds, as its privacy budget may need.
        pool: the called roles; by default the coordinator's clients.
    """

    def __init__(
        self, coordinator: Coordinator, task: str, *, limited: bool = False, pool: ClientPool | None = None
    ) -> None:
        self.taken: Counter[RoleInstanceID] = Counter()
        """The number of turns that each client has ended."""
        self._pool = pool or coordinator.pool
        self._empty = coordinator.aggregation.empty
        self._limited = limited
        self._deadline_s = coordinator.runner.participation.deadline_s
        self._waits = coordinator.wait_for_lost is True  # checkpoints alone do not make turns wait
        self._calls = self._pool.calls(task, waits=self._waits)
        self._calls.warns_of_dropped_work = False  # a client that returns may finish its earlier turn
        self._calls.awaits_returns = False
        self._round: Round
        #: the clients that can begin a turn, in the order of their names
        self._idle: list[RoleInstanceID] = []
        #: clients whose place in `_idle` may be out of date; member handlers add to it
        self._changed: deque[RoleInstanceID] = deque()
        self._offline: set[RoleInstanceID] = set()
        self._paused: set[RoleInstanceID] = set()
        self._failed: set[RoleInstanceID] = set()
        #: with a deadline, the start of each open turn, oldest first
        self._began_s: OrderedDict[RoleInstanceID, float] = OrderedDict()
        self._overdue: list[RoleInstanceID] = []
        self._missed_in_a_row = 0
        self._pool.add_listener(self._on_presence)
        self._coordinator = coordinator

    @property
    def busy(self) -> int:
        """The number of clients that are taking a turn."""
        return len(self._calls.pending)

    def begin_round(self, this: Round) -> None:
        """Record the following turns in this round. Clients that have failed in the last one try again."""
        self._coordinator.mark_applied("deadline_s")
        self._coordinator.run_asynchronously(self.cancel)
        self._round = this
        self._failed.clear()
        self._paused.clear()
        self._overdue.clear()
        self._find_idle()

    def _find_idle(self) -> bool:
        """Look at all clients, ahead of the member handler. Return True if one can begin a turn."""
        self._idle = sorted(filter(self._can_begin, self._pool.all()))
        return bool(self._idle)

    def idle(self) -> list[RoleInstanceID]:
        """Return all clients that can begin a turn, in the order of their names."""
        self._changed.extend(self._overdue)
        self._overdue.clear()
        self._update_idle()
        return list(self._idle)

    def draw(self, count: int, draws: random.Random) -> list[RoleInstanceID]:
        """Return up to `count` random idle clients. Those that have just missed the deadline come last."""
        self._update_idle()
        count = max(count, 0)
        chosen = draws.sample(self._idle, min(count, len(self._idle)))
        chosen += [client for client in self._overdue if self._can_begin(client) and client not in chosen]
        self._changed.extend(self._overdue)
        self._overdue.clear()
        return chosen[:count]

    def take_from(self, rotation: Rotation, count: int) -> list[RoleInstanceID]:
        """Return up to `count` clients of an open run for new turns, and release those without an open call.

        A paused client stays taken, so that it is not drawn again too early.
        """
        self._overdue.clear()
        self._offline &= self._pool.all()
        ended = [client for client in self.without_turn(rotation.taken()) if client not in self._paused]
        rotation.release(ended)
        rotation.retire(client for client in ended if self._is_used_up(client))
        clients = rotation.take(0 if rotation.is_paused() else count)
        used_up = list(filter(self._is_used_up, clients))  # a restarted server may draw such a site
        rotation.retire(used_up)
        self._update_idle()
        return [client for client in clients if client not in used_up]

    def without_turn(self, clients: Iterable[RoleInstanceID]) -> list[RoleInstanceID]:
        """Return those of these clients that have no open call."""
        return [client for client in clients if client not in self._calls.pending]

    def next(
        self, messages: Mapping[RoleInstanceID, Message], *, timeout_s: float | None = None
    ) -> Answer | None:
        """Begin a turn for each message, and return the answer of the next turn that ends.

        Return None if nobody is busy, or as soon as other clients can begin: after a missed deadline, or
        when one comes back online. Also return None after `timeout_s`, which ends no turn.
        """
        if messages:
            self._calls.ask(messages)
            self._changed.extend(messages)
            self._update_idle()
            if self._deadline_s is not None:
                self._began_s.update(dict.fromkeys(messages, time.monotonic()))
        if not self.busy and self._empty.issuperset(self._pool.online()):
            self._round.lost |= self._pool.away() & self._pool.all()  # so the round is repeated
            needed = len(self._empty & self._pool.all()) + 1
            if self._pool.is_depleted(needed):
                self._round.shortage = self._pool.describe_shortage(self._round.shown, needed, needed)
        limits_s = [each for each in (self._time_left_s(), timeout_s) if each is not None]
        answer = next(self._calls.until(Deadline(min(limits_s, default=None))), None)
        if answer is None:
            self._cancel_overdue()
            return None
        self._began_s.pop(answer.client, None)
        self._changed.append(answer.client)
        if answer.lost:
            self._calls.cancel_absent()  # when the client is back, it begins a new turn
            self._pool.wait(self._pool.arrivals, 0.05)  # until its presence says so, too
        else:
            self.taken[answer.client] += 1
            self._missed_in_a_row = 0
        return answer

    def is_stalled(self) -> bool:
        """Return True if no client is taking a turn, and none can begin one."""
        self._update_idle()
        return not (self.busy or self._idle or self._overdue)

    def exclude(self, client: RoleInstanceID) -> None:
        """Give a client that has failed no further turn in this round."""
        self._failed.add(client)
        self._changed.append(client)

    def pause(self, client: RoleInstanceID) -> None:
        """Give a client no further turn until `resume` is called."""
        self._paused.add(client)
        self._changed.append(client)

    def resume(self) -> None:
        """Let all paused clients take turns again."""
        self._changed.extend(self._paused)
        self._paused.clear()

    def cancel(self) -> None:
        """Cancel all turns that have not ended."""
        self._calls.cancel()
        self._began_s.clear()

    def forget_former_clients(self) -> None:
        """Drop all that is known of removed clients, except for turns that count against their privacy."""
        members = self._pool.all()
        self._offline &= members
        if not self._limited:
            for client in self.taken.keys() - members:
                del self.taken[client]

    def _on_presence(self, client: RoleInstanceID) -> None:
        """Note that a client has gone or come. If it is back, end the wait, so that it can get a turn."""
        self._changed.append(client)
        if self._pool.is_away(client):
            self._offline.add(client)
        elif client in self._offline:
            self._offline.discard(client)
            self._calls.interrupt(client)

    def _can_begin(self, client: RoleInstanceID) -> bool:
        """Return True if a client is available, has samples, and may have another turn."""
        if any(client in each for each in (self._calls.pending, self._empty, self._failed, self._paused)):
            return False
        if self._is_used_up(client):
            return False
        return client in self._pool.all() and (self._waits or not self._pool.is_away(client))

    def _is_used_up(self, client: RoleInstanceID) -> bool:
        """Return True if a client has had all turns that its privacy budget allows."""
        return self._limited and self.taken[client] >= self._round.cohort.rounds

    def _update_idle(self) -> None:
        """Add each changed client to the sorted list of idle ones, or remove it from that list."""
        while self._changed:
            client = self._changed.popleft()
            index = bisect.bisect_left(self._idle, client)
            if self._idle[index : index + 1] == [client]:
                del self._idle[index]
            if self._can_begin(client):
                self._idle.insert(index, client)

    def _time_left_s(self) -> float | None:
        """Return the seconds until the oldest turn is overdue, or None without a deadline.

        The deadline doubles whenever as many turns in a row have missed it as there are clients. Otherwise,
        a deadline that no client can meet would never let the run end.
        """
        if self._deadline_s is None or not self._began_s:
            return None
        stretch: int = 2 ** (self._missed_in_a_row // max(len(self._pool.all()), 1))
        oldest_s = next(iter(self._began_s.values()))
        return oldest_s + stretch * self._deadline_s - time.monotonic()

    def _cancel_overdue(self) -> None:
        """Cancel the turns that have missed the deadline, and record their clients as late."""
        while True:
            left_s = self._time_left_s()
            if left_s is None or left_s > 0:
                return
            client, _ = self._began_s.popitem(last=False)
            self._calls.cancel_client(client)
            self._round.late.add(client)
            self._overdue.append(client)
            self._missed_in_a_row += 1
            self.taken[client] += 1  # it may have spent its privacy budget
