"""Groups without a server: their results, and how they continue when members leave and join."""

from __future__ import annotations

import random
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest
import torch

import roleml.essentials as rml
from roleml.library.peers import PeerGroup
from roleml.library.peers.meeting import Arrival, decide
from roleml.library.peers.parts import cut, join, mean_of
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at, wait_until

NAMES = ["m0", "m1", "m2", "m3"]


class Member(PeerGroup):
    """A member whose work is defined by the test."""

    def __init__(self, job: Callable[[Any], Any], state: Any = None, **options: Any) -> None:
        super().__init__(**options)
        self.job, self.first = job, state
        self.may_die = False

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> Any:
        with self.taking_part(self.first):
            return self.job(self)


class Group:
    """Members on a private broker, and a probe that starts their work."""

    def __init__(self) -> None:
        self.actors, self.probe = Actors(), Probe()
        self.actors.start("probe", {"probe": self.probe})
        self.made: dict[str, Any] = {}

    def add(self, name: str, role: PeerGroup, peers: list[str]) -> None:
        others = [f"{peer}/worker" for peer in peers if peer != name]
        self.made[name] = self.actors.start(name, {"worker": role}, relationships={"peer": others})

    def begin(self, name: str) -> rml.TaskInvocation:
        return self.probe.call_task(at(f"{name}/worker"), "work")

    def begin_all(self, roles: dict[str, PeerGroup]) -> dict[str, rml.TaskInvocation]:
        for name, role in roles.items():
            self.add(name, role, list(roles))
        return {name: self.begin(name) for name in roles}

    def kill(self, name: str) -> None:
        """Stop an actor without waiting for its handlers."""
        self.made[name].stop(0.05)


@pytest.fixture
def group() -> Iterator[Group]:
    group = Group()
    yield group
    group.actors.stop()


def value_of(name: str) -> dict[str, Any]:
    """Return arrays whose lengths cannot be divided evenly."""
    generator = np.random.default_rng(int(name[1:]))
    return {"w": generator.normal(size=(5, 3)).astype(np.float32), "b": generator.normal(size=2), "n": 1.5}


def reduce_own(member: Member) -> Any:
    return member.all_reduce(value_of(member.profile.name))


def means(names: list[str]) -> dict[str, Any]:
    values = [value_of(name) for name in names]
    return {key: np.mean([value[key] for value in values], axis=0) for key in values[0]}


def assert_same(one: Any, other: Any, rtol: float = 0) -> None:
    assert one.keys() == other.keys()
    for key in one:
        np.testing.assert_allclose(one[key], other[key], rtol=rtol)


@pytest.mark.parametrize("count", [1, 2, 3, 7])
def test_all_reduce_gives_each_member_the_same_mean(group: Group, count: int) -> None:
    names = [f"m{i}" for i in range(count)]
    tasks = group.begin_all({name: Member(reduce_own, quorum=count) for name in names})
    results = [task.result(DEADLINE_S) for task in tasks.values()]
    assert results[0]["w"].dtype == np.float32
    assert results[0]["w"].shape == (5, 3)
    assert_same(results[0], means(names), rtol=1e-6)
    for result in results:
        assert_same(result, results[0])


def test_tensors_are_averaged_as_tensors() -> None:
    values = [{"w": torch.full((3, 2), float(i)), "n": torch.tensor(i)} for i in range(3)]
    parts = zip(*[cut(value, 4) for value in values], strict=True)
    joined = join(values[0], [mean_of(each) for each in parts])
    torch.testing.assert_close(joined["w"], torch.ones(3, 2))
    torch.testing.assert_close(joined["n"], torch.tensor(1.0))
    torch.testing.assert_close(values[0]["w"], torch.zeros(3, 2))


def test_a_barrier_waits_for_all_members(group: Group) -> None:
    arrived: list[str] = []
    gate = Gate()

    def job(member: Member) -> int:
        if member.profile.name == "m1":
            gate.pass_through()
        arrived.append(member.profile.name)
        member.barrier()
        return len(arrived)

    tasks = group.begin_all({name: Member(job, quorum=4) for name in NAMES})
    gate.entered()
    wait_until(lambda: len(arrived) == 3)
    gate.open()
    assert [task.result(DEADLINE_S) for task in tasks.values()] == [4, 4, 4, 4]


