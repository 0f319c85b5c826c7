"""The option `reset_optimizer`, against plain PyTorch loops. `tests/frameworks` has the other models."""

from __future__ import annotations

import copy
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch
from sklearn.linear_model import SGDClassifier
from sklearn.neural_network import MLPClassifier
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import roleml.essentials as rml
from roleml import federated
from tests import four_methods
from tests.federated.test_steps import assert_same, network
from tests.frameworks.samples import CLIENTS, SHARES, points, train_in_order

MOMENTUM = {"type": torch.optim.SGD, "options": {"momentum": 0.9}}
ADAGRAD = {"type": torch.optim.Adagrad, "options": {"initial_accumulator_value": 0.5}}
train = partial(train_in_order, reset_optimizer=True, epochs=2, lr=0.05, optimizer=MOMENTUM)


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def one_round(module: nn.Module, data: Any, spec: Any = MOMENTUM) -> nn.Module:
    """Return a copy of the module after two epochs with a new optimiser."""
    module = copy.deepcopy(module)
    optimizer = spec["type"](module.parameters(), lr=0.05, **spec["options"])
    x, y = map(torch.tensor, data)
    for batch, labels in 2 * list(zip(x.split(8), y.split(8), strict=True)):
        optimizer.zero_grad()
        nn.functional.cross_entropy(module(batch), labels).backward()
        optimizer.step()
    return module


def plain_loop(spec: Any = MOMENTUM) -> nn.Module:
    server = network()
    for _ in range(3):
        trained = [parameters_to_vector(one_round(server, data, spec).parameters()) for data in CLIENTS]
        vector_to_parameters(torch.tensor(SHARES) @ torch.stack(trained).detach(), server.parameters())
    return server


@pytest.mark.parametrize("spec", [MOMENTUM, {"type": torch.optim.Adam, "options": {}}, ADAGRAD], ids=str)
def test_each_round_has_a_new_optimiser_also_after_a_resume(spec: Any) -> None:
    train(network(), optimizer=spec, rounds=2, checkpoint="saved")
    for options in ({}, {"checkpoint": "saved", "resume": True}):
        assert_same(train(network(), optimizer=spec, **options).model, plain_loop(spec), 1e-5)


@pytest.mark.parametrize("options", [{"stack": 2}, {"architecture": "hierarchy"}], ids=str)
def test_other_ways_to_train_reset_it_too(options: dict[str, Any]) -> None:
    assert_same(train(network(), **options).model, plain_loop(), 1e-5)


def test_by_default_clients_keep_their_momentum() -> None:
    with pytest.raises(AssertionError):
        assert_same(train(network(), reset_optimizer=None).model, plain_loop(), 1e-2)


def test_a_personal_model_gets_a_new_optimiser_too() -> None:
    run = train(network(), algorithm={"type": "ditto", "options": {"lam": 0}})
    alone = network()
    for _ in range(3):
        alone = one_round(alone, CLIENTS[0])
    assert_same(run.for_client("client1").model, alone, 1e-5)


def test_a_baseline_of_one_client_equals_its_run() -> None:
    run = train(network(), [(CLIENTS[0], points(20, 3))], test=None, baselines=True)
    means = run.result["baselines"]["mean"]
    assert means["local"]["loss"] == pytest.approx(means["common"]["loss"])
    assert means["pooled"]["loss"] == pytest.approx(means["common"]["loss"])


class Counting(torch.optim.SGD):
    """An optimiser that counts its steps in its groups, as Prodigy does."""

    def __init__(self, params: Any, lr: float) -> None:
        super().__init__([{"params": params, "k": 0}], lr)


@pytest.mark.parametrize(
    ("model", "options", "reason"),
    [
        (SGDClassifier(), {}, "no optimiser that RoleML knows"),
        (MLPClassifier(), {}, "remove it, or use 'mlp'"),
        (four_methods.Linear, {}, "no optimiser that RoleML knows"),
        ("trees", {}, "'reset_optimizer' has no effect"),
        (network, {"fit": lambda module, batches: 0.0}, "'reset_optimizer' has no effect unless 'fit' has"),
        (network, {"script": __file__}, "'reset_optimizer' has no effect with 'script'"),
        (network, {"optimizer": Counting, "lr": 0.1}, "keeps state in its parameter groups"),
    ],
)
def test_it_is_rejected_where_it_cannot_work(model: Any, options: dict[str, Any], reason: str) -> None:
    with pytest.raises((ValueError, rml.HandlerError), match=reason):
        federated.train(model, points(60), clients=2, reset_optimizer=True, quiet=True, **options)


@pytest.mark.parametrize(
    ("model", "options"), [("trees", {}), (network, {"fit": lambda module, batches: 0.0})]
)
def test_false_is_accepted_where_true_is_not(model: Any, options: dict[str, Any]) -> None:
    federated.train(model, points(60), clients=2, rounds=1, reset_optimizer=False, quiet=True, **options)
