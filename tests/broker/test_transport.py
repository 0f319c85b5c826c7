"""The transport contract on RabbitMQ, and features of this transport only."""

from __future__ import annotations

import itertools
import os
import re
import socket
from typing import Any

import numpy as np
import pika
import pytest

import roleml
import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Answer, Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import headers_of
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.messaging.transport import open_transport
from tests.actors import DEADLINE_S, wait_until
from tests.broker.broker import Broker
from tests.broker.client import channel_to
from tests.messaging.transport_contract import Inbox, Peer, StoredTasksContract, TransportContract

pytestmark = [pytest.mark.one_try("the order of starting"), pytest.mark.on_double]

SERVER = rml.RoleInstanceID("server", "echo")


@pytest.fixture
def url(broker_url: str) -> str:
    return broker_url


class TestRabbitTransport(TransportContract, StoredTasksContract):
    def crash(self, peer: Peer) -> None:
        """End a process that does not requeue its tasks, so that the broker has to."""
        peer.transport._inbound.tasks.give_back = peer.transport._ledger.give_up
        super().crash(peer)


def test_a_request_that_arrives_while_its_actor_starts_is_answered(
    url: str, request: pytest.FixtureRequest
) -> None:
    class Prompt(Inbox):
        def deliver(self, envelope: Envelope, body: Body) -> None:
            answer = Envelope(
                Kind.RESULT, envelope.id, envelope.target, envelope.source, "x", answer=Answer.VALUE
            )
            starting.send([answer], body)

    caller, starting = Peer("a", url), open_transport(url, "b")
    request.addfinalizer(caller.transport.stop)
    request.addfinalizer(starting.stop)
    question = Envelope(Kind.CONTROL, "1", ("a", "me"), ("b", ""), "x")
    with channel_to(url) as channel:  # the inbox has the request before the actor is there
        channel.queue_declare("q.b.@inbox", durable=True, arguments=topology.inbox_arguments())
        properties = pika.BasicProperties(headers=headers_of(question))
        channel.queue_bind("q.b.@inbox", topology.CALL, topology.inbox_key("b"))
        channel.basic_publish(
            topology.CALL, topology.inbox_key("b"), Codec().encode("here?").to_frame(), properties
        )
    starting.start(Prompt())
    envelope, content = caller.inbox.next()
    assert (envelope.kind, envelope.id, content) == (Kind.RESULT, "1", "here?")


class Echo(rml.Role):
    @rml.Service(expand=True)
    def echo(self, _: rml.RoleInstanceID, data: object) -> object:
        return data

    @rml.Task(expand=True)
    def echo_later(self, _: rml.RoleInstanceID, data: object) -> object:
        return data


def actor(name: str, url: str) -> rml.Actor:
    return rml.Actor(Context.build(ActorProfile(name)), broker=url)


@pytest.mark.parametrize("megabytes", [0.5, 3, 40])
def test_payloads_of_any_size_are_sent_both_ways(url: str, megabytes: float) -> None:
    data = np.random.default_rng(1).random(int(megabytes * 125_000))
    with actor("server", url) as server, actor("client", url) as client:
        server.add_role("echo", Echo())
        server.start()
        message = rml.Message({}, {"data": data})
        assert np.array_equal(client.call("x", SERVER, "echo", message), data)
        assert np.array_equal(client.call_task("x", SERVER, "echo-later", message).result(120), data)


