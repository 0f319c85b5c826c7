"""No simulated actor changes the modes of torch for another one, on either clock."""

from __future__ import annotations

import threading

import pytest
import torch

import roleml.essentials as rml
from roleml.simulation import Experiment, run
from tests.imports import ROOT

pytestmark = pytest.mark.slow


def set_modes():
    torch.set_grad_enabled(False)
    torch.set_autocast_enabled("cpu", True)


def require_usual_modes():
    assert torch.is_grad_enabled()
    assert not torch.is_autocast_enabled("cpu")


class Player(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self):
        set_modes()
        self.has_played = threading.Event()

    def run(self):
        torch.set_autocast_enabled("cpu", True)
        self.has_played.wait()
        assert torch.is_autocast_enabled("cpu")
        self.metrics.log(1, done=1)

    @rml.Task(expand=True)
    def play(self, caller):
        self.has_played.set()
        set_modes()


class Learner(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self):
        require_usual_modes()

    def run(self):
        for _ in range(5):
            for task in [self.call_task("player", "play"), self.call_task(self.id, "learn")]:
                task.result()
            require_usual_modes()
        self.metrics.log(1, done=1)

    @rml.Task(expand=True)
    def learn(self, caller):
        require_usual_modes()


@pytest.mark.parametrize("clock", ["real", "virtual"])
def test_constructors_handlers_and_run_keep_their_modes_from_other_actors(clock):
    profiles = [
        {
            "name": "player",
            "roles": {"player": f"{__name__}.Player"},
        },
        {
            "name": "learner",
            "roles": {"learner": f"{__name__}.Learner"},
            "relationships": {"player": ["player/player"]},
        },
    ]
    config = {"profiles": profiles, "experiment": {"clock": clock, "workers": 1}}
    outcome = run(Experiment(ROOT / "app.yaml", config).quieter())
    assert [entry["done"] for entry in outcome.metrics] == [1, 1]
    require_usual_modes()
