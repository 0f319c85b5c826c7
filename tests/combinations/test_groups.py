"""A group trainer and separate actors give the same bits, with each algorithm, step and architecture.

`make test` and `make test-long` share a sample of the combinations, and `make combinations` runs all of them.
"""

from __future__ import annotations

from itertools import product

import pytest
import torch
from safetensors.numpy import load_file

from roleml import federated
from roleml.simulation.groups.trainer import GroupTrainer
from tests.combinations.test_architectures import ALGORITHMS, ARCHITECTURES, UPDATES, is_refused, sample

OPTIMIZERS = {"plain": "sgd", "momentum": {"type": "sgd", "options": {"momentum": 0.9}}}
RUNS = [
    run
    for run in product(("server", "hierarchy", "local", "pooled"), ALGORITHMS, UPDATES, OPTIMIZERS)
    if not is_refused((*run[:3], "none")) and run[1:3] not in product(("scaffold", "fednova"), ["secure-sum"])
]


def network():
    nn = torch.nn
    return nn.Sequential(nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.3), nn.Linear(16, 10))


def trained(run, folder, **more):
    architecture, algorithm, updates, optimizer = run
    result = federated.train(
        network,
        "digits",
        clients=10,
        alpha=1.0,
        rounds=4,
        batch_size=64,
        architecture=ARCHITECTURES[architecture],
        algorithm=ALGORITHMS[algorithm],
        updates=None if updates == "none" else updates,
        optimizer=OPTIMIZERS[optimizer],
        output=folder,
        quiet=True,
        **({"per_round": 6} if architecture == "server" else {}),
        **more,
    ).result
    return {name: each.tobytes() for name, each in load_file(folder / "model.safetensors").items()}, result


@pytest.mark.parametrize("run", sample(RUNS, 29), ids="-".join)
@pytest.mark.first_rows(2)
def test_both_ways_give_the_same_bits(run, tmp_path, monkeypatch):
    groups, prepare = [], GroupTrainer.prepare
    monkeypatch.setattr(GroupTrainer, "prepare", lambda self: (groups.append(self), prepare(self)))
    separate = trained(run, tmp_path / "separate", separate_actors=True)
    assert not groups
    assert trained(run, tmp_path / "grouped") == separate
    assert len(groups) == 1
