"""The layers of a peft model that change beside its adapters: a new head, and running statistics."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Any

import torch
from peft.tuners.tuners_utils import BaseTunerLayer
from peft.utils import ModulesToSaveWrapper
from torch import nn

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once

logger = logging.getLogger("roleml.models")


@OptionalSearch("the layers of the adapters")
def warn_of_unmatched_layers(model: Any, layers: Iterable[str]) -> None:
    """Warn of names in `layers` that have no adapter in a peft model. peft only objects if none has one."""
    adapted = [f".{name}" for name, layer in model.named_modules() if isinstance(layer, BaseTunerLayer)]
    for name in layers:
        if not any(each.endswith(f".{name}") for each in adapted):
            kinds = ", ".join(sorted({each.rpartition(".")[2] for each in adapted}))
            warn_once(logger, f"'layers' has {name!r}, which adds no adapter; these layers have one: {kinds}")


def train_in_float32(module: nn.Module) -> None:
    """Convert the trained layers that have float16 to float32. Their outputs stay float16.

    In float16, Adam's squared gradients and its `eps` round to zero, and its first step divides by them.
    """
    parameters = list(module.parameters())
    if not any(weight.requires_grad and weight.dtype == torch.float16 for weight in parameters):
        return
    is_called = type(module).forward is not nn.Module.forward  # a container is not
    if is_called and all(weight.requires_grad for weight in parameters):
        module.float()
        module.register_forward_pre_hook(_widen, with_kwargs=True)
        module.register_forward_hook(_narrow)
    else:
        for layer in module.children():
            train_in_float32(layer)


def _widen(_: nn.Module, args: Any, options: Any) -> Any:
    """Cast a layer's floating-point arguments to float32. This is a forward pre-hook."""
    return _cast_floats((args, options), torch.float32)


def _narrow(_: nn.Module, __: Any, outputs: Any) -> Any:
    """Cast a layer's floating-point outputs to float16. This is a forward hook."""
    return _cast_floats(outputs, torch.float16)


def _cast_floats(value: Any, dtype: torch.dtype) -> Any:
    """Cast the floating-point tensors in nested tuples, lists and dicts to `dtype`."""
    if type(value) in (tuple, list):
        return type(value)(_cast_floats(item, dtype) for item in value)
    if type(value) is dict:
        return {name: _cast_floats(item, dtype) for name, item in value.items()}
    if isinstance(value, torch.Tensor) and value.is_floating_point():
        return value.to(dtype)
    return value


def save_statistics(model: Any) -> None:
    """Make a peft model's `save_pretrained` also write layers with running statistics (batch norm).

    Their weights are frozen, but the training changes their statistics.
    """
    base = model.get_base_model()
    config = model.active_peft_config
    layers = dict(base.named_modules())
    saved_prefixes = tuple(
        f"{name}." for name, layer in layers.items() if isinstance(layer, ModulesToSaveWrapper)
    )
    for name, layer in layers.items():
        if getattr(layer, "track_running_stats", False) and not name.startswith(saved_prefixes):
            wrapper = ModulesToSaveWrapper(layer, model.active_adapter)  # type: ignore[no-untyped-call]  # peft
            base.set_submodule(name, wrapper.requires_grad_(False))
            config.modules_to_save = [*(config.modules_to_save or ()), name]


def add_missing_layers(params: Mapping[str, Any], model: Any, layers: Iterable[str]) -> dict[str, Any]:
    """Return saved `params`, completed with the peft model's initial weights for `layers` that they lack.

    This upgrades the parameters of a version that did not train these layers in full. If `params` has a LoRA
    adapter for such a layer, the adapter is merged into the layer's weight.
    """
    params = dict(params)
    for layer in layers:
        path = f"base_model.model.{layer}"
        for name, value in model.get_submodule(path).original_module.state_dict().items():
            params.setdefault(f"{path}.modules_to_save.default.{name}", value.cpu())
        if f"{path}.lora_A.default.weight" in params:
            down = params.pop(f"{path}.lora_A.default.weight")
            up = params.pop(f"{path}.lora_B.default.weight")
            weight = f"{path}.modules_to_save.default.weight"
            config = model.active_peft_config
            params[weight] = params[weight] + config.lora_alpha / config.r * (up @ down).cpu()
    return params