def test_a_payload_of_one_megabyte_takes_few_reads_of_sockets(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # pika 1.5 read one byte at a time if a private option had the value for pika 1.4.
    reads, recv = itertools.count(), socket.socket.recv

    def counted(self: socket.socket, *args: Any) -> bytes:
        next(reads)
        return recv(self, *args)

    with actor("server", url) as server, actor("client", url) as client:
        server.add_role("echo", Echo())
        server.start()
        monkeypatch.setattr(socket.socket, "recv", counted)
        data = bytes(1_000_000)
        assert client.call("x", SERVER, "echo", rml.Message({}, {"data": data})) == data
        assert 10 < next(reads) < 1000


@pytest.mark.parametrize("nbytes", [200_000, 4_000_000])
def test_a_payload_for_many_targets_is_uploaded_once(url: str, nbytes: int) -> None:
    data = np.arange(nbytes // 8)
    with actor("server", url) as server, actor("client", url) as client:
        for n in range(4):
            server.add_role(f"echo{n}", Echo())
        server.start()
        group = [rml.RoleInstanceID("server", f"echo{n}") for n in range(4)]
        results = client.call_group("x", group, "echo", message=rml.Message({}, {"data": data}))
        assert [target for target, _ in results] == group
        assert all(np.array_equal(result, data) for _, result in results)


def test_a_name_in_use_is_refused_and_the_error_says_so(url: str) -> None:
    first = Peer("a", url)
    try:
        with pytest.raises(MsgConnectionError, match=r"'a' is already connected"):
            open_transport(url, "a").start(Inbox())
    finally:
        first.transport.stop()


def test_an_unreachable_host_is_an_error_that_names_it() -> None:
    with pytest.raises(MsgConnectionError, match=r"cannot connect to amqp://guest@127\.0\.0\.1:1/.*running"):
        open_transport("amqp://guest:guest@127.0.0.1:1/", "a").start(Inbox())


@pytest.mark.parametrize(
    ("bad", "complaint"),
    [
        ("amqp://h/?hearbeat=3", "did you mean 'heartbeat'"),
        ("amqp://h:port/", "expected host:port"),
    ],
)
def test_a_broken_url_is_explained(bad: str, complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        open_transport(bad, "a")


def limit_channels(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Limit the number of channels of each connection."""
    as_they_are = BrokerURL.parameters

    def parameters(self: BrokerURL, *args: Any) -> pika.ConnectionParameters:
        parameters = as_they_are(self, *args)
        parameters.channel_max = count
        return parameters

    monkeypatch.setattr(BrokerURL, "parameters", parameters)


def test_too_many_actors_for_one_connection_are_refused_at_once(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_channels(monkeypatch, 5)
    first = Peer("first", url)
    try:
        with pytest.raises(MsgConnectionError, match=r"no free channel for actor second.*several processes"):
            Peer("second", url)
    finally:
        first.transport.stop()


def test_a_connection_without_free_channels_still_serves_its_actors(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_channels(monkeypatch, 6)
    first, second = Peer("first", url), Peer("second", url)
    try:
        with pytest.raises(MsgConnectionError, match="no free channel for actor third"):
            Peer("third", url)
        for number in range(20):
            first.transport.watch(f"stranger-{number}")
        second.transport.watch("first")
        first.transport.stop()
        assert second.inbox.news.get(timeout=DEADLINE_S)[0] == "first"
    finally:
        first.transport.stop()
        second.transport.stop()


def test_the_broker_shows_the_owners_of_connections_and_queues(
    broker_node: Broker, broker_vhost: str, url: str
) -> None:
    with actor("server", url) as server:
        server.add_role("echo", Echo())
        server.start()
        # Over HTTP, the broker's statistics are some seconds late.
        wait_until(lambda: len(broker_node.list_connections(broker_vhost)) == 2)
        connections = [row["client_properties"] for row in broker_node.list_connections(broker_vhost)]
        pid = os.getpid()
        assert sorted(each["connection_name"] for each in connections) == [
            f"server {purpose} (pid {pid} on {socket.gethostname()})" for purpose in ("consume", "publish")
        ]
        assert {(each["product"], each["version"], each["actor"], each["pid"]) for each in connections} == {
            ("RoleML", roleml.__version__, "server", str(pid))
        }
        arguments = {row["name"]: row["arguments"] for row in broker_node.list_queues(broker_vhost)}
        assert all(each["x-rml-version"] == 3 for each in arguments.values())
        shown = {
            re.sub("[.][0-9a-f]{8}$", ".BOOT", name): (each["x-rml-role"], each["x-rml-kind"])
            for name, each in arguments.items()
        }
        assert shown == {
            "q.server.echo.services": ("echo", "service"),
            "q.server.echo.tasks": ("echo", "task"),
            "q.server.@inbox": ("@actor", "inbox"),
            "q.server.@process.BOOT": ("@process", "process"),
            "q.server.@wills.BOOT": ("@process", "wills"),
        }


def test_subscribers_declare_no_exchange_that_its_source_would_not_delete(
    broker_node: Broker, broker_vhost: str, url: str
) -> None:
    """They used to, and such exchanges stayed forever if a source had left or never started."""

    def exchanges() -> list[str]:
        names = [row["name"] for row in broker_node.list_exchanges(broker_vhost)]
        return sorted(name for name in names if name.startswith("x."))

    source, subscriber = Peer("source", url), Peer("subscriber", url)
    try:
        assert not subscriber.transport.subscribe(("never", "me"), "news")
        subscriber.subscribe(source, "news", {"kind": "x"})
        assert exchanges() == ["x.source.me.news", "x.source.me.news.where"]
        source.transport.unbind("me")
        assert exchanges() == []
        assert not subscriber.transport.subscribe(("source", "me"), "news")
        assert exchanges() == []
    finally:
        source.transport.stop()
        subscriber.transport.stop()
