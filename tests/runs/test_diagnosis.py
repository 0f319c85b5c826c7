"""The conclusions of the doctor from the pages of the management API."""

from __future__ import annotations

from typing import Any

import pytest

import roleml
from roleml.messaging.rabbitmq.topology import process_key
from roleml.monitoring.diagnosis import findings
from roleml.monitoring.survey import Backlog, Sight, Survey
from roleml.shared.build import build_id

OURS = {"product": "RoleML", "version": roleml.__version__, "build": build_id()}
NODE = {"name": "one", "mem_used": 1, "fd_used": 80, "fd_total": 100}
WAITING = {"name": "q.a.trainer.tasks", "messages_ready": 2}
CONNECTED = [{"source": "rml.call", "routing_key": process_key("a"), "destination": "q.a.@process.1"}]


class Pages:
    """A management API with these pages. The others are empty."""

    def __init__(self, pages: dict[str, Any]) -> None:
        self._pages = {"overview": {}, **pages}

    def get(self, page: str, *_: str, columns: object = ()) -> Any:
        return self._pages.get(page, [])

    def alarms(self) -> Any:
        return self.get("alarms")


def found(subjects: str, survey: Survey | None = None, **pages: Any) -> list[str]:
    """Return the findings about some subjects, each with its remedy."""
    every = findings(Pages(pages), "app", survey)
    return [f"{each.level}: {each.text} -> {each.remedy}" for each in every if each.subject in subjects]


def survey_with_caller(awaited: int) -> Survey:
    report = OURS | {"roles": {}, "awaited_tasks": {"a/trainer": awaited}, "host": "here", "pid": 1}
    return Survey({"caller": Sight("caller", "online", report)}, None, 0.0)


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({}, "ok: one is healthy"),
        ({"fd_total": None}, "ok: one is healthy"),
        ({"fd_used": 81}, "warning: one uses 81 of 100 file descriptors"),
        ({"running": False}, "warning: one is not running"),
        ({"partitions": ["two", "three"]}, "error: one has no connection to two, three"),
    ],
)
def test_a_node_is_healthy_or_has_a_finding(change: dict[str, Any], text: str) -> None:
    (finding,) = found("node limits cluster", nodes=[NODE | change])
    assert finding.startswith(text)


def test_no_node_is_healthy_during_an_alarm() -> None:
    (finding,) = found("node alarm", nodes=[NODE], alarms=["disk"])
    assert finding.startswith("error: the broker is short of disk")


@pytest.mark.parametrize(
    ("policy", "drops"),
    [
        ({"definition": {"message-ttl": 1}}, True),
        ({"definition": {"max-length": 1}}, True),
        ({"definition": {"max-length-bytes": 1}}, True),
        ({"definition": {"max-length": 1, "overflow": "reject-publish"}}, False),
        ({"definition": {"queue-mode": "lazy"}}, False),
        ({"definition": {"message-ttl": 1}, "apply-to": "exchanges"}, False),
        ({"definition": {"message-ttl": 1}, "pattern": "^other"}, False),
        ({"definition": {"message-ttl": 1}, "pattern": "("}, False),
    ],
)
def test_a_policy_that_drops_messages_of_actors_is_named(policy: dict[str, Any], drops: bool) -> None:
    told = found("limits", policies=[{"name": "short", "pattern": "^q"} | policy])
    assert ["the policy 'short' drops messages" in each for each in told] == [True] * drops


@pytest.mark.parametrize("limit", [{"max-length": 0}, {"max-length-bytes": 100_000}])
def test_a_limit_below_one_message_is_named(limit: dict[str, Any]) -> None:
    policy = {"name": "tight", "pattern": "inbox", "definition": limit | {"overflow": "reject-publish"}}
    (told,) = found("limits", policies=[policy])
    assert "the policy 'tight' makes even empty queues refuse" in told


@pytest.mark.parametrize(("priority", "warnings"), [(0, 0), (2, 1)])
def test_only_the_policy_with_the_highest_priority_counts(priority: int, warnings: int) -> None:
    harmless = {"name": "harmless", "pattern": "", "definition": {}, "priority": 1}
    short = {"name": "short", "pattern": "", "definition": {"message-ttl": 1}, "priority": priority}
    assert len(found("limits", policies=[short, harmless])) == warnings


