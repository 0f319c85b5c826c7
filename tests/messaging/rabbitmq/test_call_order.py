"""A service request waits for an earlier task of its caller, but only while that task can arrive."""

from __future__ import annotations

import pytest

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Envelope, Kind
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


@pytest.mark.parametrize("has_result", [False, True])
def test_a_request_names_only_a_task_without_a_result(has_result: bool) -> None:
    alice, body = Place("alice"), Codec().encode(None)
    alice.outbound.send([TASK], body)
    if has_result:
        alice.outbound.settle(Envelope(Kind.RESULT, TASK.id, TASK.target, TASK.source, TASK.channel))
    alice.outbound.send([SERVICE], body)
    assert alice.sent[-1].headers.get("follows") == (None if has_result else TASK.id)
