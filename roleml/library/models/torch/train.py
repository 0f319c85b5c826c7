"""One epoch of supervised training."""

from __future__ import annotations

from collections.abc import Iterable

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.data_errors import explain_errors
from roleml.library.models.torch.batches import MeanLoss, as_batch, loss_of
from roleml.library.models.torch.step_options import StepOptions
from roleml.library.models.torch.training_steps import TrainingSteps


def default_xy_train(
    module: nn.Module,
    optimizer: Optimizer,
    criterion: nn.Module,
    data: Iterable[tuple[torch.Tensor, torch.Tensor]],
    device: torch.device | str,
    options: StepOptions | None = None,
) -> dict[str, float]:
    """Make one optimiser step per batch, of tensors or NumPy arrays, unless `options` accumulate them.

    Return the mean loss of all samples, each as it was before its step, as `loss`. Without samples, return
    `{}`. If the last batch has one sample, batch normalisation may need the batch before it, too: see
    `outputs_of`.
    """
    module.train()
    mean = MeanLoss(criterion)
    previous_batch = None
    with explain_errors(data), TrainingSteps(module, optimizer, criterion, device, options) as steps:
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            batch = as_batch(module, criterion, x, y, device)
            with steps.forward_pass():
                loss, labels = loss_of(module, criterion, *batch, previous_batch)
            steps.descend(loss)
            mean.add(loss, labels)
            previous_batch = batch
            del loss  # with its graph, before the next one is built
    return mean.metrics()