def reduce_with_all(member: Member) -> Any:
    """Wait until all are members, since with a quorum of three, a group begins without the fourth."""
    while len(member.members) < len(NAMES):
        member.barrier()
    member.barrier()  # after this, each member knows that all are present
    member.may_die = True
    return reduce_own(member)


class Dying(Member):
    """A member that dies after it has sent its message of a channel to only one of its peers."""

    def __init__(self, channel: str, gate: Gate) -> None:
        super().__init__(reduce_with_all, quorum=3)
        self.channel, self.gate = channel, gate

    def tell(self, peers: Any, channel: str, *args: Any, **options: Any) -> Any:
        if channel != self.channel or not self.may_die:
            return super().tell(peers, channel, *args, **options)
        super().tell(list(peers)[-1:], channel, *args, **options)
        self.gate.pass_through()
        raise AssertionError("this member is dead")


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("victim", "channel"),
    [
        ("m0", "add-part"),
        ("m0", "add-mean"),
        ("m0", "conclude"),
        ("m2", "add-part"),
        ("m2", "add-mean"),
        ("m2", "arrive"),
    ],
)
def test_the_others_agree_if_a_member_dies_during_an_all_reduce(
    group: Group, victim: str, channel: str
) -> None:
    gate = Gate()
    tasks = group.begin_all(
        {
            name: Dying(channel, gate) if name == victim else Member(reduce_with_all, quorum=3)
            for name in NAMES
        }
    )
    gate.entered()
    group.kill(victim)
    survivors = [name for name in NAMES if name != victim]
    results = [tasks[name].result(DEADLINE_S) for name in survivors]
    gate.open()
    for result in results:
        assert_same(result, results[0])
    # If it died in the meeting, all have the mean of four members.
    counted = NAMES if channel in ("conclude", "arrive") else survivors
    assert_same(results[0], means(counted), rtol=1e-6)


def count_up(rounds: int, before: Callable[[Member], None] = lambda _: None) -> Callable[[Member], Any]:
    """Return a job of several rounds. Its state has the number of finished rounds and a sum."""

    def job(member: Member) -> Any:
        while member.state["round"] < rounds:
            before(member)
            done, total = member.state["round"], member.state["total"]
            number = float(member.profile.name[1:]) + done / 7
            member.all_reduce(
                {"x": number},
                lambda mean, done=done, total=total: {"round": done + 1, "total": total + float(mean["x"])},
            )
        return member.state

    return job


FIRST = {"round": 0, "total": 0.0}


def test_a_new_member_that_knows_one_peer_gets_the_state_and_works_with_all(group: Group) -> None:
    gate, seen = Gate(), defaultdict(list)

    def look(member: Member) -> None:
        if member.state["round"] == 3 and member.profile.name == "m1":
            gate.pass_through()
        seen[member.profile.name].append((member.state["round"], len(member.members)))

    tasks = group.begin_all({name: Member(count_up(10, look), FIRST, quorum=2) for name in ["m1", "m2"]})
    gate.entered()
    group.add("m0", Member(count_up(10, look), FIRST), ["m2"])
    tasks["m0"] = group.begin("m0")
    wait_until(lambda: at("m0/worker") in group.made["m1"].ctx.relationships.get_relationship_view("peer"))
    gate.open()
    states = [task.result(DEADLINE_S) for task in tasks.values()]
    assert states[0] == states[1] == states[2]
    assert seen["m0"][0] == (4, 3)  # it joins after the running round
    assert seen["m1"][-1] == (9, 3)


def test_a_member_that_joins_after_the_end_gets_the_result(group: Group) -> None:
    tasks = group.begin_all({name: Member(count_up(3), FIRST, quorum=2) for name in ["m1", "m2"]})
    first, second = [task.result(DEADLINE_S) for task in tasks.values()]
    group.add("m0", Member(count_up(3, lambda _: pytest.fail("it ran again")), FIRST), ["m1", "m2"])
    assert group.begin("m0").result(DEADLINE_S) == first == second


