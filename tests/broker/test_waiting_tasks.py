"""Large tasks over RabbitMQ: their last copy, the memory while they wait, and uploads that nobody needs."""
# ruff: noqa: F811  # the imported fixtures are parameters

from __future__ import annotations

import gc
import random
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.messaging import budget
from roleml.messaging.budget import Budget, SpilledBody
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import chunks, orphans
from roleml.messaging.rabbitmq.process import process_of
from roleml.shared import spool
from tests.actors import DEADLINE_S, Actors, at, wait_until
from tests.broker.broker import Broker
from tests.broker.client import open_connection
from tests.broker.test_interrupted_transfers import MODEL, Connect, connect, far_url, line  # noqa: F401
from tests.broker.test_recovery import messages_in
from tests.core.actor.test_concurrency import WORKER, ConcurrencyContract, Worker, results, send
from tests.faults.proxy import Proxy
from tests.messaging.transport_contract import Peer, codec

pytestmark = pytest.mark.one_try("reconnection")

QUEUE = "q.{}.role.tasks"


class TestConcurrency(ConcurrencyContract):
    @pytest.fixture
    def caller(self, actors: Actors, broker_url: str, worker: Worker) -> rml.Role:
        actors.start("worker", {"worker": worker}, broker=broker_url)
        return actors.start("caller", {"caller": rml.Role()}, broker=broker_url).roles["caller"]


def test_waiting_tasks_go_to_the_next_process_in_order(actors: Actors, broker_url: str) -> None:
    first, second, caller = Worker(), Worker(), rml.Role()
    host = actors.start("worker", {"worker": first}, broker=broker_url)
    actors.start("caller", {"caller": caller}, broker=broker_url)
    tasks = send(caller, "single", range(6))
    caller.call(WORKER, "state")
    stopping = threading.Thread(target=host.stop)
    stopping.start()
    wait_until(lambda: is_refused(caller))
    first.permits.release(6)
    stopping.join(DEADLINE_S)
    second.permits.release(6)
    actors.start("worker", {"worker": second}, broker=broker_url)
    assert results(tasks) == list(range(6))
    assert (first.begun, second.begun) == ([0], [1, 2, 3, 4, 5])


def is_refused(caller: rml.Role) -> bool:
    try:
        caller.call(WORKER, "state")
    except rml.HandlerError:
        return True
    return False


def restart(peer: Peer, connect: Connect, url: str) -> Peer:
    peer.transport.unbind("role", keep_tasks=True)
    peer.transport.stop()
    return connect(peer.name, url)


@pytest.fixture
def _no_spool(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spool, "spool_settings", lambda: spool.SpoolSettings(8e6, 0))


