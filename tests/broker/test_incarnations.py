"""Events and calls while peers restart, news is late, and connections break."""

from __future__ import annotations

import threading
from unittest.mock import Mock

import pytest

import roleml.essentials as rml
from roleml.core.actor import event_subscribers, members
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import presence, publisher
from roleml.messaging.rabbitmq.process import Process
from roleml.messaging.requests import Pending
from roleml.messaging.server import Server
from tests.actors import DEADLINE_S, Actors, Emitter, Gate, Probe, in_thread, wait_until
from tests.core.actor.starting_contract import Choosy, Listener, emit, listen, start_source, warnings_in
from tests.faults.proxy import Proxy

pytestmark = [pytest.mark.on_double(long=True), pytest.mark.one_try("the order of messages")]


@pytest.fixture
def line(broker_node):
    with Proxy(broker_node.port) as proxy:
        yield proxy


@pytest.fixture
def far_url(broker_url, broker_node, line):
    return broker_url.replace(f":{broker_node.port}", f":{line.port}")


@pytest.fixture
def actors(broker_url, line, monkeypatch):
    monkeypatch.setattr(presence, "GRACE_S", 0.05)
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


class Download:
    """A download in the queue of an actor's process, behind which all announcements and events wait."""

    def __init__(self, actor, monkeypatch):
        self._process = process = actor._mailbox.transport._process
        self._held = []
        for name in ("_take_presence", "_take_event"):
            handle = getattr(Process, name)
            monkeypatch.setattr(process, name, lambda item, handle=handle: self._take(handle, item))

    def _take(self, handle, item):
        if self._held is None:
            handle(self._process, item)
        else:
            self._held.append((handle, item))

    def end(self):
        """Let all messages arrive that have been published so far."""
        done = threading.Event()

        def deliver_all():
            held, self._held = self._held, None
            for handle, item in held:
                handle(self._process, item)
            done.set()

        self._process.consuming.post(deliver_all)
        assert done.wait(DEADLINE_S)

    def wait_for(self, state):
        wait_until(lambda: any(isinstance(item, dict) and item["state"] == state for _, item in self._held))


def await_news(actor, peer):
    """Wait until an actor has handled all the news of a peer that has arrived."""
    handled = threading.Event()
    actor._mailbox.in_order_with_news(peer, handled.set)
    assert handled.wait(DEADLINE_S)


def test_a_late_stop_does_not_end_the_subscription_of_the_next_process(actors, far_url, monkeypatch, caplog):
    source, first = start_source(actors, broker=far_url), listen(actors)
    download = Download(source.base, monkeypatch)
    first.base.stop()
    second = listen(actors)
    download.wait_for("down")
    download.end()
    await_news(source.base, "L")
    assert source.base.has_subscribers("source", "news")
    emit(source, 1, 2)
    assert second.numbers(2) == [1, 2]
    assert warnings_in(caplog) == []


def test_a_late_stop_ends_the_subscription_of_a_process_whose_successor_has_none(
    actors, far_url, monkeypatch
):
    source, first = start_source(actors, broker=far_url), listen(actors, Probe)
    first.subscribe(source.id, "news", first.note)
    download = Download(source.base, monkeypatch)
    first.base.kill()
    actors.start("L")
    download.end()
    wait_until(lambda: not source.base.has_subscribers("source", "news"))


def test_a_late_stop_does_not_end_a_subscription_to_the_next_process(actors, far_url, monkeypatch):
    first, probe = start_source(actors), listen(actors, Probe, broker=far_url)
    probe.subscribe(first.id, "news", print)
    download = Download(probe.base, monkeypatch)
    first.base.stop()
    second = start_source(actors)
    probe.subscribe(second.id, "news", probe.note)
    download.wait_for("down")
    download.end()
    await_news(probe.base, "S")
    emit(second, 7)
    assert probe.next_args() == {"n": 7}


class Slow(rml.Role):
    def __init__(self):
        super().__init__()
        self.gate = Gate()

    @rml.Service(expand=True)
    def ask(self, caller):
        self.gate.pass_through()
        return "answered"


