"""The layer that makes a module's outputs. A conversion there also reaches code that bypasses `forward`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch
from torch import nn

from roleml.library.models.torch.trial import eager_mode

#: the mean and the deviation of each target
Scale = Sequence[Sequence[float]]


def output_layer_of(module: nn.Module, x: torch.Tensor) -> str:
    """Return the name of the innermost layer whose one result is the module's output for the batch `x`.

    The name is "" for the module itself.
    """
    results: dict[str, list[Any]] = {}

    def record(name: str, layer: nn.Module, inputs: Any, result: Any) -> None:
        results.setdefault(name, []).append((result, getattr(result, "grad_fn", None)))

    with eager_mode(), torch.enable_grad(), ExitStack() as hooks:
        for name, layer in module.named_modules():
            if not isinstance(layer, torch.jit.ScriptModule):
                hooks.callback(layer.register_forward_hook(partial(record, name)).remove)
        outputs = module.eval()(x)
    for name, ((result, operation), *further) in results.items():
        if further or not isinstance(result, torch.Tensor) or result.grad_fn is not operation:
            continue  # a new operation means that the result was changed in place
        if (result.data_ptr(), result.numel()) == (outputs.data_ptr(), outputs.numel()):
            return name
    return ""


def converting(forward: Callable[..., torch.Tensor], scale: Scale) -> Callable[..., torch.Tensor]:
    """Return a function that converts the standardised results of `forward` to the targets' unit."""

    def convert(*inputs: Any, **named: Any) -> torch.Tensor:
        result = forward(*inputs, **named)
        mean, deviation = result.new_tensor(scale)
        return torch.reshape(result.reshape(-1, len(mean)) * deviation + mean, result.shape)

    return convert


def absorb_scale(layer: nn.Module, scale: Scale) -> bool:
    """Change a linear layer's weights so that it predicts in the targets' unit. False if it cannot."""
    if type(layer) is not nn.Linear or layer.out_features != len(scale[0]):
        return False
    if dict(layer.named_parameters()).keys() != {"weight", "bias"}:
        return False
    mean, deviation = layer.weight.new_tensor(scale)
    with torch.no_grad():
        layer.weight.mul_(deviation[:, None])
        layer.bias.mul_(deviation).add_(mean)
    return True