@pytest.mark.parametrize(
    ("pages", "remedy"),
    [
        ({}, "start actor a; if it will not return: roleml broker forget --force a"),
        ({"alarms": ["memory"]}, "end the alarm first"),
        ({"bindings": CONNECTED}, "actor a is connected, but this role is not in service"),
    ],
)
def test_a_backlog_without_a_consumer_has_the_remedy_for_its_cause(pages: Any, remedy: str) -> None:
    (finding,) = found("consumers", survey_with_caller(awaited=2), queues=[WAITING], **pages)
    assert finding.startswith(f"warning: a/trainer has a backlog of 2 tasks, but no consumer -> {remedy}")


def test_messages_that_no_caller_awaits_are_only_mentioned() -> None:
    note, warning = found("consumers", survey_with_caller(awaited=1), queues=[WAITING])
    assert note.startswith("ok: a/trainer has 1 stored message that no running actor waits for")
    assert "will still run when the role returns" in note
    assert "run: roleml broker forget --force a " in note
    assert warning.startswith("warning: a/trainer has a backlog of 1 task,")
    (note,) = found("consumers", queues=[WAITING])
    assert note.startswith("ok: a/trainer has 2 stored messages that no running actor waits for")


def test_all_messages_are_a_backlog_if_the_callers_could_not_be_asked() -> None:
    (finding,) = found("consumers", queues=[WAITING], bindings=CONNECTED)
    assert finding.startswith("warning: a/trainer has a backlog of 2 messages (tasks or cancellations)")


@pytest.mark.parametrize("change", [{"consumers": 1}, {"messages_ready": 0}, {"name": "foreign"}])
def test_other_queues_are_no_backlog(change: dict[str, Any]) -> None:
    assert found("consumers", queues=[WAITING | change]) == [
        "ok: no messages are waiting for an offline process -> "
    ]


def test_the_backlog_of_a_missing_role_is_left_to_the_survey() -> None:
    report = OURS | {"roles": {}, "awaited_tasks": {"a/trainer": 2}, "host": "here", "pid": 1}
    survey = Survey({"a": Sight("a", "online", report, {"trainer": Backlog(tasks=2)})}, None, 0.0)
    assert found("consumers", survey, queues=[WAITING], bindings=CONNECTED) == []


def test_dead_lettered_tasks_are_counted() -> None:
    queues = [{"name": "q.a.@dead", "messages_ready": 3}, {"name": "q.b.@dead", "messages_ready": 0}]
    (finding,) = found("tasks", queues=queues)
    assert finding.startswith("warning: 3 tasks of actor a are dead-lettered")


def test_exchanges_are_leftovers_only_if_their_actor_is_gone() -> None:
    exchanges = [{"name": name} for name in ("x.a.trainer.done", "x.b.trainer.done", "x.b.trainer.begun")]
    (finding,) = found("leftovers", exchanges=exchanges, bindings=CONNECTED, queues=[{"name": "q.c.@inbox"}])
    assert finding.startswith("warning: actor b is not connected, but 2 of its event exchanges remain")


@pytest.mark.parametrize(("messages", "command"), [(0, "forget a"), (2, "forget --force a")])
def test_the_remedy_for_leftovers_has_force_if_forget_would_refuse(messages: int, command: str) -> None:
    queues = [WAITING | {"messages_ready": messages}]
    (finding,) = found("leftovers", exchanges=[{"name": "x.a.trainer.done"}], queues=queues)
    assert finding.endswith(f"roleml broker {command}")


def test_the_versions_of_connected_processes_are_compared() -> None:
    ours = [{"name": name, "client_properties": OURS} for name in "ab"]
    old = {"name": "c", "client_properties": OURS | {"version": "0.3"}}
    (same,) = found("versions, version skew", vhosts=ours, bindings=CONNECTED)
    assert same.startswith(f"ok: 2 processes are connected, all running RoleML {roleml.__version__}")
    (skew,) = found("versions, version skew", vhosts=[*ours, old])
    assert skew.startswith("error: actors run different versions of RoleML (0.3: c;")
    survey = Survey({"c": Sight("c", "connected", unreadable="too old")}, None, 0.0)
    assert found("versions, version skew", survey, vhosts=[*ours, old]) == []
