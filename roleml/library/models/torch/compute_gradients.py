"""Functions that compute the gradients of one batch."""

from __future__ import annotations

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.models.torch.batches import as_batch, loss_of


def default_xy_compute_gradients(
    module: nn.Module,
    optimizer: Optimizer,
    criterion: nn.Module,
    x: torch.Tensor,
    y: torch.Tensor,
    device: torch.device | str,
) -> tuple[dict[str, float], list[torch.Tensor]]:
    """Backpropagate one batch. Return `{"loss": ...}`, and a flat copy of each parameter's gradient."""
    metrics = default_xy_compute_gradients_impl(module, optimizer, criterion, x, y, device)
    return metrics, retrieve_gradients(module)


def default_xy_compute_gradients_impl(
    module: nn.Module,
    optimizer: Optimizer,
    criterion: nn.Module,
    x: torch.Tensor,
    y: torch.Tensor,
    device: torch.device | str,
) -> dict[str, float]:
    """Backpropagate one batch into the parameters' `grad`. Return metrics such as `{'loss': 0.69}`."""
    module.train()
    optimizer.zero_grad()
    loss, _ = loss_of(module, criterion, *as_batch(module, criterion, x, y, device))
    loss.backward()  # type: ignore[no-untyped-call]  # not annotated in every torch version
    return {"loss": float(loss.item())}


def retrieve_gradients(module: nn.Module) -> list[torch.Tensor]:
    """Return a flat copy of the gradient of each parameter, in the order of `parameters()`.

    If the loss does not depend on a parameter, its gradient is zero.
    """
    gradients = []
    for parameter in module.parameters():
        if parameter.grad is None:
            gradients.append(torch.zeros_like(parameter).flatten())
        else:
            gradients.append(parameter.grad.detach().clone().flatten())
    return gradients