def test_a_late_stop_does_not_fail_a_call_to_the_next_process(actors, far_url, monkeypatch):
    caller, old, new = listen(actors, Probe, broker=far_url), Slow(), Slow()
    old.gate.open()
    actors.start("S", {"source": old})
    assert caller.call("source", "ask") == "answered"
    download = Download(caller.base, monkeypatch)
    old.base.stop()
    actors.start("S", {"source": new})
    call = in_thread(caller.call, "source", "ask")
    new.gate.entered()
    download.wait_for("down")
    download.end()
    new.gate.open()
    assert call.result(DEADLINE_S) == "answered"


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_source_forgets_a_subscriber_that_was_lost_before_it_was_watched(
    actors, line, far_url, monkeypatch, has_successor
):
    monkeypatch.setattr(publisher, "RECONNECT_S", 0.0)
    source, lost, sender = start_source(actors), actors.start("L", broker=far_url), ("L", "")
    mailbox, gate, was_handled = source.base._mailbox, Gate(), threading.Event()
    witness = actors.start("W", broker=f"{actors.broker}?label=witness")._mailbox
    witness.watch("L")
    source.base._parts.event_sources.on_subscriber = lambda *_: was_handled.set()
    mailbox.executor.submit((sender, source.id), gate.pass_through)
    lost._mailbox.post(Kind.CONTROL, sender, [source.id], "subscribe", ("news", 1))
    wait_until(lambda: mailbox.server._unanswered)
    line.cut()
    lost.kill()
    wait_until(lambda: "L" not in witness._peers.actors)
    if has_successor:
        actors.start("L")
    gate.open()
    assert was_handled.wait(DEADLINE_S)
    wait_until(lambda: not source.base.has_subscribers("source", "news"))


def test_a_handler_with_a_condition_is_warned_of_an_outage(actors, line, far_url, caplog, monkeypatch):
    monkeypatch.setattr(event_subscribers, "IN_TRANSIT_S", DEADLINE_S / 100)
    source, listener = start_source(actors), listen(actors, Choosy, broker=far_url)
    emit(source, 1)
    assert listener.numbers(1) == [1]
    line.cut()
    wait_until(lambda: not source.base.has_subscribers("source", "news"))
    emit(source, 1, 0)
    line.mend()
    wait_until(lambda: source.base.has_subscribers("source", "news"))
    emit(source, 1)
    assert listener.numbers(1) == [1]
    wait_until(lambda: "L/listener may have missed events of S/source.news" in caplog.text)


class Tolerant(Listener):
    tolerates_missed_events = True


@pytest.mark.parametrize(("cls", "returns"), [(Listener, True), (Listener, False), (Tolerant, True)])
def test_the_unsent_events_of_a_source_that_ends_are_reported(
    actors, line, far_url, caplog, monkeypatch, cls, returns
):
    monkeypatch.setattr(publisher, "RECONNECT_S", 0.0)
    monkeypatch.setattr(event_subscribers, "RETURN_S", 2.0 if returns else 0.0)
    source, listener = start_source(actors, broker=far_url), listen(actors, cls)
    emit(source, 0)
    assert listener.numbers(1) == [0]
    line.cut()
    emit(source, 1, 2)
    source.base.stop(0.0)
    wait_until(lambda: not listener.base.report()["subscriptions"])
    if returns:
        emit(start_source(actors), 3)
        assert listener.numbers(2) == ["back", 3]
    if cls is Tolerant:
        listener.base.stop()
        assert "missed" not in caplog.text
    else:
        wait_until(lambda: "L/listener may have missed events of S/source.news" in caplog.text)


def test_a_source_that_is_lost_before_it_has_accepted_a_follower_may_have_emitted(
    actors, line, far_url, caplog, monkeypatch
):
    monkeypatch.setattr(publisher, "RECONNECT_S", 0.0)
    monkeypatch.setattr(event_subscribers, "RETURN_S", 0.0)
    listen(actors)
    source, gate = actors.make("S", {"source": Emitter()}, broker=far_url), Gate()
    source._mailbox.executor.submit((("L", ""), ("S", "source")), gate.pass_through)
    deliver = Mock(wraps=source._mailbox.server.deliver)
    monkeypatch.setattr(source._mailbox.server, "deliver", deliver)
    source.start()
    wait_until(lambda: any(call.args[0].channel == "subscribe" for call in deliver.call_args_list))
    line.cut()
    wait_until(lambda: "L/listener may have missed events of S/source.news" in caplog.text)
    gate.open()
    source.kill()


