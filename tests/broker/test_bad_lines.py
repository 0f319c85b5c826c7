"""Actors whose broker is slow, frozen, full or out of reach."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

import roleml.essentials as rml
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import chunks, connection, operations, publisher
from roleml.messaging.rabbitmq.process import process_of
from roleml.messaging.transport import Presence
from roleml.shared.interfaces import Runnable
from tests.actors import DEADLINE_S, Actors, Emitter, Probe, at, in_thread, wait_until
from tests.broker.double.server import BrokerDouble
from tests.broker.node import Node
from tests.faults.proxy import Proxy
from tests.messaging.transport_contract import Peer

pytestmark = pytest.mark.one_try("reconnection")


@pytest.fixture
def line(broker_double: BrokerDouble) -> Iterator[Proxy]:
    with Proxy(broker_double.port) as proxy:
        yield proxy


@pytest.fixture
def far_url(broker_double: BrokerDouble, double_url: str, line: Proxy) -> str:
    """A URL through the line. Without heartbeats, nobody notices if it freezes."""
    return double_url.replace(f":{broker_double.port}/", f":{line.port}/") + "?heartbeat=0"


@pytest.fixture
def no_other_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a test hang if a wait ignores the deadline of the stop."""
    for module in (connection, operations, publisher):
        monkeypatch.setattr(module, "STEP_TIMEOUT_S", 10 * DEADLINE_S)
    monkeypatch.setattr(publisher, "RECONNECT_S", 10 * DEADLINE_S)


class Polite(rml.Role, Runnable):
    """A role that calls another actor when it is stopped."""

    def __init__(self) -> None:
        super().__init__()
        self._stopped = threading.Event()

    def run(self) -> None:
        self._stopped.wait()

    def stop(self) -> None:
        self._stopped.set()
        self.call(at("server/emitter"), "publish")


@pytest.mark.usefixtures("no_other_timeouts")
@pytest.mark.parametrize("fault", ["freeze", "cut"])
def test_the_deadline_of_a_stop_ends_all_waits_for_the_broker(
    far_url: str, line: Proxy, actors: Actors, fault: str
) -> None:
    actors.broker, caller = far_url, Probe()
    started = [
        actors.start("sender", {"caller": caller}),
        actors.start("polite", {"polite": Polite()}),
        actors.start("waving", handwaves=["server", "other"]),
        actors.start("server", {"emitter": Emitter()}),
    ]
    caller.call(at("server/emitter"), "publish")
    process = process_of(far_url)
    getattr(line, fault)()
    payloads = {"model": bytes(publisher.WINDOW_BYTES + 3 * chunks.CHUNK_BYTES)}
    sending = in_thread(caller.call, at("server/emitter"), "publish", payloads=payloads)
    wait_until(lambda: process.publisher._waiting)
    assert [in_thread(actor.stop, 0.1).result(DEADLINE_S) for actor in started] == [False] * 4
    assert isinstance(sending.exception(DEADLINE_S), rml.HandlerError)
    wait_until(lambda: not process.publishing._thread.is_alive() and not process.consuming._thread.is_alive())


@pytest.mark.usefixtures("no_other_timeouts")
def test_a_second_stop_shortens_the_wait_for_the_broker(far_url: str, line: Proxy, actors: Actors) -> None:
    actor = actors.start("device", broker=far_url)
    line.freeze()
    first = in_thread(actor.stop)
    wait_until(lambda: line.held_bytes and not actor.is_connected())
    assert not actor.stop(0.0)
    assert not first.result(DEADLINE_S)


def test_an_actor_that_stopped_without_its_broker_leaves_it_later(
    far_url: str, line: Proxy, broker_double: BrokerDouble, double_url: str, actors: Actors
) -> None:
    """Another actor keeps the connections of the process open."""
    stays, device = Peer("stays", far_url), actors.start("device", {"role": Emitter()}, broker=far_url)
    try:
        stays.transport.watch("device")
        line.freeze()
        assert not device.stop(0.0)
        line.mend()
        while stays.inbox.news.get(timeout=DEADLINE_S) != ("device", Presence.DOWN):
            pass

        def consumers() -> dict[str, int]:
            queues = broker_double.list_queues(double_url.rpartition("/")[2])
            return {row["name"]: row["consumers"] for row in queues if row["name"].startswith("q.device.")}

        wait_until(lambda: consumers() == {"q.device.@inbox": 0})
        assert actors.start("device", broker=far_url).stop()
    finally:
        stays.transport.stop()


