"""Restarts of an actor with other code. tests/broker/test_other_code.py runs the contract on RabbitMQ."""

from __future__ import annotations

import logging

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import failures_of
from roleml.core.actor.handler_stats import RunningTasks
from roleml.library.trainers.epoch import EpochTrainer
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from tests.actors import DEADLINE_S, Emitter, Gate, Probe, at, wait_until
from tests.core.actor.starting_contract import FOLLOWS, Eager

SOURCE, CLIENT = at("S/source"), at("C/client")
OVERLAP = "tasks of two processes of S/server overlap at C/client."


class Monitor(Probe):
    @rml.EventHandler("source", "news", one_at_a_time=True)
    def on_news(self, source, args, payloads):
        self.note(source, args, payloads)


class Client(rml.Role):
    def __init__(self):
        super().__init__()
        self.gate = Gate()

    @rml.Task(expand=True)
    def train(self, caller, number):
        self.gate.pass_through(number)
        return number

    @rml.Task(expand=True, concurrency=1)
    def train_alone(self, caller, number):
        self.gate.pass_through(number)
        return number

    @rml.Task(expand=True, concurrency=3)
    def train_in_threes(self, caller, number):
        self.gate.pass_through(number)
        return number

    @rml.Service(expand=True)
    def ping(self, caller):
        """Return after the caller's earlier tasks have started."""


def logged(caplog, text, level=logging.WARNING):
    return [
        each.getMessage() for each in caplog.records if text in each.getMessage() and each.levelno >= level
    ]


def refused_in_report(monitor):
    unaccepted = monitor.base.reports_of(["M"], DEADLINE_S)["M"].get("unaccepted_subscriptions", [])
    return [each for each in unaccepted if each.pop("is_refused")]


def timeout_of(task):
    with pytest.raises(rml.TaskResultTimeoutError) as caught:
        task.result(0)
    return str(caught.value)


def new_server(actors):
    server = rml.Role()
    return actors.start("S", {"server": server}), server


class OtherCodeContract:
    @pytest.mark.parametrize("step", [1, -1], ids=["the source starts first", "the source starts last"])
    def test_a_subscriber_that_is_updated_before_its_source_hears_all_its_events(self, actors, caplog, step):
        monitor = Monitor()
        old = actors.make("S", {"source": rml.Role()})
        desk = actors.make("M", {"monitor": monitor}, relationships=FOLLOWS)
        for actor in (old, desk)[::step]:
            actor.start()
        wait_until(failures_of(desk).recorded)
        assert refused_in_report(monitor) == [{"role": "monitor", "source": "S/source", "channel": "news"}]
        old.stop()
        actors.start("S", {"source": rml.Role()}).stop()  # it still lacks the event
        assert len(refused_in_report(monitor)) == 1
        actors.start("S", {"source": Eager()})
        assert [monitor.next_args()["n"] for _ in range(3)] == [0, 1, 2]
        wait_until(lambda: not failures_of(desk).recorded())
        assert refused_in_report(monitor) == []
        assert len(logged(caplog, "cannot subscribe to news of S/source")) == 1

    def test_a_subscription_outlives_a_process_of_its_source_that_lacks_the_event(self, actors):
        monitor, first = Monitor(), Emitter()
        source = actors.start("S", {"source": first})
        actors.start("M", {"monitor": monitor}, relationships=FOLLOWS)
        first.news.emit({"n": "first"})
        assert monitor.next_args() == {"n": "first"}
        source.stop()
        source = actors.start("S", {"source": rml.Role()})
        wait_until(lambda: refused_in_report(monitor))
        source.stop()
        actors.start("S", {"source": Eager()})
        assert [monitor.next_args()["n"] for _ in range(3)] == [0, 1, 2]

    def test_a_role_that_is_deployed_again_with_the_event_is_heard(self, actors):
        monitor = Monitor()
        source = actors.start("S", {"source": rml.Role()})
        actors.start("M", {"monitor": monitor}, relationships=FOLLOWS)
        source.stop_role("source")
        source.add_role("source", Eager())
        source.start_role("source")
        assert monitor.next_args() == {"n": 0}

    def test_a_subscriber_hears_a_source_whose_actor_had_lacked_that_role(self, actors):
        monitor = Monitor()
        old = actors.start("S")
        actors.start("M", {"monitor": monitor}, relationships=FOLLOWS)
        old.stop()
        actors.start("S", {"source": Eager()})
        assert monitor.next_args() == {"n": 0}

    @pytest.mark.parametrize("caller", ["S", "C"], ids=["from another actor", "from the same actor"])
    def test_a_task_that_waits_for_its_turn_is_not_described_as_running(self, actors, caller):
        client, server, gate = Client(), rml.Role(), Gate()
        if caller == "S":
            actors.start("C", {"client": client})
        actors.start(caller, {"server": server} | ({"client": client} if caller == "C" else {}))
        first, second = [server.call_task(CLIENT, "train-alone", {"number": n}) for n in (1, 2)]
        client.gate.entered()
        wait_until(lambda: "it is still running" in timeout_of(first))
        wait_until(lambda: "it waits for its turn" in timeout_of(second))
        calls = server.base.reports_of([caller], DEADLINE_S)[caller]["waiting_for"]
        assert [call["is_queued"] for call in calls if call["kind"] == "task"] == [False, True]
        first_gate, client.gate = client.gate, gate
        first_gate.open()
        assert gate.entered() == 2
        wait_until(lambda: "it is still running" in timeout_of(second))
        gate.open()

    @pytest.mark.parametrize("channel", ["train", "train-in-threes"])
    def test_tasks_of_two_processes_of_one_caller_cause_one_warning(self, actors, caplog, channel):
        client = Client()
        actors.start("C", {"client": client})
        for number in range(3):
            actor, server = new_server(actors)
            server.call_task(CLIENT, channel, {"number": number})
            assert client.gate.entered() == number
            assert len(logged(caplog, OVERLAP + channel)) == min(number, 1)
            actor.stop()
        client.gate.open()
        assert "concurrency=1" in logged(caplog, OVERLAP)[0]

    @pytest.mark.parametrize(
        "case", ["one at a time", "repeated key", "cancelled", "finished", "other channel", "other caller"]
    )
    def test_harmless_tasks_of_a_restarted_caller_cause_no_warning(self, actors, caplog, case):
        client = Client()
        actors.start("C", {"client": client})
        channel = "train-alone" if case == "one at a time" else "train"
        key = "round 1" if case == "repeated key" else ""
        actor, server = new_server(actors)
        old = server.call_task(CLIENT, channel, {"number": 1}, **({"key": key} if key else {}))
        client.gate.entered()
        if case == "cancelled":
            old.cancel()
        elif case == "finished":
            client.gate.open()
            old.result(DEADLINE_S)
        actor.stop()
        server = rml.Role()
        actors.start("T" if case == "other caller" else "S", {"server": server})
        channel = "train-in-threes" if case == "other channel" else channel
        new = [server.call_task(CLIENT, channel, {"number": 2}, **({"key": key} if key else {}))]
        if key:  # the new process has adopted the old task, and so wants both to run
            server.call(CLIENT, "ping")
            new.append(server.call_task(CLIENT, channel, {"number": 3}, key="round 2"))
        if case == "one at a time":
            server.call(CLIENT, "ping")
        else:
            client.gate.entered()
        client.gate.open()
        assert [task.result(DEADLINE_S) for task in new] == ([1, 3] if key else [2])
        assert not logged(caplog, "overlap")


