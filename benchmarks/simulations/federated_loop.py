"""The tasks of `federated.py` as a plain PyTorch loop, with one model for all clients."""

from __future__ import annotations

import time

import torch
from torch import nn

from benchmarks.simulations.federated import (
    BATCH,
    LEARNING_RATE,
    TESTED,
    Task,
    new_module,
    samples_of,
    selected,
)


def train(module: nn.Module, x: torch.Tensor, y: torch.Tensor) -> None:
    """Train for one epoch."""
    optimizer = torch.optim.SGD(module.parameters(), lr=LEARNING_RATE)
    for batch, labels in zip(x.split(BATCH), y.split(BATCH), strict=True):
        optimizer.zero_grad()
        torch.autograd.backward(nn.functional.cross_entropy(module(batch), labels))
        optimizer.step()


def loss_of(module: nn.Module, x: torch.Tensor, y: torch.Tensor) -> float:
    with torch.no_grad():
        return nn.functional.cross_entropy(module(x), y).item()


def simulate(task: Task) -> tuple[float, float]:
    """Return the seconds of the rounds, and the loss of the final model."""
    torch.manual_seed(0)
    module, clients, loss = new_module(task.model), selected(task), 0.0
    begin_s = time.perf_counter()
    for _ in range(task.rounds):
        model = {name: value.clone() for name, value in module.state_dict().items()}
        total = {name: torch.zeros_like(value) for name, value in model.items()}
        for _ in range(task.per_round):
            module.load_state_dict(model)
            train(module, *samples_of(next(clients), task.samples))
            for name, value in module.state_dict().items():
                total[name] += value
        module.load_state_dict({name: value / task.per_round for name, value in total.items()})
        loss = loss_of(module, *samples_of(0, TESTED))
    return time.perf_counter() - begin_s, loss
