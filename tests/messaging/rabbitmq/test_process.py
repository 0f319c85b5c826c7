"""The state that the actors of a process share, without a connection."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

from roleml.messaging.envelope import Envelope, Kind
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
