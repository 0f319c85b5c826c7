"""Hooks of algorithms with closures and scaled gradients, against plain loops."""

from __future__ import annotations

import copy
from functools import partial
from typing import Any

import pytest
import torch
from torch import nn
from torch.optim import LBFGS, SGD, Adam

from roleml.library.algorithms import LocalTraining, make_algorithm
from roleml.library.models.torch.wrapped import ModuleModel
from tests.actors import at

RANDOM = torch.Generator().manual_seed(0)
X = torch.randn(3, 16, 4, generator=RANDOM)
BATCHES = list(zip(X, (X[..., 0] > X[..., 1] + X[..., 2] ** 2).long(), strict=True))
CONTROL = {"weight": torch.randn(2, 4, generator=RANDOM) / 50, "bias": torch.tensor([0.01, -0.01])}
CONTROL["weight"][1] = -CONTROL["weight"][0]  # else the loss has no minimum
SPECS = {"fedprox": {"mu": 2.0}, "ditto": {"lam": 2.0}, "scaffold": {}}


def plain(module: Any, batches: Any, optimizer: Any) -> Any:
    for x, y in batches:
        optimizer.zero_grad()
        (loss := nn.functional.cross_entropy(module(x), y)).backward()
        optimizer.step()
    return loss


def with_closure(module: Any, batches: Any, optimizer: Any, term: Any = None, by_name: bool = False) -> Any:
    def closure(x: Any, y: Any) -> Any:
        optimizer.zero_grad()
        (loss := nn.functional.cross_entropy(module(x), y) + (term(module) if term else 0)).backward()
        return loss

    for batch in batches:
        bound = partial(closure, *batch)
        loss = optimizer.step(closure=bound) if by_name else optimizer.step(bound)
    return loss


def scaled(module: Any, batches: Any, optimizer: Any, unscale: bool = False) -> Any:
    scaler, batches = torch.amp.GradScaler("cpu"), list(batches)
    for factor, (x, y) in zip([float("inf"), 1, 1, 1], [batches[0], *batches], strict=True):
        optimizer.zero_grad()
        scaler.scale((loss := nn.functional.cross_entropy(module(x), y)) * factor).backward()
        if unscale:
            scaler.unscale_(optimizer)
        scaler.step(optimizer)
        scaler.update()
    return loss


class Derived(SGD):
    def step(self, closure: Any = None) -> Any:
        return super().step(closure)


def trained(name: str, fit: Any, optimizer: Any) -> tuple[Any, Any, Any, Any]:
    """Return the module before a round, the weights after it, the state and the metrics."""
    model = ModuleModel(
        module=lambda: nn.Linear(4, 2), shape=[4], outputs=2, seed=0, fit=fit, optimizer=optimizer
    )
    start, algorithm = copy.deepcopy(model.module), make_algorithm({"type": name, "options": SPECS.get(name)})
    local = LocalTraining(at("a/r"), model, lambda _: model.train(BATCHES))
    update, state = algorithm.train(local, {"control": dict(CONTROL), "counted": {}})
    return start, algorithm.personal["module"] if name == "ditto" else update, state, local.metrics


def term_of(name: str, start: Any) -> Any:
    first = copy.deepcopy(start.state_dict())
    if name == "scaffold":
        return lambda module: sum((CONTROL[key] * each).sum() for key, each in module.named_parameters())
    return lambda module: sum(((each - first[key]) ** 2).sum() for key, each in module.named_parameters())


@pytest.mark.parametrize("name", SPECS)
@pytest.mark.parametrize(
    ("fit", "optimizer"),
    [
        (with_closure, partial(SGD, lr=0.1, momentum=0.5)),
        (partial(with_closure, by_name=True), partial(Adam, lr=0.1)),
        (with_closure, partial(LBFGS, lr=0.5, max_iter=3)),
        (with_closure, partial(LBFGS, max_iter=3, line_search_fn="strong_wolfe")),
        (scaled, partial(SGD, lr=0.1)),
        (scaled, partial(SGD, lr=0.1, fused=True)),
        (partial(scaled, unscale=True), partial(SGD, lr=0.1, fused=True)),
        (scaled, partial(Adam, lr=0.1, fused=True)),
        (plain, partial(Derived, lr=0.1)),
        (with_closure, partial(Derived, lr=0.1)),
    ],
)
def test_an_algorithm_trains_like_a_plain_loop_with_its_term_in_the_loss(
    name: str, fit: Any, optimizer: Any
) -> None:
    SGD([torch.zeros(1)])  # torch hooks `step` of each class that has had an instance
    module, found, *_ = trained(name, fit, optimizer)
    with_closure(module, BATCHES, optimizer(module.parameters()), term_of(name, module))
    torch.testing.assert_close(found, dict(module.state_dict()), atol=2e-4, rtol=0)


@pytest.mark.parametrize("name", ["scaffold", "fednova", "fedprox"])
@pytest.mark.parametrize("fit", [with_closure, scaled])
def test_control_variates_steps_and_losses_are_those_of_the_usual_loop(name: str, fit: Any) -> None:
    found, wanted = (trained(name, each, partial(SGD, lr=0.1, fused=True))[2:] for each in (fit, plain))
    if name == "scaffold":
        found, wanted = ((state["change"], metrics) for state, metrics in (found, wanted))
    torch.testing.assert_close(found, wanted, atol=1e-6, rtol=0)


def test_a_training_that_ignores_the_hooked_optimiser_is_refused() -> None:
    def fit(module: Any, batches: Any, optimizer: Any) -> Any:
        return plain(module, batches, SGD(module.parameters(), lr=0.1))

    with pytest.raises(RuntimeError, match="without a step of the model's optimiser"):
        trained("fedprox", fit, "sgd")
    start, update, *_ = trained("fedprox", lambda module, batches, optimizer: None, "sgd")
    torch.testing.assert_close(update, dict(start.state_dict()))
