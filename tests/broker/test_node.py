"""Tests of the nodes that all tests with a broker use."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from pathlib import Path

import pika
import pytest

from roleml.messaging.rabbitmq.admin.sync_connection import SyncChannel
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import DEADLINE_S, wait_until
from tests.broker import client
from tests.broker.client import channel_to
from tests.broker.node import Node, NodeError, speaks_amqp
from tests.broker.remote import RemoteBroker, RemoteError

pytestmark = [
    pytest.mark.broker,
]  # a start takes 4 s on an idle machine, 10 s on a busy one


def is_alive(pid: int) -> bool:
    """Return true if the process or a member of its group exists."""
    for check in (os.kill, os.killpg):
        with contextlib.suppress(ProcessLookupError):
            check(pid, 0)
            return True
    return False


def publish(channel: SyncChannel, queue: str, body: bytes) -> None:
    channel.confirm_delivery()
    channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2), mandatory=True)


@pytest.fixture
def node(breakable_node: Node) -> Node:
    return breakable_node


def test_a_client_declares_publishes_and_gets(node: Node) -> None:
    with channel_to(node.url()) as channel:
        channel.queue_declare("greetings", exclusive=True)
        publish(channel, "greetings", b"hello")
        assert channel.basic_get("greetings", auto_ack=True)[2] == b"hello"


@pytest.mark.long
def test_durable_messages_survive_a_restart_and_a_kill(node: Node) -> None:
    with channel_to(node.url()) as channel:
        channel.queue_declare("kept", durable=True)
        publish(channel, "kept", b"still here")
    port = node.port
    node.restart()  # before this restart, a kill might lose the queue, since RabbitMQ stores it with a delay
    assert node.port == port
    with channel_to(node.url()) as channel:
        assert channel.basic_get("kept", auto_ack=True)[2] == b"still here"
        publish(channel, "kept", b"even now")
        pid = node.pid
        node.kill()
        assert not is_alive(pid)
        assert not speaks_amqp(node.port)
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            channel.queue_declare("kept", passive=True)
    node.start()
    with channel_to(node.url()) as channel:
        assert channel.basic_get("kept", auto_ack=True)[2] == b"even now"


def test_a_paused_node_is_silent_until_it_is_resumed(node: Node) -> None:
    node.pause()
    with socket.create_connection(("127.0.0.1", node.port)) as connection:
        connection.sendall(b"AMQP\x00\x00\x09\x01")
        connection.settimeout(0.3)
        try:
            with pytest.raises(TimeoutError):
                connection.recv(1)
        finally:
            node.resume()  # for the other tests
        connection.settimeout(DEADLINE_S)
        assert connection.recv(1)


def test_an_alarm_blocks_publishers_until_it_is_cleared(node: Node) -> None:
    with channel_to(node.url()) as channel:
        node.raise_alarm("memory")
        try:
            channel.basic_publish("", "nowhere", b"")
            wait_until(lambda: channel.connection.blocked)
        finally:
            node.clear_alarms()
        wait_until(lambda: not channel.connection.blocked)


def test_a_blocked_connection_can_be_closed(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PATIENCE_S", 1)
    node.raise_alarm("memory")
    try:
        with channel_to(node.url()) as channel:
            channel.basic_publish("", "nowhere", b"")
        assert channel.connection.closed
    finally:
        node.clear_alarms()


def test_vhosts_are_separate(node: Node) -> None:
    for vhost in ("one", "two"):
        node.add_vhost(vhost)
    with channel_to(node.url(vhost="one")) as channel, channel_to(node.url(vhost="two")) as other:
        channel.queue_declare("q", durable=True, arguments={"x-expires": 60_000, "x-rml-list": [1, "b"]})
        publish(channel, "q", b"1")
        wait_until(lambda: [row["messages_ready"] for row in node.list_queues("one")] == [1])
        (row,) = node.list_queues("one")
        assert (row["name"], row["arguments"]["x-rml-list"]) == ("q", [1, "b"])
        assert node.list_queues("two") == []
        with pytest.raises(pika.exceptions.ChannelClosedByBroker):
            other.queue_declare("q", passive=True)
    for vhost in ("one", "two"):
        node.delete_vhost(vhost)
    assert "one" not in node.ctl("list_vhosts")


def test_users_have_the_permissions_they_are_given(node: Node) -> None:
    node.add_user("eve", 'it\'s "secret" \\ é')
    node.set_permissions("eve", "/", configure="^mine$", write="^mine$", read="^$")
    node.set_topic_permissions("eve", "/", "amq.topic", write="^a$", read="^b$")
    with channel_to(node.url("eve", 'it\'s "secret" \\ é')) as channel:
        channel.queue_declare("mine", exclusive=True)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
            channel.queue_declare("yours", exclusive=True)
        assert {row["user"] for row in node.list_connections("/")} == {"eve"}
        node.close_connections("/")
        wait_until(lambda: channel.connection.closed)
        assert "a test wants it" in str(channel.connection.closed)
    node.delete_user("eve")


@pytest.mark.long
def test_a_second_node_shares_nothing_and_stop_deletes_it(node: Node, broker_server: Server) -> None:
    with Node(broker_server) as other:
        assert {node.port, node.distribution_port}.isdisjoint({other.port, other.distribution_port})
        other.add_vhost("only there")
        with (
            pytest.raises(pika.exceptions.ProbableAccessDeniedError),
            channel_to(node.url(vhost="only there")),
        ):
            pass
        assert other.evaluate("length(nodes())") == node.evaluate("length(nodes())") == 0

        pids, folder = [other.pid, other.epmd_pid], other.folder
        assert folder is not None
        assert folder.exists()
        assert all(pid is not None and is_alive(pid) for pid in pids)
        other.pause()
        other.stop()
        other.stop()
        assert not any(is_alive(pid) for pid in pids if pid)
        assert not folder.exists()


STARTS_A_NODE = """
from tests.broker.fixtures import choose_server
from tests.broker.node import Node
node = Node(choose_server())
node.start()
print(node.pid, node.epmd_pid, node.folder, flush=True)
input()
"""
#: It ends before it has connected to the node's console.
BEGINS_TO_START_ONE = """
import os
from tests.broker import node as module
from tests.broker.fixtures import choose_server
module.START_DEADLINE_S = 1.0
node = module.Node(choose_server())
node._prepare()
node._launch()
print(node.pid, node.epmd_pid, node.folder, flush=True)
input()
"""


@pytest.mark.long
@pytest.mark.parametrize("program", [STARTS_A_NODE, BEGINS_TO_START_ONE])
@pytest.mark.cold_starts
def test_a_killed_session_leaves_no_process_and_no_folder(program: str) -> None:
    root = Path(__file__).parents[2]
    with subprocess.Popen(
        [sys.executable, "-c", program], env={**os.environ, "PYTHONPATH": str(root)}, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE, text=True,
    ) as session:  # fmt: skip
        assert session.stdout is not None
        pid, epmd_pid, folder = session.stdout.readline().split()
        assert is_alive(int(pid))
        session.kill()
    # The init process reaps orphans, perhaps late. A zombie does not count as running.
    wait_until(lambda: not any(is_running(int(pid)) for pid in (pid, epmd_pid)) and not Path(folder).exists())


def is_running(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    return is_alive(pid) and not Path("/proc/self/stat").exists()


def test_a_node_that_does_not_start_says_why_and_leaves_nothing(broker_server: Server) -> None:
    node = Node(broker_server, settings={"no.such.setting": "1"})
    with pytest.raises(NodeError, match=r"no\.such\.setting"):
        node.start()
    assert node.folder is None
    assert node.epmd_pid is None
    assert not node.running


def test_a_folder_without_a_server_is_refused(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="does not contain a RabbitMQ"):
        Server.at(tmp_path)


def test_a_broker_at_a_url_is_administered_over_http(managed_node: Node) -> None:
    remote = RemoteBroker(f"{managed_node.url()}?management=http://127.0.0.1:{managed_node.management_port}")
    assert remote.version() == managed_node.version()
    remote.add_vhost("far/away")
    remote.add_user("eve", "secret")
    remote.set_permissions("eve", "far/away", read="^$")
    remote.set_topic_permissions("eve", "far/away", "amq.topic", write="^a$", read="^b$")
    with channel_to(remote.url(vhost="far/away")) as channel:
        channel.queue_declare("q", durable=True)
        channel.queue_bind("q", "amq.topic", "key")
        wait_until(lambda: [row["name"] for row in remote.list_queues("far/away")] == ["q"])
        assert "amq.topic" in {row["name"] for row in remote.list_exchanges("far/away")}
        for broker in (remote, managed_node):
            bindings = {(row["source"], row["destination_type"]) for row in broker.list_bindings("far/away")}
            assert bindings == {("", "queue"), ("amq.topic", "queue")}
        wait_until(lambda: len(remote.list_connections("far/away")) == 1)
        remote.close_connections("far/away")
        wait_until(lambda: channel.connection.closed)
        assert "a test wants it" in str(channel.connection.closed)
    remote.delete_user("eve")
    remote.delete_vhost("far/away")
    with pytest.raises(RemoteError, match="404"):
        remote.list_queues("far/away")


def test_a_url_without_management_says_how_to_get_it(node: Node) -> None:
    with pytest.raises(RemoteError, match="rabbitmq-plugins enable rabbitmq_management"):
        RemoteBroker(node.url() + "?management=http://127.0.0.1:1").version()
