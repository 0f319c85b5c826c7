"""The torch device of a model.

Each worker process of a simulation has a number, in the environment variable `ROLEML_WORKER`. So the workers
share the devices of this machine.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from functools import cache, reduce
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.logs import warn_once

__all__ = ["check_devices", "choose_device", "move"]


logger = logging.getLogger("roleml.models")

#: Types of devices whose presence torch can check by itself. Others, such as `xla`, are used as configured.
ACCELERATORS = ("cuda", "mps", "xpu")


def choose_device(device: str | None) -> torch.device:
    """Return the device for a model that was configured like this.

    `device` is a torch device, or several with commas between them, which workers use in turn. By default,
    it is the environment variable `ROLEML_DEVICE`, or else the CPU. `auto` is an accelerator of this machine
    (such as `cuda` or `mps`), or the CPU.

    If this machine lacks the accelerator, the model is trained on the CPU, and the result of the run has a
    warning. If it has fewer GPUs, the model uses one of them.
    """
    worker = int(os.environ.get("ROLEML_WORKER", "0"))
    names = (device or os.environ.get("ROLEML_DEVICE") or "cpu").lower().split(",")
    name = names[worker % len(names)].strip()
    if name == "auto":
        chosen = torch.device(_accelerator() or "cpu")
        _tell_auto(chosen.type)
    else:
        chosen = torch.device(name)
    if chosen.type not in ACCELERATORS:
        return chosen
    if not _is_available(chosen.type):
        warn_once(
            logger,
            f"models with the device {name!r} are trained on the CPU, as torch finds no {chosen.type} device",
        )
        return torch.device("cpu")
    index: int | None = chosen.index  # torch's annotation lacks None
    count = (torch.cuda if chosen.type == "cuda" else torch.accelerator).device_count()
    if index is None:
        return torch.device(chosen.type, worker % count) if count > 1 else chosen
    if index >= count:
        other = torch.device(chosen.type, index % count)
        warn_once(logger, f"models with the device '{chosen}' use {other}, as torch finds only {count}")
        return other
    return chosen


@cache
def _tell_auto(kind: str) -> None:
    logger.info("models with the device 'auto' use %s", kind)


def _accelerator() -> str | None:
    """Return the type of this machine's accelerator, such as `cuda`, or None."""
    found = torch.accelerator.current_accelerator() if torch.accelerator.is_available() else None
    return None if found is None else found.type


def _is_available(kind: str) -> bool:
    return torch.cuda.is_available() if kind == "cuda" else kind == _accelerator()


def move(
    module: nn.Module, device: torch.device, *, loss: Any = None, optimizers: Iterable[Optimizer] = ()
) -> None:
    """Move a module and its loss to a device, together with the optimisers of their parameters.

    `module.to` makes new buffers, and on devices such as `xla` also new parameters. This function keeps
    shared ones shared, and gives the new parameters to the optimisers.
    """
    modules = [each for each in (module, loss) if isinstance(each, nn.Module)]
    if not isinstance(loss, nn.Module) and hasattr(loss, "to"):
        loss.to(device)
    before = [
        (each, name, tensor)
        for each in modules
        for named in (each.named_parameters, each.named_buffers)
        for name, tensor in named(remove_duplicate=False)
    ]
    if all(tensor.device == device for _, _, tensor in before):
        return
    for each in modules:
        each.to(device)
    moved: dict[torch.Tensor, torch.Tensor] = {}
    for each, name, tensor in before:
        *path, attribute = name.split(".")
        layer = reduce(getattr, path, each)
        if moved.setdefault(tensor, new := getattr(layer, attribute)) is not new:
            setattr(layer, attribute, moved[tensor])
    for optimizer in optimizers:
        state = optimizer.state_dict() if optimizer.state else None  # Adagrad has one before its first step
        for group in optimizer.param_groups:
            # in place, since LBFGS also holds this list
            group["params"][:] = [moved.get(each, each) for each in group["params"]]
        if state is not None:
            optimizer.load_state_dict(state)  # this moves the state to the device of the parameters


def check_devices(devices: str) -> None:
    """Check the value of `--device` on this machine. Raises ValueError if torch has no such device."""
    for name in devices.lower().split(","):
        if name.strip() == "auto":
            continue
        try:
            device = torch.device(name.strip())
        except RuntimeError as error:
            raise ValueError(
                f"{name.strip()!r} is not a torch device, such as cuda, cuda:0 or auto"
            ) from error
        if device.type != "cuda":
            continue
        count = torch.cuda.device_count() if torch.cuda.is_available() else 0
        if (device.index or 0) >= count:
            seen = f"only {count}, from cuda:0" if count else "none"
            raise ValueError(f"there is no {device}: of the GPUs of this machine, torch sees {seen}")
