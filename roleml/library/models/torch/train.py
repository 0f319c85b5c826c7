"""One epoch of supervised training."""

from __future__ import annotations

from collections.abc import Iterable

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.data_errors import explain_errors
from roleml.library.models.torch.batches import MeanLoss, as_batch, clear_gradients, computes_ahead, loss_of
from roleml.library.models.torch.training_steps import TrainingSteps

#: The number of steps whose batches are prepared and copied without a wait for the GPU.
STEPS_AHEAD = 16


def default_xy_train(
    module: nn.Module,
    optimizer: Optimizer,
    criterion: nn.Module,
    data: Iterable[tuple[torch.Tensor, torch.Tensor]],
    device: torch.device | str,
) -> dict[str, float]:
    """Make one optimiser step per batch, of tensors or NumPy arrays.

    Return the mean loss of all samples, each as it was before its step, as `loss`. Without samples, return
    `{}`. If the last batch has one sample, batch normalisation may need the batch before it, too: see
    `outputs_of`.
    """
    with explain_errors(data):
        return _train_epoch(module, optimizer, criterion, data, device)


def _train_epoch(
    module: nn.Module,
    optimizer: Optimizer,
    criterion: nn.Module,
    data: Iterable[tuple[torch.Tensor, torch.Tensor]],
    device: torch.device | str,
) -> dict[str, float]:
    """Make one optimiser step per batch. Return the mean `loss`, or `{}` without samples."""
    module.train()
    mean = MeanLoss(criterion)
    previous_batch = None
    is_asynchronous = computes_ahead(device)
    unread: list[tuple[torch.Tensor, torch.Tensor]] = []
    steps = TrainingSteps(module, optimizer, criterion, device)
    for x, y in data:
        check_cancelled()
        if not len(y):
            continue
        batch = as_batch(module, criterion, x, y, device)
        clear_gradients(optimizer)
        loss, labels = loss_of(module, criterion, *batch, previous_batch)
        steps.descend(loss)
        unread.append((loss.detach() if is_asynchronous else loss, labels))
        if not is_asynchronous or len(unread) == STEPS_AHEAD:  # reading a loss waits for the GPU
            _flush_losses(unread, mean)
        previous_batch = batch
        del loss  # with its graph, before the next one is built
    _flush_losses(unread, mean)
    return mean.metrics()


def _flush_losses(losses: list[tuple[torch.Tensor, torch.Tensor]], mean: MeanLoss) -> None:
    """Add the pending `(loss, labels)` of some batches to a running mean, and empty the list."""
    for loss, labels in losses:
        mean.add(loss.item(), labels)
    losses.clear()
