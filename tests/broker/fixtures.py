"""Fixtures for tests with a real broker: `broker_node`, `broker_url`, `breakable_node` and others.

The broker is the first of these:

1. ``ROLEML_TEST_BROKER``, which is a URL (the management plugin must be on) or the folder of a server;
2. a RabbitMQ installed on this machine, of which the session starts and stops a private node;
3. a container, if Docker runs. Tests that need a private node cannot use it.

Without a broker, the tests fail and say how to get one. If they were skipped, nobody would notice in time.

Tests with the mark ``on_double`` run a second time on the double of RabbitMQ, which needs no installation.
``pytest -m "not broker" tests/broker`` runs only those. The mark ``broker`` exempts single tests of a module.
With ``on_double(long=True)``, the second time is part of `make test-long`.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

import pytest

from roleml.messaging.rabbitmq.private.container import IMAGE, ContainerBroker
from roleml.messaging.rabbitmq.private.server import Server
from tests.broker.broker import Broker
from tests.broker.double.server import BrokerDouble
from tests.broker.node import INSTALL_HINT, Node
from tests.broker.remote import RemoteBroker

_FIXTURES = {"broker_node", "broker_server", "breakable_node"}
_numbers = itertools.count(1)
DOUBLE = "double"


@dataclass
class _Brokers:
    """The brokers of the session."""

    shared: Broker | None = None
    breakable: Node | None = None
    errors: dict[str, str] = field(default_factory=dict)
    labels: list[str] = field(default_factory=list)


_KEY = pytest.StashKey[_Brokers]()


# ---- choosing a broker


def choose_server() -> Server:
    """Return the RabbitMQ installation for private nodes. A test that breaks a node always needs one."""
    wanted = os.environ.get("ROLEML_TEST_BROKER", "")
    if wanted.rstrip("/") and "://" not in wanted:
        return Server.at(wanted)
    server = Server.installed()
    if server is None:
        raise FileNotFoundError(INSTALL_HINT)
    return server


def open_broker() -> Broker:
    """Start the broker that the tests of the session share, or connect to it."""
    wanted = os.environ.get("ROLEML_TEST_BROKER", "")
    if "://" in wanted:
        remote = RemoteBroker(wanted)
        remote.version()
        return remote
    if wanted or Server.installed():
        node = Node(choose_server())
        node.start()
        return node
    return _Container()


class _Container(RemoteBroker):
    """A broker in a container, which ends with the session."""

    def __init__(self) -> None:
        if not ContainerBroker.possible():
            raise FileNotFoundError(INSTALL_HINT)
        # imported here, since `make unit` works without it
        from testcontainers.core.container import DockerContainer
        from testcontainers.core.wait_strategies import LogMessageWaitStrategy

        self._container = DockerContainer(IMAGE).with_exposed_ports(5672, 15672)
        self._container.waiting_for(LogMessageWaitStrategy("Server startup complete"))
        self._container.start()
        host = self._container.get_container_host_ip()
        port, management = (self._container.get_exposed_port(port) for port in (5672, 15672))
        super().__init__(f"amqp://guest:guest@{host}:{port}/?management=http://{host}:{management}")

    def close_connections(self, vhost: str, reason: str = "a test wants it") -> None:
        # The management API does not list connections of the last few seconds.
        done = self._container.exec(["rabbitmqctl", "close_all_connections", "--vhost", vhost, reason])
        assert done.exit_code == 0, done.output

    def stop(self) -> None:
        self._container.stop()


# ---- the session


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "broker: needs RabbitMQ (set automatically for users of the broker fixtures)"
    )
    config.addinivalue_line("markers", "on_double(long=False): also runs on the double of RabbitMQ")
    config.stash[_KEY] = _Brokers()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    marked = metafunc.definition.get_closest_marker
    if "broker_node" in metafunc.fixturenames and marked("on_double") and not marked("broker"):
        marks = [pytest.mark.long] if marked("on_double").kwargs.get("long") else []
        brokers = ["rabbitmq", pytest.param(DOUBLE, marks=marks)]
        metafunc.parametrize("broker_node", brokers, indirect=True, scope="function")


def pytest_itemcollected(item: pytest.Item) -> None:
    if _brokers_of(item):
        item.add_marker("broker")


def _brokers_of(item: pytest.Item) -> set[str]:
    """Return the fixtures of a test that need RabbitMQ."""
    callspec = getattr(item, "callspec", None)
    doubled = {"broker_node"} if callspec and callspec.params.get("broker_node") == DOUBLE else set()
    return _FIXTURES.intersection(getattr(item, "fixturenames", ())) - doubled


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    # Not in a fixture, so that the start of a node does not count towards the timeout of the first test.
    if session.config.option.collectonly:
        return
    if any("broker_node" in _brokers_of(item) for item in session.items):
        _open_shared(session.config.stash[_KEY])


def pytest_sessionfinish(session: pytest.Session) -> None:
    # pytest-xdist passes this from a worker to the process that started it.
    getattr(session.config, "workeroutput", {})["brokers"] = session.config.stash[_KEY].labels


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    node.config.stash[_KEY].labels += getattr(node, "workeroutput", {}).get("brokers", [])


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for line in dict.fromkeys(config.stash[_KEY].labels):
        terminalreporter.write_line(line)


def pytest_unconfigure(config: pytest.Config) -> None:
    for broker in (config.stash[_KEY].shared, config.stash[_KEY].breakable):
        if broker is not None:
            broker.stop()


def _open_shared(brokers: _Brokers) -> Broker | None:
    if brokers.shared is None and "shared" not in brokers.errors:
        try:
            brokers.shared = open_broker()
            brokers.labels.append(f"tests on RabbitMQ {brokers.shared.version()}: {_origin()}")
        except Exception as e:
            brokers.errors["shared"] = str(e)
    return brokers.shared


def _open_breakable(brokers: _Brokers) -> Node | None:
    if brokers.breakable is None and "breakable" not in brokers.errors:
        try:
            node = Node(choose_server())
            node.start()
            brokers.breakable = node
            brokers.labels.append(f"tests that break RabbitMQ {node.version()}: {node.server.origin}")
        except Exception as e:
            brokers.errors["breakable"] = str(e)
    return brokers.breakable


def _origin() -> str:
    wanted = urlsplit(os.environ.get("ROLEML_TEST_BROKER", ""))
    if wanted.hostname:
        return wanted.hostname
    return choose_server().origin if wanted.path or Server.installed() else f"a container of {IMAGE}"


# ---- fixtures


@pytest.fixture(scope="session")
def broker_server() -> Server:
    """The installation for nodes: ``with Node(broker_server, settings={...}) as node``, about 4 s each."""
    try:
        return choose_server()
    except FileNotFoundError as e:
        pytest.fail(str(e), pytrace=False)


@pytest.fixture(scope="session")
def managed_node(broker_server: Server) -> Iterator[Node]:
    """A node with the management plugin and fresh statistics."""
    settings = {"collect_statistics_interval": "1000"}
    with Node(broker_server, plugins=["rabbitmq_management"], settings=settings) as node:
        yield node


@pytest.fixture(scope="session")
def broker_node(request: pytest.FixtureRequest, pytestconfig: pytest.Config) -> Broker:
    """The broker of the session. Tests must not break it: see `breakable_node`."""
    if getattr(request, "param", "") == DOUBLE:
        double: Broker = request.getfixturevalue("broker_double")
        return double
    brokers = pytestconfig.stash[_KEY]
    return _open_shared(brokers) or pytest.fail(brokers.errors["shared"], pytrace=False)


def fresh_vhost() -> str:
    return f"test-{os.getpid()}-{next(_numbers)}"


@contextlib.contextmanager
def vhost_on(broker: Broker) -> Iterator[str]:
    """Yield a fresh vhost (20 ms to create, 40 ms to delete)."""
    name = fresh_vhost()
    broker.add_vhost(name)
    yield name
    broker.delete_vhost(name)


@pytest.fixture
def broker_vhost(broker_node: Broker) -> Iterator[str]:
    """A fresh vhost on the session's broker."""
    with vhost_on(broker_node) as name:
        yield name


