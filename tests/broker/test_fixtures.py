from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pika
import pytest

from roleml.messaging.rabbitmq.private.container import ContainerBroker
from roleml.messaging.rabbitmq.private.node import HERE
from roleml.messaging.rabbitmq.private.server import Server
from tests.broker import fixtures
from tests.broker.broker import Broker
from tests.broker.client import open_connection
from tests.broker.node import Node

ROOT = Path(__file__).parents[2]
seen: set[str] = set()


@pytest.mark.parametrize("run", [1, 2])
def test_each_test_has_its_own_vhost(
    broker_url: str, broker_vhost: str, broker_node: Broker, run: int
) -> None:
    assert broker_vhost not in seen
    seen.add(broker_vhost)
    connection = open_connection(broker_url)
    connection.channel().queue_declare("left behind", durable=True)
    connection.close()
    assert [row["name"] for row in broker_node.list_queues(broker_vhost)] == ["left behind"]


@pytest.mark.one_try("the test before it")
def test_the_vhosts_of_earlier_tests_are_gone(broker_url: str) -> None:
    assert seen
    for vhost in seen:
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            open_connection(broker_url.rpartition("/")[0] + f"/{vhost}")


def test_a_test_may_kill_the_breakable_node(breakable_node: Node, breakable_url: str) -> None:
    breakable_node.kill()


@pytest.mark.one_try("the test before it")
def test_the_next_test_finds_it_running(breakable_node: Node, breakable_url: str) -> None:
    open_connection(breakable_url).close()
    breakable_node.pause()


@pytest.mark.one_try("the test before it")
def test_the_next_test_does_not_find_it_paused(breakable_url: str) -> None:
    open_connection(breakable_url).close()


@pytest.mark.broker
@pytest.mark.parametrize(
    ("broker", "message"),
    [
        ("/etc", "does not contain a RabbitMQ"),
        ("amqp://127.0.0.1:1", "rabbitmq-plugins enable rabbitmq_management"),
    ],
)
@pytest.mark.first_rows(1)
def test_a_missing_broker_fails_the_tests_and_says_what_to_do(
    tmp_path: Path, broker: str, message: str
) -> None:
    output = run_test(tmp_path, "def test_it(broker_url): pass", broker)
    assert message in output
    assert "1 error" in output
    assert "skipped" not in output


def test_the_double_needs_no_broker(tmp_path: Path) -> None:
    test = "import pytest\n@pytest.mark.on_double\ndef test_it(broker_url): pass"
    assert "1 passed, 1 deselected" in run_test(tmp_path, test, "/etc", "-m", "not broker")


def run_test(folder: Path, test: str, broker: str, *options: str) -> str:
    """Run a test in a separate session, and return the output of the session."""
    (folder / "conftest.py").write_text("pytest_plugins = ['tests.broker.fixtures']\n")
    (folder / "test_it.py").write_text(test)
    options = ("-q", "-p", "no:cacheprovider", "--rootdir", str(folder), *options)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, folder],
        env={**os.environ, "ROLEML_TEST_BROKER": broker, "PYTHONPATH": str(ROOT)},
        cwd=folder, capture_output=True, text=True, check=False,
    )  # fmt: skip
    return done.stdout


def test_docker_is_used_if_no_server_is_installed(
    managed_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Container:
        """A container that runs the session's node."""

        def __init__(self, image: str) -> None:
            assert image.startswith("rabbitmq:")

        def with_exposed_ports(self, *ports: int) -> Container:
            self.ports = dict(zip(ports, (managed_node.port, managed_node.management_port), strict=True))
            return self

        def waiting_for(self, strategy: object) -> Container:
            return self

        def start(self) -> Container:
            return self

        def get_container_host_ip(self) -> str:
            return HERE

        def get_exposed_port(self, port: int) -> int:
            return self.ports[port]

    monkeypatch.delenv("ROLEML_TEST_BROKER", raising=False)
    monkeypatch.setattr(Server, "installed", staticmethod(lambda: None))
    monkeypatch.setattr(ContainerBroker, "possible", staticmethod(lambda: True))
    monkeypatch.setattr("testcontainers.core.container.DockerContainer", Container)
    assert fixtures.open_broker().version() == managed_node.version()
