from __future__ import annotations

import importlib
import uuid

import pytest

from roleml.messaging.embedded import EmbeddedTransport, broker_at, storing_tasks
from roleml.messaging.envelope import Kind
from roleml.messaging.transport import SCHEMES, Transport, open_transport
from tests.messaging.transport_contract import Peer, StoredTasksContract, TransportContract


@pytest.fixture
def url() -> str:
    return f"embedded://{uuid.uuid4().hex}"


class TestEmbeddedTransport(TransportContract):
    pass


class TestEmbeddedTransportThatStoresTasks(TransportContract, StoredTasksContract):
    @pytest.fixture(autouse=True)
    def stored(self, url):
        with storing_tasks(url):
            yield

    def test_the_waiting_tasks_of_a_removed_role_reach_its_actor_which_refuses_them(self, connect) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", [], ["work"])
        a.send("b/role.work", kind=Kind.TASK, id="waits")
        assert b.inbox.delivered.empty()
        b.transport.unbind("role")
        assert b.inbox.next()[0].id == "waits"

    def test_a_service_call_does_not_overtake_stored_tasks(self, connect, monkeypatch) -> None:
        a, b = connect("a"), connect("b")
        b.transport.bind("role", ["ask"], ["work"])
        for name in ("first", "second"):
            a.send("b/role.work", kind=Kind.TASK, id=name)
        arrived = []

        def deliver(envelope, body):
            if envelope.id == "first":
                a.send("b/role.ask", kind=Kind.SERVICE, id="service")
            arrived.append(envelope.id)

        monkeypatch.setattr(b.inbox, "deliver", deliver)
        b.transport.open("role")
        assert arrived == ["first", "second", "service"]

    def test_a_dead_process_cannot_close_the_queue_of_its_successor(self, connect) -> None:
        a, old = connect("a"), connect("b")
        old.transport.bind("role", [], ["work"])
        old.transport.stop()
        new = connect("b")
        new.transport.bind("role", [], ["work"])
        new.transport.open("role")
        old.transport.unbind("role")
        a.send("b/role.work", kind=Kind.TASK, id="arrives")
        assert new.inbox.next()[0].id == "arrives"


def test_brokers_with_different_urls_are_separate() -> None:
    first, second = Peer("a", f"embedded://{uuid.uuid4().hex}"), Peer("a", f"embedded://{uuid.uuid4().hex}")
    first.transport.stop()
    second.transport.stop()


def test_a_broker_is_empty_after_all_actors_have_left(url: str) -> None:
    a, b = Peer("a", url), Peer("b", url)
    a.subscribe(b, "news")
    b.subscribe(a, "news")
    a.transport.watch("b")
    for peer in (a, b):
        peer.transport.stop()
    broker = broker_at(url)
    assert not broker._members
    assert not broker._subscribers
    assert not broker._watchers


def test_the_error_for_an_unknown_scheme_lists_the_known_ones() -> None:
    with pytest.raises(ValueError, match=r"'smtp://x'.*embedded://"):
        open_transport("smtp://x", "a")


@pytest.mark.parametrize(
    "path",
    [
        *sorted(set(SCHEMES.values())),
        "roleml.messaging.link:LinkedTransport",
        "roleml.simulation.simulated_devices.network:SimulatedTransport",
    ],
)
def test_the_transports_of_roleml_implement_every_method_themselves(path: str) -> None:
    """Simulated devices inherited empty methods, and lost tasks instead of requeueing them."""
    module, _, name = path.partition(":")
    cls = getattr(importlib.import_module(module), name)
    methods = {name for name, value in vars(Transport).items() if callable(value) or name == "check"}
    assert {name for name in methods if not name.startswith("_")} <= vars(cls).keys()


def test_a_transport_needs_only_the_methods_of_33384f8() -> None:
    required = {"announce", "bind", "publish", "send", "start", "stop", "subscribe"}
    assert Transport.__abstractmethods__ == required | {"unbind", "unsubscribe", "unwatch", "watch"}


@pytest.mark.parametrize("late_call", ["watch", "unwatch", "subscribe", "unsubscribe"])
def test_a_late_call_of_a_killed_actor_takes_nothing_from_its_successor(url: str, late_call: str) -> None:
    broker, source = broker_at(url), ("b", "role")
    killed, successor = EmbeddedTransport("a", url), EmbeddedTransport("a", url)
    for member in (killed, successor):
        broker.leave(killed)
        broker.join(member)
        member.watch("b")
        member.subscribe(source, "news")
    arguments = ["b"] if "watch" in late_call else [source, "news"]
    getattr(killed, late_call)(*arguments)
    assert broker.watchers("b") == broker.subscribers(source, "news", {}) == [successor]
