"""Training of networks with batch normalisation in special cases."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import nn

from roleml.library.models.torch.entry_kinds import BATCH_NORM, modules_of

Batch = tuple[torch.Tensor, torch.Tensor]
BatchNorm = nn.BatchNorm1d | nn.BatchNorm2d | nn.BatchNorm3d | nn.SyncBatchNorm


@contextmanager
def fixed_buffers(module: nn.Module, buffers: Iterable[torch.Tensor]) -> Iterator[None]:
    """Keep each layer that owns one of `buffers` in evaluation mode, within the context.

    This freezes statistics such as running means. The children of such a layer still train.
    """
    fixed = set(map(id, buffers))
    layers = [
        (layer, layer.training)
        for layer in module.modules()
        if not fixed.isdisjoint(map(id, layer.buffers(recurse=False)))
    ]
    for layer, _ in layers:
        layer.__dict__["train"] = partial(
            _train_children_only, layer
        )  # hides the method, for any training loop
        layer.training = False
    try:
        yield
    finally:
        for layer, training in layers:
            del layer.__dict__["train"]
            layer.training = training


def has_fixed_buffers(layer: nn.Module) -> bool:
    """Tell whether `fixed_buffers` is keeping a layer in evaluation mode."""
    return getattr(layer.train, "func", None) is _train_children_only


@contextmanager
def fixed_statistics_of(model: Any) -> Iterator[None]:
    """Freeze running statistics, as of batch norm, in all torch modules of a model, within the context.

    This is for models that do not inherit `fixed_statistics` from `SimpleTorchModel`.
    """
    modules = nn.ModuleList(modules_of(model).values())  # one of them may be a part of another
    with fixed_buffers(modules, [buffer for buffer in modules.buffers() if buffer.is_floating_point()]):
        yield


def norms_of_one(module: nn.Module, x: torch.Tensor) -> list[BatchNorm]:
    """Return the module's batch normalisation layers if the batch `x` has one sample, or else `[]`."""
    if len(x) != 1:
        return []
    return [layer for layer in module.modules() if isinstance(layer, BATCH_NORM)]


def outputs_of(
    module: nn.Module, x: torch.Tensor, y: torch.Tensor, before: Batch | None = None
) -> tuple[Any, torch.Tensor]:
    """Run a module on a training batch, and return `(outputs, labels)`. `before` is the previous batch.

    A single sample may have only one value per channel, which has no variance. Then torch refuses to
    normalise the value, so the sample is trained together with the batch before it. If there is none, layers
    use their running statistics for this value, as in a test, or else return their bias.
    """
    layers = norms_of_one(module, x)
    if not layers:
        return module(x), y
    can_join = before is not None and before[0].shape[1:] == x.shape[1:]
    if can_join:
        forward = _raise_single_value
    else:
        forward = _use_running_statistics
    for layer in layers:
        layer.__dict__["forward"] = partial(_batch_norm_with_fallback, layer, forward)  # hides the method
    try:
        return module(x), y
    except _SingleValueError:
        pass
    finally:
        for layer in layers:
            del layer.__dict__["forward"]
    assert before is not None
    return module(torch.cat((before[0], x))), torch.cat((before[1], y))


def _train_children_only(layer: nn.Module, mode: bool = True) -> nn.Module:
    """Work like `layer.train(mode)` for the layer's children, but keep the layer in evaluation mode."""
    type(layer).train(layer, mode)
    layer.training = False
    return layer


class _SingleValueError(Exception):
    """A layer has a single value per channel."""


def _batch_norm_with_fallback(
    layer: BatchNorm, fallback: Callable[[BatchNorm, torch.Tensor], Any], x: torch.Tensor
) -> Any:
    """Apply a batch norm layer to `x`. In training with only one value per channel, call `fallback`."""
    if layer.training and x.numel() == x.shape[1]:
        return fallback(layer, x)
    return type(layer).forward(layer, x)  # type: ignore[arg-type]  # it is of this type


def _raise_single_value(layer: BatchNorm, x: torch.Tensor) -> Any:
    """Abort a forward pass in which a batch norm layer gets only one value per channel."""
    raise _SingleValueError


def _use_running_statistics(layer: BatchNorm, x: torch.Tensor) -> Any:
    """Normalise `x` with a batch norm layer's running statistics, or with those of `x` if it has none."""
    tensors = layer.weight, layer.bias, layer.running_mean, layer.running_var
    return torch.batch_norm(
        x, *tensors, layer.running_mean is None, 0.0, layer.eps, torch.backends.cudnn.enabled
    )
