"""The picture of running actors: which are drawn as one, and what connects them."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.runs.topology import Drawing, Edge, Group, Party, Topology


def report(name: str, *roles: str, **parts: Any) -> dict[str, Any]:
    described = {role: {"class": f"app.{role.title()}"} for role in ("actor", *roles)}
    return {"actor": name, "roles": described, "relationships": {}, "calls": [], "subscriptions": [], **parts}


def call(target: str, number: int, role: str = "boss") -> dict[str, Any]:
    return {"role": role, "target": target, "channel": "work", "number": number}


def live(**parts: Any) -> Topology:
    reports = [
        report("s", "boss", "aide", **parts),
        report("c1", "hand"),
        report("c2", "hand"),
        report("cli"),
    ]
    return Topology.live({each["actor"]: each for each in reports})


def test_observers_and_native_roles_are_not_drawn() -> None:
    groups = [Group(["s"], {"boss": "Boss", "aide": "Aide"}), Group(["c1", "c2"], {"hand": "Hand"})]
    assert live(calls=[call("c1/actor", 1), call("c1/hand", 1, "actor")]) == Topology(groups, [])


def test_calls_to_a_group_add_up_and_explain_its_relationship() -> None:
    found = live(calls=[call("c1/hand", 2), call("c2/hand", 3)], relationships={"r": ["c1/hand", "c2/hand"]})
    assert found.edges == [Edge(("s", "boss"), ("c1", "hand"), ("work (5 times)",), "call")]


def test_an_event_points_at_its_listener_and_explains_its_relationship() -> None:
    wanted = [{"source": source, "role": "aide", "channel": "done"} for source in ("c2/hand", "gone/hand")]
    found = live(subscriptions=wanted, relationships={"r": ["c2/hand"]})
    assert found.edges == [Edge(("c2", "hand"), ("s", "aide"), ("done",), "event")]


def test_an_unused_relationship_is_drawn_to_other_actors_unless_it_is_the_manager() -> None:
    relationships = {"r": ["c1/hand", "s/aide", "gone/hand"], "manager": ["c2/hand"], "boss": ["c2/hand"]}
    assert live(relationships=relationships).edges == [
        Edge(("s", ""), ("c1", "hand"), ("r",), "relationship")
    ]


@pytest.mark.parametrize(
    ("parties", "groups"),
    [
        ([Party(name, {}, {"own": [(name, "x")]}) for name in ("c1", "c2")], ["c1, c2"]),
        ([Party("c1"), Party("c2"), Party("c10")], ["c1 ... c10 (3 actors)"]),
        ([Party("c1"), Party("d1")], ["c1", "d1"]),
        ([Party("c1", {"x": "A"}), Party("c2", {"x": "B"})], ["c1", "c2"]),
        ([Party("c1", {}, {"r": [("s", "x")]}), Party("c2", {}, {"r": [("t", "x")]})], ["c1", "c2"]),
        ([Party("c1"), Party("c2"), Party("s", {}, {"r": [("c1", "x")]})], ["c1", "c2", "s"]),
    ],
)
def test_actors_are_one_group_only_if_nothing_but_a_number_differs(
    parties: list[Party], groups: list[str]
) -> None:
    assert [group.label for group in Drawing(parties).done().groups] == groups
