"""The state that the actors of a process share, without a connection."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock, call

import pytest

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import process as module
from roleml.messaging.rabbitmq.chunks import WHOLE_BYTES
from roleml.messaging.rabbitmq.process import Nobody, Process
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.deadline import StopDeadline


def test_events_that_are_sent_again_are_delivered_once_and_in_order() -> None:
    process = Process(BrokerURL.parse("amqp://host/"), "me")
    news, loss = (
        Envelope(Kind.EVENT, "", ("you", "role"), ("", ""), channel) for channel in ("news", "loss")
    )
    came = [
        (news, "a-2"),
        (news, "a-4"),
        (loss, "a-3"),
        (news, "a-2"),
        (news, "a-3"),
        (news, "a-4"),
        (news, "a-5"),
    ]
    assert [process._is_next(*each) for each in came] == [True, True, True, False, False, False, True]
    assert process._is_next(news, "b-1"), "its source has restarted"
    assert process._is_next(news, "somebody else's")


def test_a_node_that_no_longer_stores_messages_is_left() -> None:
    process, left = Process(BrokerURL.parse("amqp://host,other/"), "me"), []
    process.boots["me"] = "boot"
    sent: list[Outgoing] = []
    process.publisher = cast(Any, SimpleNamespace(confirmed_bytes=0, publish=sent.append))
    process.publishing = cast(
        Any,
        SimpleNamespace(
            is_open=True,
            blocked=None,
            post=lambda action: action(),
            leave_host=lambda: left.append("publishing"),
        ),
    )
    process.consuming = cast(
        Any, SimpleNamespace(after=lambda *_: None, leave_host=lambda: left.append("consuming"))
    )
    for _ in range(5):
        process._check_node()
        sent[-1].settle()
    for _ in range(5):  # an upload on a slow line
        process.publisher.confirmed_bytes += 1 << 20
        process._check_node()
    sent[-1].settle()
    for _ in range(2):
        process._check_node()
    assert left == []
    process._check_node()
    assert left == ["publishing", "consuming"]


def test_an_actor_that_leaves_takes_its_bindings_from_the_queue_that_it_shares() -> None:
    process, stop = Process(BrokerURL.parse("amqp://host/"), "leaves"), StopDeadline()
    process.receivers.update(leaves=Nobody(), stays=Nobody())
    process.bindings = Mock()
    process.silence("leaves", stop)
    process.bindings.forget.assert_called_once_with("leaves", stop)


def with_stand_ins() -> tuple[Process, Mock]:
    """Return a process with the actor `me`, and the stand-in for all its parts."""
    process, parts = Process(BrokerURL.parse("amqp://127.0.0.1:1/"), "me"), Mock()
    process.receivers["me"] = Mock()
    for (
        name
    ) in "publishing consuming publisher monitor operations bindings subscriptions chunks wills".split():
        setattr(process, name, getattr(parts, name))
    parts.chunks.announced_events = parts.chunks.keepers = list
    return process, parts


def names(parts: Mock) -> list[str]:
    """Return the methods that were called since the last time."""
    called = [name for name, *_ in parts.mock_calls]
    parts.reset_mock()
    return called


@pytest.mark.parametrize("announced", [True, False])
def test_the_wills_are_deleted_only_after_an_announced_end(announced: bool) -> None:
    process, parts = with_stand_ins()
    process.stop(StopDeadline(), announced=announced)
    ends = ["publisher.stop", "publishing.stop", "consuming.stop"]
    assert names(parts) == ["consuming.post", "consuming.begin_closing"] * announced + ends


def test_a_process_whose_queues_are_refused_disconnects_without_waiting() -> None:
    process, parts = with_stand_ins()
    parts.operations.wait_for_queues.side_effect = MsgConnectionError("refused")
    with pytest.raises(MsgConnectionError, match="refused"):
        process.start()
    assert parts.publishing.stop.call_args.args[0].exhausted


def test_the_last_actor_hears_nothing_more_and_leaves_its_bindings_to_the_connection() -> None:
    process, parts = with_stand_ins()
    process.silence("me", StopDeadline())
    assert (names(parts), type(process.receivers["me"])) == (
        ["subscriptions.forget", "monitor.forget"],
        Nobody,
    )


@pytest.mark.parametrize(
    ("again", "on_cluster", "more"),
    [(False, False, []), (True, True, ["monitor.connected_again"]),
     (False, True, ["monitor.keep_watch", "consuming.after"])],
)  # fmt: skip
def test_the_queues_of_actors_follow_those_of_the_process(
    again: bool, on_cluster: bool, more: list[str]
) -> None:
    process, parts = with_stand_ins()
    parts.operations.ready, parts.operations.again, parts.consuming.on_cluster = False, again, on_cluster
    process.attach(parts.stays)
    process.attach(parts.leaves)
    for _ in range(2):
        process.detach(parts.leaves)
    process.queues_ready()
    assert names(parts) == ["stays.connected", *more]
    process.queues_lost()
    assert names(parts) == [
        "monitor.disconnected",
        "bindings.disconnected",
        "chunks.reconnected",
        "stays.disconnected",
    ]


@pytest.mark.parametrize(("nbytes", "flushed"), [(WHOLE_BYTES - 1, 0), (WHOLE_BYTES, 1)])
def test_a_large_message_is_acknowledged_at_once(nbytes: int, flushed: int) -> None:
    process, parts = with_stand_ins()
    process._take(parts, None, Mock(delivery_tag=7), Mock(headers={"kind": "ping"}), bytes(nbytes))
    assert parts.mock_calls == [call.done(7), *[call.flush()] * flushed]


@pytest.mark.parametrize(
    ("state", "boot", "called"),
    [("back", "1", ["bindings.retry", "monitor.heard"]), ("down", "1", ["monitor.heard"]), ("back", 1, [])],
)
def test_an_announcement_begins_the_subscriptions_that_wait_for_it(
    state: str, boot: Any, called: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    process, parts = with_stand_ins()
    process.validator.check = lambda _: None
    headers = {"kind": "presence", "actor": "you", "state": state, "boot": boot}
    for _ in range(2):
        process._take(Mock(), None, Mock(), Mock(headers=headers, user_id="you"), b"")
    assert (names(parts), caplog.text.count("has no actor or no boot id")) == (called * 2, not called)


def test_one_timer_drops_stalled_chunks_while_there_are_any() -> None:
    process, parts = with_stand_ins()
    parts.chunks.__len__ = Mock(side_effect=[1, 0])
    for _ in range(2):
        process._take_chunk("you", Mock(headers={}), b"")
    for _ in range(2):
        parts.consuming.after.call_args.args[1]()
    assert (parts.consuming.after.call_count, parts.chunks.drop_stalled.call_count) == (2, 2)
    process._take_chunk("you", Mock(headers={}), b"")
    assert (parts.consuming.after.call_count, parts.chunks.add().changed.call_count) == (3, 3)


@pytest.mark.parametrize(("logged_in", "tried"), [("", [0]), ("id", [0, 1, 2])])
def test_all_hosts_are_tried_if_one_accepts_only_the_login(
    logged_in: str, tried: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Mock(
        return_value=Mock(publishing=Mock(id=logged_in), start=Mock(side_effect=MsgConnectionError("no")))
    )
    monkeypatch.setattr(module, "Process", made)
    url = "amqp://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/"
    with pytest.raises(MsgConnectionError):
        module.join(url, BrokerURL.parse(url), "me", Nobody(), "boot")
    assert [each.args[2] for each in made.call_args_list] == tried


def test_actors_share_a_process_until_the_last_one_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "Process", lambda *_: Mock(receivers={}, boots={}))
    url = "amqp://127.0.0.1:1/shared"
    first, second = (module.join(url, BrokerURL.parse(url), name, Nobody(), name) for name in "ab")
    module.leave(url, "a", StopDeadline())
    assert (first is second, list(first.boots), first.stop.called) == (True, ["b"], False)
    module.leave(url, "b", StopDeadline())
    assert first.stop.called
    with pytest.raises(KeyError):
        module.process_of(url)
