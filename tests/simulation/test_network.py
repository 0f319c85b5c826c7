"""A simulated device between an actor and its broker delays messages, and keeps the transport's promises."""

from __future__ import annotations

import random
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.role.exceptions import TaskResultTimeoutError
from roleml.messaging.embedded import storing_tasks
from roleml.messaging.envelope import Kind
from roleml.messaging.transport import Absence, Presence, wrapped_transports
from roleml.simulation.simulated_devices.availability import Intervals
from roleml.simulation.simulated_devices.device import Device
from roleml.simulation.simulated_devices.network import SimulatedTransport
from roleml.simulation.simulated_devices.timeline import Timeline
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread
from tests.messaging.transport_contract import Peer, StoredTasksContract, TransportContract
from tests.simulation.now import Now

Wrap = Callable[..., Any]


@pytest.fixture
def url() -> str:
    return f"embedded://{uuid.uuid4().hex}"


@pytest.fixture
def timeline() -> Iterator[Timeline]:
    timeline = Timeline()
    timeline.begin()
    yield timeline
    timeline.stop()


@pytest.fixture
def now() -> Iterator[Now]:
    now = Now()
    yield now
    now.stop()


class TestSimulatedTransport(TransportContract):
    @pytest.fixture(autouse=True)
    def devices(self, timeline: Timeline) -> Iterator[None]:
        device = Device(up_bytes_per_s=1e9, down_bytes_per_s=1e9, latency_s=0.0005, jitter_s=0.001, seed="0")
        with wrapped_transports(lambda transport: SimulatedTransport(transport, device, timeline)):
            yield


class TestSimulatedTransportWithStoredTasks(TestSimulatedTransport, StoredTasksContract):
    @pytest.fixture(autouse=True)
    def stored(self, url: str) -> Iterator[None]:
        with storing_tasks(url):
            yield


class TestSimulatedTransportThatKeepsTasks(TestSimulatedTransport):
    @pytest.fixture
    def url(self, double_url: str) -> str:
        return double_url


def connect(name: str, url: str, device: Device, timeline: Timeline) -> Peer:
    with wrapped_transports(lambda transport: SimulatedTransport(transport, device, timeline)):
        return Peer(name, url)


@pytest.fixture
def pair(url: str, now: Now) -> Iterator[Callable[[Device], tuple[Peer, Peer]]]:
    """Return a peer on a slow device, and one on a perfect device."""
    peers: list[Peer] = []

    def make(device: Device) -> tuple[Peer, Peer]:
        peers.extend([connect("a", url, device, now), connect("b", url, Device(), now)])
        return peers[0], peers[1]

    yield make
    for peer in peers:
        peer.transport.stop()


Pair = Callable[[Device], tuple[Peer, Peer]]


def test_a_message_occupies_the_uplink_according_to_its_size(pair: Pair, now: Now) -> None:
    a, b = pair(Device(up_bytes_per_s=1000))
    for number in range(3):
        a.send("b", content=bytes([number]) * 2000)  # somewhat more than two seconds each
    for number in range(3):
        now.move_to(2.0 * (number + 1))
        assert b.inbox.delivered.empty()
        now.move_to(2.1 * (number + 1))
        assert b.inbox.next()[1] == bytes([number]) * 2000


def test_one_upload_reaches_several_receivers(pair: Pair, now: Now, url: str) -> None:
    a, b = pair(Device(up_bytes_per_s=1000))
    c = connect("c", url, Device(), now)
    a.send("b", "c", content=bytes(2000))
    now.move_to(2.1)
    assert len(b.inbox.next()[1]) == len(c.inbox.next()[1]) == 2000
    c.transport.stop()


def test_a_message_occupies_the_downlink_but_latency_does_not(pair: Pair, now: Now) -> None:
    a, b = pair(Device(latency_s=10.0))
    for number in range(3):
        b.send("a", content=number)
    now.move_to(0)
    now.move_to(9.9)
    assert a.inbox.delivered.empty()
    now.move_to(10.1)
    assert [a.inbox.next()[1] for _ in range(3)] == [0, 1, 2]


def test_messages_wait_while_the_device_is_offline(pair: Pair, now: Now) -> None:
    a, b = pair(Device(online=Intervals([[0, 1], [5, 6]])))
    now.move_to(2)
    a.send("b", content="up")
    b.send("a", content="down")
    now.move_to(2)
    now.move_to(4.9)
    assert a.inbox.delivered.empty()
    assert b.inbox.delivered.empty()
    now.move_to(5)
    assert (a.inbox.next()[1], b.inbox.next()[1]) == ("down", "up")


