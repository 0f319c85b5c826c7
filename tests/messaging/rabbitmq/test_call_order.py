"""A service request waits for an earlier task of its caller, but only while that task can arrive."""

from __future__ import annotations

import pytest

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import NOT_STARTED, Envelope, Kind
from roleml.messaging.rabbitmq import call_order
from tests.messaging.rabbitmq.place import Place

TASK = Envelope(Kind.TASK, "task", ("alice", "me"), ("bob", "role"), "work")
SERVICE = TASK._replace(kind=Kind.SERVICE, id="service")


@pytest.fixture
def bob() -> Place:
    """An actor at which a request has overtaken its task."""
    bob = Place("bob")
    bob.inbound.early_requests.open("role", "tasks")
    bob.receive(SERVICE, follows=TASK.id)
    bob.wait()
    assert not bob.ids
    return bob


def test_other_callers_do_not_wait(bob: Place) -> None:
    bob.receive(SERVICE._replace(id="other", source=("carol", "me")))
    bob.receive(TASK, consumer="tasks")
    assert bob.ids == ["other", "task", "service"]


def test_the_wait_for_a_deleted_task_ends(bob: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_order, "SILENCE_S", 0.0)
    bob.wait()
    assert bob.ids == ["service"]
    assert not bob.planned


def test_nothing_waits_for_a_role_that_receives_no_tasks(bob: Place) -> None:
    bob.inbound.early_requests.close("role")
    bob.receive(SERVICE._replace(id="later"), follows=TASK.id)
    assert bob.ids == ["service", "later"]


@pytest.mark.parametrize(("finished", "followed"), [("", "2"), ("1", "2"), ("2", "1"), ("12", None)])
def test_each_request_names_the_last_task_without_a_result(finished: str, followed: str | None) -> None:
    alice, body = Place("alice"), Codec().encode(None)
    for task_id in "12":
        alice.outbound.send([TASK._replace(id=task_id)], body)
    for task_id in finished:
        alice.outbound.settle(Envelope(Kind.RESULT, task_id, TASK.target, TASK.source, TASK.channel))
    for _ in range(2):
        alice.outbound.send([SERVICE], body)
        assert alice.sent[-1].headers.get("follows") == followed


def test_a_request_follows_a_large_task_that_another_threads_task_has_passed() -> None:
    alice, small = Place("alice"), Codec().encode(None)

    def send_small_task() -> None:
        alice.meanwhile = list
        alice.outbound.send([TASK._replace(id="small")], small)

    alice.meanwhile = send_small_task
    alice.outbound.send([TASK._replace(id="large")], Codec().encode(bytes(1_000_000)))
    alice.outbound.send([SERVICE], small)
    assert [each.envelope.id for each in alice.sent if each.envelope] == ["small", "large", SERVICE.id]
    assert alice.sent[-1].headers["follows"] == "large"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_request_waits_for_the_tasks_in_a_backlog(bob: Place, is_cancelled: bool) -> None:
    bob.inbound.tasks.expect("tasks", 3 + is_cancelled, is_open=True)
    bob.receive(TASK._replace(id="first"), consumer="tasks")
    bob.receive(TASK, consumer="tasks")
    if is_cancelled:
        bob.receive(TASK._replace(kind=Kind.CANCEL), consumer="tasks")
    assert "service" not in bob.ids
    bob.receive(TASK._replace(id="other", source=("carol", "me")), consumer="tasks")
    calls = [envelope.id for envelope, _ in bob.delivered if envelope.kind is not Kind.CANCEL]
    assert calls == ["first", *["task"] * (not is_cancelled), "other", "service"]


def test_a_request_waits_for_a_task_behind_a_trial(bob: Place) -> None:
    bob.receive(TASK._replace(id="suspect"), consumer="tasks", crashes=2)
    bob.receive(TASK, consumer="tasks")
    bob.wait()
    bob.receive(TASK._replace(id="suspect"), consumer="tasks", crashes=2, trial="alone")
    bob.wait()
    bob.wait()
    assert bob.ids == ["suspect"]
    bob.ledger.finish(("alice", "suspect"))
    bob.wait()
    bob.wait()
    assert bob.ids == ["suspect", "task", "service"]


@pytest.mark.parametrize("opens", [True, False])
def test_a_request_waits_briefly_for_a_role_that_is_starting_and_never_runs_ahead(
    opens: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call_order, "CHECK_S", 1000.0)
    bob = Place("bob")
    bob.inbound.early_requests.declare("role")
    bob.receive(SERVICE, follows=TASK.id)
    assert not bob.ids
    if opens:
        bob.inbound.early_requests.open("role", "tasks")
    monkeypatch.setattr(call_order, "CHECK_S", 0.0)
    bob.wait()
    bob.receive(TASK, consumer="tasks")
    assert bob.ids == (["task", "service"] if opens else ["task"])
    refusals = [(each.envelope.id, each.envelope.key) for each in bob.sent if each.envelope]
    assert refusals == ([] if opens else [("service", NOT_STARTED)])