@pytest.mark.usefixtures("no_other_timeouts")
def test_an_actor_stops_during_an_alarm_and_its_watchers_learn_of_it(
    breakable_node: Node, breakable_url: str, actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    actor = actors.start("device", broker=breakable_url)
    watcher = Peer("watcher", f"{breakable_url}?heartbeat=60")  # with its own connections
    try:
        watcher.transport.watch("device")
        breakable_node.raise_alarm("memory")
        transport = actor._mailbox.transport
        wait_until(lambda: transport.announce(Presence.READY) or process_of(breakable_url).publishing.blocked)
        assert not in_thread(actor.stop, 0.1).result(DEADLINE_S)
        assert "before the broker has confirmed its last messages: low on memory" in caplog.text
        breakable_node.clear_alarms()
        while watcher.inbox.news.get(timeout=DEADLINE_S) != ("device", Presence.DOWN):
            pass
    finally:
        breakable_node.clear_alarms()
        watcher.transport.stop()


def test_an_actor_is_not_connected_while_its_line_is_cut(far_url: str, line: Proxy, actors: Actors) -> None:
    actor = actors.start("device", broker=far_url)
    assert actor.is_connected()
    line.cut()
    wait_until(lambda: not actor.is_connected())
    line.mend()
    wait_until(actor.is_connected)
    actor.stop()
    assert not actor.is_connected()


def test_each_message_passes_a_line_of_256_kilobits_well_within_the_timeout_of_the_broker() -> None:
    assert max(chunks.CHUNK_BYTES, chunks.WHOLE_BYTES) * 8 / 256e3 < 30 / 3
    assert chunks.FAST_CHUNK_BYTES * 8 / 256e3 < 30


@pytest.mark.long
def test_steps_do_not_time_out_behind_a_payload_on_a_slow_line(
    far_url: str, line: Proxy, double_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, device, model = Peer("server", double_url), Peer("device", far_url), bytes(4 << 20)
    try:
        for peer in (server, device):
            peer.transport.bind("role", [], ["work"])
            peer.transport.open("role")
        with monkeypatch.context() as patch:
            for module in (operations, publisher):
                patch.setattr(module, "STEP_TIMEOUT_S", 3.0)
            patch.setattr(chunks, "CHUNK_BYTES", 128 << 10)
            line.bytes_per_s = 1e6
            server.send("device/role.work", content=model, kind=Kind.TASK)
            server.inbox.stored.get(timeout=DEADLINE_S)
            device.transport.watch("server")
            assert device.inbox.next()[1] == model
            device.send("server/role.work", content=model, kind=Kind.TASK)
            device.transport.stop()
        assert not device.inbox.stored.empty()
        assert server.inbox.next()[1] == model
    finally:
        device.transport.stop()
        server.transport.stop()


class Slow(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.free, self.seen = threading.Event(), list[str]()

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, day: str) -> None:
        self.seen.append(day)
        self.free.wait(DEADLINE_S)


@pytest.mark.parametrize("restarts", [True, False])
def test_a_role_that_is_removed_without_a_broker_leaves_no_task_for_the_next_one(
    restarts: bool, far_url: str, line: Proxy, double_url: str, actors: Actors
) -> None:
    old, new, caller, target = Slow(), Slow(), Probe(), at("device/worker")
    device = actors.start("device", {"worker": old}, broker=far_url)
    actors.start("server", {"caller": caller}, broker=double_url)
    task = caller.call_task(target, "work", {"day": "yesterday"})
    wait_until(lambda: old.seen)
    line.cut()
    wait_until(lambda: not device.is_connected())
    for role in (old, new):
        role.free.set()
    device.stop_role("worker")
    meanwhile = caller.call_task(target, "work", {"day": "meanwhile"})
    line.mend()
    wait_until(device.is_connected)
    task.result(DEADLINE_S)
    with pytest.raises(rml.CallerError, match="worker"):
        meanwhile.result(DEADLINE_S)
    if restarts:
        device.stop()
        actors.start("device", {"worker": new}, broker=double_url)
    else:
        device.add_role("worker", new)
        device.start_role("worker")
    for _ in range(2):  # a repeated task goes to the end of the queue
        caller.call_task(target, "work", {"day": "today"}).result(DEADLINE_S)
    assert new.seen == ["today", "today"]
