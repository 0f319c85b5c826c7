"""First events, missed events and waits for members over RabbitMQ."""

from __future__ import annotations

import logging

import pytest

from roleml.cli.prometheus.collector import families
from roleml.cli.status.table import lines
from roleml.core.actor import event_subscribers
from roleml.messaging.rabbitmq.roll_call import RollCalls
from roleml.monitoring.survey import Sight, Survey
from tests.actors import DEADLINE_S, Actors, wait_until
from tests.core.actor.starting_contract import (
    Asker,
    Doubler,
    Eager,
    StartingContract,
    emit,
    listen,
    start_source,
)
from tests.faults.proxy import Proxy
from tests.programs import Program

pytestmark = pytest.mark.one_try("the order of starting")


@pytest.fixture
def actors(broker_url):
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


class TestOnRabbitMQ(StartingContract):
    pass


def test_a_task_of_run_waits_for_a_member_that_the_broker_has_never_seen(actors, caplog):
    caplog.set_level(logging.INFO, "roleml.actor")
    asker = listen(actors, Asker)
    wait_until(lambda: "for S/source, which has not started yet" in caplog.text)
    actors.start("S", {"source": Doubler()})
    assert asker.outcome.result(DEADLINE_S) == 8


@pytest.mark.system
def test_a_source_that_is_killed_and_restarted_at_once_loses_no_event(actors, tmp_path):
    listener = listen(actors)
    (tmp_path / "s.yaml").write_text(f"{{name: S, roles: {{source: {Eager.__module__}.Eager}}}}")
    for _ in range(3):
        with Program(tmp_path, "roleml", "run", "s.yaml", ROLEML_BROKER=actors.broker) as source:
            assert listener.numbers(4) == ["back", 0, 1, 2]
            source.kill()
            source.end()


@pytest.mark.parametrize("goes_on", [False, True], ids=["the last events", "events in between"])
@pytest.mark.first_rows(1)
def test_a_subscriber_that_reconnects_learns_the_number_of_missed_events(
    actors, broker_node, caplog, monkeypatch, goes_on
):
    monkeypatch.setattr(event_subscribers, "IN_TRANSIT_S", 0.5)
    source = start_source(actors)
    with Proxy(broker_node.port) as proxy:
        listener = listen(actors, broker=actors.broker.replace(f":{broker_node.port}", f":{proxy.port}"))
        emit(source, 0)
        assert listener.numbers(1) == [0]
        proxy.cut()
        emit(source, 1, 2)
        wait_until(lambda: not source.base.has_subscribers("source", "news"))
        emit(source, 3)
        proxy.mend()
        wait_until(lambda: source.base.has_subscribers("source", "news"))
        if goes_on:
            emit(source, 4)
            assert listener.numbers(1) == [4]
        wait_until(lambda: "has missed" in caplog.text)
        assert [each["number"] for each in listener.base.report()["missed_events"]] == [3]
        source.base.stop()
        with actors.start("S", {"source": Eager()}):  # the mark has come back with the connection
            assert listener.numbers(4) == ["back", 0, 1, 2]
        listener.base.stop()


def test_the_exchange_of_the_roll_call_ends_with_its_last_follower(actors, broker_node, broker_vhost):
    def exists():
        return "x.S.@waiting" in [each["name"] for each in broker_node.list_exchanges(broker_vhost)]

    with listen(actors).base:
        assert exists()
    wait_until(lambda: not exists())


def test_a_roll_call_whose_exchange_vanishes_does_not_silence_the_process(actors, monkeypatch, caplog):
    monkeypatch.setattr(RollCalls, "_has_exchange", lambda _: True)
    source = start_source(actors)
    emit(source, 0)
    listener = listen(actors)
    emit(source, 1)
    assert listener.numbers(1) == [1]
    assert "closed the channel" not in caplog.text


def test_status_and_prometheus_show_missed_and_waiting_events(actors):
    source = start_source(actors)
    listen(actors).base.stop()
    emit(source, 1, 2)
    report = listen(actors).base.report() | {"events_waiting": {"listener": 500}}
    survey = Survey({"L": Sight("L", "online", report)}, None, 0.0)
    heading, row, *remarks = lines(survey)
    assert row[: heading.index("WAITING") + len("WAITING")].endswith(" 500")
    assert "! L/listener has missed 2 events of S/source.news" in remarks
    assert any("500 events" in each and "management UI" in each for each in remarks)
    samples = [sample for family in families(survey) for sample in family.samples]
    values = {each.name: each.value for each in samples if each.labels.get("role") == "listener"}
    assert (values["roleml_events_waiting"], values["roleml_missed_events_total"]) == (500, 2)