@pytest.mark.parametrize("has_disk", [True, False])
@pytest.mark.first_rows(1)
def test_a_task_survives_two_cuts_and_a_restart_although_the_budget_of_its_caller_is_used_up(
    line: Proxy,
    connect: Connect,
    broker_url: str,
    far_url: str,
    has_disk: bool,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    monkeypatch.setattr(budget, "MEMORY", Budget(0))
    if not has_disk:
        request.getfixturevalue("_no_spool")
    near, far = connect("near", broker_url), connect("far", far_url)
    line.down.reset_after_bytes = 1_500_000
    near.send("far/role.work", content=MODEL * 2, kind=Kind.TASK)
    assert far.inbox.next()[1] == MODEL * 2
    assert line.resets >= 2
    line.down.reset_after_bytes = None
    wait_until(lambda: far.transport.has_broker)
    assert restart(far, connect, broker_url).inbox.next()[1] == MODEL * 2


@pytest.fixture
def _without_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("_without_collector")
@pytest.mark.parametrize("nbytes", [100_000, 300_000], ids=["whole", "in chunks"])
def test_stored_tasks_beyond_the_budget_wait_on_disk_also_after_a_restart(
    connect: Connect, broker_url: str, nbytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    far, near = connect("far", broker_url), connect("near", broker_url)
    payloads = [random.Random(number).randbytes(nbytes) for number in range(8)]
    for number, payload in enumerate(payloads):
        near.send("far/role.work", content=payload, kind=Kind.TASK, id=str(number))
    assert [far.inbox.next()[1] for _ in payloads] == payloads
    near.transport.stop()
    monkeypatch.setattr(budget, "MEMORY", Budget(int(2.5 * nbytes)))
    far = restart(far, connect, broker_url)
    bodies = [far.inbox.delivered.get(timeout=DEADLINE_S)[1] for _ in payloads]
    assert [codec.decode(body) for body in bodies] == payloads
    assert sum(isinstance(body, SpilledBody) for body in bodies) == 6
    if nbytes > chunks.WHOLE_BYTES:  # a whole task is held until its result, in case it must be requeued
        references = [weakref.ref(body) for body in bodies]
        bodies.clear()
        wait_until(lambda: not any(each() for each in references))
        assert budget.MEMORY.used == 0


@pytest.mark.usefixtures("_no_spool")
def test_without_a_disk_stored_tasks_stay_in_the_broker_until_earlier_ones_start(
    connect: Connect, broker_node: Broker, broker_vhost: str, broker_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    far, near = connect("far", broker_url), connect("near", broker_url)
    far.transport.unbind("role", keep_tasks=True)
    far.transport.stop()
    for number in range(40):
        near.send("far/role.work", content=MODEL[number : number + 100_000], kind=Kind.TASK, id=str(number))
        near.inbox.stored.get(timeout=DEADLINE_S)
    monkeypatch.setattr(budget, "MEMORY", Budget(0))
    far = connect("far", broker_url)
    wait_until(lambda: far.inbox.delivered.qsize() >= 4)
    assert messages_in(broker_node, broker_vhost, QUEUE.format("far")) == 40
    assert far.inbox.delivered.qsize() == 4, "the first window"
    assert [far.inbox.next()[1] for _ in range(40)] == [
        MODEL[number : number + 100_000] for number in range(40)
    ]


@pytest.mark.parametrize("returns", [False, True], ids=["gone", "restarted"])
@pytest.mark.first_rows(1)
def test_the_chunks_of_a_caller_that_died_in_its_upload_leave_the_queue(
    line: Proxy,
    connect: Connect,
    broker_node: Broker,
    broker_vhost: str,
    broker_url: str,
    far_url: str,
    returns: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    near, far = connect("near", broker_url), connect("far", far_url)
    far.send("near/role.work", content=MODEL, kind=Kind.TASK, id="complete")
    near.inbox.next()
    complete = messages_in(broker_node, broker_vhost, QUEUE.format("near"))
    line.up.bytes_per_s = 100_000
    far.send("near/role.work", content=MODEL * 5, kind=Kind.TASK, id="incomplete")
    wait_until(lambda: near.transport.stats().arriving)
    line.cut()
    far.transport.stop_deadline.shorten(0.0)
    far.transport.stop()
    if returns:
        wait_until(lambda: connects(connect, broker_url))
    monkeypatch.setattr(chunks, "PAUSE_S", 0.0)
    monkeypatch.setattr(orphans, "REVIEW_S", 0.05)
    wait_until(lambda: messages_in(broker_node, broker_vhost, QUEUE.format("near")) == complete)
    assert restart(near, connect, broker_url).inbox.next()[1] == MODEL


def connects(connect: Connect, url: str) -> bool:
    try:
        connect("far", url)
    except MsgConnectionError:  # the broker has not noticed the loss yet
        return False
    return True


class Trainer(rml.Role):
    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID) -> bytes:
        return MODEL * 4

    @rml.Service(expand=True)
    def size(self, _: rml.RoleInstanceID) -> int:
        return 100


def test_the_upload_of_a_cancelled_result_stops(
    line: Proxy, actors: Actors, broker_url: str, far_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    server, trainer = rml.Role(), at("far/trainer")
    actors.start("far", {"trainer": Trainer()}, broker=far_url)
    actors.start("near", {"server": server}, broker=broker_url)
    line.up.bytes_per_s = 250_000
    task = server.call_task(trainer, "train")
    wait_until(lambda: line.up.nbytes > 100_000)
    assert task.cancel()
    assert server.call(trainer, "size") == 100
    assert line.up.nbytes < 3 * len(MODEL)
    assert "rejected" not in caplog.text


@pytest.mark.parametrize("needed_by", ["nobody", "another receiver", "downloads"])
def test_the_upload_of_a_cancelled_task_stops_unless_it_is_needed(
    line: Proxy, connect: Connect, broker_url: str, far_url: str, needed_by: str
) -> None:
    first, second, far = connect("first", broker_url), connect("second", broker_url), connect("far", far_url)
    line.up.bytes_per_s = 50_000
    tasks = [far._envelope(f"{name}/role.work", Kind.TASK, name) for name in ("first", "second")]
    far.transport.send(tasks, codec.encode(MODEL))
    if needed_by == "downloads":
        far.transport.complete_upload("second")
    for task in tasks[:1] if needed_by == "another receiver" else tasks:
        far.transport.send([task._replace(kind=Kind.CANCEL)], codec.encode(None))
    line.up.bytes_per_s = None
    if needed_by == "nobody":
        assert [each.inbox.next()[0].kind for each in (first, second)] == [Kind.CANCEL] * 2
        assert line.up.nbytes < len(MODEL)
        assert not far.transport.stats().leaving
        assert len(process_of(far_url).uploads) == 0
    else:
        assert second.inbox.next()[1] == MODEL


def test_a_queue_has_one_consumer_however_often_its_window_has_widened(
    connect: Connect, broker_node: Broker, broker_vhost: str, broker_url: str
) -> None:
    near, far = connect("near", broker_url), connect("far", broker_url)
    contents: list[Any] = [*range(20), MODEL, *range(300)]
    for number, content in enumerate(contents):
        near.send("far/role.work", content=content, kind=Kind.TASK, id=str(number))
    assert [far.inbox.next()[1] for _ in contents] == contents
    with closing(open_connection(broker_url)) as connection:
        assert (
            connection.channel().queue_declare(QUEUE.format("far"), passive=True).method.consumer_count == 1
        )
