"""Batches in the form that a module and its loss need, and the metrics of several batches."""

from __future__ import annotations

import logging
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer
from torch.overrides import TorchFunctionMode

from roleml.core.logs import warn_once
from roleml.library.models.torch.normalisation import outputs_of

__all__ = [
    "OF_CLASSES",
    "OF_NUMBERS",
    "THRESHOLDS",
    "BroadcastWatch",
    "MeanLoss",
    "as_batch",
    "clear_gradients",
    "computes_ahead",
    "count_correct",
    "fitted",
    "loss_of",
]

logger = logging.getLogger("roleml.models")

Batch = tuple[torch.Tensor, torch.Tensor]

CPU = (torch.device("cpu"), "cpu")
#: Losses whose labels are the numbers of classes, or a probability for each class.
OF_CLASSES = frozenset({nn.CrossEntropyLoss, nn.NLLLoss})
#: Losses that compare each output with its own label. Own classes may need labels of another form.
OF_NUMBERS = frozenset(
    {
        nn.BCELoss,
        nn.BCEWithLogitsLoss,
        nn.HuberLoss,
        nn.L1Loss,
        nn.MSELoss,
        nn.MultiLabelSoftMarginLoss,
        nn.PoissonNLLLoss,
        nn.SmoothL1Loss,
        nn.SoftMarginLoss,
    }
)
#: The output from which on a sample belongs to the second of two classes.
THRESHOLDS = {nn.BCELoss: 0.5, nn.BCEWithLogitsLoss: 0.0}


