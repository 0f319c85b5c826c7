"""A number that the broker does not tell is unknown, and never 0, in `roleml status` and `roleml doctor`."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.cli.prometheus.collector import families
from roleml.cli.status.table import lines
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.monitoring.diagnosis import findings
from roleml.monitoring.survey import Surveyor

NODE = {"name": "rabbit@one", "running": True}
QUEUES = ["q.on.worker.tasks", "q.off.worker.tasks", "q.off.@dead"]


class Pages(ManagementAPI):
    """The management API of a broker with two actors, ``on`` and ``off``. ``numbers`` are those of queues."""

    def __init__(self, node: dict[str, Any], **numbers: int) -> None:
        super().__init__("http://none")
        self._answers = {
            "nodes": [NODE | node],
            "bindings": [
                {"source": "rml.call", "routing_key": "to.on.@process", "destination": "q.on.@process.1"}
            ],
            "queues": [{"name": name, "type": "classic", **numbers} for name in QUEUES],
            "exchanges": [],
            "vhosts": [],
            "policies": [],
            "overview": {"disable_stats": True},
        }

    def get(self, *path: str, columns: object = ()) -> Any:
        return self._answers[path[0]]

    def alarms(self) -> list[str]:
        return []


@pytest.fixture
def uncounted() -> Pages:
    return Pages({})


def test_doctor_says_that_a_backlog_is_unknown(uncounted: Pages) -> None:
    told = {(each.level, each.subject): each.text for each in findings(uncounted, "app")}
    assert "rabbit@one has no statistics" in told["warning", "statistics"]
    assert "unknown whether requests wait for off:" in told["warning", "consumers"]
    assert "the versions of 1 actors are unknown" in told["ok", "versions"]
    assert ("ok", "consumers") not in told
    assert ("ok", "node") not in told


def test_doctor_finds_nothing_if_all_numbers_are_0() -> None:
    counted = Pages({"mem_used": 1}, messages_ready=0, messages_unacknowledged=0, consumers=0)
    assert {each.level for each in findings(counted, "app")} == {"ok"}


def test_status_lists_an_offline_actor_whose_backlog_is_unknown(uncounted: Pages) -> None:
    survey = Surveyor("cli", lambda actors, _: dict.fromkeys(actors), uncounted, "app").look(1.0)
    table = lines(survey)
    assert table[1].split() == ["off/worker", "offline", "?"]
    assert any("! tasks may wait for off, which is offline: the broker has not" in line for line in table)
    assert survey.actors["off"].dead_lettered is None
    samples = [sample for family in families(survey) for sample in family.samples]
    metrics = {sample.name for sample in samples if sample.labels.get("actor") == "off"}
    assert "roleml_tasks_dead_lettered" not in metrics
    assert "roleml_tasks_unfinished" not in metrics
