from __future__ import annotations

import pytest

from roleml.cli.prometheus.collector import families
from roleml.cli.status.table import lines
from roleml.core.actor.event_gaps import Receipt
from roleml.messaging.transport import Presence
from roleml.monitoring.survey import Sight, Survey
from tests.actors import wait_until
from tests.core.actor.starting_contract import (
    Listener,
    StartingContract,
    emit,
    listen,
    start_source,
    warnings_in,
)

pytestmark = pytest.mark.one_try("the order of starting")


class TestOnTheEmbeddedBroker(StartingContract):
    pass


def test_a_device_subscribes_again_after_a_visible_outage(actors, caplog):
    source, listener = start_source(actors), listen(actors)
    transport = listener.base._mailbox.transport
    transport.announce(Presence.DISCONNECTED)
    wait_until(lambda: not source.base.has_subscribers("source", "news"))
    emit(source, 1, 2)
    transport.announce(Presence.READY)
    wait_until(lambda: "has missed 2 events" in caplog.text)
    emit(source, 3)
    assert listener.numbers(1) == [3]


class Saved(Listener):
    def state_dict(self):
        return {}

    def load_state_dict(self, state):
        assert state == {}


class Tolerant(Saved):
    tolerates_missed_events = True


@pytest.mark.parametrize(("cls", "warnings"), [(Saved, 1), (Tolerant, 0)])
def test_a_resumed_subscriber_is_told_of_a_source_that_has_started_meanwhile(
    actors, caplog, tmp_path, cls, warnings
):
    with listen(actors, cls, checkpoint=tmp_path).base as first:
        first.save_checkpoint()
    emit(start_source(actors), 1, 2)
    listen(actors, cls, checkpoint=tmp_path, resume=True)
    assert ["has missed 2 events" in text for text in warnings_in(caplog)] == [True] * warnings


def test_status_and_prometheus_show_missed_and_waiting_events(actors):
    source = start_source(actors)
    listen(actors).base.stop()
    emit(source, 1, 2)
    report = listen(actors).base.report() | {"events_waiting": {"listener": 500}}
    survey = Survey({"L": Sight("L", "online", report)}, None, 0.0)
    heading, row, *remarks = lines(survey)
    assert row[: heading.index("WAITING") + len("WAITING")].endswith(" 500")
    assert "! L/listener has missed 2 events of S/source.news" in remarks
    assert any("500 events" in each and "management pages" in each for each in remarks)
    samples = [sample for family in families(survey) for sample in family.samples]
    values = {each.name: each.value for each in samples if each.labels.get("role") == "listener"}
    assert (values["roleml_events_waiting"], values["roleml_missed_events_total"]) == (500, 2)


@pytest.mark.parametrize("text", ["", "1 2", "a b c d", "1 2 3 9"])
def test_an_unreadable_receipt_counts_as_none(text):
    assert Receipt.from_text(text) == Receipt()
