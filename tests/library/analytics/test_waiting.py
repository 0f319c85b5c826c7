"""Trees and statistics on real sites, which are waited for."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from roleml.core.role.exceptions import HandlerError
from roleml.library.statistics.roles import StatisticsServer
from roleml.library.trees.server import TreeServer
from tests.library.analytics.clinics import patients

pytestmark = pytest.mark.slow

TABLES = [{name: patients(40, seed)[name] for name in ("age", "risk")} for seed in range(3)]
SERVERS = {
    "histograms": lambda: TreeServer(3, trees={"max_depth": 1}),
    "grow": lambda: TreeServer(3, "bagging", {"max_depth": 1}),
    "tally": StatisticsServer,
    "mask": lambda: TreeServer(1, trees={"max_depth": 1, "max_bin": 2}, updates=["secure-sum"]),
}


def restarting(study: Any, phase: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Kill the second client in a phase, and start it again once the server has noticed that."""
    record, restarts = study.server.clients.record, []

    def noticed(client: Any, change: str) -> None:
        record(client, change)
        if change == "lost" and not restarts:
            restarts.append(threading.Timer(0.05, study.start, [1]))
            restarts[0].start()

    monkeypatch.setattr(study.server.clients, "record", noticed)
    result = study.at(1, phase).run()
    restarts[0].join()
    return result


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("phase", "at_least", "waits"), [*((phase, 1, True) for phase in SERVERS), ("histograms", 3, False)]
)
def test_a_restarted_device_does_not_change_the_result(
    clinics: Any, monkeypatch: pytest.MonkeyPatch, phase: str, at_least: int, waits: bool
) -> None:
    monkeypatch.setattr("roleml.library.rounds.clients.answers.ASK_AGAIN_S", 0.02)
    whole, study = (clinics(SERVERS[phase](), TABLES) for _ in range(2))
    study.server.rely_on_devices(at_least, waits=waits)
    results = [whole.run(), restarting(study, phase, monkeypatch)]
    expected, found = (each if isinstance(each, dict) else each.to_json() for each in results)
    assert found == expected


def test_a_study_fails_rather_than_go_on_with_too_few_devices(clinics: Any) -> None:
    study = clinics(StatisticsServer(), TABLES)
    study.server.rely_on_devices(3, waits=True)
    study.before = lambda number, phase: 1 / (number - 1)
    with pytest.raises(HandlerError, match="needs 3 clients and has 2; c1/trainer failed"):
        study.run()
