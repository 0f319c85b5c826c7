"""Replicated queues on a single node, whose URL lists it twice."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.messaging.envelope import Answer, Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.cleanup import count_tasks
from roleml.messaging.rabbitmq.admin.diagnostics import probe
from roleml.messaging.rabbitmq.chunks import LARGEST_BYTES, Chunks, Transfer
from roleml.messaging.rabbitmq.process import process_of
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.actors import wait_until
from tests.broker.broker import Broker
from tests.broker.client import channel_to
from tests.broker.provisioned import provisioned
from tests.messaging.transport_contract import Peer, TransportContract, codec

pytestmark = [pytest.mark.one_try("the order of starting"), pytest.mark.broker]

LARGE = bytes(range(256)) * (2 * LARGEST_BYTES // 256)


def twice(url: str) -> str:
    login, _, place = url.rpartition("@")
    host, _, vhost = place.partition("/")
    return f"{login}@{host},{host}/{vhost}"


@pytest.fixture
def url(broker_url: str) -> str:
    return twice(broker_url)


@pytest.mark.slow
@pytest.mark.long
class TestReplicatedQueues(TransportContract):
    pass


def test_another_process_cannot_take_the_name_of_a_connected_actor(url: str) -> None:
    other_process = f"{url}?heartbeat=9"  # another URL has its own connections
    first = Peer("a", url)
    try:
        with pytest.raises(MsgConnectionError, match="'a' is already connected"):
            Peer("a", other_process)
    finally:
        first.transport.stop()
    Peer("a", other_process).transport.stop()


def test_doctor_finds_the_connected_actor_of_a_name(url: str) -> None:
    def level() -> str:
        (found,) = (each.level for each in probe(BrokerURL.parse(url), "a") if each.subject == "name")
        return found

    peer = Peer("a", url)
    assert level() == "error"
    peer.transport.stop()
    assert level() == "ok"


def test_the_next_host_is_used_if_the_name_of_the_first_is_unknown(broker_url: str) -> None:
    url = broker_url.replace("@", "@unknown.invalid,")
    Peer("a", url).transport.stop()
    assert not count_tasks(BrokerURL.parse(url), {"a": ["worker"]})
    first, *others = probe(BrokerURL.parse(url))
    assert (first.level, first.subject, first.remedy) == (
        "warning",
        "connection",
        "this host name is unknown",
    )
    assert {each.level for each in others} == {"ok"}


def test_the_errors_of_all_hosts_are_shown() -> None:
    url = "amqp://a:hidden@unknown.invalid,127.0.0.1:1/app"
    with pytest.raises(MsgConnectionError) as raised:
        Peer("a", url)
    with pytest.raises(MsgConnectionError) as of_tools:
        count_tasks(BrokerURL.parse(url), {"a": ["worker"]})
    text = str(raised.value)
    assert text == str(of_tools.value)
    assert "unknown.invalid:5672: " in text
    assert "this host name is unknown. 127.0.0.1:1: " in text
    assert "hidden" not in text


def test_the_name_of_an_actor_that_was_lost_with_its_node_can_be_used_again(
    url: str, broker_url: str
) -> None:
    with channel_to(broker_url) as channel:
        channel.exchange_declare("x.a.@name", "fanout", arguments={"alternate-exchange": "x.a.@name.lost"})
    Peer("a", url).transport.stop()


def test_permissions_of_provisioned_actors_are_enough(broker_node: Broker, broker_vhost: str) -> None:
    with provisioned(broker_node, broker_vhost, ["alice", "bob"]) as place:
        alice, bob = (Peer(name, twice(place.url(name))) for name in ("alice", "bob"))
        alice.send("bob", content=LARGE)
        assert bob.inbox.next()[1] == LARGE
        for peer in (alice, bob):
            peer.transport.stop()


def test_the_error_for_a_queue_from_a_url_with_one_host_says_how_to_delete_it(
    url: str, broker_url: str
) -> None:
    with channel_to(broker_url) as channel:
        channel.queue_declare("q.a.@inbox", durable=True, arguments=topology.inbox_arguments())
    with pytest.raises(
        MsgConnectionError, match=r"q\.a\.@inbox exists with another type.*roleml broker forget a"
    ):
        Peer("a", url)


def test_the_caller_keeps_the_body_of_a_large_task_until_it_has_the_result(url: str) -> None:
    caller, callee = Peer("caller", url), Peer("callee", url)
    uploads = process_of(url).uploads
    callee.transport.bind("r", [], ["c"])
    callee.transport.stop()
    caller.send("callee/r.c", content=LARGE, kind=Kind.TASK)
    caller.inbox.stored.get()
    for is_last in (False, True):
        callee = Peer("callee", url)
        callee.transport.bind("r", [], ["c"])
        callee.transport.open("r")
        task, content = callee.inbox.next()
        assert content == LARGE
        assert len(uploads) == 1
        if not is_last:  # it stops without sending a result
            callee.transport.unbind("r", keep_tasks=True)
            callee.transport.stop()
    result = Envelope(Kind.RESULT, task.id, task.target, task.source, task.channel, answer=Answer.VALUE)
    callee.transport.send([result], codec.encode(LARGE))
    assert caller.inbox.next()[1] == LARGE
    wait_until(lambda: len(uploads) == 0)
    for peer in (caller, callee):
        peer.transport.stop()


def test_a_missing_chunk_of_a_large_body_is_sent_again(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    add, lost = Chunks.add, []

    def lose_one(self: Chunks, source: str, headers: Any, chunk: bytes, tag: int = 0) -> Any:
        if headers["index"] == 1 and not lost:
            lost.append(headers)
            return Transfer(source)
        return add(self, source, headers, chunk, tag)

    monkeypatch.setattr(Chunks, "add", lose_one)
    alice, bob = Peer("alice", url), Peer("bob", url)
    alice.send("bob", content=LARGE)
    alice.send("bob", content="after it")
    assert [bob.inbox.next()[1] for _ in range(2)] == [LARGE, "after it"]
    assert lost
    for peer in (alice, bob):
        peer.transport.stop()
