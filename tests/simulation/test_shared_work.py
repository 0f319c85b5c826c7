"""Work that a group does once for all its clients gives the results of separate actors."""

from __future__ import annotations

import random

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.core.actor import rng_state
from roleml.library.data import data
from roleml.library.data.client_batches import ClientBatches
from roleml.library.data.common.options import DataOptions
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.sharing import SharedModel
from roleml.simulation.groups import preparation
from tests.simulation.test_groups import CLIENTS, configuration, simulate

X = np.random.default_rng(0).standard_normal((240, 4), np.float32)
Y = np.arange(len(X)) % 2
ARGUMENTS = {"source": (X, Y), "clients": 4, "test": 0.2, "batch_size": 5}


class LossWithHistory(nn.CrossEntropyLoss):
    """A loss that grows with some of the batches that it has seen. A test must not leave a trace in it."""

    def __init__(self):
        super().__init__()
        self.register_buffer("seen", torch.ones(()))

    def forward(self, outputs, labels):
        if not torch.is_grad_enabled() and labels[-1] == 1:
            self.seen += 1
        return super().forward(outputs, labels) * self.seen.item()


class CountingLayer(nn.Linear):
    """A layer with a state that no checkpoint has, so that some clients must keep their model."""

    tested = 0

    def forward(self, x):
        if not self.training and x[0, 0] > 0.5:
            self.tested += 1
        return super().forward(x) / (1 + self.tested)


class RandomScale:
    def __init__(self):
        self.factor = random.random()

    def __call__(self, sample):
        return sample * self.factor


def train(folder, clients):
    federated.train(nn.Linear(4, 2), (X, Y), clients=clients, rounds=1, output=folder, quiet=True)


@pytest.mark.parametrize(
    "arguments",
    [{"loss": f"{__name__}.LossWithHistory"}, {"module": f"{__name__}.CountingLayer"}],
    ids=["restored", "kept"],
)
def test_a_test_leaves_the_same_state_in_a_borrowed_model_as_in_an_own_one(arguments, monkeypatch):
    restored = []
    restore = SharedModel.restore
    monkeypatch.setattr(SharedModel, "restore", lambda self: (restored.append(True), restore(self)))
    monkeypatch.setattr(preparation, "TESTS_IN_A_ROW", 5)
    config = configuration(evaluate_every=1)
    elements = config["roles"]["client.*"]["trainer"]["impl"]
    elements["dataset_test"] = elements["dataset"].copy()
    elements["dataset_test"]["constructor_args"] = {"client": f"$c[21-{20 + CLIENTS}]"}
    layer = {"module": "torch.nn.Linear", "arguments": {"in_features": 4, "out_features": 2}}
    elements["model"] = {
        "class": "roleml.library.models.torch.wrapped.ModuleModel",
        "constructor_args": {**layer, "shape": [4], "outputs": 2, **arguments},
    }

    grouped = simulate(config)

    assert restored
    assert not grouped.warnings
    assert grouped.result["weights"] == simulate(config, separate_actors=True).result["weights"]


def evaluate_with_traces(module, batches):
    """A user's test that changes a buffer at most clients, and then fails at one of them."""
    number = federated.client().number
    module[1].running_mean += number % 3
    if number == 10:
        raise ValueError("this client's test fails")
    with torch.no_grad():
        return {"loss": sum(module(x).sum().item() for x, _ in batches)}


@pytest.mark.parametrize("algorithm", ["fedbn", "ditto"])
def test_personal_models_score_as_if_each_test_restored_its_model(algorithm, tmp_path, monkeypatch):
    def losses_by_round(name):
        torch.manual_seed(0)
        trained = federated.train(
            nn.Sequential(nn.Linear(4, 2), nn.BatchNorm1d(2)),
            (X, Y),
            clients=12,
            per_round=3,
            rounds=3,
            algorithm=algorithm,
            evaluate=evaluate_with_traces,
            metric="clients.loss",
            output=tmp_path / name,
            quiet=True,
        )
        return [{key: row[key] for key in row if "loss" in key} for row in trained.metrics]

    saved_once = losses_by_round("once")
    monkeypatch.setattr(SharedModel, "prepare_restoring", lambda _: False)

    assert saved_once[0]["clients.val_loss.count"] == 11
    assert saved_once == losses_by_round("each")


def test_more_clients_do_not_check_options_or_save_models_more_often(tmp_path, monkeypatch):
    calls = []

    def count(owner, name):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda self: (calls.append(name), original(self))[1])

    monkeypatch.setattr("roleml.simulation.actors.host.cores_for_worker", lambda _: 1)
    count(DataOptions, "__post_init__")
    count(SimpleTorchModel, "state_dict")
    train(tmp_path / "few", 12)
    of_few = sorted(calls)
    calls.clear()
    train(tmp_path / "many", 24)

    assert sorted(calls) == of_few
    assert set(calls) == {"__post_init__", "state_dict"}


def contents(batches):
    return [(x.tolist(), y.tolist()) for x, y in batches]


@pytest.mark.parametrize("other", [{}, {"part": "test"}, {"batch_size": 3}, {"seed": 1}], ids=str)
def test_each_client_gets_the_batches_of_its_own_arguments(other):
    constructor = ClientBatches()
    constructor(**ARGUMENTS, client=0)
    arguments = {**ARGUMENTS, "client": 2, **other}
    expected = contents(data.batches(**arguments))

    states = rng_state.comparable_states()
    quick = constructor.construct_without_generators(arguments)

    assert rng_state.comparable_states() == states
    assert quick is None if other else contents(quick) == expected
    assert contents(constructor(**arguments)) == expected


def test_transforms_are_constructed_with_the_seed_of_their_client():
    constructor = ClientBatches()
    arguments = {**ARGUMENTS, "transforms": f"{__name__}.RandomScale"}
    constructor(**arguments, client=0)

    assert constructor.construct_without_generators({**arguments, "client": 1}) is None


def test_a_later_client_has_its_own_errors():
    constructor = ClientBatches()
    constructor(**ARGUMENTS, client=0)

    with pytest.raises(ValueError, match="there is no client 4"):
        constructor(**ARGUMENTS, client=4)
    with pytest.raises(ValueError, match="batch_size"):
        constructor(**ARGUMENTS | {"batch_size": 0}, client=1)