def test_a_member_that_fails_does_not_stop_the_others(group: Group) -> None:
    def fail(member: Member) -> None:
        if member.state["round"] == 2 and member.profile.name == "m0":
            raise ArithmeticError("no more numbers")

    tasks = group.begin_all({name: Member(count_up(5, fail), FIRST, quorum=3) for name in NAMES})
    with pytest.raises(rml.HandlerError, match="no more numbers"):
        tasks["m0"].result(DEADLINE_S)
    assert [tasks[name].result(DEADLINE_S)["round"] for name in NAMES[1:]] == [5, 5, 5]


def test_a_member_continues_with_the_others_after_a_connection_loss(group: Group) -> None:
    """The member and the others consider each other lost, but no actor has died."""
    gate = Gate()

    def cut_off(member: Member) -> None:
        if member.state["round"] == 2 and member.profile.name == "m0":
            gate.pass_through()

    roles = {name: Member(count_up(8, cut_off), FIRST, quorum=3) for name in NAMES}
    tasks = group.begin_all(roles)
    gate.entered()
    for name in NAMES[1:]:
        roles[name].on_peer(at("m0/worker"), "lost")
    wait_until(lambda: roles["m1"].state["round"] > 3)
    for name in NAMES[1:]:
        roles[name].on_peer(at("m0/worker"), "back")
    gate.open()
    states = [tasks[name].result(DEADLINE_S) for name in NAMES]
    assert all(state == states[0] for state in states)


@pytest.mark.parametrize("seed", range(3))
def test_members_never_disagree_even_if_they_are_killed_repeatedly(group: Group, seed: int) -> None:
    draw, rounds = random.Random(seed), 30
    totals: dict[int, set[float]] = defaultdict(set)

    def note(member: Member) -> None:
        totals[member.state["round"]].add(member.state["total"])

    def start(name: str) -> rml.TaskInvocation:
        group.add(name, Member(count_up(rounds, note), FIRST, quorum=3), NAMES)
        return group.begin(name)

    tasks = {name: start(name) for name in NAMES}
    for _ in range(8):
        reached = max(totals, default=0)
        wait_until(lambda reached=reached: max(totals, default=0) >= min(reached + 1, rounds - 1))
        threading.Event().wait(draw.random() / 100)  # reaches a random point of a round
        # At least one member of any quorum of three still has the state.
        victims = draw.sample(NAMES, draw.choice([1, 1, 2, 2]))
        for victim in victims:
            group.kill(victim)
        tasks.update({victim: start(victim) for victim in victims})
    states = [tasks[name].result(DEADLINE_S) for name in NAMES]
    assert all(state == states[0] for state in states)
    assert {number: len(each) for number, each in totals.items() if len(each) > 1} == {}


def test_a_group_waits_for_its_quorum(group: Group) -> None:
    sizes: list[int] = []

    def job(member: Member) -> None:
        sizes.append(len(member.members))

    for name in ["m0", "m1", "m2"]:
        group.add(name, Member(job, quorum=3), [])  # at first, the members know only m2
    group.made["m0"].ctx.relationships.add_to_relationship("peer", at("m2/worker"))
    group.made["m1"].ctx.relationships.add_to_relationship("peer", at("m2/worker"))
    tasks = [group.begin(name) for name in ["m0", "m1", "m2"]]
    for task in tasks:
        task.result(DEADLINE_S)
    assert sizes == [3, 3, 3]


def test_a_group_says_that_it_lacks_its_quorum_which_is_a_stall_only_once_it_has_begun(group: Group) -> None:
    gate = Gate()

    def job(member: Member) -> None:
        gate.pass_through()
        member.barrier()

    def waits_of_host() -> list[tuple[str, bool]]:
        return [(each["reason"], each["lacks_quorum"]) for each in group.made["m0"].report().get("waits", ())]

    reason = "the group needs 2 peers, and 1 of 2 peers are online; start more, or lower 'quorum'"
    group.add("m0", Member(job, quorum=2), ["m1"])
    first = group.begin("m0")
    wait_until(lambda: any("'quorum'" in text and not is_stall for text, is_stall in waits_of_host()))
    group.add("m1", Member(job, quorum=2), ["m0"])
    group.begin("m1")
    gate.entered()
    gate.entered()
    group.kill("m1")
    gate.open()
    wait_until(lambda: waits_of_host() == [(reason, True)])
    first.cancel()


