"""Tasks that take longer than the broker's delivery timeout, and frozen actors."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest

import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import presence, topology
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import in_thread, wait_until
from tests.broker.broker import Broker
from tests.broker.client import open_connection
from tests.broker.double.server import BrokerDouble
from tests.broker.node import Node
from tests.broker.test_recovery import WORKER, Callee, runs, work
from tests.messaging.transport_contract import Peer

pytestmark = [pytest.mark.one_try("reconnection"), pytest.mark.cold_starts]

FROZEN = rml.RoleInstanceID("frozen", "worker")


@pytest.fixture
def impatient(broker_server: Server) -> Iterator[Node]:
    """A broker with a delivery timeout of two seconds, which it checks every second.

    On a busy machine, an actor may need most of that time to consume its queues again.
    """
    with Node(broker_server, settings={"consumer_timeout": 2000}) as node:
        node.evaluate("ok = application:set_env(rabbit, channel_tick_interval, 1000)")
        node.add_vhost("app")
        yield node


@pytest.mark.long
def test_a_long_task_runs_once_and_a_frozen_actor_is_noticed_within_half_a_minute(
    impatient: Node, broker_url: str, tmp_path: Path
) -> None:
    """One test for both, since each takes long."""
    url = impatient.url(vhost="app")
    caller, witness = (
        rml.Actor(Context.build(ActorProfile("caller")), broker=each) for each in (url, broker_url)
    )
    caller.start()
    witness.start()
    callee = Callee(url)
    frozen = Callee(broker_url, name="frozen")
    try:
        task = work(caller, tmp_path / "journal", seconds=25.0)
        hanging = in_thread(witness.call, "x", FROZEN, "hang", rml.Message.empty())
        frozen.wait_for("hanging")
        os.kill(frozen.process.pid, signal.SIGSTOP)
        with pytest.raises(rml.HandlerError, match=r"frozen left before frozen/worker\.hang answered"):
            hanging.result(60)

        assert task.result(120) == "done"
        assert runs(tmp_path / "journal") == 1
        # Later versions have this timeout for quorum queues only.
        if tuple(map(int, impatient.version().split(".")[:2])) < (4, 3):
            assert impatient.log(1_000_000).count("delivery acknowledgement on channel") > 5
        assert work(caller, tmp_path / "again").result(120) == "done"
        assert caller.call("x", WORKER, "pid", rml.Message.empty()) == callee.process.pid
    finally:
        frozen.kill()
        callee.close()
        caller.stop()
        witness.stop()


@pytest.mark.long
def test_the_loss_of_an_actor_is_noticed_although_its_last_will_was_read_too_early(
    broker_node: Broker, broker_vhost: str, broker_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A broker requeues a last will after ``consumer_timeout``. Only a living actor writes a new one."""
    monkeypatch.setattr(presence, "PING_AGAIN_S", ())  # no pings soon after the first contact
    caller = rml.Actor(Context.build(ActorProfile("caller")), broker=broker_url)
    caller.start()
    frozen = Callee(f"{broker_url}?heartbeat=1", name="frozen")
    hanging = in_thread(caller.call, "x", FROZEN, "hang", rml.Message.empty())
    try:
        frozen.wait_for("hanging")
        os.kill(frozen.process.pid, signal.SIGSTOP)
        monkeypatch.setattr(presence, "PING_AGAIN_S", (1.0, 2.0, 4.0, 8.0))
        with contextlib.closing(open_connection(broker_url)) as connection:
            channel = connection.channel()
            (wills,) = (
                row["name"]
                for row in broker_node.list_queues(broker_vhost)
                if row["name"].startswith("q.frozen.@wills.")
            )
            channel.queue_delete(wills)
            headers = {"kind": "presence", "actor": "frozen", "state": "lost", "boot": "b"}
            properties = pika.BasicProperties(headers=headers)
            channel.basic_publish(topology.PRESENCE, topology.presence_key("frozen", "lost"), b"", properties)
        with pytest.raises(rml.HandlerError, match=r"frozen left before frozen/worker\.hang answered"):
            hanging.result(120)
    finally:
        frozen.kill()
        caller.stop()


@pytest.mark.parametrize("newest_first", [False, True])
def test_an_actor_whose_channels_are_all_closed_at_once_consumes_its_queues_again_once(
    broker_double: BrokerDouble, double_url: str, newest_first: bool
) -> None:
    """Two attempts used to run at the same time, and the consumers of one locked the queues for the other."""
    caller, callee = Peer("caller", double_url), Peer("callee", double_url)
    callee.transport.bind("role", [], ["work"])
    callee.transport.open("role")
    try:
        for task in ["1", "2"]:
            caller.send("callee/role.work", kind=Kind.TASK, id=task)
            assert callee.inbox.next()[0].id == task
            broker_double.take_back(double_url.rpartition("/")[2], newest_first=newest_first)
    finally:
        callee.transport.stop()
        caller.transport.stop()


def test_a_role_that_is_added_while_queues_are_consumed_again_gets_its_requests(double_url: str) -> None:
    caller, callee = Peer("caller", double_url), Peer("callee", double_url)
    try:
        consumer = callee.transport._consumer  # type: ignore[attr-defined]
        consumer._connection.post(consumer._operations.start_over, "a test")
        callee.transport.bind("role", ["serve"], ["work"])
        consumer._connection.post(consumer._operations.start_over, "a test")
        callee.transport.open("role")
        caller.send("callee/role.work", kind=Kind.TASK, id="task")
        assert callee.inbox.next()[0].id == "task"
        caller.send("callee/role.serve", kind=Kind.SERVICE, id="service")
        assert callee.inbox.next()[0].id == "service"
    finally:
        callee.transport.stop()
        caller.transport.stop()


def test_no_connection_stays_open_to_a_host_that_does_not_answer(
    broker_double: BrokerDouble, double_url: str
) -> None:
    """The broker used to keep the queues for the old connection, whose socket stayed open."""
    vhost = double_url.rpartition("/")[2]
    caller, callee = Peer("caller", f"{double_url}?heartbeat=100"), Peer("callee", double_url)
    process = callee.transport._process  # type: ignore[attr-defined]
    try:
        for connection in (process.publishing, process.consuming):
            connection.post(connection.leave_host)
        caller.send("callee", content="after that")
        assert callee.inbox.next()[1] == "after that"
        wait_until(lambda: len(broker_double.list_connections(vhost)) == 4)
    finally:
        callee.transport.stop()
        caller.transport.stop()
