"""Actors that start and stop, and long connection losses: events still arrive, and no state remains."""

from __future__ import annotations

import contextlib
import queue
from collections.abc import Iterator

import pika
import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import BaseActor
from roleml.core.status import Status, StatusTransferCallbackError
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.rabbitmq import presence, topology
from roleml.messaging.rabbitmq.headers import headers_of
from roleml.messaging.rabbitmq.private.node import HERE
from tests.actors import DEADLINE_S, Actors, Emitter, Gate, Probe, at, in_thread, wait_until
from tests.broker.broker import Broker
from tests.broker.client import channel_to
from tests.broker.node import Node
from tests.faults.measures import RESTLESS, RINGS, tables
from tests.faults.proxy import Proxy

pytestmark = [pytest.mark.one_try("reconnection"), pytest.mark.on_double(long=True)]


class Reader(Probe):
    """A role that records the events ``news`` of its relationship ``source``, and has a service."""

    def __init__(self) -> None:
        super().__init__()
        self.news: queue.SimpleQueue[int] = queue.SimpleQueue()

    @rml.EventHandler("source", "news", expand=True)
    def on_news(self, _: rml.RoleInstanceID, n: int) -> None:
        self.news.put(n)

    @rml.Service(expand=True)
    def ask(self, _: rml.RoleInstanceID) -> str:
        return self.profile.name


@pytest.fixture
def actors(broker_url: str, proxy: Proxy) -> Iterator[Actors]:
    """The actors of a test. They stop before the broker does."""
    actors = Actors()
    yield actors
    actors.stop()


@pytest.fixture
def proxy(broker_node: Node) -> Iterator[Proxy]:
    with Proxy(broker_node.port) as proxy:
        yield proxy


def through(proxy: Proxy, url: str) -> str:
    login, _, place = url.rpartition("@")
    return f"{login}@{HERE}:{proxy.port}/{place.partition('/')[2]}"


def hears(reader: Reader, emitter: Emitter) -> bool:
    """Emit an event, and return true if it arrives. The first ones after a lost connection may not."""
    emitter.news.emit({"n": 0})
    try:
        reader.news.get(timeout=0.2)
    except queue.Empty:
        return False
    return True


def exchanges_of(node: Broker, vhost: str, actor: str) -> list[str]:
    return [row["name"] for row in node.list_exchanges(vhost) if row["name"].startswith(f"x.{actor}.")]


def counted(actor: BaseActor) -> dict[str, int]:
    """Return the sizes of the actor's unlimited tables."""
    counts = tables(actor).items()
    return {name: count for name, count in counts if name.partition("[")[0] not in RINGS | RESTLESS}


def assert_flat(actor: BaseActor, before: dict[str, int]) -> None:
    """Wait until no table has grown by five entries or more."""
    grown: dict[str, int] = {}

    def is_flat() -> bool:
        grown.clear()
        more = {name: count - before.get(name, 0) for name, count in counted(actor).items()}
        grown.update({name: number for name, number in more.items() if number > 4})
        return not grown

    with contextlib.suppress(AssertionError):  # the next assertion shows more
        wait_until(is_flat)
    assert not grown


