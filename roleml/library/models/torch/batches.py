"""Batches in the form that a module and its loss need, and the metrics of several batches."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer
from torch.overrides import TorchFunctionMode

from roleml.library.models.torch.normalisation import outputs_of

Batch = tuple[torch.Tensor, torch.Tensor]

CPU = (torch.device("cpu"), "cpu")
#: Losses whose labels are the numbers of classes, or a probability for each class.
CLASS_LOSSES = frozenset({nn.CrossEntropyLoss, nn.NLLLoss})
#: Losses that compare each output with its own label. Own classes may need labels of another form.
ELEMENTWISE_LOSSES = frozenset(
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
#: Functions that broadcast outputs and labels, and return only the mean.
_BROADCASTING_LOSSES = (
    nn.functional.huber_loss,
    nn.functional.l1_loss,
    nn.functional.mse_loss,
    nn.functional.poisson_nll_loss,
    nn.functional.smooth_l1_loss,
)
#: The output from which on a sample belongs to the second of two classes.
THRESHOLDS = {nn.BCELoss: 0.5, nn.BCEWithLogitsLoss: 0.0}
#: Up to this number of labels, lists are quicker than operations of torch.
_MOST_LISTED_LABELS = 256


def as_batch(
    module: nn.Module, criterion: nn.Module, x: Any, y: Any, device: torch.device | str
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return samples and labels as tensors on a device.

    Float64 values get the dtype of the module's parameters. Class indices become int64 if the loss
    `criterion` needs that.

    Raises:
        TypeError: `x` is a dict of several inputs.
        ValueError: the loss needs classes, and a label is not a whole number.
    """
    if isinstance(x, dict):
        raise TypeError(
            "this model needs batches of one array and one label; for other batches, simulate a plain torch "
            "module with 'model' and 'data', or use a 'script'"
        )
    x = _as_tensor(x)
    y = _as_tensor(y)
    if torch.float64 in (x.dtype, y.dtype):
        float_dtypes = (weight.dtype for weight in module.parameters() if weight.is_floating_point())
        module_dtype = next(float_dtypes, torch.float32)
        if x.dtype == torch.float64:
            x = x.to(module_dtype)
        if y.dtype == torch.float64:
            y = y.to(module_dtype)
    needs_int64 = type(criterion) in CLASS_LOSSES and y.dtype != torch.int64
    if needs_int64 and (not y.is_floating_point() or y.shape in {(len(y),), (len(y), 1)}):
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
    """Convert a value to a tensor, without a copy where possible."""
    if type(value) is np.ndarray:
        return torch.from_numpy(value)  # twice as fast as `as_tensor`
    return torch.as_tensor(value)


def computes_ahead(device: torch.device | str) -> bool:
    """Tell whether a device runs operations asynchronously, ahead of Python. Only CUDA counts."""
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
    """Run the module on a training batch. Return the loss, and the labels for which it was computed.

    `before` is the previous batch. If `x` is a single sample that batch normalisation cannot handle, both
    batches are joined, and so are the returned labels.
    """
    outputs, y = outputs_of(module, x, y, before)
    return loss_of_outputs(criterion, outputs, y), y


def loss_of_outputs(criterion: nn.Module, outputs: Any, y: torch.Tensor) -> torch.Tensor:
    """Return the loss of a module's outputs for the labels `y`. Raise ValueError if it broadcasts them."""
    labels = labels_for_loss(criterion, outputs, y)
    if type(criterion) in CLASS_LOSSES or not _are_vector_and_column(outputs, labels):
        loss: torch.Tensor = criterion(outputs, labels)
        return loss
    with BroadcastWatch() as watch:
        watched_loss: torch.Tensor = criterion(outputs, labels)
    watch.require_no_broadcast("the loss")
    return watched_loss


def _are_vector_and_column(first: Any, second: Any) -> bool:
    """Tell whether two tensors have the shapes `(n,)` and `(n, 1)`, which broadcast to `(n, n)`."""
    row, column = sorted((tuple(getattr(first, "shape", ())), tuple(getattr(second, "shape", ()))))
    return len(row) == 1 and row[0] > 1 and column == (*row, 1)


