"""A run that ends within a round continues, and has the weights of an undisturbed one."""

from __future__ import annotations

from itertools import count

import pytest
import torch

from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.library.architectures import active_peer
from roleml.library.rounds.coordinating import BaseCoordinator
from tests.library.architectures.softmax import DATA

RUNS = {
    "hierarchy": ({"aggregators": 2, "steps": 2}, {"updates": "small", "algorithm": "fedadam"}),
    "gossip": ({}, {"updates": "int8"}),
    "local": ({}, {}),
    "pooled": ({}, {}),
}


def network():
    return torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Dropout(0.3), torch.nn.Linear(8, 3))


def train(name, rounds, architecture=None, **options):
    architecture = {"type": name, "options": RUNS[name][0] if architecture is None else architecture}
    momentum = {"type": "sgd", "options": {"momentum": 0.9}}
    return federated.train(
        network, DATA[:4], rounds=rounds, architecture=architecture, optimizer=momentum, quiet=True, **options
    )


def end_after_round(number, monkeypatch):
    """End the run after the clients have trained, and before the coordinator has saved that."""
    tell, rounds = BaseCoordinator._tell, count(1)

    def failing(self, this):
        if next(rounds) == number:
            raise RuntimeError("the power is off")
        tell(self, this)

    monkeypatch.setattr(BaseCoordinator, "_tell", failing)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("name", RUNS)
def test_an_interrupted_run_and_a_longer_one_end_with_the_same_weights(name, monkeypatch):
    options = RUNS[name][1]
    whole = train(name, 6, **options)
    end_after_round(2, monkeypatch)
    with pytest.raises(HandlerError, match="the power is off"):
        train(name, 4, checkpoint="saved", **options)
    train(name, 4, checkpoint="saved", resume=True, **options)
    resumed = train(name, 6, checkpoint="saved", resume=True, **options)
    torch.testing.assert_close(resumed.model.state_dict(), whole.model.state_dict(), rtol=0, atol=0)
    assert resumed.result == whole.result
    assert resumed.metrics[-1]["total_bytes"] == whole.metrics[-1]["total_bytes"]


@pytest.mark.parametrize(
    ("name", "architecture", "possible_rounds"),
    [("async", {}, [[3, 4]]), ("gossip", {"mode": "push"}, [[3, 4], [4]])],
)
def test_a_run_without_rounds_continues_where_it_was(name, architecture, possible_rounds, monkeypatch):
    """Peers may be a whole round ahead of their observer. test_peers.py has both cases with exact times."""
    monkeypatch.setattr(active_peer, "PACE_S", 3600)  # on a busy machine, too, a peer waits to be counted
    end_after_round(3, monkeypatch)
    with pytest.raises(HandlerError, match="the power is off"):
        train(name, 4, architecture, checkpoint="saved")
    resumed = train(name, 4, architecture, checkpoint="saved", resume=True)
    assert [row["round"] for row in resumed.metrics] in possible_rounds


def test_baselines_resume_without_a_warning_about_their_trainers(monkeypatch):
    options = {"clients": 2, "rounds": 2, "baselines": True, "checkpoint": "saved", "quiet": True}
    end_after_round(2, monkeypatch)
    with pytest.raises(HandlerError, match="the power is off"):
        federated.train("mlp", "digits", **options)
    summary = str(federated.train("mlp", "digits", resume=True, **options))
    assert "vs. local" in summary
    assert "no state of" not in summary