@pytest.mark.parametrize("whose", ["the source's", "the subscriber's"])
def test_events_arrive_again_after_a_connection_loss_so_long_that_the_actor_counted_as_lost(
    actors: Actors,
    proxy: Proxy,
    broker_url: str,
    whose: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(presence, "GRACE_S", 0.05)
    behind, reader, emitter = through(proxy, broker_url), Reader(), Emitter()
    source_url, reader_url = (behind, broker_url) if whose == "the source's" else (broker_url, behind)
    source = actors.start("E", {"emitter": emitter}, broker=source_url)
    subscriber = actors.start(
        "A", {"reader": reader}, relationships={"source": ["E/emitter"]}, broker=reader_url
    )
    wait_until(lambda: hears(reader, emitter))
    remote = source._parts.event_sources._sources["emitter"]["news"].remote
    proxy.cut()
    if whose == "the source's":
        wait_until(lambda: not subscriber._parts.events.subscriptions())
    else:
        wait_until(lambda: not remote)
    proxy.mend()
    wait_until(lambda: hears(reader, emitter))
    assert list(remote) == ["A"]


def test_an_actor_that_returned_during_a_connection_loss_is_noticed(
    actors: Actors, proxy: Proxy, broker_url: str
) -> None:
    changes: queue.SimpleQueue[str] = queue.SimpleQueue()

    class Supervisor(Reader):
        @rml.MemberHandler("source")
        def on_source(self, member: rml.RoleInstanceID, change: rml.MemberChange) -> None:
            changes.put(change)

    supervisor, emitter = Supervisor(), Emitter()
    roles, relationships = {"supervisor": supervisor}, {"source": ["E/emitter"]}
    actors.start("A", roles, relationships=relationships, broker=through(proxy, broker_url))
    assert [changes.get(timeout=DEADLINE_S) for _ in range(2)] == ["joined", "lost"]
    proxy.cut()
    actors.start("E", {"emitter": emitter}, broker=broker_url)
    proxy.mend()
    assert changes.get(timeout=2 * DEADLINE_S) == "back"
    wait_until(lambda: hears(supervisor, emitter))


def test_an_event_exchange_lost_by_the_broker_is_declared_again(
    actors: Actors, broker_node: Node, broker_vhost: str, broker_url: str
) -> None:
    reader, emitter = Reader(), Emitter()
    actors.start("E", {"emitter": emitter}, broker=broker_url)
    actors.start("A", {"reader": reader}, relationships={"source": ["E/emitter"]}, broker=broker_url)
    with channel_to(broker_url) as channel:
        for name in exchanges_of(broker_node, broker_vhost, "E"):
            channel.exchange_delete(name)
    broker_node.close_connections(broker_vhost)
    wait_until(lambda: hears(reader, emitter))


def test_event_exchanges_of_an_actor_that_left_are_not_declared_again(
    actors: Actors,
    proxy: Proxy,
    broker_node: Node,
    broker_vhost: str,
    broker_url: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Neither a subscriber that was offline meanwhile nor the end of one of its roles declares them."""
    monkeypatch.setattr(presence, "RETURN_S", 1.0)
    reader, other = Reader(), Reader()
    source = actors.start("E", {"emitter": Emitter(), "second": Emitter()}, broker=broker_url)
    subscriber = actors.start(
        "A",
        {"reader": reader, "other": other},
        relationships={"source": ["E/emitter", "E/second"]},
        broker=through(proxy, broker_url),
    )
    assert exchanges_of(broker_node, broker_vhost, "E")
    proxy.cut()
    source.stop()
    wait_until(lambda: not exchanges_of(broker_node, broker_vhost, "E"))
    proxy.mend()
    consumer = subscriber._mailbox.transport._consumer
    wait_until(lambda: consumer._operations._attempt > 1 and consumer._operations.ready)
    subscriber.stop_role("other")
    wait_until(lambda: not subscriber._parts.events.subscriptions(), 30.0)
    assert exchanges_of(broker_node, broker_vhost, "E") == ["x.E.@waiting"]  # it ends with its follower


@pytest.mark.long
@pytest.mark.parametrize("where", ["embedded", "RabbitMQ"])
def test_no_state_is_kept_for_actors_that_have_left(
    actors: Actors, where: str, proxy: Proxy, broker_url: str
) -> None:
    here = there = actors.broker
    if where == "RabbitMQ":  # like actors in other processes, visitors have their own connections
        here, there = broker_url, through(proxy, broker_url)
    reader, emitter = Reader(), Emitter()
    host = actors.start("host", {"reader": reader, "emitter": emitter}, broker=here)

    def visit(name: str) -> None:
        """Start an actor, let it and the host call each other and exchange events, and stop it."""
        guest, theirs = Reader(), Emitter()
        visitor = actors.start(
            name,
            {"guest": guest, "emitter": theirs},
            relationships={"source": ["host/emitter"]},
            cls=BaseActor,
            broker=there,
        )
        host.ctx.relationships.add_to_relationship("source", at(f"{name}/emitter"))
        assert reader.call(at(f"{name}/guest"), "ask") == name
        assert guest.call(at("host/reader"), "ask") == "host"
        wait_until(lambda: hears(reader, theirs))
        wait_until(lambda: hears(guest, emitter))
        host.ctx.relationships.remove_from_relationship("source", at(f"{name}/emitter"))
        visitor.stop()
        wait_until(lambda: name not in host._mailbox._peers.actors)

    visit("first")
    before = counted(host)
    for n in range(5):
        visit(f"visitor{n}")
    assert_flat(host, before)


def test_subscriptions_of_actors_that_do_not_exist_are_forgotten(actors: Actors, broker_url: str) -> None:
    host = actors.start("host", {"emitter": Emitter()}, broker=broker_url)
    remote = host._parts.event_sources._sources["emitter"]["news"].remote
    body = Codec().encode(("news", 1)).to_frame()
    with channel_to(broker_url) as channel:
        for number in range(20):
            envelope = Envelope(
                Kind.CONTROL, str(number), (f"ghost{number}", "role"), ("host", "emitter"), "subscribe"
            )
            properties = pika.BasicProperties(headers=headers_of(envelope))
            channel.basic_publish(topology.CALL, topology.inbox_key("host"), body, properties)
    wait_until(lambda: "ghost19" in remote or host.sent.messages >= 20)
    wait_until(lambda: not remote and not host._mailbox._peers.actors)


class Busy(rml.Role):
    def __init__(self, gate: Gate) -> None:
        super().__init__()
        self._gate = gate

    @rml.Service(expand=True)
    def hold(self, _: rml.RoleInstanceID) -> None:
        self._gate.pass_through()

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> str:
        return "done"


def test_a_task_that_arrives_while_its_actor_stops_is_run_by_the_next_process(
    actors: Actors, proxy: Proxy, broker_url: str
) -> None:
    gate, caller = Gate(), Probe()
    actors.start("caller", {"caller": caller}, broker=through(proxy, broker_url))
    callee = actors.start("callee", {"busy": Busy(gate)}, broker=broker_url)
    held = in_thread(caller.call, at("callee/busy"), "hold")
    gate.entered()
    stopping = in_thread(callee.stop)
    wait_until(lambda: callee._stopping)
    task = in_thread(lambda: caller.call_task(at("callee/busy"), "work").result())
    wait_until(lambda: len(callee._mailbox.transport._ledger._tasks) == 1)
    gate.open()
    stopping.result(DEADLINE_S)
    held.result(DEADLINE_S)
    actors.start("callee", {"busy": Busy(gate)}, broker=broker_url)
    assert task.result(DEADLINE_S) == "done"


class Diary(rml.Role):
    """A role that records the order of its calls."""

    def __init__(self) -> None:
        super().__init__()
        self.entries: list[str] = []

    @rml.Task
    def work(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> None:
        self.entries.append("task")

    @rml.Service
    def ask(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> None:
        self.entries.append("service")


def test_the_broker_accepts_a_task_for_an_offline_actor(actors: Actors, broker_url: str) -> None:
    caller, diary = Probe(), Diary()
    actors.start("caller", {"caller": caller}, broker=broker_url)
    actors.start("callee", {"diary": Diary()}, broker=broker_url).stop()
    task = in_thread(caller.call_task, at("callee/diary"), "work").result(DEADLINE_S)
    with pytest.raises(rml.HandlerError):  # services are not stored
        in_thread(caller.call, at("callee/diary"), "ask").result(DEADLINE_S)
    with pytest.raises(rml.HandlerError, match="nobody/diary"):  # nor are tasks for unknown actors
        in_thread(caller.call_task, at("nobody/diary"), "work").result(DEADLINE_S)
    actors.start("callee", {"diary": diary}, broker=broker_url)
    assert task.result(DEADLINE_S) is None
    assert diary.entries == ["task"]


def test_a_service_call_arrives_after_the_task_that_was_called_before_it(
    actors: Actors, broker_url: str
) -> None:
    caller, diary = Probe(), Diary()
    control = actors.start("callee", {"diary": diary}, broker=broker_url).role_status_manager.ctrl("diary")
    actors.start("caller", {"caller": caller}, broker=broker_url)
    control.pause()
    task = in_thread(caller.call_task, at("callee/diary"), "work").result(DEADLINE_S)
    service = in_thread(caller.call, at("callee/diary"), "ask")
    control.ready()
    service.result(DEADLINE_S)
    task.result(DEADLINE_S)
    assert diary.entries == ["task", "service"]


@pytest.mark.parametrize("where", ["embedded", "RabbitMQ"])
def test_callers_of_a_role_that_could_not_be_added_get_an_error(
    actors: Actors, where: str, broker_node: Node, broker_vhost: str, broker_url: str
) -> None:
    def refuse(name: str, _: object) -> None:
        if name == "busy":
            raise ArithmeticError("no such model")

    url, caller = broker_url if where == "RabbitMQ" else actors.broker, Probe()
    callee = actors.start("callee", broker=url)
    actors.start("caller", {"caller": caller}, broker=url)
    callee.role_status_manager.add_callback(Status.DECLARED, refuse)
    with pytest.raises(StatusTransferCallbackError):
        callee.add_role("busy", Busy(Gate()))
    for call, channel in ((caller.call, "hold"), (caller.call_task, "work")):
        with pytest.raises(rml.HandlerError, match=r"DECLARING|DECLARED"):
            in_thread(call, at("callee/busy"), channel).result(DEADLINE_S)  # type: ignore[arg-type]
    assert not [row for row in broker_node.list_queues(broker_vhost) if "busy" in row["name"]]


@pytest.mark.parametrize("where", ["embedded", "RabbitMQ"])
def test_no_state_is_kept_for_roles_that_have_ended(actors: Actors, where: str, broker_url: str) -> None:
    gate, caller = Gate(), Probe()
    gate.open()
    url = broker_url if where == "RabbitMQ" else actors.broker
    host = actors.start("host", broker=url)
    actors.start("caller", {"caller": caller}, broker=url)

    def serve(name: str) -> None:
        host.add_role(name, Busy(gate))
        host.start_role(name)
        caller.call(at(f"host/{name}"), "hold")
        assert caller.call_task(at(f"host/{name}"), "work").result(DEADLINE_S) == "done"
        host.stop_role(name)

    serve("first")
    before = counted(host)
    for n in range(6):
        serve(f"role{n}")
    assert_flat(host, before)


def test_an_actor_with_a_label_leaves_without_a_warning(broker_url: str, actors, caplog) -> None:
    separator = "&" if "?" in broker_url else "?"
    actors.broker = f"{broker_url}{separator}label=study"
    actors.start("labelled", {}).stop()
    assert "declares its queues again" not in caplog.text
