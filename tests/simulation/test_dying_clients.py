"""Federated averaging in a simulation whose clients crash at random, and whose server crashes once."""

from __future__ import annotations

import copy
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from examples.fedavg.fedavg import FedAvgConductor
from roleml.simulation import Experiment, run
from tests.programs import ROOT

ROUNDS = 20
DEVICES = {
    "server": {"running": [[0, 0.7], [1, None]]},
    "client.*": {"seconds": {"train2": [0.03, 0.07]}, "mean_running_s": 1.5, "mean_crashed_s": 0.3},
}


class Persistent(FedAvgConductor):
    """A conductor that continues the run when the server is back."""

    def __init__(self) -> None:
        super().__init__()
        self.back = threading.Event()
        self.starts = 0

    @rml.MemberHandler("coordinator", "back")
    def on_coordinator(self, _: rml.RoleInstanceID, __: rml.MemberChange) -> None:
        self.back.set()

    def start(self, num_rounds: int = ROUNDS, select_ratio: float = 0.5, count: int = 1) -> dict[str, Any]:
        while True:
            self.starts += 1
            self.back.clear()
            try:
                return {**super().start(num_rounds, select_ratio, count), "starts": self.starts}
            except rml.HandlerError:
                assert self.back.wait(20)


@pytest.mark.long
@pytest.mark.slow
def test_a_simulated_run_is_as_accurate_even_if_actors_crash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    experiment = Experiment.load(ROOT / "examples" / "fedavg" / "config.yaml")
    config: Any = copy.deepcopy(experiment.config)
    config["experiment"]["conductor"] = Persistent
    config["roles"]["server"]["coordinator"]["options"] = {"wait_for_lost": False}
    experiment = Experiment(experiment.path, config).changed(commands=["start"])
    undisturbed = run(experiment.quieter()).result
    disturbed = run(experiment.changed(devices=DEVICES, actor={"checkpoint": str(tmp_path)})).result
    assert len([record for record in caplog.records if record.getMessage().endswith(" crashes")]) > 5
    assert undisturbed["starts"] == 1
    assert disturbed["starts"] > 1
    # Timing decides who takes part, and even undisturbed rounds differ by 0.01 from one to the next.
    assert disturbed["accuracy"] >= undisturbed["accuracy"] - 0.03