def test_a_whole_process_of_a_source_may_have_passed_during_an_outage(actors, line, far_url, caplog):
    listener = listen(actors, broker=far_url)
    line.cut()
    with actors.start("S", {"source": Emitter()}):
        wait_until(lambda: not listener.base.is_connected())
    line.mend()
    wait_until(lambda: listener.base._parts.events._inlets.all()[0].position.is_in_doubt)
    start_source(actors)
    wait_until(lambda: "L/listener may have missed events of S/source.news" in caplog.text)


def test_a_lost_source_that_returns_proves_that_no_event_is_missing(
    actors, line, far_url, caplog, monkeypatch
):
    monkeypatch.setattr(event_subscribers, "shared_clock", Mock)  # its timers never fire
    source, listener = start_source(actors, broker=far_url), listen(actors)
    emit(source, 0)
    assert listener.numbers(1) == [0]
    line.cut()
    wait_until(lambda: not listener.base.report()["subscriptions"])
    line.mend()
    assert listener.numbers(1) == ["back"]
    listener.base.stop()
    assert "missed" not in caplog.text


@pytest.mark.parametrize("arrive_in_time", [True, False])
def test_the_end_of_a_role_does_not_hide_the_events_that_it_overtakes(
    actors, far_url, monkeypatch, caplog, arrive_in_time
):
    monkeypatch.setattr(event_subscribers, "IN_TRANSIT_S", DEADLINE_S if arrive_in_time else 0.0)
    source, listener = start_source(actors), listen(actors, broker=far_url)
    download = Download(listener.base, monkeypatch)
    emit(source, 1, 2)
    source.base.stop_role("source")
    if arrive_in_time:
        wait_until(lambda: listener.base._mailbox.server._unanswered)
        download.end()
        assert listener.numbers(2) == [1, 2]
    wait_until(lambda: not listener.base.report()["subscriptions"])
    expected = [] if arrive_in_time else ["L/listener has missed 2 events of S/source.news"]
    assert [text.partition(";")[0] for text in warnings_in(caplog)] == expected


class Diary(rml.Role):
    @rml.Task(expand=True)
    def write(self, caller, number):
        return number

    @rml.Service(expand=True)
    def read(self, caller):
        return "read"


def test_a_service_follows_stored_tasks_without_a_wait_at_its_caller(actors, line, far_url, monkeypatch):
    delivered, deliver = [], Server.deliver

    def record(server, envelope, body):
        if envelope.kind is not Kind.CONTROL:
            delivered.append((envelope.source[0], envelope.channel))
        deliver(server, envelope, body)

    monkeypatch.setattr(Server, "deliver", record)
    caller, other = listen(actors, Probe), Probe()
    actors.start("O", {"other": other}, relationships={"source": ["S/source"]})
    actors.start("S", {"source": Diary()}).stop()
    for role in (caller, caller, *[other] * 30):
        role.call_task("source", "write", {"number": 1})
    monkeypatch.setattr(Pending, "ACCEPTED", Pending.DONE + 1)  # a wait for that state would never end
    monkeypatch.setattr(Pending, "accept", lambda _: None)
    line.round_trip_s = 0.02
    actors.start("S", {"source": Diary()}, broker=far_url)
    assert caller.call("source", "read") == "read"
    assert [channel for actor, channel in delivered if actor == "L"] == ["write", "write", "read"]


@pytest.mark.parametrize("stops", ["before", "during"])
def test_offline_sources_do_not_prolong_the_outage_of_a_subscriber(actors, line, far_url, monkeypatch, stops):
    monkeypatch.setattr(presence, "RETURN_S", 10 * DEADLINE_S)
    monkeypatch.setattr(members, "ANSWERS_S", DEADLINE_S)
    offline = [actors.start(name, {"source": Emitter()}) for name in "AZ"]
    source, listener = start_source(actors), Listener()
    relationships = {"source": [f"{name}/source" for name in "ASZ"]}
    actors.start("L", {"listener": listener}, relationships=relationships, broker=far_url)
    if stops == "during":
        line.cut()
    for each in offline:
        each.stop()
    if stops == "before":
        wait_until(lambda: len(listener.base.report()["subscriptions"]) == 1)
        line.cut()
    wait_until(lambda: not source.base.has_subscribers("source", "news"))
    line.mend()
    wait_until(lambda: source.base.has_subscribers("source", "news"))
    emit(source, 5)
    assert listener.numbers(1) == [5]
