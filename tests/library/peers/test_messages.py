"""The answers of a member of a group to the messages of a peer, one at a time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

from roleml.core.actor.actor import BaseActor
from roleml.library.peers.group import PeerGroup
from roleml.library.peers.meeting import Arrival, decide
from tests.actors import Actors, Probe, at


@pytest.fixture
def roles() -> Iterator[tuple[PeerGroup, Probe]]:
    actors, member, peer = Actors(), PeerGroup(), Probe()
    actors.start("a", {"r": member}, cls=BaseActor)
    actors.start("b", {"r": peer}, cls=BaseActor)
    yield member, peer
    actors.stop()


def test_a_member_alone_goes_on_and_keeps_its_state_for_its_next_block(roles: Any) -> None:
    member, _ = roles
    with member.taking_part("first"):
        assert (member.state, member.members) == ("first", (at("a/r"),))
        assert member.all_reduce({"w": np.array([2.0])}, lambda mean: mean["w"].tolist()) == [2]
    with member.taking_part("second"):
        assert member.state == [2]


def test_a_part_is_only_taken_for_this_or_a_later_operation(roles: Any) -> None:
    member, peer = roles
    with member.taking_part(None):
        member.barrier()
    turn, meeting = member._turn, member._meeting
    taken = [
        peer.call(at("a/r"), "add-part", {"turn": when, "meeting": where, "shapes": {}, "part": {}})
        for when, where in ((turn - 1, meeting), (turn, "other"), (turn, meeting), (turn + 1, "next"))
    ]
    assert taken == [False, False, True, True]


def test_a_peer_that_was_restarted_after_the_first_meeting_has_no_state_to_give(roles: Any) -> None:
    _, peer = roles
    outcome = decide({at(name): Arrival(name, joins=True) for name in ("a/r", "b/r")}, finished={})
    assert outcome.in_step == [at("a/r")]
    assert peer.call(at("a/r"), "get-state", {"outcome": outcome}) == []
