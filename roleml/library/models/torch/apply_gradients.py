"""An optimiser step with gradients that were computed elsewhere."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import nn
from torch.optim import Optimizer


def default_xy_apply_gradients(
    module: nn.Module, optimizer: Optimizer, gradients: Sequence[torch.Tensor]
) -> None:
    """Make one optimiser step with `gradients`, one per parameter in the order of `parameters()`.

    The gradients may be flat, and may be on another device. They are copied.

    Raises:
        ValueError: their number or sizes do not match the parameters. No step was made.
    """
    parameters = list(module.parameters())
    if len(gradients) != len(parameters):
        raise ValueError(f"got {len(gradients)} gradients for the {len(parameters)} parameters of the model")
    for number, (parameter, gradient) in enumerate(zip(parameters, gradients, strict=True)):
        if gradient.numel() != parameter.numel():
            raise ValueError(
                f"gradient {number} has {gradient.numel()} elements, its parameter {parameter.numel()}"
            )
    for parameter, gradient in zip(parameters, gradients, strict=True):
        shaped = gradient.detach().reshape(parameter.shape)
        parameter.grad = shaped.to(device=parameter.device, dtype=parameter.dtype, copy=True)
    optimizer.step()
