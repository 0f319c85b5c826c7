"""`roleml doctor` finds each of these faults on a real broker."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any

import pika
import pytest

import roleml
from roleml.cli.main import main
from roleml.cli.observer import Observer, observing
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin import diagnostics
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.admin.permissions import grant_of
from roleml.messaging.rabbitmq.admin.sync_connection import SyncConnection, connect
from tests.actors import DEADLINE_S, Actors, Probe, wait_until
from tests.broker.client import channel_to
from tests.broker.node import Node

pytestmark = pytest.mark.broker


@pytest.fixture
def managed(managed_node: Node) -> Node:
    """The node, once it has statistics. Until then, the doctor warns."""
    login = f"{managed_node.admin}:{managed_node.admin}"
    api = ManagementAPI(f"http://{login}@127.0.0.1:{managed_node.management_port}")
    wait_until(lambda: all("mem_used" in node for node in api.get("nodes")))
    return managed_node


Doctor = Callable[..., list[dict[str, Any]]]


@pytest.fixture
def doctor(managed: Node, managed_vhost: str, capsys: pytest.CaptureFixture[str]) -> Doctor:
    """Return a function that runs `roleml doctor --json`, checks its exit code and returns the findings."""

    def run(
        *arguments: str, user: str | None = None, password: str = "", management: bool = True
    ) -> list[dict[str, Any]]:
        url = managed.url(user, password, managed_vhost) if user else managed.url(vhost=managed_vhost)
        login = f"{managed.admin}:{managed.admin}"
        if management:
            arguments = (*arguments, "--management", f"http://{login}@127.0.0.1:{managed.management_port}")
        code = main(["doctor", "--broker", url, "--json", *arguments])
        found: list[dict[str, Any]] = json.loads(capsys.readouterr().out)
        errors = {each["subject"] for each in found if each["level"] == "error"}
        assert code == (3 if "connection" in errors else 1 if errors else 0)
        assert all(each["remedy"] for each in found if each["level"] != "ok")
        return found

    return run


def bad(found: list[dict[str, Any]]) -> list[tuple[str, str]]:
    return [(each["level"], each["subject"]) for each in found if each["level"] != "ok"]


def text_of(found: list[dict[str, Any]], subject: str) -> str:
    return " ".join(f"{each['text']} {each['remedy']}" for each in found if each["subject"] == subject)


def test_a_healthy_broker_has_no_faults(
    doctor: Doctor, managed: Node, managed_vhost: str, managed_actors: Actors
) -> None:
    managed_actors.start("alice", {"probe": Probe()})
    wait_until(
        lambda: (
            f"1 process is connected, running RoleML {roleml.__version__}" in text_of(doctor(), "versions")
        )
    )
    found = doctor("--actor", "bob")
    assert bad(found) == []
    seen = {each["subject"] for each in found}
    assert seen >= {"version", "permission", "messages", "name", "node", "consumers"}
    left = [row["name"] for row in managed.list_queues(managed_vhost) if "doctor" in row["name"]]
    assert left == []


def test_it_changes_nothing_on_a_broker_without_actors(
    doctor: Doctor, managed: Node, managed_vhost: str
) -> None:
    assert bad(doctor()) == []
    assert managed.list_queues(managed_vhost) == []
    assert not [row for row in managed.list_exchanges(managed_vhost) if row["name"].startswith("rml")]


def test_fault_1_a_wrong_password(doctor: Doctor) -> None:
    found = doctor(user="guest", password="wrong", management=False)
    assert bad(found) == [("error", "connection")]
    assert "the user name or the password is wrong" in text_of(found, "connection")


@pytest.mark.parametrize(
    ("permissions", "complaint"),
    [
        ({"configure": "^$"}, "cannot create queues such as"),
        ({"configure": "^q.*"}, "cannot create the exchange rml.call, which does not exist yet"),
        ({"write": "^$"}, "cannot publish a small message"),
    ],
)
def test_fault_2_a_missing_permission(
    doctor: Doctor, managed: Node, managed_vhost: str, permissions: dict[str, str], complaint: str
) -> None:
    managed.add_user("eve", "secret")
    try:
        managed.set_permissions("eve", managed_vhost, **permissions)
        found = doctor(user="eve", password="secret")
        assert ("error", "permission") in bad(found)
        assert complaint in text_of(found, "permission")
        assert "rabbitmqctl set_permissions -p app eve" in text_of(found, "permission")
    finally:
        managed.delete_user("eve")


def test_fault_3_the_management_plugin_is_off(doctor: Doctor) -> None:
    found = doctor("--management", "http://guest:guest@127.0.0.1:1", management=False)
    assert bad(found) == [("warning", "management")]
    assert "rabbitmq-plugins enable rabbitmq_management" in text_of(found, "management")


@pytest.mark.long
def test_fault_4_an_alarm(doctor: Doctor, managed: Node) -> None:
    managed.raise_alarm("memory")
    try:
        wait_until(lambda: "short of memory" in text_of(doctor(), "alarm"), DEADLINE_S)
        assert "the broker does not accept messages" in text_of(doctor(), "alarm")
    finally:
        managed.clear_alarms()
    wait_until(lambda: not bad(doctor()), DEADLINE_S)


def test_fault_5_two_actors_of_one_name(doctor: Doctor, managed_actors: Actors) -> None:
    managed_actors.start("alice", {"probe": Probe()})
    found = doctor("--actor", "alice")
    assert bad(found) == [("error", "name")]
    assert "an actor named 'alice' is connected already" in text_of(found, "name")


def test_fault_6_actors_of_different_versions(
    doctor: Doctor, managed: Node, managed_vhost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    parameters = pika.URLParameters(managed.url(vhost=managed_vhost))
    parameters.client_properties = {
        "product": "RoleML",
        "version": "0.3.1",
        "connection_name": "old consume (pid 1)",
    }
    with contextlib.closing(SyncConnection(parameters)):
        wait_until(lambda: ("error", "version skew") in bad(doctor()), DEADLINE_S)
        assert "0.3.1: old" in text_of(doctor(), "version skew")


def test_fault_7_tasks_without_a_consumer(doctor: Doctor, managed: Node, managed_vhost: str) -> None:
    with channel_to(managed.url(vhost=managed_vhost)) as channel:
        queue = topology.request_queue("gone", "trainer", Kind.TASK)
        for name in (queue, topology.dead_queue("gone")):
            channel.queue_declare(name, durable=True)
            channel.basic_publish("", name, b"x")
        channel.exchange_declare(topology.event_exchange(("gone", "trainer"), "news"), "fanout", durable=True)
        wait_until(lambda: ("warning", "tasks") in bad(doctor()), DEADLINE_S)
        found = doctor()
        assert "actor gone is not connected, but 1 of its event exchanges remain" in text_of(
            found, "leftovers"
        )
        assert "gone/trainer has 1 stored message that no running actor" in text_of(found, "consumers")
        assert "1 tasks of actor gone are dead-lettered" in text_of(found, "tasks")
    assert main(["doctor", "--broker", managed.url(vhost=managed_vhost), "--strict"]) == 1


def test_fault_8_the_size_limit_of_messages_is_below_that_of_chunks(doctor: Doctor, managed: Node) -> None:
    before = managed.evaluate("{ok, Size} = application:get_env(rabbit, max_message_size), Size")
    limit = (
        "application:set_env(rabbit, max_message_size, {0}), persistent_term:put(max_message_size, {0}), ok"
    )
    managed.evaluate(limit.format(1 << 19))
    try:
        found = doctor()
        assert bad(found) == [("error", "limits")]
        assert "a chunk of 1 MiB is refused" in text_of(found, "limits")
        assert "max_message_size" in text_of(found, "limits")
    finally:
        managed.evaluate(limit.format(before))


@pytest.mark.long
@pytest.mark.parametrize(
    ("definition", "loses"),
    [
        ('{"message-ttl": 60000}', True),
        pytest.param('{"max-length": 10}', True, marks=pytest.mark.long),
        ('{"max-length-bytes": 1000000000, "overflow": "reject-publish"}', False),
    ],
)
def test_fault_9_a_policy_that_loses_messages(
    doctor: Doctor, managed: Node, managed_vhost: str, definition: str, loses: bool
) -> None:
    managed.ctl("set_policy", "-p", managed_vhost, "everything", ".*", definition)
    assert bad(doctor()) == ([("warning", "limits")] if loses else [])
    managed.ctl(
        "set_policy", "-p", managed_vhost, "others", "^q[.]", '{"queue-mode": "lazy"}', "--priority", "9"
    )
    assert bad(doctor()) == []  # only the policy with the highest priority applies


def test_a_provisioned_actor_can_run_it(doctor: Doctor, managed: Node, managed_vhost: str) -> None:
    with channel_to(managed.url(vhost=managed_vhost)) as channel:
        for exchange in (topology.CALL, topology.PRESENCE):
            channel.exchange_declare(exchange, "topic", durable=True)
    grant, user = grant_of("alice"), topology.user_of(managed_vhost, "alice")
    managed.add_user(user, "secret")
    try:
        managed.set_permissions(user, managed_vhost, grant.configure, grant.write, grant.read)
        for topic in grant.topics:
            managed.set_topic_permissions(user, managed_vhost, topic.exchange, topic.write, topic.read)
        assert bad(doctor("--actor", "alice", user=user, password="secret")) == []
        assert bad(doctor(user=user, password="secret")) == []
    finally:
        managed.delete_user(user)


def test_the_output_is_readable_text_by_default(
    managed: Node, managed_vhost: str, capsys: pytest.CaptureFixture[str]
) -> None:
    url = managed.url("guest", "wrong", managed_vhost)
    assert main(["doctor", "--broker", url]) == 3
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("ERROR   connection: cannot connect to amqp://guest@127.0.0.1:")
    assert lines[1] == "        -> the user name or the password is wrong [RML-B001]"
    assert "wrong" not in lines[0].partition("://")[2].partition("@")[0]


@pytest.mark.parametrize("arguments", [[], ["--broker", "embedded://"]])
def test_it_needs_a_rabbitmq(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["doctor", *arguments]) == 2
    assert "needs a RabbitMQ" in capsys.readouterr().err


def test_the_name_of_a_running_observer_is_no_fault(doctor: Doctor, managed_actors: Actors) -> None:
    with observing(managed_actors.broker, Observer(), name="alice"):
        wait_until(lambda: "is an observer" in text_of(doctor("--actor", "alice"), "name"))


@pytest.mark.parametrize(
    ("product", "version", "level", "text"),
    [
        ("LavinMQ", "2.9.1", "warning", "is untested"),
        ("LavinMQ", "4.0.0", "warning", "is untested"),
        ("RabbitMQ", "3.8.9", "error", "upgrade it"),
        ("Tanzu RabbitMQ", "4.1.0", "ok", ""),
    ],
)
def test_it_names_the_product_and_compares_only_versions_of_rabbitmq(
    doctor: Doctor, monkeypatch: pytest.MonkeyPatch, product: str, version: str, level: str, text: str
) -> None:
    def connect_to_product(*arguments: Any) -> SyncConnection:
        connection = connect(*arguments)
        connection.server |= {"product": product, "version": version}
        return connection

    monkeypatch.setattr(diagnostics, "connect", connect_to_product)
    found = doctor()
    assert [each["level"] for each in found if each["subject"] == "version"] == [level]
    said = text_of(found, "version")
    assert said.startswith(f"{product} {version} at ")
    assert text in said
    assert ("upgrade" in said) == (level == "error")


@pytest.mark.parametrize(
    ("owner", "objects", "subject"),
    [("vhost", "connections", "connection"), ("user", "connections", "connection"),
     ("vhost", "queues", "limits"), ("user", "channels", "limits")],
)  # fmt: skip
def test_it_names_the_limit_that_is_reached(
    doctor: Doctor, managed: Node, managed_vhost: str, owner: str, objects: str, subject: str
) -> None:
    api = ManagementAPI(f"http://{managed.admin}:{managed.admin}@127.0.0.1:{managed.management_port}")
    managed.add_user("limited", "secret")
    try:
        managed.set_permissions("limited", managed_vhost)
        name = managed_vhost if owner == "vhost" else "limited"
        api._ask("PUT", (f"{owner}-limits", name, f"max-{objects}"), b'{"value": 0}')
        said = text_of(doctor(user="limited", password="secret"), subject)
    finally:
        managed.delete_user("limited")
    assert f"the broker's limit of {objects} is reached" in said
    assert f"raise max-{objects}" in said


def test_a_connection_that_is_lost_during_the_tests_is_a_finding(
    doctor: Doctor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose(_: SyncConnection) -> None:
        raise pika.exceptions.StreamLostError("EOF")

    monkeypatch.setattr(SyncConnection, "channel", lose)
    found = doctor()
    assert bad(found) == [("error", "connection")]
    assert "lost the connection to" in text_of(found, "connection")
