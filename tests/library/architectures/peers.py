"""A model whose training can be calculated by hand, and peers of a user."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import numpy as np

import roleml.essentials as rml
from roleml.library.architectures import ActivePeer, Gossip, RoundPeer, Serverless
from roleml.library.architectures.gossip import Peer
from roleml.library.trainers.epoch import EpochTrainer

SIZES = (3, 5, 11, 17)
DATA = [(np.random.default_rng(size).normal(size=(size, 2)), np.arange(size) % 2) for size in SIZES]
MODEL_BYTES = 80_000
JOURNAL = Path("trainings.txt")


def trained(value, size):
    return value / 2 + size


def own_values(run):
    with np.load(run.folder / "own-models.npz") as saved:
        return [saved[name][0] for name in sorted(saved)]


class Model:
    """Equal weights, which follow `trained`. Each training writes its size and time to a journal."""

    def __init__(self):
        self.weights = np.zeros(MODEL_BYTES // 8)

    def get_params(self):
        return {"weights": self.weights.copy()}

    def set_params(self, params):
        self.weights = params["weights"].copy()

    def train(self, data, **_):
        size = sum(len(y) for _, y in data)
        self.weights = trained(self.weights, size)
        with JOURNAL.open("a") as file:
            file.write(f"{size} {time.monotonic()}\n")
        return {}

    def test(self, _):
        return {"loss": -float(self.weights[0]), "accuracy": 1.0}


class ModelWithRate(Model):
    """Also writes the rate of each training to a file of its client."""

    def __init__(self, lr=0.0):
        super().__init__()

    def train(self, data, lr=0.0, **_):
        with Path(f"rates-{sum(len(y) for _, y in data)}.txt").open("a") as file:
            file.write(f"{lr}\n")
        return super().train(data)


class EpidemicPeer(RoundPeer):
    def receivers(self):
        return self.random.sample(self.reachable(), 2)


class Epidemic(Serverless):
    peer_class = EpidemicPeer


class Hermit(ActivePeer):
    """Sends its model to all neighbours, and ignores theirs."""

    def turn(self):
        self.train_model()
        self.send(*self.reachable())


class Hermits(Serverless):
    peer_class = Hermit


class SpendingTrainer(EpochTrainer):
    """Reports an epsilon of 1 for each training."""

    spent = 0.0

    def _take_part(self, request):
        self.spent += 1
        return {**super()._take_part(request), "epsilon_of_records": self.spent, "epsilon_budget": 99.0}


class Spending(Gossip):
    def build(self, setup):
        return super().build(replace(setup, client_role=setup.trainer(role_class=SpendingTrainer)))


class BudgetlessTrainer(SpendingTrainer):
    def _take_part(self, request):
        answer = super()._take_part(request)
        del answer["epsilon_budget"]
        return answer


class Budgetless(Gossip):
    def build(self, setup):
        return super().build(replace(setup, client_role=setup.trainer(role_class=BudgetlessTrainer)))


class LoggingPeer(Peer):
    @rml.Task(expand=True, checkpoint=True)
    def take_turn(self, observer, number, start, **request):
        with Path("taken").open("a") as file:
            file.write(".")
        return super().take_turn(observer, number, start, **request)


class Logging(Gossip):
    peer_class = LoggingPeer


class RotatingPeer(Peer):
    """Has another neighbour in each call."""

    calls = 0

    def neighbours(self):
        self.calls += 1
        everyone = super().neighbours()
        return [everyone[self.calls % len(everyone)]]


class Rotating(Gossip):
    peer_class = RotatingPeer
