"""Large bodies on lines that are slow or break: each transfer gets further, and little is sent twice."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

import roleml.essentials as rml
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import (
    chunks,
    handover,
    large_bodies,
    large_events,
    presence,
    publisher,
    redeliveries,
)
from roleml.messaging.rabbitmq.process import process_of
from roleml.messaging.transport import Transport
from tests.actors import DEADLINE_S, Actors, at, wait_until
from tests.broker.test_replicated import twice
from tests.faults.proxy import Proxy
from tests.messaging.transport_contract import Peer

pytestmark = pytest.mark.one_try("reconnection")

MB = 1_000_000
MODEL = random.Random(0).randbytes(2 * MB)
FAR, NEAR = at("far/store"), at("near/store")

Connect = Callable[[str, str], Peer]


class Store(rml.Role):
    """A role that takes and gives models through each kind of channel."""

    updated = rml.Event()

    def __init__(self) -> None:
        super().__init__()
        self.models: list[bytes] = []

    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID, model: bytes) -> bytes:
        self.models.append(model)
        return model

    @rml.Service(expand=True)
    def put(self, _: rml.RoleInstanceID, model: bytes) -> None:
        self.models.append(model)

    @rml.Service(expand=True)
    def get(self, _: rml.RoleInstanceID, copies: int) -> bytes:
        return MODEL * copies


@pytest.fixture
def line(broker_url: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Proxy]:
    monkeypatch.setattr(presence, "GRACE_S", DEADLINE_S)  # a busy machine reconnects slowly
    for module in (handover, large_events):
        monkeypatch.setattr(module, "BODY_MISSING_S", 0.05)
    with Proxy(urlsplit(broker_url).port, small_buffers=getattr(request, "param", False)) as proxy:
        yield proxy


@pytest.fixture
def far_url(broker_url: str, line: Proxy) -> str:
    return broker_url.replace(f":{urlsplit(broker_url).port}/", f":{line.port}/")


@pytest.fixture
def stores(broker_url: str, far_url: str, actors: Actors) -> tuple[Store, Store]:
    near, far = Store(), Store()
    actors.start("near", {"store": near}, broker=broker_url)
    actors.start("far", {"store": far}, broker=far_url)
    return near, far


@pytest.fixture
def connect(line: Proxy) -> Iterator[Connect]:
    peers: list[Peer] = []

    def connect(name: str, url: str) -> Peer:
        peer = Peer(name, url)
        peers.append(peer)
        peer.transport.bind("role", ["ask"], ["work"])
        peer.transport.open("role")
        return peer

    yield connect
    for peer in peers:
        peer.transport.stop()


def train(near: Store, model: bytes = MODEL) -> Any:
    return near.call_task(FAR, "train", payloads={"model": model})


@pytest.mark.parametrize("bytes_per_s", [3 * MB, None])
@pytest.mark.first_rows(1)
def test_rounds_over_a_line_that_breaks_within_each_model_need_few_more_bytes(
    line: Proxy, stores: tuple[Store, Store], bytes_per_s: int | None, broker_url: str
) -> None:
    near, far = stores
    line.down.bytes_per_s, line.down.reset_after_bytes = bytes_per_s, 1_500_000
    for _ in range(4):
        assert train(near).result(DEADLINE_S) == MODEL
    assert len(far.models) == 4 < line.resets
    assert line.down.nbytes + line.up.nbytes < 1.25 * 8 * len(MODEL)
    assert len(process_of(broker_url).uploads) == 0


def test_cuts_during_the_upload_do_not_bring_the_model_again(
    line: Proxy, stores: tuple[Store, Store]
) -> None:
    line.up.reset_after_bytes = 1_500_000
    assert train(stores[0], MODEL * 2).result(DEADLINE_S) == MODEL * 2
    assert line.resets > 1
    assert line.down.nbytes < 1.05 * 2 * len(MODEL)


@pytest.fixture
def as_on_a_hub(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Transport, "callers_repeat_tasks", True)


@pytest.mark.usefixtures("as_on_a_hub")
@pytest.mark.parametrize("outage", ["cut", "refuse"])
@pytest.mark.first_rows(1)
def test_a_slow_download_continues_after_its_first_outage(
    line: Proxy, stores: tuple[Store, Store], outage: str, caplog: pytest.LogCaptureFixture
) -> None:
    line.down.bytes_per_s = MB
    task = train(stores[0])
    wait_until(lambda: line.down.nbytes > 1.5 * MB)
    getattr(line, outage)()
    wait_until(lambda: "cannot connect" in caplog.text)
    line.mend()
    assert task.result(DEADLINE_S) == MODEL
    assert line.down.nbytes < 1.5 * len(MODEL)


@pytest.mark.long
def test_the_first_cut_of_a_narrow_line_does_not_repeat_the_download(
    line: Proxy, stores: tuple[Store, Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redeliveries, "NARROW_BYTES_PER_S", float("inf"))
    line.down.bytes_per_s, line.down.reset_after_bytes = MB, 1_800_000
    assert train(stores[0]).result(DEADLINE_S) == MODEL
    assert line.down.nbytes < 1.5 * len(MODEL)


def test_a_reply_arrives_over_a_breaking_line_and_the_name_stays_locked(
    line: Proxy, stores: tuple[Store, Store], broker_url: str
) -> None:
    line.down.reset_after_bytes = 1_500_000
    assert stores[1].call(NEAR, "get", {"copies": 4}) == MODEL * 4
    line.down.reset_after_bytes = None
    stores[1].call(NEAR, "get", {"copies": 0})
    with pytest.raises(MsgConnectionError, match="already"):
        Peer("far", broker_url)


def test_a_service_request_arrives_once_over_a_breaking_line(
    line: Proxy, stores: tuple[Store, Store], broker_url: str
) -> None:
    near, far = stores
    line.down.reset_after_bytes = 1_500_000
    near.call(FAR, "put", payloads={"model": MODEL * 2})
    assert far.models == [MODEL * 2]
    assert len(process_of(broker_url).uploads) == 0


@pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.TASK])
@pytest.mark.first_rows(1)
def test_a_huge_body_arrives_if_a_fast_line_begins_to_break(
    line: Proxy, connect: Connect, broker_url: str, far_url: str, kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunks, "SLOW_AFTER_S", DEADLINE_S)
    near, far, sender = connect("near", broker_url), connect("far", far_url), process_of(broker_url).uploads
    near.send("far/role.ask", content=MODEL * 9, kind=Kind.SERVICE)
    far.inbox.next()
    wait_until(lambda: sender.are_fast(["far"]))
    line.down.reset_after_bytes = 8 * MB
    near.send("far/role.work" if kind is Kind.TASK else "far/role.ask", content=MODEL * 9, kind=kind, id="2")
    assert far.inbox.next()[1] == MODEL * 9
    wait_until(lambda: not sender.are_fast(["far"]))


@pytest.mark.broker
def test_tasks_and_results_get_further_with_the_replicated_queues_of_a_cluster(
    line: Proxy, actors: Actors, broker_url: str, far_url: str
) -> None:
    near, far = Store(), Store()
    actors.start("near", {"store": near}, broker=twice(broker_url))
    actors.start("far", {"store": far}, broker=twice(far_url))
    line.down.bytes_per_s, line.down.reset_after_bytes = 3 * MB, 1_500_000
    assert train(near).result(DEADLINE_S) == MODEL
    assert far.call_task(NEAR, "train", payloads={"model": MODEL}).result(DEADLINE_S) == MODEL
    assert line.down.nbytes < 1.25 * 2 * len(MODEL)


@pytest.mark.broker
def test_a_cluster_keeps_a_task_of_one_megabyte_after_the_end_of_its_caller(
    connect: Connect, broker_url: str
) -> None:
    url = twice(broker_url)
    connect("far", url).transport.stop()
    near = connect("near", url)
    near.send("far/role.work", content=MODEL[:MB], kind=Kind.TASK)
    near.transport.stop()
    assert connect("far", url).inbox.next()[1] == MODEL[:MB]


@pytest.mark.parametrize("tasks", [[MODEL], [b"small"] * 20], ids=["large", "many"])
@pytest.mark.first_rows(1)
def test_services_do_not_overtake_earlier_tasks_of_their_caller(
    line: Proxy, connect: Connect, broker_url: str, far_url: str, tasks: list[bytes]
) -> None:
    near, far = connect("near", broker_url), connect("far", far_url)
    line.down.bytes_per_s, line.round_trip_s = 4 * MB, 0.02
    for number, content in enumerate(tasks):
        near.send("far/role.work", content=content, kind=Kind.TASK, id=str(number))
    for name in "ab":
        near.send("far/role.ask", content=name, kind=Kind.SERVICE, id=name)
    assert [far.inbox.next()[1] for _ in range(len(tasks) + 2)] == [*tasks, "a", "b"]


def test_an_interrupted_event_arrives_before_later_ones(line: Proxy, stores: tuple[Store, Store]) -> None:
    near, far = stores
    far.subscribe(NEAR, "updated", lambda _, args, payloads: far.models.append(payloads["model"]))
    line.down.bytes_per_s = MB
    near.updated.emit(payloads={"model": MODEL})
    wait_until(lambda: line.down.nbytes > MB)
    line.reset()
    near.call_task(FAR, "train", payloads={"model": b"back"}).result(DEADLINE_S)
    near.updated.emit(payloads={"model": b"later"})
    wait_until(lambda: b"later" in far.models)
    assert [each for each in far.models if each != b"back"] == [MODEL, b"later"]
    assert line.down.nbytes < 1.4 * len(MODEL)


@pytest.mark.parametrize("has_spare", [True, False])
@pytest.mark.first_rows(1)
def test_stored_tasks_arrive_over_a_breaking_line_after_the_end_of_their_caller(
    line: Proxy,
    connect: Connect,
    broker_url: str,
    far_url: str,
    has_spare: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if not has_spare:  # as a caller of release 1.0.0 with many large tasks
        monkeypatch.setattr(large_bodies, "_flags", lambda **flags: {"kept": 1} if flags["kept"] else {})
    near, far = connect("near", broker_url), connect("far", far_url)
    line.cut()
    near.send("far/role.work", content=MODEL * 2, kind=Kind.TASK)
    near.transport.stop()
    line.down.reset_after_bytes = 1_500_000
    line.mend()
    assert far.inbox.next()[1] == MODEL * 2


def test_a_backlog_of_whole_tasks_may_be_more_than_a_connection_carries(
    line: Proxy, stores: tuple[Store, Store]
) -> None:
    line.cut()
    models = [MODEL[number : number + 200_000] for number in range(12)]
    tasks = [train(stores[0], model) for model in models]
    line.down.bytes_per_s, line.down.reset_after_bytes = 5 * MB, 1_500_000
    line.mend()
    assert [task.result(DEADLINE_S) for task in tasks] == models
    assert len(stores[1].models) == 12


@pytest.mark.parametrize(("caller_ends", "lost_after_bytes"), [(False, MB), (False, 2 * MB), (True, MB)])
@pytest.mark.first_rows(1)
def test_the_next_process_gets_a_task_whose_callee_was_lost_on_a_slow_line(
    line: Proxy,
    connect: Connect,
    broker_url: str,
    far_url: str,
    caller_ends: bool,
    lost_after_bytes: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(redeliveries, "NARROW_BYTES_PER_S", float("inf"))
    near, far = connect("near", broker_url), connect("far", far_url)
    line.freeze()
    near.send("far/role.work", content=MODEL, kind=Kind.TASK)
    if caller_ends:
        near.transport.stop()
    line.down.bytes_per_s = 2 * MB
    line.mend()
    wait_until(lambda: line.down.nbytes > lost_after_bytes)
    line.cut()
    far.transport.stop_deadline.shorten(0.0)
    far.transport.stop()

    def restart() -> bool:
        try:
            return connect("far", broker_url).inbox.next()[1] == MODEL
        except MsgConnectionError:  # the broker has not noticed the loss yet
            return False

    wait_until(restart)


@pytest.mark.parametrize("line", [False, True], indirect=True, ids=["large buffers", "small buffers"])
@pytest.mark.first_rows(1)
def test_small_calls_pass_a_download_and_an_upload(line: Proxy, stores: tuple[Store, Store]) -> None:
    near, far = stores
    line.down.bytes_per_s = line.up.bytes_per_s = 200_000
    task = train(near)
    for way in (line.down, line.up):
        wait_until(lambda way=way: way.nbytes > 50_000)
        far.call(NEAR, "get", {"copies": 0})
        assert way.nbytes < 0.75 * len(MODEL)
        way.bytes_per_s = None
    assert task.result(DEADLINE_S) == MODEL


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("event_bytes", [2 * MB, 100_000, 20_000])
def test_a_reply_passes_a_backlog_of_events(
    line: Proxy, stores: tuple[Store, Store], event_bytes: int
) -> None:
    near, far = stores
    far.subscribe(NEAR, "updated", lambda _, args, payloads: far.models.append(payloads["model"]))
    line.down.bytes_per_s = 100_000
    events = [bytes([number]) * event_bytes for number in range(4 * MB // event_bytes)]
    for event in events:
        near.updated.emit(payloads={"model": event})
    wait_until(lambda: line.down.nbytes > 50_000)
    far.call(NEAR, "get", {"copies": 0})
    assert line.down.nbytes < MB
    line.down.bytes_per_s = None
    wait_until(lambda: len(far.models) == len(events))
    assert sorted(far.models) == events
    assert line.down.nbytes < 1.1 * 4 * MB


@pytest.mark.broker
def test_the_tasks_of_a_cluster_keep_their_order_after_a_cut(
    line: Proxy, connect: Connect, broker_url: str, far_url: str
) -> None:
    near, far = connect("near", twice(broker_url)), connect("far", twice(far_url))
    near.send("far", content=MODEL, id="earlier")
    far.inbox.next()
    line.reset()
    far.inbox.news.get(timeout=DEADLINE_S)
    order = []
    for first in range(0, 600, 100):
        for number in range(first, first + 100):
            near.send("far/role.work", content=number, kind=Kind.TASK, id=str(number))
        for _ in range(100):
            task, number = far.inbox.next()
            order.append(number)
            far.send("near/me", kind=Kind.RESULT, id=task.id)
    assert order == list(range(600))


def test_unanswered_tasks_do_not_fill_the_window_and_keep_their_order(
    connect: Connect, broker_url: str
) -> None:
    near, far = connect("near", broker_url), connect("far", broker_url)
    for number in range(600):
        near.send("far/role.work", content=number, kind=Kind.TASK, id=str(number))
    assert [far.inbox.next()[1] for _ in range(600)] == list(range(600))


@pytest.mark.parametrize("after_cut", [False, True])
@pytest.mark.first_rows(1)
def test_a_task_from_a_slow_line_survives_the_end_of_its_caller_and_then_of_its_callee(
    line: Proxy, connect: Connect, broker_url: str, far_url: str, after_cut: bool
) -> None:
    near, far = connect("near", broker_url), connect("far", far_url)
    if after_cut:
        near.send("far", content=MODEL, id="earlier")
        far.inbox.next()
        far.flush(near)
        line.reset()
        far.inbox.news.get(timeout=DEADLINE_S)
    line.down.bytes_per_s = 500_000
    near.send("far/role.work", content=MODEL[:500_000], kind=Kind.TASK)
    far.inbox.next()
    near.transport.stop()
    far.transport.unbind("role", keep_tasks=True)
    far.transport.stop()
    assert connect("far", broker_url).inbox.next()[1] == MODEL[:500_000]


@pytest.mark.long
@pytest.mark.broker
def test_on_a_cluster_whole_tasks_leave_a_breaking_line_to_the_body_that_they_wait_for(
    line: Proxy, actors: Actors, broker_url: str, far_url: str
) -> None:
    near, far = Store(), Store()
    actors.start("near", {"store": near}, broker=twice(broker_url))
    actors.start("far", {"store": far}, broker=twice(far_url))
    line.down.bytes_per_s, line.down.reset_after_bytes = 8 * MB, 1_500_000
    models = [MODEL, *(MODEL[number : number + 400_000] for number in range(5))]
    tasks = [train(near, model) for model in models]
    assert [task.result(DEADLINE_S) for task in tasks] == models
    assert len(far.models) == len(models)


@pytest.mark.long
@pytest.mark.broker
def test_missing_chunks_may_wait_long_behind_other_uploads_of_their_sender(
    line: Proxy, connect: Connect, broker_url: str, far_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunks, "STALLED_S", 2.0)
    monkeypatch.setattr(publisher, "AHEAD_S", 0.0)
    connect("near", twice(broker_url)).transport.stop()
    far = connect("far", twice(far_url))
    far.send("near/role.work", content=MODEL, kind=Kind.TASK)
    far.inbox.stored.get(timeout=DEADLINE_S)
    line.up.bytes_per_s = MB
    far.send("other", content=MODEL * 2, id="2")
    assert connect("near", twice(broker_url)).inbox.next()[1] == MODEL
