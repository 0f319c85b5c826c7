"""Access to the hooks of layers, tensors and optimisers.

Torch's public interface reveals existing hooks only through the handle of a new one.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sized
from typing import Any, cast

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_hook, register_module_forward_pre_hook
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

#: If torch does not tell the hooks, there may be some.
_UNKNOWN = (None,)
#: keeps a thread from counting the dummy hook of another one
_counting = threading.Lock()


def hooks_at(register: Callable[[Any], RemovableHandle]) -> Sized:
    """Return torch's live collection of the hooks added by a method such as `register_forward_hook`.

    It is found by registering a dummy hook, and removing it again. If that fails, the result is a non-empty
    placeholder, since there may be hooks.
    """
    try:
        handle = register(lambda *_: None)
    except RuntimeError:  # a TorchScript module, or one with the older kind of backward hooks
        return _UNKNOWN
    handle.remove()
    if hasattr(handle, "hooks_dict_ref"):
        hooks = handle.hooks_dict_ref()
    else:
        hooks = None
    if hooks is None:
        return _UNKNOWN
    return cast("Sized", hooks)


_GLOBAL_FORWARD_HOOKS = hooks_at(register_module_forward_pre_hook), hooks_at(register_module_forward_hook)


def step_hooks(optimizer: Optimizer) -> tuple[Sized, ...]:
    """Return two live collections: an optimiser's pre-step hooks, and its post-step hooks."""
    return hooks_at(optimizer.register_step_pre_hook), hooks_at(optimizer.register_step_post_hook)


def tensor_hooks(tensor: torch.Tensor) -> tuple[Sized, ...]:
    """Return a trainable parameter's gradient hooks: those before accumulation, and those after it.

    For other tensors, which have no lasting hooks, return `()`.
    """
    if not (tensor.requires_grad and tensor.is_leaf):
        return ()
    return hooks_at(tensor.register_hook), hooks_at(tensor.register_post_accumulate_grad_hook)


def count_forward_hooks(*modules: object) -> int:
    """Return the number of hooks that get inputs or outputs of the modules' layers, including global hooks.

    Other objects than torch modules are ignored.
    """
    registers: list[Callable[[Any], RemovableHandle]] = []
    for module in modules:
        for layer in module.modules() if isinstance(module, nn.Module) else ():
            registers += [layer.register_forward_pre_hook, layer.register_forward_hook]
    with _counting:
        return sum(map(len, (*_GLOBAL_FORWARD_HOOKS, *map(hooks_at, registers))))


def layer_has_hooks(layer: nn.Module) -> bool:
    """Tell whether a layer has any forward or backward hooks.

    Pass a copy, since the layer refuses `register_backward_hook` afterwards.
    """
    registers: list[Callable[[Any], RemovableHandle]] = [
        layer.register_forward_pre_hook,
        layer.register_forward_hook,
        layer.register_full_backward_pre_hook,
        layer.register_full_backward_hook,
    ]
    return any(map(hooks_at, registers))
