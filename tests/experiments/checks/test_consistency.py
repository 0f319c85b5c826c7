"""The findings of a check about roles and relationships that do not fit together, and their places."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.experiments.checks.calls import calls_of
from roleml.experiments.checks.consistency import Check
from roleml.experiments.checks.files import check_config
from roleml.experiments.checks.topology import Topology


class Plain(rml.Role):
    pass


class Source(rml.Role):
    done = rml.Event()


class Listener(rml.Role):
    @rml.EventHandler("source", "done", expand=True)
    def heard(self, source: Any) -> None: ...


class Follower(rml.Role):
    @rml.MemberHandler("client")
    def changed(self, member: Any, change: Any) -> None: ...


class Desk(rml.Role):
    @rml.Service(expand=True)
    def ask(self, caller: Any) -> None: ...


class Workshop(rml.Role):
    @rml.Task(expand=True)
    def work(self, caller: Any) -> None: ...


class BusyDesk(Desk, rml.Runnable):
    def run(self) -> None: ...


class Owner(rml.Role):
    model = rml.Element(dict, optional=True)


class Caller(rml.Role):
    def go(self) -> None:
        self.call("desk", "ask")


class ManyCalls(Caller):
    GROUP, NUMBER = "clients", 3

    def further(self: Any, other: Any, computed: Any) -> None:
        self.call_task(self.GROUP, "local_train")
        self.call_group(sorted(list("peers")), "share")  # noqa: C414
        other.call("no", "other-object")
        self.logger.call("no", "attribute")
        self.emit("no", "other-method")
        self.call("no-channel")
        self.call(computed, "no")
        self.call("no", computed)
        self.call(self.NUMBER, "no")
        self.call(str("no"), "other-function")  # noqa: UP018
        self.call(list(), "no")  # noqa: C408
        self.call(other.GROUP, "no")
        self.call(3, "no")


def checked(config: dict[str, Any]) -> Check:
    return check_config(config, None, Path.cwd())


def found(config: dict[str, Any]) -> list[str]:
    findings = checked(config).findings.sorted()
    return [f"{level} {'.'.join(map(str, each.path))}: {each.text}" for level, each in findings]


def actor(name: str, roles: dict[str, Any], **keys: Any) -> dict[str, Any]:
    specs = {role: spec if isinstance(spec, dict) else {"class": spec} for role, spec in roles.items()}
    return {"name": name, "roles": specs, **keys}


def run(**keys: Any) -> dict[str, Any]:
    return {
        "profiles": [{"name": "server"}, {"name": "client1"}],
        "roles": {"server": {"boss": {"class": Plain}}, "client1": {"hand": {"class": Plain}}},
        **keys,
    }


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_only_literal_calls_on_the_role_itself_are_found() -> None:
    assert calls_of(ManyCalls) == {("desk", "ask"), ("clients", "local-train"), ("peers", "share")}


def test_a_class_without_source_has_the_calls_of_its_bases() -> None:
    assert calls_of(type("Made", (Caller,), {})) == {("desk", "ask")}


@pytest.mark.parametrize(
    ("cls", "warns"), [(Desk, True), (Workshop, True), (BusyDesk, False), (Plain, False)]
)
def test_a_lone_role_that_only_waits_for_calls_must_be_named(cls: type, warns: bool) -> None:
    text = "warning profiles.0.roles.x: no role can reach a/x: no actor lists it under 'relationships'"
    assert found({"profiles": [actor("a", {"x": cls})]}) == [text] * warns


def test_a_role_is_reachable_from_its_actor_a_relationship_or_another_file() -> None:
    lone = actor("a", {"x": Desk})
    assert found({"profiles": [actor("a", {"x": Desk, "y": Plain})]}) == []
    assert found({"profiles": [lone, actor("b", {}, relationships={"desk": "a/x"})]}) == []
    assert found(lone) == []


@pytest.mark.parametrize(
    ("members", "text"),
    [
        ("alpah/desk", "r: 'r' names the actor 'alpah', which does not exist; did you mean 'alpha'?"),
        (
            ["alpha/desk", "alpha/dsk"],
            "r.1: 'r' names alpha/dsk, but alpha has no such role; did you mean 'desk'?",
        ),
    ],
)
def test_a_member_that_does_not_exist_is_reported_at_its_position(members: Any, text: str) -> None:
    config = {"profiles": [actor("alpha", {"desk": Plain}, relationships={"r": members})]}
    assert found(config) == [f"error profiles.0.relationships.{text}"]


def test_every_actor_has_its_native_role() -> None:
    assert found({"profiles": [actor("a", {}, relationships={"r": "a/actor"})]}) == []


def test_the_second_of_two_actors_with_one_name_is_reported() -> None:
    assert found({"profiles": [actor("a", {}), actor("a", {})]}) == [
        "error profiles.1.name: there are two actors named 'a'; rename one of them"
    ]


@pytest.mark.parametrize(("original", "warns"), [("clients", True), ("client", False), ("unlike", False)])
def test_an_alias_is_doubted_only_if_its_original_is_nearly_known(original: str, warns: bool) -> None:
    config = actor("a", {}, relationships={"client": "b/x"}, relationship_links={"r": original})
    text = "'r' is an alias of 'clients', which has no members; did you mean 'client'?"
    assert found(config) == [f"warning relationship_links.r: {text}"] * warns


@pytest.mark.parametrize(("name", "warns"), [("clients", True), ("client", False), ("unlike", False)])
def test_a_member_handler_is_doubted_only_if_its_relationship_is_nearly_known(name: str, warns: bool) -> None:
    text = "Follower.changed follows the members of 'client', and a has no such relationship"
    assert (
        found(actor("a", {"x": Follower}, relationships={name: "b/x"}))
        == [f"error roles.x: {text}; did you mean 'clients'? If it is empty on purpose, write 'client: []'"]
        * warns
    )


def test_a_subscription_without_a_source_is_doubted_only_if_all_actors_are_known() -> None:
    alone = actor("a", {"x": Listener, "sources": Source})
    assert found(alone) == []
    assert found({"profiles": [alone]}) == [
        "warning profiles.0.roles.x: Listener.heard subscribes to 'source', which is neither a relationship "
        "with members nor a role of a; did you mean 'sources'?"
    ]


@pytest.mark.parametrize(
    ("members", "lacking"),
    [
        ([], ["a/source (Plain)"]),
        (["a/good"], []),
        (["a/source", "a/same"], ["a/source (Plain)"]),
        (["a/actor"], ["a/actor (NativeRole)"]),
        (["elsewhere/x"], []),
    ],
)
def test_a_missing_event_is_reported_once_for_each_class(members: list[str], lacking: list[str]) -> None:
    roles = {"x": Listener, "source": Plain, "same": Plain, "good": Source}
    errors = found(actor("a", roles, relationships={"source": members}))
    assert [each.partition(" does not have")[0] for each in errors] == [
        f"error roles.x: Listener.heard subscribes to the event 'done', which {each}" for each in lacking
    ]


@pytest.mark.parametrize(
    ("key", "function"), [("serializer_destination", "serializer"), ("deserializer_source", "deserializer")]
)
def test_a_file_of_an_element_needs_its_function(key: str, function: str) -> None:
    def with_keys(**keys: str) -> list[str]:
        impl = {"model": {"class": dict, key: "file", **keys}}
        return found(actor("a", {"x": {"class": Owner, "callers": ["a"], "impl": impl}}))

    text = f"'file' is not used: there is no {function!r}, such as 'pickle'"
    assert with_keys() == [f"warning roles.x.impl.model.{key}: {text}"]
    assert with_keys(**{function: "pickle"}) == []


def test_an_open_model_is_warned_of_once_with_three_of_its_callers() -> None:
    owners = [actor(name, {"x": Owner}, relationships={"own": f"{name}/x"}) for name in "ab"]
    others = [actor(name, {}, relationships={"r": "b/x"}) for name in ("f", "e", "d", "conductor", "g")]
    assert found({"profiles": [*owners, *others, actor("c", {}, relationships={"r": "a/actor"})]}) == [
        "warning profiles.0.roles.x: every user of the broker can call role 'x', and read or replace its "
        "model; restrict access, as in 'callers: [d, e, f]'"
    ]


def test_without_known_callers_only_a_single_actor_is_advised_to_admit_the_server() -> None:
    alone = actor("a", {"x": Owner})
    assert found(alone)[0].endswith("'callers: [server]'")
    assert found({"profiles": [alone]})[0].endswith("'callers: []'")


@pytest.mark.parametrize(
    ("keys", "path"),
    [
        ({"roles": {"servers": {}}}, "roles.servers"),
        ({"relationship_rules": {"servers": {}}}, "relationship_rules.servers"),
        ({"relationship_links": {"servers": {}}}, "relationship_links.servers"),
        ({"relationship_rules": {"client1": {"r": "servers/boss"}}}, "relationship_rules.client1.r"),
        ({"relationship_rules": {"client1": {"boss": ["servers"]}}}, "relationship_rules.client1.boss"),
        ({"connection_rules": ["server client1", "servers client1"]}, "connection_rules.1"),
        ({"connection_rules": ["client1 servers"]}, "connection_rules.0"),
        ({"deployment_order": ["client1", "servers"]}, "deployment_order.1"),
    ],
)
def test_a_pattern_that_matches_no_actor_is_reported_in_every_place(keys: Any, path: str) -> None:
    assert found(run(**keys)) == [f"warning {path}: 'servers' matches no actor; the nearest is server"]


def test_a_wrong_member_of_a_rule_points_at_the_rule_of_its_actor() -> None:
    rules = {"client1": {"r": "server/boss"}, "server": {"s": "server/boss"}, "serv.*": {"r": "client1/hnd"}}
    assert found(run(relationship_rules=rules)) == [
        "error relationship_rules.serv.*.r: 'r' names client1/hnd, but client1 has no such role; "
        "did you mean 'hand'?"
    ]


@pytest.mark.parametrize("fixed", [True, False])
def test_a_doubtful_alias_points_at_the_links_of_its_actor(fixed: bool) -> None:
    links = {"client1": {"r": "hand"}, "server": {"r": "bos"}}
    assert found(run(fixed=fixed, relationship_links=links)) == [
        "warning relationship_links.server.r: 'r' is an alias of 'bos', which has no members; "
        "did you mean 'boss'?"
    ]


def test_a_member_without_a_role_has_the_name_of_the_relationship() -> None:
    config = run(fixed=True, relationships={"server": {"hand": ["client1"], "foot": ["client1"]}})
    assert found(config) == [
        "error relationships.server.foot.0: 'foot' names client1/foot, but client1 has no such role; "
        "available: 'hand'"
    ]


def test_an_expanded_configuration_does_not_know_the_roles_of_actors_that_it_gives_none() -> None:
    keys = {"roles": {"server": {}}, "relationships": {"server": {"r": ["client1/own"]}}}
    assert found(run(fixed=True, **keys)) == []


def test_the_conductor_is_a_role_that_others_may_name() -> None:
    assert found(run(relationship_rules={"server": {"r": "conductor/conductor"}})) == []


def edges(*actors: dict[str, Any]) -> set[str]:
    drawn = Topology.of(checked({"profiles": list(actors)}).actors).edges
    return {f"{'/'.join(it.source)} {it.kind} {'/'.join(it.target)} {','.join(it.labels)}" for it in drawn}


def test_a_relationship_is_drawn_only_if_no_call_or_event_explains_it() -> None:
    relationships = {"far": "b/d", "news": "b/s", "idle": ["b/s", "c/s", "b/none"], "manager": "b/d"}
    links = {"desk": "far", "source": "news"}
    one = actor("a", {"x": Caller, "y": Listener}, relationships=relationships, relationship_links=links)
    assert edges(one, actor("b", {"d": Desk, "s": Source})) == {
        "a/x call b/d ask",
        "b/s event a/y done",
        "a/ relationship b/s idle",
    }


def test_a_call_goes_to_the_own_role_only_if_the_relationship_has_no_members() -> None:
    roles, other = {"x": Caller, "desk": Desk}, actor("b", {"d": Desk})
    assert edges(actor("a", roles), other) == {"a/x call a/desk ask"}
    assert edges(actor("a", roles, relationships={"desk": "b/d"}), other) == {"a/x call b/d ask"}
    assert edges(actor("a", {"x": Caller}), other) == set()


class Learner(rml.Role):
    workers = rml.WorkerPool("worker")
    policy = rml.LatestValue("worker", "work")


class OrderlyWorkshop(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def work(self, caller: Any) -> None: ...


class WorkDesk(rml.Role):
    @rml.Service(expand=True)
    def work(self, caller: Any) -> None: ...


def learning(member: type, relationship: str = "worker", **keys: Any) -> dict[str, Any]:
    learner = actor("a", {"x": Learner}, relationships={relationship: "b/w"})
    return {"profiles": [learner, actor("b", {"w": member})], **keys}


@pytest.mark.parametrize("keys", [{}, {"experiment": {"clock": "virtual"}}], ids=["list", "with experiment"])
def test_the_members_of_a_pool_and_of_a_latest_value_are_checked_and_drawn(keys: dict[str, Any]) -> None:
    assert found(learning(OrderlyWorkshop, **keys)) == []
    calls = "profiles.0.roles.x: Learner.policy calls the task 'work' of b/w"
    assert found(learning(Workshop, **keys)) == [
        f"warning {calls} (Workshop), where an older value may follow a newer one; give it concurrency=1"
    ]
    assert found(learning(Plain, **keys)) == [f"error {calls} (Plain), which does not exist"]
    assert found(learning(WorkDesk, **keys)) == [
        f"error {calls} (WorkDesk), which is a service; declare it with @rml.Task(concurrency=1)"
    ]
    assert found(learning(OrderlyWorkshop, "workers", **keys)) == [
        f"error profiles.0.roles.x: Learner.{name} sends tasks to 'worker', which has no members on a; "
        "did you mean 'workers'? If it is empty on purpose, write 'worker: []'"
        for name in ("workers", "policy")
    ]
    (edge,) = Topology.of(checked(learning(Workshop, **keys)).actors_with_roles).edges
    assert (edge.source, edge.target, edge.labels, edge.kind) == (
        ("a", "x"),
        ("b", "w"),
        ("jobs of workers", "work"),
        "call",
    )


def test_a_section_experiment_hides_no_finding_about_a_list_of_actors() -> None:
    profiles = [
        actor("a", {"x": Listener}, relationships={"source": "b/plain", "other": "c/plain"}),
        actor("b", {"plain": Plain, "lonely": Listener}),
    ]
    findings = found({"profiles": profiles})
    assert {each.split()[0] for each in findings} == {"error", "warning"}
    assert found({"profiles": profiles, "experiment": {"seed": 1}}) == findings
