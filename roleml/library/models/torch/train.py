"""One epoch of supervised training."""

from __future__ import annotations

from collections.abc import Iterable

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.batch_terms import take_batch_term
from roleml.library.models.data_errors import explain_errors
from roleml.library.models.torch.batches import MeanLoss, as_batch, loss_of_outputs
from roleml.library.models.torch.loss_terms import with_batch_term
from roleml.library.models.torch.normalisation import outputs_of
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
    batch_term = take_batch_term(optimizer)
    with explain_errors(data), TrainingSteps(module, optimizer, criterion, device, options) as steps:
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            batch = as_batch(module, criterion, x, y, device)
            with steps.forward_pass():
                outputs, labels = outputs_of(module, *batch, previous_batch)
                loss = objective = loss_of_outputs(criterion, outputs, labels)
                if batch_term is not None:
                    inputs = batch[0]
                    if previous_batch is not None and len(labels) > len(inputs):  # both were joined
                        inputs = torch.cat((previous_batch[0], inputs))
                    objective = with_batch_term(loss, batch_term((inputs, labels), outputs))
            del outputs  # the backward pass may free them
            steps.descend(objective)
            mean.add(loss, labels)
            previous_batch = batch
            del loss, objective  # with their graph, before the next one is built
    return mean.metrics()
