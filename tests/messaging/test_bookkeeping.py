"""Small parts of messaging: counters, watched actors, failures, sessions and lines."""

from __future__ import annotations

import logging
import pickle
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, call

import pytest

from roleml.messaging.envelope import Envelope, Failure, FailureKind, Kind
from roleml.messaging.exceptions import (
    InvocationAbortError,
    InvocationFailedError,
    InvocationRefusedError,
    MsgConnectionError,
)
from roleml.messaging.lines import Line
from roleml.messaging.observers import OBSERVER_ROLE, new_session, owner_of
from roleml.messaging.presence import End, Peers
from roleml.messaging.stats import MOST_ACTORS, MOST_CALLS, Called, MessageStats
from roleml.messaging.transport import Presence

ME = ("me", "x")


def to(actor: str, role: str = "y", kind: Kind = Kind.TASK) -> Envelope:
    return Envelope(kind, "id", ME, (actor, role))


def test_a_message_counts_once_and_for_the_link_to_each_working_receiver() -> None:
    stats = MessageStats()
    stats.add_message([to("a"), to("b"), to("c", OBSERVER_ROLE)], 10)
    stats.add_message([to("a", kind=Kind.RESULT), to("d", kind=Kind.EVENT), to("e", kind=Kind.CONTROL)], 3)
    assert (stats.sent, stats.links) == ((2, 13), {"a": 13, "b": 10})


def test_beyond_the_limit_only_new_receivers_are_counted_together() -> None:
    stats = MessageStats()
    stats.add_message([to(str(n)) for n in (*range(MOST_ACTORS + 2), 0)], 1)
    assert (len(stats.links), stats.links[""], stats.links["0"]) == (MOST_ACTORS + 1, 2, 2)


def test_beyond_the_limit_only_new_calls_are_counted_together() -> None:
    stats = MessageStats()
    for n in (*range(MOST_CALLS + 3), 0):
        stats.add_call(ME, ("a", "y"), str(n))
    assert stats.calls.most_common(2) == [(Called("x", ("", ""), ""), 3), (Called("x", ("a", "y"), "0"), 2)]


@pytest.mark.parametrize(
    ("steps", "told"),
    [
        ("watch watch", "+"),
        ("watch unwatch", "+"),
        ("watch down unwatch", "+-"),
        ("watch down ready unwatch", "+"),
        ("down watch unwatch", "+"),
        ("watch down needed watch", "+"),
        ("watch down subscribe unwatch", "+"),
        ("subscribe down unwatch", "+-"),
        ("watch down needed unwatch", "+-"),
        ("watch down unwatch watch unwatch", "+-+"),
    ],
)
def test_an_actor_is_watched_until_it_is_down_and_not_needed(steps: str, told: str) -> None:
    calls: list[str] = []
    transport: Any = SimpleNamespace(
        name="me", watch=lambda _: calls.append("+"), unwatch=lambda _: calls.append("-")
    )
    watched = Peers(transport, Mock())
    actions = {
        "watch": lambda: watched.watch("a"),
        "unwatch": lambda: watched.unwatch("a", lambda _: False),
        "needed": lambda: watched.unwatch("a", lambda _: True),
        "down": lambda: watched.record_presence("a", Presence.DOWN),
        "ready": lambda: watched.record_presence("a", Presence.READY),
        "subscribe": lambda: watched.watch_subscriber("a", "1"),
    }
    for step in steps.split():
        actions[step]()
    assert ("".join(calls), "a" in watched.actors) == (told, told.endswith("+"))


def test_late_news_of_an_incarnation_leaves_its_successor_running(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "roleml.messaging")
    transport = Mock()
    transport.name = "me"
    peers = Peers(transport, Mock())
    old, new = peers.watch_subscriber("a", "old"), peers.watch_subscriber("a", "new")
    assert (old.end, new.end) == (End.SUPERSEDED, None)
    for ended in ("old", "unknown"):
        peers.record_end("a", ended, End.STOPPED)
    peers.record_presence("a", Presence.REPLACED)
    assert (old.end, new.end) == (End.STOPPED, None)
    assert peers.watch_subscriber("a", "old") is old
    assert caplog.messages == [
        "peer a of me: incarnation old is its current process",
        "peer a of me: incarnation new is its current process",
        "peer a of me: incarnation old has stopped after all its events",
        "peer a of me is replaced",
    ]


def test_a_late_message_of_a_predecessor_is_corrected_by_the_next_answer() -> None:
    on_superseded = Mock()
    peers = Peers(Mock(), on_superseded)
    peers.watch_subscriber("a", "new")
    peers.record_sender("a", "old", is_answer=False)
    running = peers.record_sender("a", "new", is_answer=True)
    assert on_superseded.mock_calls == [call("a", False), call("a", True)]
    assert running is not None
    assert running.end is None


@pytest.mark.parametrize(
    ("kind", "cls"),
    [
        (FailureKind.REFUSED, InvocationRefusedError),
        (FailureKind.ABORTED, InvocationAbortError),
        (FailureKind.FAILED, InvocationFailedError),
    ],
)
def test_a_failure_arrives_as_the_error_of_its_kind(kind: FailureKind, cls: type) -> None:
    error = Failure.of_parts(Failure(kind, "text", "KeyError", "frames").parts()).to_error()
    assert (type(error), str(error), error.remote_type, error.remote_traceback) == (
        cls,
        "text",
        "KeyError",
        "frames",
    )


@pytest.mark.parametrize("parts", [["failed", "", "", ""], ("failed", "", ""), ("failed", "", "", 1), None])
def test_only_four_texts_are_a_failure(parts: Any) -> None:
    with pytest.raises(ValueError, match="not a failure"):
        Failure.of_parts(parts)


def test_a_session_acts_for_its_owner_and_a_similar_name_does_not() -> None:
    assert owner_of(new_session("alice")) == "alice"
    names = ["alice", "alice.@1234", "alice.@12345678x", "a.b.@12345678"]
    assert list(map(owner_of, names)) == names


def test_a_line_sends_all_objects_before_it_closes_and_gives_those_that_arrived() -> None:
    sent: list[bytes] = []
    line = Line(sent.extend)
    for number in range(3):
        line.send(number)
    line.deliver([pickle.dumps("last")])
    line.close(60)
    assert (list(map(pickle.loads, sent)), line.receive()) == ([0, 1, 2], "last")


def test_a_line_ends_when_a_message_cannot_be_sent() -> None:
    def refuse(_: list[bytes]) -> None:
        raise MsgConnectionError("gone")

    line = Line(refuse)
    line.send(1)
    with pytest.raises(EOFError):
        line.receive()
    with pytest.raises(BrokenPipeError, match="has left the broker"):
        line.send(2)
