"""Evaluation of a model."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import torch
from torch import nn

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.data_errors import explain_errors
from roleml.library.models.observed import MetricSums, Observe, ObservedBatch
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
    return xy_metric_sums(
        module, criterion, data, device, None, partial(scores_of_outputs, criterion)
    ).means()


def xy_metric_sums(
    module: nn.Module,
    criterion: nn.Module,
    data: Iterable[tuple[torch.Tensor, torch.Tensor]],
    device: torch.device | str,
    observe: Observe | None,
    to_scores: Callable[[Any], torch.Tensor],
) -> MetricSums:
    """Return the sums behind `default_xy_test`. For `observe`, `to_scores` converts the module's outputs."""
    module.eval()
    sums = MetricSums()
    with torch.no_grad(), explain_errors(data):
        for x, labels in data:
            check_cancelled()
            if not len(labels):
                continue
            x, y = as_batch(module, criterion, x, labels, device)
            outputs = module(x)
            if observe is not None:  # first, since a loss may change its arguments
                sums_of_rows = partial(_sums_of_rows, criterion, outputs, y)
                observe(ObservedBatch(labels, partial(to_scores, outputs), sums_of_rows))
            sums.add(_sums_of_batch(criterion, outputs, y))
    return sums


def _sums_of_batch(criterion: nn.Module, outputs: Any, y: torch.Tensor) -> MetricSums:
    mean = MeanLoss(criterion)
    mean.add(criterion(outputs, labels_for_loss(criterion, outputs, y)).item(), y)
    return MetricSums(accuracy=count_correct(criterion, outputs, y), loss=mean.sums())


def _sums_of_rows(criterion: nn.Module, outputs: Any, y: torch.Tensor, rows: list[int]) -> MetricSums:
    return _sums_of_batch(criterion, rows_of(outputs, rows, len(y)), y[rows])


def rows_of(values: Any, rows: list[int], size: int) -> torch.Tensor:
    """Return a copy of some rows. Raises ValueError unless `values` is a tensor with `size` rows."""
    if not isinstance(values, torch.Tensor) or len(values) != size:
        raise ValueError("a batch has values without a row for each sample")
    return values[rows]


def default_xy_scores(
    module: nn.Module, criterion: nn.Module, x: Any, device: torch.device | str
) -> torch.Tensor:
    """Run a module on the batch `x`. Return class probabilities, or the values of a regression.

    The loss `criterion` decides whether a sigmoid or softmax is applied. With a user's own loss, several
    outputs per sample are taken for class logits.
    """
    module.eval()
    with torch.no_grad():
        return scores_of_outputs(criterion, module(as_batch(module, criterion, x, [0], device)[0]))


def scores_of_outputs(criterion: nn.Module, outputs: torch.Tensor) -> torch.Tensor:
    """Convert a module's outputs to the result of `default_xy_scores`."""
    outputs = outputs.cpu().double()
    if isinstance(criterion, nn.BCEWithLogitsLoss | nn.MultiLabelSoftMarginLoss):
        return outputs.sigmoid()
    if isinstance(criterion, nn.PoissonNLLLoss) and criterion.log_input:
        return outputs.exp()
    if isinstance(criterion, tuple(ELEMENTWISE_LOSSES)) or outputs.numel() == len(outputs):
        return outputs
    return outputs.softmax(dim=1)
