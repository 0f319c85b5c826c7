"""A member of a group whose host follows a script, so that rare orders of messages happen every time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.peers.group import PeerGroup
from roleml.library.peers.meeting import Arrival, Outcome
from tests.actors import at
from tests.library.conftest import Host

A, B = at("host/a"), at("host/b")
VALUE = {"w": np.array([2.0, 4])}


class Scripted(rml.Role):
    """The host `A` of the meetings of `B`. It stays for one operation. `heard` has what it was told."""

    def __init__(self) -> None:
        super().__init__()
        self.heard: list[Any] = []
        self.states = [["copied"]]
        self.failures = 0
        self.on_part: Callable[[dict[str, Any]], bool] = lambda _: False
        self.in_step = [B]

    @rml.Service(expand=True)
    def greet(self, _: Any) -> Any:
        if self.failures:
            self.failures -= 1
            raise OSError("not ready")
        return {"known": [A, B], "finished": None}

    @rml.Service(expand=True)
    def arrive(self, _: Any, arrival: Arrival) -> Outcome:
        self.heard.append("joins" if arrival.joins else "complete" if arrival.complete else "incomplete")
        turn = arrival.turn + 1
        if arrival.joins:
            return Outcome(turn, "first", {A: "", B: arrival.token}, True, [A], 0)
        return Outcome(turn, f"after {turn}", {B: arrival.token}, arrival.complete, self.in_step, turn)

    @rml.Service(expand=True)
    def get_state(self, _: Any, outcome: Outcome) -> list[Any]:
        return self.states.pop(0)

    @rml.Service(expand=True)
    def add_part(self, _: Any, **request: Any) -> bool:
        self.heard.append(request["part"]["w"].tolist())
        return self.on_part(request)

    @rml.Service(expand=True)
    def add_mean(self, _: Any, meeting: str, mean: Any) -> None:
        self.heard.append(mean["w"].tolist())
        self.call(B, "add-mean", {"meeting": meeting}, {"mean": {"w": np.array([7.0])}})

    @rml.Service(expand=True)
    def give_up(self, _: Any, meeting: str) -> None:
        self.heard.append(f"gives up {meeting}")

    @rml.Service(expand=True)
    def forgotten(self, _: Any) -> None:
        self.heard.append("forgotten")

    @rml.Service(expand=True)
    def farewell(self, _: Any, turn: int) -> None:
        self.heard.append(f"leaves in turn {turn}")

    def send_part(self, request: dict[str, Any]) -> bool:
        return bool(self.call(B, "add-part", {**request, "part": {"w": np.array([6.0])}}))


class Member(PeerGroup):
    """It knows its host without a relationship, so that only the test reports changes of members."""

    def known(self) -> set[rml.RoleInstanceID]:
        return {A, B}


@pytest.fixture
def roles(host: Host) -> tuple[Scripted, PeerGroup]:
    script, member = Scripted(), Member()
    host("host", {"a": script, "b": member})
    return script, member


def test_each_member_averages_its_chunk_and_gets_the_others(roles: Any) -> None:
    script, member = roles
    script.on_part = script.send_part
    with member.taking_part("own"):
        assert (member.state, member.members) == ("copied", (A, B))
        assert member.all_reduce(VALUE)["w"].tolist() == [7, 5]
    assert script.heard == ["joins", [2], [5], "complete", "leaves in turn 2"]


def test_a_member_that_is_not_in_step_takes_the_state_of_another_instead_of_its_mean(roles: Any) -> None:
    script, member = roles
    script.on_part, script.in_step, script.states = script.send_part, [A], [["first"], ["second"]]
    with member.taking_part("own"):
        assert member.all_reduce(VALUE, lambda _: pytest.fail("this mean does not count")) == "second"


def test_a_member_that_gets_no_state_gives_up_and_joins_again(roles: Any) -> None:
    script, member = roles
    script.states = [[], [None]]
    with member.taking_part("own"):
        assert (member.state, script.heard) == (None, ["joins", "gives up first", "joins"])


@pytest.mark.parametrize("message", ["", "give-up", "forgotten"])
def test_an_operation_is_repeated_if_a_peer_refuses_its_part_or_withdraws(roles: Any, message: str) -> None:
    script, member = roles

    def withdraw(request: dict[str, Any]) -> bool:
        if message:
            script.call(B, message, {"meeting": request["meeting"]} if message == "give-up" else {})
        return bool(message)

    script.on_part = withdraw
    with member.taking_part("own"):
        assert member.all_reduce(VALUE)["w"].tolist() == [2, 4]
    assert script.heard == ["joins", [2], "gives up first", "incomplete", "complete", "leaves in turn 3"]


def test_a_member_goes_on_alone_if_its_host_says_farewell_during_an_operation(roles: Any) -> None:
    script, member = roles
    script.on_part = lambda _: script.call(B, "farewell", {"turn": 1}) or True
    with member.taking_part("own"):
        assert member.all_reduce(VALUE)["w"].tolist() == [2, 4]
        assert member.members == (B,)
    assert script.heard == ["joins", [2], "gives up first", "leaves in turn 3"]


def test_a_peer_that_is_back_is_told_once_that_it_was_dropped_and_only_if_it_was_a_member(roles: Any) -> None:
    script, member = roles
    for change in ("lost", "back"):
        member.on_peer(A, change)
    with member.taking_part("own"):
        member.on_peer(A, "back")
        member.on_peer(A, "lost")
        assert script.heard == ["joins"]
        for _ in range(2):
            member.on_peer(A, "back")
        assert script.heard == ["joins", "forgotten"]


def test_a_call_that_fails_is_repeated(roles: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    script, member = roles
    monkeypatch.setattr("roleml.library.peers.base.LOOKS_EVERY_S", 0)
    script.failures = 2
    assert (list(member.greet_all()), script.failures) == ([A], 0)
    script.failures = 2
    member.stop()
    assert (member.greet_all(), script.failures) == ({}, 1)


def test_a_peer_that_has_missed_the_outcome_gets_it_when_it_arrives(roles: Any) -> None:
    script, member = roles
    with member.taking_part("own"):
        outcome = script.call(B, "arrive", {"arrival": Arrival("late")})
        assert (outcome.turn, outcome.meeting) == (1, "first")
        assert script.call(B, "arrive", {"arrival": Arrival("next", 1, "first")}) is None


@pytest.mark.parametrize(("turn", "state"), [(0, ["copied"]), (1, ["copied"]), (2, [])])
def test_a_member_hands_out_its_state_only_if_it_is_new_enough(roles: Any, turn: int, state: Any) -> None:
    script, member = roles
    with member.taking_part("own"):
        other = Outcome(9, "other", {A: ""}, True, [B], turn)
        assert script.call(B, "get-state", {"outcome": other}) == state
        assert script.call(B, "arrive", {"arrival": Arrival("late")}).meeting == "first"
