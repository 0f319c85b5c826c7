"""Softmax regression for clients of unequal size: as a torch module, and as a plain loop in NumPy."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch
from safetensors.numpy import load_file

from roleml import federated
from roleml.experiments.lifecycle import begin_run
from roleml.federated.training import experiment_of
from roleml.simulation import Experiment, run

SIZES, LR, BATCH = (7, 30, 12, 21, 10, 16), 0.3, 8
_draws = np.random.default_rng(0)
FIRST = _draws.normal(size=(3, 4)).astype(np.float32)


def _client(size, shift):
    x = (_draws.normal(size=(size, 4)) + shift).astype(np.float32)
    return x, np.concatenate([np.arange(3), x[3:, :3].argmax(axis=1)])


DATA = [_client(size, _draws.normal(size=4)) for size in SIZES]
OPTIONS = {"test": 0, "validation": 0, "normalize": False, "shuffle": False, "batch_size": BATCH, "lr": LR}


class Softmax(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 3, bias=False)
        self.weight.data = torch.tensor(FIRST)


def epoch(weight, x, y, mu=0.0):
    """Return the weight after one pass of SGD. `mu` is that of FedProx."""
    start = weight
    for at in range(0, len(x), BATCH):
        inputs, labels = x[at : at + BATCH].astype(float), y[at : at + BATCH]
        scores = np.exp(inputs @ weight.T)
        errors = scores / scores.sum(axis=1, keepdims=True) - np.eye(3)[labels]
        weight = weight - LR * (errors.T @ inputs / len(inputs) + mu * (weight - start))
    return weight


def fedavg(weight, clients, rounds=1, *, equal=False, mu=0.0):
    for _ in range(rounds):
        sizes = None if equal else [SIZES[i] for i in clients]
        weight = np.average([epoch(weight, *DATA[i], mu) for i in clients], axis=0, weights=sizes)
    return weight


def train(name="server", rounds=3, with_options=None, **architecture):
    """Return the run of an architecture with these options."""
    options = {"architecture": {"type": name, "options": architecture}, **OPTIONS, **(with_options or {})}
    return federated.train(Softmax, DATA, rounds=rounds, quiet=True, **options)


def weight_of(trained):
    return trained.model.weight.detach().numpy()


def own_weights(trained):
    with np.load(trained.folder / "own-models.npz") as saved:
        return np.array([saved[f"client{i + 1}/weight"] for i in range(len(SIZES))])


def server_with_equal_weights(rounds):
    """Return the weight of the architecture `server`, if all clients count the same."""
    short = experiment_of(model=Softmax, data=DATA, rounds=rounds, **OPTIONS).short
    roles = {"server": {"aggregator": {"class": "aggregator", "impl": {"merger": "average"}}}}
    experiment = Experiment(Path("equal.yaml").absolute(), {**short, "roles": roles}).quieter()
    outcome = run(experiment, record=begin_run(experiment, Path("equal")))
    return load_file(outcome.run.folder / "model.safetensors")["weight"]
