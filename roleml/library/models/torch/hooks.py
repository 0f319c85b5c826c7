"""The hooks at the parts of a model. Torch tells them only through the handle of a new one."""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Any, cast

import torch
from torch import nn
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

__all__ = ["hooks_at", "layer_has_hooks", "step_hooks", "tensor_hooks"]

#: If torch does not tell the hooks, there may be some.
_UNKNOWN = (None,)


def hooks_at(register: Callable[[Any], RemovableHandle]) -> Sized:
    """Return the collection to which a function adds hooks. It changes with them."""
    try:
        handle = register(lambda *_: None)
    except RuntimeError:  # a TorchScript module, or one with the older kind of backward hooks
        return _UNKNOWN
    handle.remove()
    found = handle.hooks_dict_ref() if hasattr(handle, "hooks_dict_ref") else None
    return _UNKNOWN if found is None else cast("Sized", found)


def step_hooks(optimizer: Optimizer) -> tuple[Sized, ...]:
    """Return the hooks before and after a step."""
    return hooks_at(optimizer.register_step_pre_hook), hooks_at(optimizer.register_step_post_hook)


def tensor_hooks(tensor: torch.Tensor) -> tuple[Sized, ...]:
    """Return the hooks for the gradient of a parameter. Other tensors have none that last."""
    if not (tensor.requires_grad and tensor.is_leaf):
        return ()
    return hooks_at(tensor.register_hook), hooks_at(tensor.register_post_accumulate_grad_hook)


def layer_has_hooks(layer: nn.Module) -> bool:
    """Tell whether a layer has hooks for training.

    Pass a copy, since the layer refuses `register_backward_hook` afterwards.
    """
    registers: list[Callable[[Any], RemovableHandle]] = [
        layer.register_forward_pre_hook,
        layer.register_forward_hook,
        layer.register_full_backward_pre_hook,
        layer.register_full_backward_hook,
    ]
    return any(map(hooks_at, registers))
