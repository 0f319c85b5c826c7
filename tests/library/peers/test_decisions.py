"""A peer's knowledge of the others, and the decisions of meetings at their limits."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from roleml.library.peers.base import Peers
from roleml.library.peers.group import PeerGroup
from roleml.library.peers.meeting import Arrival, Outcome, decide
from roleml.library.peers.parts import cut, join
from tests.actors import Probe, at
from tests.library.conftest import Host

A, B, C = (at(f"host/{name}") for name in "abc")


class Pair(Peers):
    """It knows its peer without a relationship, so that only the test reports changes of members."""

    def known(self) -> set[Any]:
        return {A, B}


class PairGroup(Pair, PeerGroup):
    pass


@pytest.mark.parametrize(
    ("peer", "arrival", "ends"),
    [
        (A, Arrival("token", 9, joins=True), True),
        (A, Arrival("other", 4), True),
        (A, Arrival("other", 5), False),
        (A, Arrival("other", 4, joins=True), False),
        (B, Arrival("token", 4), False),
    ],
)
def test_an_outcome_ends_the_wait_of_counted_and_of_late_members(
    peer: Any, arrival: Arrival, ends: bool
) -> None:
    assert Outcome(5, "x", {A: "token"}, True, [A], 5).ends(peer, arrival) == ends


def test_members_go_on_if_a_peer_has_finished_in_their_turn() -> None:
    outcome = decide({A: Arrival("1", 3, "x"), B: Arrival("2", 3, "x")}, {C: 3})
    assert (outcome.in_step, outcome.turn, outcome.state_turn) == ([A, B], 4, 4)


def test_of_two_meetings_in_one_turn_that_with_more_members_counts() -> None:
    arrivals = {A: Arrival("1", 3, "z"), B: Arrival("2", 3, "x"), C: Arrival("3", 3, "x")}
    assert decide(arrivals, {}).in_step == [B, C]
    assert decide({**arrivals, A: Arrival("1", 3, "x", joins=True)}, {}).in_step == [B, C]


@pytest.mark.parametrize(("size", "lengths"), [(7, [2, 2, 3]), (2, [0, 1, 1]), (0, [0, 0, 0])])
def test_chunks_have_nearly_the_same_length(size: int, lengths: list[int]) -> None:
    parts = cut(value := {"w": np.arange(size)}, 3)
    assert [len(part["w"]) for part in parts] == lengths
    assert join(value, [{"w": part["w"] / 2} for part in parts])["w"].tolist() == (value["w"] / 2).tolist()


@pytest.mark.parametrize("change", ["lost", "left"])
def test_a_peer_is_left_out_until_it_is_back_or_greets(host: Host, change: Any) -> None:
    a, b = Pair(), Pair()
    host("host", {"a": a, "b": b})
    a.on_peer(B, change)
    assert (a.others(), a.there()) == ([], [A])
    a.on_peer(B, "back")
    assert a.others() == [B]
    a.on_peer(B, change)
    assert b.greet_all() == {A: {"known": [A, B]}}
    assert a.others() == [B]


def test_a_role_without_the_service_is_no_longer_a_peer(host: Host) -> None:
    host("host", {"a": (a := Pair()), "b": Probe()})
    assert (a.others(), a.greet_all(), a.others()) == ([B], {}, [])


def test_a_stopped_peer_does_not_wait(host: Host) -> None:
    host("host", {"a": (a := Peers())})
    a.wait_until(lambda: True, str)
    assert not a.is_stopped()
    a.stop()
    assert a.is_stopped()
    with pytest.raises(SystemExit):
        a.wait_until(lambda: False, str)


def test_a_member_tells_in_which_turn_it_has_finished(host: Host) -> None:
    host("host", {"a": (member := PairGroup()), "b": (late := PairGroup())})
    assert late.call(A, "greet")["finished"] is None
    late.call(A, "farewell", {"turn": 0})
    with member.taking_part("state"):
        member.barrier()
        assert (member.state, member.members) == ("state", (A,))
        assert late.call(A, "greet")["finished"] is None
    assert late.call(A, "greet")["finished"] == 2
    with late.taking_part("other"):
        assert (late.state, late.members) == ("state", (B,))
