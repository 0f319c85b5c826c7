"""The layers of a peft model that change beside its adapters: a new head, and running statistics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from peft.utils import ModulesToSaveWrapper
from torch import nn

__all__ = ["save_statistics", "train_in_float32", "with_layers"]


def train_in_float32(module: nn.Module) -> None:
    """Convert the trained layers that have float16 to float32. Their outputs stay float16.

    In float16, Adam's squared gradients and its `eps` round to zero, and its first step divides by them.
    """
    parameters = list(module.parameters())
    if not any(each.requires_grad and each.dtype == torch.float16 for each in parameters):
        return
    is_called = type(module).forward is not nn.Module.forward  # a container is not
    if is_called and all(each.requires_grad for each in parameters):
        module.float()
        module.register_forward_pre_hook(_widen, with_kwargs=True)
        module.register_forward_hook(_narrow)
    else:
        for layer in module.children():
            train_in_float32(layer)


def _widen(_: nn.Module, args: Any, options: Any) -> Any:
    return _converted((args, options), torch.float32)


def _narrow(_: nn.Module, __: Any, outputs: Any) -> Any:
    return _converted(outputs, torch.float16)


def _converted(value: Any, dtype: torch.dtype) -> Any:
    if type(value) in (tuple, list):
        return type(value)(_converted(each, dtype) for each in value)
    if type(value) is dict:
        return {name: _converted(each, dtype) for name, each in value.items()}
    return value.to(dtype) if isinstance(value, torch.Tensor) and value.is_floating_point() else value


def save_statistics(model: Any) -> None:
    """Make `save_pretrained` also write the layers with running statistics, such as batch normalisation.

    Their weights are frozen, but the training changes their statistics.
    """
    base, config = model.get_base_model(), model.active_peft_config
    layers = dict(base.named_modules())
    saved = tuple(f"{name}." for name, each in layers.items() if isinstance(each, ModulesToSaveWrapper))
    for name, layer in layers.items():
        if getattr(layer, "track_running_stats", False) and not name.startswith(saved):
            wrapper = ModulesToSaveWrapper(layer, model.active_adapter)  # type: ignore[no-untyped-call]  # peft
            base.set_submodule(name, wrapper.requires_grad_(False))
            config.modules_to_save = [*(config.modules_to_save or ()), name]


def with_layers(params: Mapping[str, Any], model: Any, layers: Iterable[str]) -> dict[str, Any]:
    """Return parameters with the initial weights of those layers of a peft model that they lack.

    If such a layer had an adapter instead, the adapter is merged into the weight.
    """
    params = dict(params)
    for layer in layers:
        path = f"base_model.model.{layer}"
        for name, value in model.get_submodule(path).original_module.state_dict().items():
            params.setdefault(f"{path}.modules_to_save.default.{name}", value.cpu())
        if f"{path}.lora_A.default.weight" in params:
            down, up = (params.pop(f"{path}.lora_{each}.default.weight") for each in "AB")
            weight, config = f"{path}.modules_to_save.default.weight", model.active_peft_config
            params[weight] = params[weight] + config.lora_alpha / config.r * (up @ down).cpu()
    return params
