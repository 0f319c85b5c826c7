"""Synchronous work without a server: all-reduce and barrier among peers that come and go.

An operation ends with a meeting. Its host is the first, by name, of the participating peers that are online.
The host waits for the others, decides who takes part in the next operation, and tells them. If the host goes
offline, the next peer takes its place. So all members agree on each result, and have the same state, bit for
bit.
"""

from __future__ import annotations

import contextvars
import uuid
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.executions import executions_here
from roleml.core.role.channels import MemberChange, MemberHandler, Service
from roleml.core.role.types import Message
from roleml.library.peers.base import Peers
from roleml.library.peers.meeting import Arrival, Outcome, decide
from roleml.library.peers.parts import Arrays, cut, join, mean_of, shapes_of
from roleml.shared.executors import waiting_in_run


@dataclass
class _Exchange:
    """The data of one all-reduce that has arrived here."""

    parts: dict[RoleInstanceID, Arrays] = field(default_factory=dict)
    shapes: dict[RoleInstanceID, Mapping[str, tuple[int, ...]]] = field(default_factory=dict)
    means: dict[RoleInstanceID, Arrays] = field(default_factory=dict)
    #: True if a member has given up this all-reduce.
    broken: bool = False


class PeerGroup(Peers):
    """A member of a group that works synchronously. The others are in the relationship ``peer``.

    A subclass does its work in ``with self.taking_part(state)``. All members run the same operations in the
    same order, and each operation waits for every peer that is online. A peer that goes offline is left out,
    even in the middle of an operation. A peer that joins or returns gets the state from another peer at the
    end of the current operation. It only needs to know one of the others.

    With ``quorum``, an operation does not end before this many peers are online. If this is more than half of
    all peers, no second group can form while connections are interrupted.
    """

    def __init__(self, quorum: int = 1) -> None:
        super().__init__()
        if quorum < 1:
            raise ValueError(
                f"quorum is {quorum}; expected the number of peers that must be online, at least 1"
            )
        self.quorum = quorum
        #: The state that all members share. Operations replace it; do not modify it in place.
        self.state: Any = None
        #: The peers that take part, sorted by name.
        self.members: tuple[RoleInstanceID, ...] = ()
        self._takes_part = False
        self.__has_first_state = False
        self._turn, self._meeting = 0, ""
        self._arrival: Arrival | None = None
        self._outcome: Outcome | None = None
        self._arrivals: dict[RoleInstanceID, Arrival] = {}
        self._exchanges: dict[str, _Exchange] = {}
        self._finished: dict[RoleInstanceID, int] = {}
        #: Peers that went offline after they had sent something to this one.
        self._forgotten: set[RoleInstanceID] = set()
        #: The number of times that messages from or to a peer were lost.
        self._losses: Counter[RoleInstanceID] = Counter()

    @contextmanager
    def taking_part(self, state: Any) -> Iterator[None]:
        """Take part in the group during the block.

        A new group begins with the ``state`` of one member. If a group exists already, its state is used.

        Raises:
            RuntimeError: this role takes part already, or was stopped.
        """
        if self._takes_part:
            raise RuntimeError(f"{self.id} takes part in its group already; end that block first")
        if not self._turn:
            self.state = state
            self.__has_first_state = True
        self._takes_part, self._executions = True, executions_here()
        try:
            for peer, answer in self.greet_all().items():
                if answer["finished"] is not None:
                    with self.changed:
                        self._finished[peer] = answer["finished"]
            self._settle(self._meet(joins=True), self.state)
            yield
        finally:
            with self.changed:
                self._takes_part = False
                self.changed.notify_all()
            # use a separate context, because a cancelled task cannot make calls
            contextvars.Context().run(self.tell, self.others(), "farewell", {"turn": self._turn})
            self._executions = ()

    def all_reduce(self, value: Arrays, update: Callable[[dict[str, Any]], Any] | None = None) -> Any:
        """Average the values of all members, and return the new state.

        The new state is the mean, or the result of ``update`` for it. ``update`` must do the same at each
        member. A member that was disconnected gets the new state from another one instead.

        Each member sends its value once, regardless of the number of members.

        Args:
            value: arrays or tensors by name. Names and shapes are the same at each member.

        Raises:
            ValueError: the values of two members differ in names or shapes.
            RuntimeError: this role does not take part, or was stopped.
            TaskCancelledError: the task that runs this operation was cancelled.
        """
        if not self._takes_part:
            raise RuntimeError(
                f"{self.id} does not take part in its group; do this in 'with self.taking_part(state):'"
            )
        while True:
            mean = self._average(value)
            outcome = self._meet(complete=mean is not None)
            if mean is not None and outcome.complete and self._is_in_step(outcome):
                self._settle(outcome, mean if update is None else update(mean))
            else:
                self._settle(outcome, self.state)
            if outcome.complete:
                return self.state

    def barrier(self) -> None:
        """Wait until all members have reached this point. Raises the same errors as `all_reduce`."""
        self.all_reduce({}, lambda _: self.state)

    # Membership

    @Service(expand=True)
    def greet(self, caller: RoleInstanceID) -> dict[str, Any]:
        """Add a peer that now takes part. Return the known peers, and whether this role has finished."""
        with self.changed:
            self._finished.pop(caller, None)
            self._forget(caller)
            finished = self._turn if self._turn and not self._takes_part else None
        return {**super().greet(caller), "finished": finished}

    @Service(expand=True)
    def farewell(self, caller: RoleInstanceID, turn: int) -> None:
        """Record that the caller no longer takes part."""
        with self.changed:
            self._finished[caller] = turn
            self._forget(caller)
            self.changed.notify_all()

    @MemberHandler("peer")
    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        """Continue without a peer that went offline. If it returns, tell it that messages were dropped."""
        with self.changed:
            if change in ("lost", "left"):
                if peer in self._arrivals or peer in self.members:
                    self._forgotten.add(peer)
                self._forget(peer)
            was_forgotten = change == "back" and peer in self._forgotten
        super().on_peer(peer, change)
        if was_forgotten:
            self._forgotten.discard(peer)
            self.tell([peer], "forgotten")
            with self.changed:  # the peer has dropped the messages that it got since its return
                self._losses[peer] += 1
                self.changed.notify_all()

    @Service(expand=True)
    def forgotten(self, caller: RoleInstanceID) -> None:
        """Record that the caller considered this peer offline, and dropped its messages."""
        with self.changed:
            self._forget(caller)
            self.changed.notify_all()

    def _forget(self, peer: RoleInstanceID) -> None:
        self._losses[peer] += 1
        self._arrivals.pop(peer, None)
        if peer in self.members:
            self._exchange(self._meeting).broken = True

    def _awaited(self) -> list[RoleInstanceID]:
        return [peer for peer in self.there() if peer == self.id or peer not in self._finished]

    # Meetings

    def _meet(self, *, joins: bool = False, complete: bool = True) -> Outcome:
        """Wait for the other peers, and return the decision of the meeting."""
        self._arrival = Arrival(uuid.uuid4().hex, self._turn, self._meeting, joins, complete)
        while (outcome := self._concluded()) is None:
            host = self._awaited()[0]
            if host == self.id:
                self._host(self._arrival)
            else:
                self._visit(host, self._arrival)
        self._pass_on(outcome)  # the host may go offline before it has told everyone
        return outcome

    def _host(self, arrival: Arrival) -> None:
        """Decide when all peers have arrived, unless another peer becomes the host."""

        def missing() -> list[RoleInstanceID]:
            return [peer for peer in self._awaited() if peer not in self._arrivals]

        def is_host() -> bool:
            return self._concluded() is None and self._awaited()[0] == self.id

        def finished() -> dict[RoleInstanceID, int]:
            return {peer: self._finished[peer] for peer in self.there() if peer in self._finished}

        def lacking() -> int:
            return self.quorum - len({*self._arrivals, *finished()})

        def whom() -> str:
            return _names(missing()) or f"{lacking()} more peers, as 'quorum' is {self.quorum}"

        def is_over() -> bool:
            return not is_host() or (not missing() and lacking() <= 0)

        def lacks_quorum() -> bool:
            return len(self.there()) < self.quorum

        def describe_quorum() -> str:
            need = f"the group needs {self.quorum} peers, and {self._describe_presence()}"
            return f"{need}; start more, or lower 'quorum'"

        with self.changed:
            self._arrivals[self.id] = arrival
        self.wait_until(lambda: is_over() or lacks_quorum(), whom)
        if lacks_quorum():
            with waiting_in_run(describe_quorum, lacks_quorum=not arrival.joins):
                self.wait_until(lambda: is_over() or not lacks_quorum(), whom)
        with self.changed:
            if not is_host() or missing() or lacking() > 0:
                return
            self._outcome = outcome = decide(self._arrivals, finished())
        self._pass_on(outcome)

    def _visit(self, host: RoleInstanceID, arrival: Arrival) -> None:
        """Report to the host, and wait for the outcome as long as it is the host."""
        losses = self._losses[host]
        for _, outcome in self.tell([host], "arrive", {"arrival": arrival}):
            if outcome is not None:
                self._outcome = outcome
        self.wait_until(
            lambda: self._concluded() or self._awaited()[0] != host or self._losses[host] != losses,
            lambda: f"the others, at {host}",
        )

    @Service(expand=True)
    def arrive(self, caller: RoleInstanceID, arrival: Arrival) -> Outcome | None:
        """Record that the caller has come to a meeting here. Return the outcome if there is one already."""
        with self.changed:
            if self._outcome is not None and self._outcome.ends(caller, arrival):
                return self._outcome
            self._finished.pop(caller, None)
            self._arrivals[caller] = arrival
            self.changed.notify_all()
            return None

    def _pass_on(self, outcome: Outcome) -> None:
        """Send the outcome to the peers that have arrived here."""
        with self.changed:
            here = [peer for peer, each in self._arrivals.items() if outcome.ends(peer, each)]
            for peer in here:
                del self._arrivals[peer]
        self.tell([peer for peer in here if peer != self.id], "conclude", {"outcome": outcome})

    @Service(expand=True)
    def conclude(self, _: RoleInstanceID, outcome: Outcome) -> None:
        """Record the outcome of the meeting that this peer waits for."""
        with self.changed:
            if self._arrival is not None and outcome.ends(self.id, self._arrival):
                self._outcome = outcome
                self.changed.notify_all()

    def _concluded(self) -> Outcome | None:
        if self._outcome is None or self._arrival is None:
            return None
        return self._outcome if self._outcome.ends(self.id, self._arrival) else None

    # The state

    def _settle(self, outcome: Outcome, state: Any) -> None:
        """Continue after a meeting with this state, or with that of a peer if this one is not in step."""
        while not self._is_in_step(outcome):
            if copy := self._fetch_state(outcome):
                (state,) = copy
                break
            self._give_up(outcome.members, outcome.meeting)
            outcome, state = self._meet(joins=True), self.state
        if tuple(outcome.members) != self.members:
            self.logger.info("%d members: %s", len(outcome.members), _names(outcome.members))
        with self.changed:
            self.state, self.members = state, tuple(outcome.members)
            self._turn, self._meeting = outcome.turn, outcome.meeting
            exchange = self._exchange(outcome.meeting)
            exchange.broken |= not set(self.members) <= set(self._awaited())
            self._exchanges = {outcome.meeting: exchange}
            self.changed.notify_all()

    def _is_in_step(self, outcome: Outcome) -> bool:
        """Return True if this peer has the state after a meeting, or computes it itself."""
        counted = self._arrival is not None and outcome.members[self.id] == self._arrival.token
        return counted and self.id in outcome.in_step

    def _fetch_state(self, outcome: Outcome) -> list[Any]:
        """Return the state of a peer that is in step, in a list; an empty list if all of them are offline."""
        for peer in [each for each in outcome.in_step if each != self.id]:
            for _, copy in self.tell([peer], "get-state", {"outcome": outcome}):
                if copy:
                    return list(copy)
        return []

    @Service(expand=True)
    def get_state(self, caller: RoleInstanceID, outcome: Outcome) -> list[Any]:
        """Return the state after a meeting in a list; an empty list if this peer will not have it."""
        self.conclude(caller, outcome)  # the host may have gone offline before it told this peer

        def is_coming() -> bool:
            return self._takes_part and self._arrival is not None and outcome.ends(self.id, self._arrival)

        self.wait_until(
            lambda: self._turn >= outcome.state_turn or not is_coming(), lambda: f"the state for {caller}"
        )
        with self.changed:
            # A peer that was restarted since the first meeting has turn 0 again, but not the chosen state.
            has_left_meeting = self.id in outcome.members and not is_coming()
            if not self._turn and (has_left_meeting or not self.__has_first_state):
                return []
            return [self.state] if self._turn >= outcome.state_turn else []

    # The exchange of an all-reduce: each member averages one chunk of the values, and sends it to all

    def _average(self, value: Arrays) -> dict[str, Any] | None:
        """Return the mean of the members' values, or None if a member went offline."""
        members, meeting, exchange = self.members, self._meeting, self._exchange(self._meeting)
        shapes = shapes_of(value)
        args = {"turn": self._turn, "meeting": meeting, "shapes": shapes}
        parts = zip(members, cut(value, len(members)), strict=True)
        messages = {peer: Message(args, {"part": part}) for peer, part in parts}
        if all(is_of_use for _, is_of_use in self.tell(members, "add-part", messages=messages)):
            self._gather(exchange, exchange.parts, members)
            self._check(shapes, exchange.shapes)
            if not exchange.broken:
                mean = mean_of([exchange.parts[peer] for peer in members])
                self.tell(members, "add-mean", {"meeting": meeting}, {"mean": mean})
                self._gather(exchange, exchange.means, members)
            if not exchange.broken:
                return join(value, [exchange.means[peer] for peer in members])
        self._give_up(members, meeting)
        return None

    def _gather(
        self, exchange: _Exchange, arrived: Mapping[RoleInstanceID, Arrays], members: Iterable[RoleInstanceID]
    ) -> None:
        """Wait until data has arrived from each member, or one of them has given up."""

        def missing() -> list[RoleInstanceID]:
            return [peer for peer in members if peer not in arrived]

        self.wait_until(lambda: exchange.broken or not missing(), lambda: _names(missing()))

    def _check(self, shapes: Mapping[str, Any], others: Mapping[RoleInstanceID, Mapping[str, Any]]) -> None:
        for peer, theirs in sorted(others.items()):
            if theirs != shapes:
                raise ValueError(
                    f"{self.id} and {peer} cannot average their values: the names and shapes are {shapes} "
                    f"here, and {dict(theirs)} there"
                )

    def _give_up(self, members: Iterable[RoleInstanceID], meeting: str) -> None:
        self.tell([peer for peer in members if peer != self.id], "give-up", {"meeting": meeting})

    @Service(expand=True)
    def add_part(
        self, caller: RoleInstanceID, turn: int, meeting: str, shapes: Mapping[str, Any], part: Arrays
    ) -> bool:
        """Store the chunk of the caller's value that is averaged here. Return False if it is too late."""
        with self.changed:
            if turn < self._turn or (turn == self._turn and meeting != self._meeting):
                return False
            self._finished.pop(caller, None)
            exchange = self._exchange(meeting)
            exchange.parts[caller], exchange.shapes[caller] = part, shapes
            self.changed.notify_all()
            return True

    @Service(expand=True)
    def add_mean(self, caller: RoleInstanceID, meeting: str, mean: Arrays) -> None:
        """Store the chunk of the mean that the caller has computed."""
        with self.changed:
            self._exchange(meeting).means[caller] = mean
            self.changed.notify_all()

    @Service(expand=True)
    def give_up(self, _: RoleInstanceID, meeting: str) -> None:
        """Record that the operation after this meeting must be repeated."""
        with self.changed:
            self._exchange(meeting).broken = True
            self.changed.notify_all()

    def _exchange(self, meeting: str) -> _Exchange:
        return self._exchanges.setdefault(meeting, _Exchange())


def _names(peers: Iterable[RoleInstanceID]) -> str:
    return ", ".join(map(str, peers))
