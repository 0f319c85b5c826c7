"""A run without its quorum, as the commands show it on a real broker."""

from __future__ import annotations

from functools import partial

import pytest

from roleml.cli.main import main
from tests.actors import Actors, wait_until
from tests.broker.node import Node
from tests.runs.test_waits import STALL, stall


def test_status_top_and_doctor_say_why_a_round_cannot_end(
    managed_node: Node,
    managed_actors: Actors,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    _, run = stall(managed_actors)
    monkeypatch.setenv("COLUMNS", "1000")
    monkeypatch.setattr("roleml.monitoring.problems.SHOWN_AFTER_S", 0)
    management = f"http://guest:guest@127.0.0.1:{managed_node.management_port}"

    def prints(text: str, *command: str) -> bool:
        main([*command, "--broker", managed_actors.broker, "--management", management])
        return text in capsys.readouterr().out

    for command in (["status"], ["top", "-n", "1"], ["doctor"]):
        wait_until(partial(prints, STALL, *command))  # the broker lists new actors late
    monkeypatch.setattr("roleml.monitoring.problems.STALLED_AFTER_S", 0)
    assert prints("RML-B024", "doctor")
    run.cancel()