class TestOnEmbeddedBroker(OtherCodeContract):
    pass


class LibraryTrainer(EpochTrainer):
    def __init__(self):
        super().__init__()
        self.gate = Gate()

    def _take_part(self, request):
        self.gate.pass_through()


class OverridingTrainer(LibraryTrainer):
    def train2(self, caller):
        self.gate.pass_through()


@pytest.mark.parametrize(("cls", "warnings"), [(LibraryTrainer, 0), (OverridingTrainer, 1)])
def test_only_a_handler_that_the_user_has_written_warns_of_an_overlap(actors, caplog, cls, warnings):
    trainer = cls()
    actors.start("C", {"client": trainer})
    for _ in range(2):
        actor, server = new_server(actors)
        server.call_task(CLIENT, "train2")
        trainer.gate.entered()
        actor.stop()
    trainer.gate.open()
    assert len(logged(caplog, OVERLAP)) == warnings


def test_ids_that_name_no_process_never_count_as_an_overlap(actors, caplog):
    running = RunningTasks(actors.make("C").ctx, "C/client.train", has_limit=False, is_users_code=True)
    for task_id in ("3f2a9c1e-7b1d-4c55-9d0e-000000000001", "9a77c0de-1111-4c55-9d0e-000000000002", "7"):
        running.add(Request(Kind.TASK, ("S", "server"), CLIENT, "train", None, id=task_id))
    assert not logged(caplog, "overlap")


@pytest.mark.parametrize("change", ["conditions", "handler"])
def test_a_second_subscribe_warns_once_that_it_ends_the_first(actors, caplog, change):
    probe, emitter = Probe(), Emitter()
    actors.start("S", {"source": emitter, "probe": probe})
    for _ in range(2):
        probe.subscribe(SOURCE, "news", probe.note, conditions={"n": 0})
    assert not logged(caplog, "again")
    for number in (1, 2):
        handler = probe.note if change == "conditions" else lambda *event: probe.note(*event)
        probe.subscribe(SOURCE, "news", handler, conditions={"n": number if change == "conditions" else 0})
    (warning,) = logged(caplog, "again")
    assert "S/probe has subscribed to S/source.news again" in warning
    assert "ends its earlier subscription" in warning
    for number in range(3):
        emitter.news.emit({"n": number})
    assert probe.next_args() == {"n": 2 if change == "conditions" else 0}


def test_a_subscribe_after_an_unsubscribe_or_the_only_event_does_not_warn(actors, caplog):
    probe, emitter = Probe(), Emitter()
    actors.start("S", {"source": emitter, "probe": probe})
    probe.subscribe(SOURCE, "news", probe.note, conditions={"n": 0})
    probe.unsubscribe(SOURCE, "news")
    probe.subscribe(SOURCE, "news", probe.note, mode="once")
    emitter.news.emit()
    probe.next()
    probe.subscribe(SOURCE, "news", probe.note, conditions={"n": 1})
    assert not logged(caplog, "again")