def test_a_quorum_of_zero_is_refused() -> None:
    with pytest.raises(ValueError, match="quorum is 0; expected the number of peers that must be online"):
        PeerGroup(quorum=0)


def test_incompatible_values_are_reported_with_the_peer(group: Group) -> None:
    def job(member: Member) -> Any:
        return member.all_reduce({"w": np.zeros(3 if member.profile.name == "m0" else 4)})

    tasks = group.begin_all({name: Member(job, quorum=2) for name in ["m0", "m1"]})
    for task, other in zip(tasks.values(), ["m1", "m0"], strict=True):
        with pytest.raises(rml.HandlerError, match=f"and {other}/worker cannot average their values"):
            task.result(DEADLINE_S)


def test_operations_are_only_possible_while_taking_part(group: Group) -> None:
    role = Member(reduce_own)
    group.add("m0", role, [])
    with pytest.raises(RuntimeError, match=r"m0/worker does not take part in its group; do this in 'with"):
        role.barrier()
    again = role.taking_part(None)
    with role.taking_part(None), pytest.raises(RuntimeError, match="takes part in its group already"):
        again.__enter__()


def test_a_cancelled_task_leaves_the_group(group: Group) -> None:
    gate = Gate()

    def job(member: Member) -> None:
        if member.profile.name == "m1":
            gate.pass_through()
        member.barrier()

    tasks = group.begin_all({name: Member(job, quorum=2) for name in ["m0", "m1"]})
    gate.entered()
    assert tasks["m0"].cancel()
    gate.open()
    tasks["m1"].result(DEADLINE_S)


# decisions


def test_the_most_advanced_members_continue_and_the_others_get_their_state() -> None:
    a, b, c, d = (at(f"{name}/worker") for name in "abcd")
    arrivals = {
        d: Arrival("4", 7, "x"),
        c: Arrival("3", 7, "x"),
        b: Arrival("2", 6, "w"),
        a: Arrival("1", joins=True),
    }
    outcome = decide(arrivals, {})
    assert (outcome.turn, outcome.state_turn, outcome.complete, outcome.in_step) == (8, 8, True, [c, d])
    assert outcome.members == {a: "1", b: "2", c: "3", d: "4"}
    assert list(outcome.members) == [a, b, c, d]


def test_nobody_joins_before_an_operation_is_complete() -> None:
    a, b, c = (at(f"{name}/worker") for name in "abc")
    arrivals = {
        a: Arrival("1", joins=True),
        b: Arrival("2", 3, "x", complete=False),
        c: Arrival("3", 3, "x"),
    }
    outcome = decide(arrivals, {})
    assert not outcome.complete
    assert outcome.members == {b: "2", c: "3"}


def test_the_state_of_the_peer_that_finished_first_is_used() -> None:
    """The host was lost after it had told only this peer."""
    a, b, c = (at(f"{name}/worker") for name in "abc")
    outcome = decide({a: Arrival("1", 3, "x"), b: Arrival("2", 3, "x")}, {c: 4})
    assert (outcome.in_step, outcome.state_turn, outcome.complete) == ([c], 4, True)
    assert outcome.members == {a: "1", b: "2"}


def test_a_new_group_begins_with_the_latest_known_state() -> None:
    a, b, c = (at(f"{name}/worker") for name in "abc")
    new = {b: Arrival("2", joins=True), c: Arrival("3", joins=True)}
    assert decide(new, {}).in_step == [b]
    assert decide({**new, c: Arrival("3", 5, "x", joins=True)}, {}).in_step == [c]
    outcome = decide(new, {a: 9})
    assert (outcome.in_step, outcome.state_turn, outcome.turn) == ([a], 9, 10)
    assert outcome.members == {b: "2", c: "3"}