def as_batch(
    module: nn.Module, criterion: nn.Module, x: Any, y: Any, device: torch.device | str
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return samples and labels as tensors on a device.

    Numbers of 64 bits, which tables have, get the type of the module's parameters. The numbers of classes may
    have any type.

    Raises:
        TypeError: the samples are the fields of a raw batch.
        ValueError: the loss needs classes, and a label is not a whole number.
    """
    if isinstance(x, dict):
        raise TypeError(
            "this model needs batches of one array and one label; for other batches, simulate a plain torch "
            "module with 'model' and 'data', or use a 'script'"
        )
    x, y = _as_tensor(x), _as_tensor(y)
    if torch.float64 in (x.dtype, y.dtype):
        own = next((each.dtype for each in module.parameters() if each.is_floating_point()), torch.float32)
        x, y = (each.to(own) if each.dtype == torch.float64 else each for each in (x, y))
    other_type = type(criterion) in OF_CLASSES and y.dtype != torch.int64
    if other_type and (not y.is_floating_point() or y.shape in {(len(y),), (len(y), 1)}):
        classes = y.long()
        if not torch.equal(classes.to(y.dtype), y):
            raise ValueError(
                f"the loss {type(criterion).__name__} needs the numbers of classes as labels, and there is "
                f"the label {y[classes != y][0].item():g}; for such labels, use a loss such as MSELoss"
            )
        y = classes
    if x.is_cpu and y.is_cpu and device in CPU:
        return x, y
    # a loader may fill its pinned memory again before the copy has begun; other memory is read at once
    if computes_ahead(device) and not (x.is_pinned() or y.is_pinned()):
        return x.to(device, non_blocking=True), y.to(device, non_blocking=True)
    return x.to(device), y.to(device)


def _as_tensor(value: Any) -> torch.Tensor:
    return torch.from_numpy(value) if type(value) is np.ndarray else torch.as_tensor(value)  # twice as fast


def computes_ahead(device: torch.device | str) -> bool:
    """Tell whether a device has a queue of copies and computations, so that Python need not wait for them."""
    return str(device).startswith("cuda")


def clear_gradients(optimizer: Optimizer) -> None:
    """Do what `optimizer.zero_grad()` does. Its wrappers take half as long as a step of a small model."""
    if getattr(optimizer.zero_grad, "__func__", None) is not Optimizer.zero_grad:
        optimizer.zero_grad()
        return
    for group in optimizer.param_groups:
        for parameter in group["params"]:
            parameter.grad = None


def loss_of(
    module: nn.Module, criterion: nn.Module, x: torch.Tensor, y: torch.Tensor, before: Batch | None = None
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the loss of a batch for training, and the labels that it is the mean of: see `outputs_of`."""
    outputs, y = outputs_of(module, x, y, before)
    labels = fitted(criterion, outputs, y)
    if type(criterion) in OF_CLASSES or not _are_crossed(outputs, labels):
        return criterion(outputs, labels), y
    with BroadcastWatch() as watch:
        loss = criterion(outputs, labels)
    if watch.has_seen:
        warn_once(
            logger,
            "the loss combines the shapes (n, 1) and (n,) to (n, n), so it may compare each output with "
            "the labels of all samples; write labels.reshape(outputs.shape) in it",
        )
    return loss, y


def _are_crossed(first: Any, second: Any) -> bool:
    """Tell whether two values are a row and a column of the same length."""
    row, column = sorted((tuple(getattr(first, "shape", ())), tuple(getattr(second, "shape", ()))))
    return len(row) == 1 and row[0] > 1 and column == (*row, 1)


class BroadcastWatch(TorchFunctionMode):
    """A check whether a loss of one's own compares each output with the labels of all samples.

    The labels cannot get another shape instead, since the loss may reshape them itself.
    """

    has_seen = False

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if len(args) > 1 and _are_crossed(*args[:2]) and getattr(result, "shape", ()) == (len(args[0]),) * 2:
            self.has_seen = True
        return result


class MeanLoss:
    """The mean of a loss over the samples of several batches."""

    def __init__(self, criterion: nn.Module) -> None:
        self._criterion = criterion
        self._sum = self._weight = 0.0

    def add(self, loss: float, y: torch.Tensor) -> None:
        """Add the loss of a batch, which `criterion` has returned for the labels `y`."""
        weight: float = y.shape[0]
        if type(self._criterion) in OF_CLASSES and not y.is_floating_point():
            ignored, weights = self._criterion.ignore_index, self._criterion.weight
            if isinstance(weights, torch.Tensor):
                weight = weights[y[y != ignored]].sum().item()
            elif y.dim() == 1:
                weight -= y.tolist().count(ignored)  # for a batch, much quicker than operations of torch
            else:
                weight = torch.as_tensor(y != ignored).sum().item()
        if weight:
            self._sum += loss if getattr(self._criterion, "reduction", "mean") == "sum" else loss * weight
            self._weight += weight

    def metrics(self) -> dict[str, float]:
        """Return the mean as `loss`, or `{}` without samples."""
        return {"loss": self._sum / self._weight} if self._weight else {}


def count_correct(criterion: nn.Module, outputs: Any, y: torch.Tensor) -> tuple[int, int]:
    """Return the number of labels that the outputs predict, and of all labels that are classes.

    The labels are classes if there is an output for each class, or one output with a loss for two classes.
    """
    if not isinstance(outputs, torch.Tensor):
        return 0, 0
    y = fitted(criterion, outputs, y)
    if type(criterion) in THRESHOLDS and outputs.numel() == len(outputs):
        return int(((outputs > THRESHOLDS[type(criterion)]) == (y > 0.5)).sum().item()), len(y)
    if type(criterion) is nn.CrossEntropyLoss and y.is_floating_point():
        y = y.argmax(dim=1)  # a probability for each class
    if outputs.dim() < 2 or outputs.shape[1] == 1 or y.is_floating_point():
        return 0, 0
    if y.shape != (*outputs.shape[:1], *outputs.shape[2:]):
        return 0, 0
    counted = y != getattr(criterion, "ignore_index", -100)
    return int(((outputs.argmax(dim=1) == y) & counted).sum().item()), int(counted.sum().item())


def fitted(criterion: nn.Module, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
    """Return labels in the form that the loss needs for these outputs.

    Raises:
        ValueError: the loss compares each output with a label, and their numbers differ.
    """
    if type(criterion) in OF_CLASSES:
        if y.is_floating_point():
            return y.to(outputs.dtype)
        return y[:, 0] if y.shape[1:] == (1,) and outputs.dim() == 2 else y  # such as a column of a table
    if type(criterion) not in OF_NUMBERS:
        return y
    if y.numel() != outputs.numel():
        raise ValueError(
            f"the loss {type(criterion).__name__} compares each output with a label, but the outputs have "
            f"the shape {tuple(outputs.shape)}, and the labels {tuple(y.shape)}"
        )
    return y.to(outputs.dtype).reshape(outputs.shape)