@pytest.fixture
def broker_url(broker_node: Broker, broker_vhost: str) -> str:
    """The administrator's URL of a fresh vhost, which is deleted after the test."""
    return broker_node.url(vhost=broker_vhost)


@pytest.fixture(scope="session")
def broker_double() -> Iterator[BrokerDouble]:
    double = BrokerDouble()
    yield double
    double.stop()


@pytest.fixture
def double_url(broker_double: BrokerDouble) -> Iterator[str]:
    """The same as `broker_url`, but on the double."""
    with vhost_on(broker_double) as name:
        yield broker_double.url(vhost=name)


@pytest.fixture
def breakable_node(pytestconfig: pytest.Config) -> Iterator[Node]:
    """A node that a test may kill, pause, restart or put into an alarm. It is repaired for the next test."""
    brokers = pytestconfig.stash[_KEY]
    node = _open_breakable(brokers) or pytest.fail(brokers.errors["breakable"], pytrace=False)
    if not node.running:
        node.kill()
        node.start()
    yield node
    if node.running:
        node.resume()
        node.clear_alarms()


@pytest.fixture
def breakable_url(breakable_node: Node) -> Iterator[str]:
    """The administrator's URL of a fresh vhost on the breakable node."""
    name = fresh_vhost()
    breakable_node.add_vhost(name)
    yield breakable_node.url(vhost=name)
    if breakable_node.running:
        breakable_node.resume()
        breakable_node.delete_vhost(name)