def test_a_task_cancelled_while_its_device_is_offline_does_not_arrive(pair: Pair, now: Now) -> None:
    a, b = pair(Device(online=Intervals([[0, 1], [5, 6]])))
    a.transport.bind("role", [], ["work"])
    now.move_to(2)
    for kind, name in ((Kind.TASK, "old"), (Kind.CANCEL, "old"), (Kind.TASK, "new")):
        b.send("a/role.work", kind=kind, id=name)
    now.move_to(5)
    assert [a.inbox.next()[0][:2] for _ in range(2)] == [(Kind.CANCEL, "old"), (Kind.TASK, "new")]


class Worker(rml.Role):
    @rml.Task(expand=True)
    def work(self, _: Any) -> str:
        return "done"


@pytest.mark.parametrize("called_s", [0.9, 2.0], ids=["about to go offline", "offline"])
def test_a_task_call_does_not_wait_for_an_offline_device(now: Now, called_s: float) -> None:
    actors, caller, worker = Actors(), Probe(), at("device/worker")
    device = Device(latency_s=0.5, online=Intervals([[0, 1], [5, None]]))
    with wrapped_transports(lambda transport: SimulatedTransport(transport, device, now)):
        actors.start("device", {"worker": Worker()})
    server = actors.start("server", {"caller": caller})
    try:
        now.move_to(called_s)
        task = in_thread(caller.call_task, worker, "work").result(DEADLINE_S)
        group = in_thread(caller.call_task_group, [worker], "work").result(DEADLINE_S)
        with pytest.raises(TaskResultTimeoutError):
            task.result(0)
        waiting = [each for each in server.report()["waiting_for"] if each["kind"] == "task"]
        assert [each["accepted"] for each in waiting] == [False, False], "they are stored, and have not begun"
        now.hurry()
        assert task.result(DEADLINE_S) == group[worker].result(DEADLINE_S) == "done"
    finally:
        actors.stop()


def test_a_crashed_device_loses_its_messages_in_transit_and_sends_no_more(pair: Pair, now: Now) -> None:
    a, b = pair(Device(latency_s=1.0))
    assert isinstance(a.transport, SimulatedTransport)
    b.transport.watch("a")
    a.send("b", content="up")
    b.send("a", content="down")
    now.move_to(0.5)
    a.transport.crash()
    a.send("b", content="late")
    assert a.inbox.back.get(timeout=DEADLINE_S)[1] is Absence.STOPPED
    now.move_to(10)
    assert b.inbox.news.get(timeout=DEADLINE_S) == ("a", Presence.DOWN)
    assert a.inbox.delivered.empty()
    assert b.inbox.delivered.empty()


def test_a_transfer_continues_when_the_device_is_online_again(pair: Pair, now: Now) -> None:
    a, b = pair(Device(up_bytes_per_s=1000, online=Intervals([[0, 1], [5, 9]])))
    a.send("b", content=bytes(2000))
    now.move_to(5.9)
    assert b.inbox.delivered.empty()
    now.move_to(6.2)
    assert len(b.inbox.next()[1]) == 2000


def test_devices_are_perfect_during_deployment_and_after_an_interruption(url: str) -> None:
    timeline = Timeline()
    device = Device(latency_s=1000, online=Intervals([[5000, 6000]]))
    a, b = connect("a", url, device, timeline), connect("b", url, Device(), timeline)
    a.send("b", content="before")
    assert b.inbox.next()[1] == "before"
    timeline.begin()
    for number in range(3):
        a.send("b", content=number)
    timeline.hurry()
    a.send("b", content="after")
    assert [b.inbox.next()[1] for _ in range(4)] == [0, 1, 2, "after"]
    for peer in (a, b):
        peer.transport.stop()
    timeline.stop()


def test_a_failed_message_does_not_block_the_others(now: Now, caplog: pytest.LogCaptureFixture) -> None:
    now.at(0, lambda: 1 / 0)
    now.move_to(1)  # returns when the thread has come by
    assert "cannot forward a message" in caplog.text


def test_waiting_messages_are_sent_when_an_actor_leaves(pair: Pair) -> None:
    a, b = pair(Device(latency_s=1000))
    a.send("b", content="last words")
    a.transport.stop()
    assert b.inbox.next()[1] == "last words"


def test_jitter_is_the_same_for_the_same_seed(url: str, now: Now) -> None:
    def delays(seed: str, suffix: str) -> list[float]:
        due: list[float] = []
        at = now.at
        now.at = lambda due_s, action: (due.append(due_s), at(0, action))[1]  # type: ignore[method-assign]
        peer = connect(f"a{suffix}", url, Device(jitter_s=5, seed=seed), now)
        other = Peer(f"b{suffix}", url)
        for _ in range(5):
            peer.send(other.name)
            other.inbox.next()
        peer.transport.stop()
        other.transport.stop()
        now.at = at  # type: ignore[method-assign]
        return due

    assert delays("1", "x") == delays("1", "y") != delays("2", "z")
    assert delays("1", "w")[0] == random.Random("1/up").uniform(0, 5)