class BroadcastWatch(TorchFunctionMode):
    """A context that detects a user's loss broadcasting the shapes `(n,)` and `(n, 1)` to `(n, n)`.

    The labels cannot get another shape instead, since the loss may reshape them itself. A pairwise loss
    may compare a vector with itself, as in `y[:, None] > y`.
    """

    _has_seen = False

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Run a torch function, and remember if it broadcasts `(n,)` and `(n, 1)` to `(n, n)`."""
        result = func(*args, **(kwargs or {}))
        if len(args) > 1 and _are_vector_and_column(*args[:2]):
            first, second = args[:2]
            is_square = getattr(result, "shape", ()) == (len(first),) * 2
            if func in _BROADCASTING_LOSSES or (is_square and (first.flatten() != second.flatten()).any()):
                self._has_seen = True
        return result

    def require_no_broadcast(self, culprit: str) -> None:
        """Raise ValueError if the watched code, which the message calls `culprit`, has broadcast."""
        if self._has_seen:
            raise ValueError(
                f"{culprit} combines the shapes (n, 1) and (n,) to (n, n), so it compares each output with "
                "the labels of all samples; write labels.reshape(outputs.shape) in it. If you mean all "
                "pairs, give the vector the shape (1, n)"
            )


def read_numbers(values: Sequence[float | torch.Tensor]) -> list[float]:
    """Return single numbers as floats, with one transfer for all that are on an accelerator."""
    unread = {
        position: value.reshape(())
        for position, value in enumerate(values)
        if isinstance(value, torch.Tensor) and not value.is_cpu
    }
    read = {}
    if unread:
        read = dict(zip(unread, torch.stack(list(unread.values())).cpu().tolist(), strict=True))
    return [float(read.get(position, value)) for position, value in enumerate(values)]


class MeanLoss:
    """The mean of a loss over the samples of several batches."""

    def __init__(self, criterion: nn.Module) -> None:
        """Start an empty running mean. The loss function `criterion` decides how batches are weighted."""
        self._criterion = criterion
        self._sum = self._weight = 0.0
        #: the losses that are still on an accelerator, each with its weight
        self._unread: list[tuple[torch.Tensor, float | torch.Tensor]] = []

    def add(self, loss: float | torch.Tensor, y: torch.Tensor) -> None:
        """Add the loss of a batch, which `criterion` has returned for the labels `y`.

        A tensor on an accelerator is only read by `sums`, since reading it waits for the device.
        """
        weight = self._weight_of(y)
        if not isinstance(loss, torch.Tensor):
            self._count(loss, float(weight))
        elif loss.is_cpu:
            self._count(loss.item(), float(weight))
        else:
            self._unread.append((loss.detach(), weight))

    def _weight_of(self, y: torch.Tensor) -> float | torch.Tensor:
        """Return the divisor of a batch's mean loss. Labels on an accelerator stay there."""
        if type(self._criterion) not in CLASS_LOSSES or y.is_floating_point():
            return y.shape[0]
        ignored = self._criterion.ignore_index
        weights: object = self._criterion.weight
        if not isinstance(weights, torch.Tensor) and y.is_cpu and y.dim() == 1:
            return y.shape[0] - y.tolist().count(ignored)  # much quicker than operations of torch
        is_counted = torch.as_tensor(y != ignored)
        if not isinstance(weights, torch.Tensor):
            return is_counted.sum()
        if y.is_cpu:
            return weights[y[is_counted]].sum()
        return (weights[y * is_counted] * is_counted).sum()  # a mask as an index would wait, too

    def _count(self, loss: float, weight: float) -> None:
        if weight:
            is_summed = getattr(self._criterion, "reduction", "mean") == "sum"
            self._sum += loss if is_summed else loss * weight
            self._weight += weight

    def sums(self) -> tuple[float, float]:
        """Return the weighted sum of the losses, and the sum of the weights."""
        if self._unread:
            losses = read_numbers([loss for loss, _ in self._unread])
            weights = read_numbers([weight for _, weight in self._unread])
            self._unread.clear()
            for loss, weight in zip(losses, weights, strict=True):
                self._count(loss, weight)
        return self._sum, self._weight

    def metrics(self) -> dict[str, float]:
        """Return the mean as `loss`, or `{}` without samples."""
        total, weight = self.sums()
        if not weight:
            return {}
        return {"loss": total / weight}


def count_correct(criterion: nn.Module, outputs: Any, y: torch.Tensor) -> tuple[int, int]:
    """Return `(correct predictions, counted labels)` of a batch, for the accuracy.

    Labels that the loss ignores are not counted. The result is `(0, 0)` unless there is an output for each
    class, or one output with a binary loss.
    """
    if not isinstance(outputs, torch.Tensor):
        return 0, 0
    y = labels_for_loss(criterion, outputs, y)
    if type(criterion) in THRESHOLDS and outputs.numel() == len(outputs):
        return int(((outputs > THRESHOLDS[type(criterion)]) == (y > 0.5)).sum().item()), len(y)
    if type(criterion) is nn.CrossEntropyLoss and y.is_floating_point():
        y = y.argmax(dim=1)  # a probability for each class
    if outputs.dim() < 2 or outputs.shape[1] == 1 or y.is_floating_point():
        return 0, 0
    if y.shape != (*outputs.shape[:1], *outputs.shape[2:]):
        return 0, 0
    ignored = getattr(criterion, "ignore_index", -100)
    predicted = outputs.max(dim=1).indices  # for masks, `argmax` is many times slower
    if y.dtype == torch.int64 and y.is_cpu and y.dim() == 1 and y.shape[0] <= _MOST_LISTED_LABELS:
        labels = y.tolist()
        if ignored not in labels:
            return sum(map(operator.eq, predicted.tolist(), labels, strict=False)), len(labels)
    counted = y != ignored
    return int(((predicted == y) & counted).sum().item()), int(counted.sum().item())


def labels_for_loss(criterion: nn.Module, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
    """Return the labels `y` with the shape and dtype that a torch loss needs for these outputs.

    For a user's own loss, the labels are returned as they are.

    Raises:
        ValueError: the loss compares each output with a label, and their numbers differ.
    """
    if type(criterion) in CLASS_LOSSES:
        if y.is_floating_point():
            return y.to(_label_dtype(outputs))
        if y.shape[1:] == (1,) and outputs.dim() == 2:  # such as a column of a table
            return y[:, 0]
        return y
    if type(criterion) not in ELEMENTWISE_LOSSES:
        return y
    if y.numel() != outputs.numel():
        raise ValueError(
            f"the loss {type(criterion).__name__} compares each output with a label, but the outputs have "
            f"the shape {tuple(outputs.shape)}, and the labels {tuple(y.shape)}"
        )
    return y.to(_label_dtype(outputs)).reshape(outputs.shape)


def _label_dtype(outputs: torch.Tensor) -> torch.dtype:
    """Return the type of the outputs, but float32 under autocast, which computes a loss in that type."""
    if outputs.dtype in (torch.float16, torch.bfloat16) and torch.is_autocast_enabled(outputs.device.type):
        return torch.float32
    return outputs.dtype
