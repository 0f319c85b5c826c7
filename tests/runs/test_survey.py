"""The conclusions of a survey from the queues of a broker and the answers of actors."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import pytest

from roleml.messaging.exceptions import DecodeError, MsgConnectionError
from roleml.monitoring import survey
from roleml.monitoring.logins import IgnoredLoginError
from roleml.monitoring.survey import CERTIFICATES_S, Backlog, Sight, Surveyor


class World:
    """A management API, the actors behind it, and a clock."""

    def __init__(self) -> None:
        self.answers: dict[str, Any] = {}
        self.earlier: list[str] = []
        self.queues: list[dict[str, Any]] = []
        self.short_of: list[str] = []
        self.asked: list[list[str]] = []
        self.is_down = False
        self.now_s = 100.0

    def alarms(self) -> list[str]:
        return self.short_of

    def get(self, *_: object, columns: object) -> list[dict[str, Any]]:
        return self.queues

    def layouts(self, *_: object) -> dict[str, bool]:
        if self.is_down:
            raise MsgConnectionError("no API")
        return dict.fromkeys(["me", *self.answers], True) | dict.fromkeys(self.earlier, False)

    def ask(self, names: Collection[str], timeout_s: float) -> dict[str, Any]:
        self.asked.append(list(names))
        return {name: self.answers.get(name) for name in names}

    def surveyor(self: Any, *expected: str) -> Surveyor:
        return Surveyor("me", self.ask, self, "/", expected, lambda: {"broker": self.now_s})


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    world = World()
    monkeypatch.setattr(survey, "connected_layouts", world.layouts)
    monkeypatch.setattr(survey, "time", SimpleNamespace(monotonic=lambda: world.now_s))
    return world


def queue(name: str, ready: int | None, running: int = 0) -> dict[str, Any]:
    return {"name": name, "messages_ready": ready, "messages_unacknowledged": running}


def test_each_kind_of_answer_is_a_presence(world: World) -> None:
    gone = MsgConnectionError("gone")
    world.answers = {"a": {"n": 1}, "b": None, "c": DecodeError("garbled"), "d": gone, "passing": gone}
    found = world.surveyor("d", "e").look(1)
    assert list(found.actors.values()) == [
        Sight("a", "online", {"n": 1}),
        Sight("b", "silent"),
        Sight("c", "online", unreadable="garbled"),
        Sight("d", "offline"),
        Sight("e", "offline"),
    ]
    assert (found.reports, found.without_queues) == ({"a": {"n": 1}}, None)


def test_an_earlier_version_is_connected_and_not_asked(world: World) -> None:
    world.earlier = ["old"]
    sight = world.surveyor().look(1).actors["old"]
    assert (sight.presence, world.asked) == ("connected", [])
    assert sight.unreadable == "old runs an earlier version of RoleML, which this one cannot call"


def test_nobody_is_asked_while_the_broker_accepts_no_messages(world: World) -> None:
    world.answers, world.short_of = {"a": {}}, ["memory"]
    found = world.surveyor().look(1)
    assert (found.actors, found.short_of, world.asked) == ({"a": Sight("a", "connected")}, ["memory"], [])


def test_queues_are_backlogs_of_their_roles(world: World) -> None:
    world.queues = [queue("q.a.x.tasks", 1, 2), queue("q.a.x.services", 3, 9), queue("q.a.y.tasks", 4)]
    world.queues += [queue("q.a.@dead", 6), queue("q.me.x.tasks", 1), queue("other", 1)]
    world.answers = {"caller": {"awaited_tasks": {"a/x": 1, "a/y": 4}}}
    sight, _ = world.surveyor().look(1).actors.values()
    assert sight == Sight("a", "offline", None, {"x": Backlog(3, 1, 2), "y": Backlog(0, 4, 0)}, 6)
    assert (sight.tasks_waiting, sight.is_uncounted) == (5, False)


def pending(kind: str, target: str) -> dict[str, str]:
    return {"kind": kind, "target": target}


@pytest.mark.parametrize(
    ("reports", "tasks"),
    [
        ([], 0),
        ([{"awaited_tasks": {"a/x": 1, "a/y": 1}}, {"awaited_tasks": {"a/x": 2}}], 3),
        ([{"awaited_tasks": {"a/x": 9}}], 5),
    ],
    ids=["no caller", "two callers", "the broker counts late"],
)
def test_an_absent_role_has_the_tasks_that_callers_await_and_the_rest_is_noted(world, reports, tasks):
    world.queues = [queue("q.a.x.tasks", 5)]
    world.answers = {f"caller{number}": report for number, report in enumerate(reports)}
    found = world.surveyor("a").look(1)
    assert found.actors["a"].backlogs == {"x": Backlog(tasks=tasks, unawaited=5 - tasks)}
    assert found.unawaited == ({"a/x": 5 - tasks} if tasks < 5 else {})


def test_all_messages_count_for_a_hosted_role_and_during_an_alarm(world: World) -> None:
    world.queues = [queue("q.a.hosted.tasks", 5), queue("q.a.missing.tasks", 2), queue("q.b.x.tasks", 1)]
    world.answers = {"a": {"roles": {"hosted": {}}}}
    found = world.surveyor().look(1)
    assert (found.actors["a"].tasks_waiting, found.unawaited) == (5, {"a/missing": 2, "b/x": 1})
    world.short_of = ["disk"]
    found = world.surveyor().look(1)
    assert ([sight.tasks_waiting for sight in found.actors.values()], found.unawaited) == ([7, 1], {})


@pytest.mark.parametrize(
    ("name", "ready", "listed"),
    [
        ("x.tasks", 0, False),
        ("x.tasks", 1, False),
        ("x.tasks", None, True),
        ("x.services", 0, True),
        ("@dead", 0, False),
        ("@dead", 1, True),
        ("@dead", None, True),
    ],
)
def test_an_absent_actor_is_listed_if_it_was_lost_or_may_have_tasks(
    world: World, name: str, ready: int | None, listed: bool
) -> None:
    world.queues = [queue(f"q.a.{name}", ready)]
    assert list(world.surveyor().look(1).actors) == ["a"] * listed


@pytest.mark.parametrize("name", ["q.a.x.tasks", "q.a.@dead"])
def test_an_actor_that_leaves_during_the_survey_is_listed_for_its_queues(world: World, name: str) -> None:
    world.answers, world.queues = {"a": MsgConnectionError("gone")}, [queue(name, 1)]
    assert world.surveyor().look(1).actors["a"].presence == "offline"


def test_an_actor_is_gone_since_it_was_last_missed_first(world: World) -> None:
    world.queues, surveyor, gone = [queue("q.a.x.tasks", 0)], world.surveyor(), []
    for is_there in (True, False, False, True, False):
        world.answers = {"a": {}} if is_there else {}
        world.now_s += 7
        gone.append(surveyor.look(1).actors["a"].gone_s)
    assert gone == [None, 0, 7, None, 0]


@pytest.mark.parametrize(
    ("report", "expected", "tasks", "listed"),
    [
        ({"removed": ["a"]}, [], 0, False),
        ({"removed": ["other"]}, [], 0, True),
        ({"removed": ["a"]}, ["a"], 0, True),
        ({"removed": ["a"], "awaited_tasks": {"a/x": 1}}, [], 1, True),
        ({"removed": ["a"]}, [], 1, False),
        ({"removed": ["a"], "relationships": {"peer": ["a/x"]}}, [], 0, True),
    ],
)
def test_a_lost_actor_that_was_removed_is_listed_only_if_it_is_still_needed(
    world: World, report: dict[str, Any], expected: list[str], tasks: int, listed: bool
) -> None:
    world.queues = [queue("q.a.x.services", 0), queue("q.a.x.tasks", tasks)]
    world.answers = {"server": report}
    assert ("a" in world.surveyor(*expected).look(1).actors) == listed


def test_a_removed_actor_that_was_seen_online_stays_unlisted_until_it_returns(world: World) -> None:
    world.queues, surveyor, listed = [queue("q.a.x.tasks", 0)], world.surveyor(), []
    removing = {"server": {"removed": ["a"]}}
    for world.answers in ({"a": {}}, {}, removing, {}, {"a": {}, **removing}):
        listed.append("a" in surveyor.look(1).actors)
    assert listed == [True, True, False, False, True]


def test_certificates_are_read_again_after_their_interval(world: World) -> None:
    surveyor, read = world.surveyor(), []
    for later_s in (0, CERTIFICATES_S - 1, 1):
        world.now_s += later_s
        read.append(surveyor.look(1).certificates["broker"])
    assert read == [100, 100, 100 + CERTIFICATES_S]


def test_without_the_api_only_expected_actors_are_known(world: World) -> None:
    world.answers = {"b": {}, "a": {}}
    assert world.surveyor("c").connected() == ["a", "b"]
    world.is_down = True
    found = world.surveyor("a").look(1)
    assert (found.actors, found.without_queues) == ({"a": Sight("a", "online", {})}, "no API")
    assert world.surveyor("c").connected() == ["c"]
    with pytest.raises(MsgConnectionError, match="no API"):
        world.surveyor().connected()
    with pytest.raises(MsgConnectionError, match="no API"):
        world.surveyor().look(1)


def look_as_administrator(world: Any, **verifies: str | None) -> survey.Survey:
    """Survey actors that have their own broker users, and whose connections tell this about verifying."""
    listed = [
        {"user": f"app.{name}", "client_properties": {"verifies": told}} for name, told in verifies.items()
    ]
    world.get = lambda page, *_, columns: listed if page == "vhosts" else []
    return Surveyor("me", world.ask, world, "app", has_own_user=False).look(1)


def test_a_silent_actor_of_an_earlier_release_with_its_own_user_ignores_the_login(world: World) -> None:
    world.answers = {"old": None, "new": None}
    with pytest.raises(IgnoredLoginError, match=r"\(new.* old\)"):
        look_as_administrator(world, old=None, new="yes")
    assert world.asked == [["old"]]


def test_the_actors_that_accept_the_login_are_shown_beside_those_that_ignore_it(world: World) -> None:
    world.answers = {"own": None, "frozen": None, "shared": {}}
    found = look_as_administrator(world, own="yes", frozen="no")
    presences = {name: sight.presence for name, sight in found.actors.items()}
    assert presences == {"frozen": "silent", "own": "connected", "shared": "online"}
    assert found.ignoring == ["own"]
