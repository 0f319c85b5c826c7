"""No simulated actor changes the modes of torch for another one, on either clock."""

from __future__ import annotations

import sys
import threading

import pytest
import torch

import roleml.essentials as rml
from roleml.simulation import Experiment, run
from tests.imports import ROOT
from tests.odd_torches import STAND_INS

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


class OddTorchUser(rml.Role, rml.Runnable):
    """A role that replaces torch itself, since the virtual clock runs in another process."""

    metrics = rml.Metrics()

    def __init__(self, variant):
        self.variant = variant

    def run(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(sys.modules, "torch", STAND_INS[self.variant]())
            has_gradients = self.call_task(self.id, "has_gradients").result()
        self.metrics.log(1, has_gradients=int(has_gradients))

    @rml.Task(expand=True)
    def has_gradients(self, caller):
        return torch.is_grad_enabled()


@pytest.mark.parametrize("variant", STAND_INS)
def test_the_virtual_clock_works_with_a_stand_in_for_torch(variant):
    roles = {"user": {"class": f"{__name__}.OddTorchUser", "options": {"variant": variant}}}
    config = {"profiles": [{"name": "lab", "roles": roles}], "experiment": {"clock": "virtual", "workers": 1}}
    outcome = run(Experiment(ROOT / "app.yaml", config).quieter())
    assert [entry["has_gradients"] for entry in outcome.metrics] == [1]
