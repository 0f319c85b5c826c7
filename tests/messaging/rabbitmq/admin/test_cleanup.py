"""Counting and discarding tasks for absent actors, on the double of RabbitMQ."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace

import pika.exceptions
import pytest

from roleml.core.actor.actor import Actor
from roleml.core.context import ActorProfile, Context
from roleml.core.role.base import Role
from roleml.core.role.channels import Task
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin import cleanup
from roleml.messaging.rabbitmq.admin.cleanup import count_messages, count_tasks, give_up_tasks
from roleml.messaging.rabbitmq.admin.shelf import Shelf
from roleml.messaging.rabbitmq.admin.sync_connection import SyncConnection, connect
from roleml.messaging.rabbitmq.chunks import WHOLE_BYTES
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.actors import DEADLINE_S, at, in_thread, wait_until

ROLES = {"A": ["worker", "never-there"], "nobody": ["worker"]}


class Worker(Role):
    @Task(expand=True)
    def work(self, _: object, data: bytes = b"") -> int:
        return len(data)


@pytest.fixture
def caller(double_url: str) -> Iterator[Actor]:
    with Actor(Context.build(ActorProfile("caller")), broker=double_url) as actor:
        actor.start()
        yield actor


def worker(url: str) -> Actor:
    actor = Actor(Context.build(ActorProfile("A")), broker=url)
    actor.add_role("worker", Worker())
    return actor


def call(caller: Actor, size: int) -> object:
    message = Message({}, {"data": bytes(size)})
    return caller.call_task("x", at("A/worker"), "work", message).result(DEADLINE_S)


def test_callers_of_discarded_tasks_get_an_error(caller: Actor, double_url: str) -> None:
    url = BrokerURL.parse(double_url)
    assert not give_up_tasks(url, ROLES, "it is over")  # the queue does not exist yet
    with worker(double_url) as actor:
        actor.start()
    calls = [in_thread(call, caller, size) for size in (3, WHOLE_BYTES + 1)]
    wait_until(lambda: count_tasks(url, ROLES)["A/worker"] == 7)  # two tasks, and five chunks of one
    assert give_up_tasks(url, ROLES, "it is over") == {"A/worker": 2}
    for each in calls:
        with pytest.raises(HandlerError, match=r"A/worker\.work was not run: it is over"):
            each.result(DEADLINE_S)
    assert not count_tasks(url, ROLES)


def test_a_replicated_queue_that_is_slow_to_count_its_tasks_is_not_empty(
    caller: Actor, double_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with worker(double_url) as actor:
        actor.start()
    waits = in_thread(call, caller, 3)
    url, queue = BrokerURL.parse(double_url), topology.request_queue("A", "worker", Kind.TASK)
    wait_until(lambda: count_messages(url, [queue, "q.A.never-there.tasks"]) == {queue: 1})
    with monkeypatch.context() as slow:
        slow.setattr(cleanup.Session, "_declared", lambda *_: SimpleNamespace(message_count=0))
        assert count_messages(url, [queue]) == {queue: 1}
    assert give_up_tasks(url, ROLES, "it is over") == {"A/worker": 1}
    with pytest.raises(HandlerError):
        waits.result(DEADLINE_S)


def test_tasks_of_a_connected_actor_are_kept(
    caller: Actor, double_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cleanup, "GONE_AFTER_S", 0.0)
    with worker(double_url) as actor:
        assert not give_up_tasks(BrokerURL.parse(double_url), ROLES, "it is over")
        actor.start()
        assert call(caller, 3) == 3


def test_a_connection_that_is_lost_as_a_session_begins_is_an_outage(double_url, monkeypatch):
    connections = []

    def lose(connection):
        connections.append(connection)
        raise pika.exceptions.StreamLostError("EOF")

    monkeypatch.setattr(SyncConnection, "channel", lose)
    with pytest.raises(MsgConnectionError, match="lost the connection"):
        Shelf(BrokerURL.parse(double_url, "hub"), "hub").put("queue", b"runs")
    (connection,) = connections
    assert connection.closed is not None


def test_a_connection_outlasts_a_channel_that_ends_just_before_an_operation(double_url):
    connection = connect(BrokerURL.parse(double_url, "hub"), "test")

    def begin(_):
        connection.fail(pika.exceptions.ChannelClosedByBroker(404, "no exchange"))
        raise pika.exceptions.ChannelWrongStateError("the channel is closed")

    with pytest.raises(pika.exceptions.ChannelClosedByBroker):
        connection.ask(begin)
    in_thread(connection.close).result(DEADLINE_S)
