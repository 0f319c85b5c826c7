"""A run says when it has not trained what it seems to train, and stays quiet otherwise."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch import nn

import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures import Architecture, ClientNames, Coordinator

X = torch.randn(48, 4, generator=torch.Generator().manual_seed(1))
Y = X[:, :3].argmax(1)


def train(model: nn.Module, x: torch.Tensor = X, **options: Any) -> Any:
    usual = {"clients": 4, "rounds": 2, "validation": 0, "quiet": True}
    return federated.train(model, (x, Y), **(usual | options))


class WithUnusedLayer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.used = nn.Linear(4, 3)
        self.unused = nn.Linear(4, 3)

    def forward(self, x: torch.Tensor) -> Any:
        return self.used(x)


class Centres(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.centres = nn.Parameter(torch.eye(3))

    def forward(self, outputs: torch.Tensor, y: torch.Tensor) -> Any:
        return nn.functional.cross_entropy(outputs @ self.centres, y)


class Careless(Coordinator):
    def train_round(self, this: Any) -> None:
        list(self.ask(this, "no-such-task", dict.fromkeys(self.clients(), rml.Message({}, {}))))


class WithCarelessServer(Architecture):
    def build(self, setup: Any) -> dict[str, Any]:
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(Careless)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }


@pytest.mark.parametrize("architecture", ["server", "gossip", "async", "hierarchy", "local", "pooled"])
@pytest.mark.first_rows(2)
def test_a_training_that_changes_no_weight_gets_a_warning(architecture: str, caplog: Any) -> None:
    train(nn.Linear(4, 3), fit=lambda model, batches: len(list(batches)), architecture=architecture)
    assert "round 1 changed none of the model's weights (weight, bias)" in caplog.text


def test_a_layer_that_does_not_move_is_named(caplog: Any) -> None:
    train(WithUnusedLayer(), rounds=1)
    assert "these trainable weights are unchanged: unused.weight, unused.bias;" in caplog.text


@pytest.mark.parametrize("options", [{}, {"algorithm": "fedbn"}, {"updates": "tiny"}])
def test_ordinary_runs_get_no_warning(options: Any, caplog: Any) -> None:
    torch.manual_seed(0)
    last = nn.Linear(8, 3)
    nn.init.zeros_(last.weight)  # like LoRA's matrix B, it stops all other gradients in the first step
    train(nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), last), **options)
    assert "unchanged" not in caplog.text
    assert "none of the model's weights" not in caplog.text


def test_a_round_in_which_every_call_fails_stops_the_run(caplog: Any) -> None:
    with pytest.raises(Exception, match=r"4 of 4 clients failed.*no-such-task"):
        train(nn.Linear(4, 3), architecture=WithCarelessServer)
    assert "every call of 'no-such-task' failed" in caplog.text


@pytest.mark.parametrize("is_trainable", [True, False])
def test_trainable_parameters_of_a_loss_are_named(is_trainable: bool, caplog: Any) -> None:
    train(nn.Linear(4, 3), loss=Centres().requires_grad_(is_trainable), rounds=1)
    assert ("never trained: centres; to train them, move them" in caplog.text) is is_trainable


class Penalised(nn.Module):
    """A loss with a penalty on the weights of a module that it holds."""

    def __init__(self, module: nn.Linear) -> None:
        super().__init__()
        self.module = module

    def forward(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        return nn.functional.cross_entropy(outputs, y) + self.module.weight.abs().sum()


@pytest.mark.parametrize("is_function", [True, False])
def test_a_penalty_on_the_weights_of_the_original_module_is_named(is_function: bool, caplog: Any) -> None:
    module = nn.Linear(4, 3)
    loss = Penalised(module)
    train(module, loss=(lambda outputs, y: loss(outputs, y)) if is_function else loss, rounds=1)
    assert "the loss reads weight of the module that you have passed" in caplog.text
    assert "never trained" not in caplog.text


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"algorithm": "scaffold"}, r"gradient of 'weight' is sparse.*sparse=False"),
        ({"algorithm": "fedprox", "optimizer": torch.optim.SparseAdam}, "SparseAdam needs sparse ones"),
        ({"algorithm": "ditto", "optimizer": torch.optim.SparseAdam}, "SparseAdam needs sparse ones"),
    ],
)
def test_an_algorithm_that_needs_dense_gradients_says_so(options: Any, cause: str) -> None:
    with pytest.raises(Exception, match=cause):
        train(nn.EmbeddingBag(9, 3, sparse=True), (X.abs() * 2).long(), **options)


@pytest.mark.parametrize("algorithm", ["fedprox", "fednova", "ditto"])
@pytest.mark.first_rows(1)
def test_other_algorithms_train_sparse_embeddings_like_dense_ones(algorithm: str) -> None:
    weights = []
    for sparse in (True, False):
        torch.manual_seed(0)
        run = train(nn.EmbeddingBag(9, 3, sparse=sparse), (X.abs() * 2).long(), algorithm=algorithm)
        weights.append(run.model.weight)
    torch.testing.assert_close(*weights)
