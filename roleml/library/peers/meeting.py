"""Decisions that the members of a group share: who takes part next, and who has the current state."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from roleml.core.context import RoleInstanceID
from roleml.messaging.codec import register_dataclass


@register_dataclass
@dataclass(frozen=True)
class Arrival:
    """A peer's arrival at a meeting."""

    #: Identifies this arrival.
    token: str
    #: The number of meetings that the peer's state includes, and the last of them; 0 and "" before the first.
    turn: int = 0
    meeting: str = ""
    #: True if the peer only joins now.
    joins: bool = False
    #: True if the peer has the result of the operation that ends here.
    complete: bool = True


@register_dataclass
@dataclass(frozen=True)
class Outcome:
    """The decision of a meeting."""

    turn: int
    meeting: str
    #: The peers that take part in the next operation, sorted by name, with their tokens.
    members: dict[RoleInstanceID, str]
    #: True if the operation is completed. If not, these members repeat it.
    complete: bool
    #: The peers that have the state. The other members get it from one of them.
    in_step: list[RoleInstanceID]
    #: The turn of that state.
    state_turn: int

    def ends(self, peer: RoleInstanceID, arrival: Arrival) -> bool:
        """Return True if a peer with this arrival waits for this outcome.

        The arrival may be later than the one that was counted, if the peer went to another host in between.
        """
        if peer not in self.members:
            return False
        return self.members[peer] == arrival.token or (not arrival.joins and arrival.turn < self.turn)


def decide(arrivals: Mapping[RoleInstanceID, Arrival], finished: Mapping[RoleInstanceID, int]) -> Outcome:
    """Decide a meeting.

    The peers whose state includes the most meetings are in step. The others become members as soon as the
    operation is complete. If no peer is working, or a finished peer had a later state, the latest available
    state is used.

    Args:
        finished: peers that no longer take part, with the turns of their states.
    """
    seen = Counter((each.turn, each.meeting) for each in arrivals.values() if not each.joins)
    latest = max(seen, key=lambda mark: (mark[0], seen[mark], mark[1]), default=(0, ""))
    if latest[0] and latest[0] >= max(finished.values(), default=0):
        in_step = sorted(
            peer for peer, each in arrivals.items() if not each.joins and (each.turn, each.meeting) == latest
        )
        complete = all(arrivals[peer].complete for peer in in_step)
        turn = state_turn = latest[0] + 1
    else:
        turns = {**finished, **{peer: each.turn for peer, each in arrivals.items()}}
        state_turn = max(turns.values())
        in_step = [min(peer for peer in turns if turns[peer] == state_turn)]
        complete, turn = True, state_turn + 1
    members = {peer: arrivals[peer].token for peer in (sorted(arrivals) if complete else in_step)}
    return Outcome(turn, uuid.uuid4().hex, members, complete, in_step, state_turn)
