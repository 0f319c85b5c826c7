"""Queues with other arguments, as an earlier version or another default of the vhost has left them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pika
import pytest

import roleml.essentials as rml
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import headers_of
from tests.actors import DEADLINE_S, Actors, at, wait_until
from tests.broker.client import channel_to
from tests.broker.node import Node
from tests.messaging.transport_contract import Peer, codec

pytestmark = pytest.mark.broker


def left(arguments: dict[str, Any], **others: Any) -> dict[str, Any]:
    """Return the arguments of a queue as an earlier version declared it: without a type."""
    return {name: value for name, value in arguments.items() if name != "x-queue-type"} | others


class Worker(rml.Role):
    @rml.Task(expand=True)
    def double(self, _: object, number: int) -> int:
        return 2 * number


@pytest.fixture
def quorum_url(managed_node: Node) -> Iterator[str]:
    """The URL of a vhost where queues without a type are quorum queues."""
    managed_node.ctl("add_vhost", "lab", "--default-queue-type", "quorum")
    managed_node.ctl("set_permissions", "-p", "lab", "guest", ".*", ".*", ".*")
    yield managed_node.url(vhost="lab")
    managed_node.ctl("delete_vhost", "lab")


def test_an_inbox_of_an_earlier_version_is_used_with_its_messages(broker_url: str) -> None:
    inbox = topology.inbox_queue("b")
    request = Envelope(Kind.CONTROL, "1", ("a", "me"), ("b", ""), "x")
    with channel_to(broker_url) as channel:
        old = left(topology.inbox_arguments(), **{"x-expires": 600_000, "x-rml-version": 1})
        channel.queue_declare(inbox, durable=True, arguments=old)
        message = pika.BasicProperties(headers=headers_of(request))
        channel.exchange_declare(topology.CALL, "topic", durable=True)
        channel.queue_bind(inbox, topology.CALL, topology.inbox_key("b"))
        channel.basic_publish(topology.CALL, topology.inbox_key("b"), codec.encode("old").to_frame(), message)
    peer = Peer("b", broker_url)
    try:
        envelope, content = peer.inbox.next()
        assert (envelope.id, content) == ("1", "old")
        with pytest.raises(MsgConnectionError, match="'b' is already connected"):
            Peer("b", f"{broker_url}?heartbeat=9")  # another URL has its own connections
    finally:
        peer.transport.stop()


def test_names_are_unique_in_a_vhost_whose_default_are_quorum_queues(quorum_url: str) -> None:
    peer = Peer("b", quorum_url)
    try:
        with pytest.raises(MsgConnectionError, match="'b' is already connected"):
            Peer("b", f"{quorum_url}?heartbeat=9")
    finally:
        peer.transport.stop()


@pytest.mark.long
def test_tasks_in_a_quorum_queue_of_an_earlier_version_run(quorum_url: str, managed_node: Node) -> None:
    tasks = topology.request_queue("w", "worker", Kind.TASK)
    with channel_to(quorum_url) as channel:
        channel.exchange_declare(topology.CALL, "topic", durable=True)
        channel.queue_declare(
            topology.inbox_queue("w"), durable=True, arguments=left(topology.inbox_arguments())
        )
        channel.queue_declare(
            tasks, durable=True, arguments=left(topology.request_arguments("worker", Kind.TASK))
        )
        key = topology.request_key("w", "worker", Kind.TASK, "double")
        channel.queue_bind(tasks, topology.CALL, key)
    actors = Actors()
    actors.broker = quorum_url
    try:
        caller = rml.Role()
        actors.start("caller", {"caller": caller})
        task = caller.call_task(at("w/worker"), "double", {"number": 21})
        wait_until(lambda: _messages(quorum_url, tasks) == 1, DEADLINE_S)
        actors.start("w", {"worker": Worker()})
        assert task.result(DEADLINE_S) == 42
    finally:
        actors.stop()


def _messages(url: str, queue: str) -> int:
    with channel_to(url) as channel:
        return int(channel.queue_declare(queue, passive=True).method.message_count)
