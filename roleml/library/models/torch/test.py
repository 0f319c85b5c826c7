"""Evaluation of a model."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch
from torch import nn

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.data_errors import explain_errors
from roleml.library.models.torch.batches import (
    ELEMENTWISE_LOSSES,
    MeanLoss,
    as_batch,
    count_correct,
    labels_for_loss,
)


def default_xy_test(
    module: nn.Module,
    criterion: nn.Module,
    data: Iterable[tuple[torch.Tensor, torch.Tensor]],
    device: torch.device | str,
) -> dict[str, float]:
    """Return the mean `loss` over all samples, and the `accuracy` if the labels are classes.

    Without samples, return `{}`. The module is left in evaluation mode.
    """
    module.eval()
    mean = MeanLoss(criterion)
    correct = 0
    classified = 0
    with torch.no_grad(), explain_errors(data):
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            x, y = as_batch(module, criterion, x, y, device)
            outputs = module(x)
            mean.add(criterion(outputs, labels_for_loss(criterion, outputs, y)).item(), y)
            batch_correct, batch_classified = count_correct(criterion, outputs, y)
            correct += batch_correct
            classified += batch_classified
    if classified:
        return {"accuracy": correct / classified, **mean.metrics()}
    return mean.metrics()


def default_xy_scores(
    module: nn.Module, criterion: nn.Module, x: Any, device: torch.device | str
) -> torch.Tensor:
    """Run a module on the batch `x`. Return class probabilities, or the values of a regression.

    The loss `criterion` decides whether a sigmoid or softmax is applied. With a user's own loss, several
    outputs per sample are taken for class logits.
    """
    module.eval()
    with torch.no_grad():
        outputs: torch.Tensor = module(as_batch(module, criterion, x, [0], device)[0]).cpu().double()
    if isinstance(criterion, nn.BCEWithLogitsLoss | nn.MultiLabelSoftMarginLoss):
        return outputs.sigmoid()
    if isinstance(criterion, nn.PoissonNLLLoss) and criterion.log_input:
        return outputs.exp()
    if isinstance(criterion, tuple(ELEMENTWISE_LOSSES)) or outputs.numel() == len(outputs):
        return outputs
    return outputs.softmax(dim=1)
