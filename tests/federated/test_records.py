"""Differential privacy of single records."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated, simulation
from roleml.core.builders.errors import ConfigError
from roleml.federated.training import experiment_of
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.dp_sgd import train_privately

pytestmark = pytest.mark.check

X = np.random.default_rng(0).normal(size=(1500, 2)).astype(np.float32)
DATA = X, (X[:, 0] > X[:, 1]).astype(int)
PRIVATE = {"epsilon": 1, "of": "records", "sizes": [1, 2], "batch_size": 128, "lr": 1.0}


def change(module: nn.Module, records: Any, *args: Any, **options: Any) -> torch.Tensor:
    model = ModuleModel(module=module, shape=records[0][0].shape, outputs=2, lr=1.0, **options)
    train_privately(model, records, *args)
    before, after = (nn.utils.parameters_to_vector(each.parameters()) for each in (module, model.module))
    return (before - after).detach()


def test_the_gradient_of_each_record_is_clipped_alone() -> None:
    module = nn.Sequential(nn.Linear(2, 8), nn.ReLU(inplace=True), nn.Linear(8, 2))
    weights, clipped = torch.tensor([0.01, 9.0]), []
    for x, y in (records := list(zip(X[:20], DATA[1][:20], strict=True))):
        loss = -weights[y] * module(torch.tensor(x)).log_softmax(0)[y]
        gradient = torch.cat([each.ravel() for each in torch.autograd.grad(loss, module.parameters())])
        clipped.append(gradient * min(1, 0.5 / gradient.norm()))
    found = change(module, records, 1, 0.5, 1e-9, loss=nn.CrossEntropyLoss(weights))
    torch.testing.assert_close(found, torch.stack(clipped).mean(0))


def test_each_step_has_noise_that_no_seed_predicts_also_without_records() -> None:
    module, found = nn.Linear(5000, 2, bias=False), []
    for _ in range(2):
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(0)
            found.append(change(module, [(np.zeros(5000, np.float32), 0)] * 16, 16, 0.5, 3.0))
    assert found[0].std() == pytest.approx(0.5 * 3.0 * 16**0.5, rel=0.05)
    assert abs(np.corrcoef(*(each.numpy() for each in found))[0, 1]) < 0.07


@pytest.mark.filterwarnings("ignore:Optimal order")
def test_each_client_spends_its_own_budget_as_opacus_counts_it() -> None:
    outcome = simulation.run(experiment_of(model=nn.Linear(2, 2), data=DATA, rounds=3, **PRIVATE).quieter())
    from opacus.accountants import PRVAccountant

    assert outcome.result["test_accuracy"] > 0.85
    last = {row["actor"]: row for row in outcome.metrics if row["role"] == "trainer"}
    assert 0.95 < outcome.result["epsilon"] == max(row["epsilon"] for row in last.values()) <= 1
    for client, steps in (("client1", 3), ("client2", 6)):
        (accountant := PRVAccountant()).history = [(last[client]["noise_multiplier"], 1 / steps, 3 * steps)]
        assert accountant.get_epsilon(1e-5) == pytest.approx(last[client]["epsilon"], abs=0.02)
        assert "loss" not in last[client]


def test_a_resumed_run_cannot_spend_the_budget_again() -> None:
    options = {**PRIVATE, "batch_size": 2000, "validation": 0, "checkpoint": "saved", "resume": True}
    module, budget = nn.Linear(2, 2), {"trainer.epochs": 1}
    first, more = (
        simulation.run(
            experiment_of(model=module, data=DATA, rounds=rounds, **options).changed(settings=budget)
        )
        for rounds in (1, 2)
    )
    assert more.result == pytest.approx({**first.result, "epsilon": 1})
    assert "has spent its epsilon" in str(more.warnings)


def test_a_regression_with_protected_records_goes_through_a_secure_sum() -> None:
    options = {**PRIVATE, "epsilon": 8, "batch_size": 2000, "lr": 0.5, "updates": "secure-sum"}
    run = federated.train(nn.Linear(2, 1), (X, 100 * X[:, 0]), rounds=4, epochs=2, quiet=True, **options)
    assert (run.result["test_r2"] > 0.8, run.result["epsilon"]) == (True, 8)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"model": nn.Sequential(nn.BatchNorm1d(2, affine=False), nn.Linear(2, 2))}, "nn.GroupNorm"),
        ({"model": "mlp"}, "needs a torch module"),
        ({"epsilon": None}, "needs a budget"),
        ({"algorithm": "ditto"}, "outside of the protected training"),
    ],
)
def test_what_would_not_protect_records_is_refused(options: Any, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        federated.train(**{"model": nn.Linear(2, 2), "data": DATA, **PRIVATE, **options})
