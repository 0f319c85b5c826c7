"""Presence, and queries about requests. A query must not overtake its request, which would then seem lost."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Answer, Envelope, Failure, Kind
from roleml.messaging.rabbitmq import presence
from roleml.messaging.rabbitmq.chunks import WHOLE_BYTES
from roleml.messaging.rabbitmq.redeliveries import SMALL_REPLY_BYTES
from roleml.messaging.transport import Presence
from tests.messaging.rabbitmq.place import Place

REQUEST = Envelope(Kind.SERVICE, "1", ("alice", "boss"), ("bob", "worker"), "ask")
REPLY = Envelope(Kind.RESULT, "1", REQUEST.target, REQUEST.source, "ask", answer=Answer.VALUE)


@pytest.fixture
def alice() -> Place:
    alice = Place("alice")
    alice.monitor.watch("alice", "bob")
    return alice


@pytest.fixture
def bob() -> Place:
    return Place("bob")


def test_announced_states_are_reported(alice: Place) -> None:
    for state in ("ready", "back", "down", "nonsense"):
        alice.monitor.heard("bob", state, "its boot")
    assert alice.news == [("bob", Presence.READY), ("bob", Presence.READY), ("bob", Presence.DOWN)]


def test_an_actor_that_counted_as_lost_is_ready_when_it_returns(alice: Place) -> None:
    alice.monitor.look_for("bob")
    alice.monitor.heard("bob", "ready", "its boot")
    (ping,) = alice.pings
    ping.returned = True
    ping.settle()  # this ping was sent before bob started, so another one follows
    assert alice.news == [("bob", Presence.READY)]
    assert len(alice.pings) == 2
    alice.pings[1].returned = True
    alice.pings[1].settle()
    assert alice.news[1:] == [("bob", Presence.DOWN)]
    alice.monitor.heard("bob", "back", "its boot")
    assert alice.news[2:] == [("bob", Presence.READY)]


def test_an_actor_lost_with_its_node_is_reported_unless_it_returns_soon(
    alice: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    alice.monitor.heard("bob", "ready", "its boot")
    for move_s, news in ((presence.MOVE_S, []), (-1.0, [("bob", Presence.DOWN)])):
        monkeypatch.setattr(presence, "MOVE_S", move_s)
        alice.news.clear()
        alice.monitor.keep_watch()
        alice.pings[-1].returned = True
        alice.pings[-1].settle()
        assert alice.news == news


def test_a_successor_that_starts_before_its_predecessor_is_missed_replaces_it(alice: Place) -> None:
    alice.monitor.heard("bob", "ready", "first")
    alice.monitor.heard("bob", "lost", "first")
    alice.monitor.heard("bob", "ready", "second")
    assert alice.news == [("bob", Presence.READY), ("bob", Presence.REPLACED)]


def test_requests_to_an_unknown_actor_are_returned_and_those_to_a_lost_one_are_not(
    alice: Place,
) -> None:
    alice.outbound.send([REQUEST], Codec().encode(None))
    (first,) = alice.pings
    first.returned = True
    first.settle()
    assert alice.returned_ == [REQUEST]
    assert alice.news == [("bob", Presence.DOWN)]

    alice.monitor.heard("bob", "ready", "its boot")  # bob has started meanwhile
    alice.outbound.send([REQUEST], Codec().encode(None))
    first.confirmed = True
    alice.monitor.heard("bob", "down", "its boot")
    alice.return_pings()
    assert alice.returned_ == [REQUEST]
    assert alice.news[1:] == [("bob", Presence.READY), ("bob", Presence.DOWN)]


def test_a_reconnected_actor_gets_its_own_presence_and_pings_the_others(alice: Place) -> None:
    alice.monitor.connected_again()
    alice.monitor.returned("alice")
    assert alice.news == [("alice", Presence.READY)]
    assert len(alice.pings) == 1


# outcomes of requests


@pytest.mark.parametrize("size", [10, 3 * WHOLE_BYTES])
def test_a_query_never_overtakes_its_request(alice: Place, size: int) -> None:
    alice.monitor.heard("bob", "ready", "its boot")
    alice.meanwhile = alice.monitor._ask_for_outcomes
    alice.outbound.send([REQUEST], Codec().encode(bytes(size)))
    assert not alice.questions
    alice.monitor._ask_for_outcomes()
    assert alice.sent[-1].body == b"1 boss\n"
    assert alice.questions == [alice.sent[-1]]


def test_there_is_no_query_about_requests_with_a_reply_or_to_an_offline_actor(
    alice: Place,
) -> None:
    alice.outbound.send([REQUEST, REQUEST._replace(id="2")], Codec().encode(None))
    alice.outbound.settle(Envelope(Kind.RESULT, "1", ("bob", "role"), ("alice", "me"), "ask"))
    alice.monitor._ask_for_outcomes()
    assert alice.sent[-1].body == b"2 boss\n"
    alice.monitor.heard("bob", "down", "its boot")
    alice.return_pings()
    alice.monitor._ask_for_outcomes()
    assert len(alice.questions) == 1


def last_reply(bob: Place) -> tuple[Answer | None, Any]:
    message = bob.sent[-1]
    assert message.envelope is not None
    return message.envelope.answer, Codec().decode(Body.from_frame(message.body))


def test_a_request_that_never_arrived_fails(bob: Place) -> None:
    bob.outbound.tell_outcome(REQUEST)
    answer, content = last_reply(bob)
    assert answer is Answer.FAILURE
    assert "was lost with the broker or with an earlier process of bob" in Failure.of_parts(content).text


def test_a_query_about_a_running_request_gets_no_reply(bob: Place) -> None:
    bob.receive(REQUEST)
    bob.outbound.tell_outcome(REQUEST)
    assert not bob.sent


@pytest.mark.parametrize("size", [10, 2 * SMALL_REPLY_BYTES])
def test_a_small_reply_is_not_persistent_but_kept_and_sent_again(bob: Place, size: int) -> None:
    bob.receive(REQUEST)
    bob.outbound.send([REPLY], Codec().encode(bytes(size)))
    (first,) = bob.sent
    bob.outbound.tell_outcome(REQUEST)
    if size < SMALL_REPLY_BYTES:
        assert not first.persistent
        assert bob.sent[1:] == [first]
    else:
        assert first.persistent
        _, content = last_reply(bob)
        assert "its reply was lost with the broker" in Failure.of_parts(content).text


def test_a_reply_is_not_sent_again_before_it_was_sent(bob: Place) -> None:
    bob.receive(REQUEST)
    bob.meanwhile = lambda: bob.outbound.tell_outcome(REQUEST)
    bob.outbound.send([REPLY], Codec().encode("yes"))
    assert len(bob.sent) == 1


def test_the_result_of_a_task_is_persistent_and_acknowledges_the_task(bob: Place) -> None:
    tag = bob.receive(REQUEST._replace(kind=Kind.TASK))
    bob.outbound.send([REPLY], Codec().encode("yes"))
    (result,) = bob.sent
    assert result.persistent
    assert bob.acked == []
    result.settle()  # the broker has stored it
    assert bob.acked == [tag]


@pytest.mark.parametrize("state", ["ready", "back"])
def test_an_actor_that_announces_itself_is_asked_for_the_outcomes(alice: Place, state: str) -> None:
    """An earlier process may have taken the requests with it, and its end may have gone unnoticed."""
    alice.monitor.heard("bob", "ready", "first")
    alice.outbound.send([REQUEST], Codec().encode(None))
    alice.monitor.heard("bob", state, "second")
    assert [question.body for question in alice.questions] == [b"1 boss\n"]
