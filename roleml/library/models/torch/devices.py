"""The torch device of a model.

Each worker process of a simulation has a number, in the environment variable `ROLEML_WORKER`. So the workers
share the devices of this machine. The runs of a sweep do so too, with `ROLEML_FIRST_WORKER`.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, reduce
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.logs import warn_once
from roleml.library.models.turns import ACCELERATORS, accelerator_turn, worker_number

logger = logging.getLogger("roleml.models")


def choose_device(device: str | torch.device | None) -> torch.device:
    """Resolve a model's option `device` to a torch device that this machine has.

    `device` is a torch device, or several with commas between them, which workers use in turn. By default,
    it is the environment variable `ROLEML_DEVICE`, or else the CPU. `auto` is an accelerator of this machine
    (such as `cuda` or `mps`), or the CPU.

    If this machine lacks the accelerator, the model is trained on the CPU, and the result of the run has a
    warning. If it has fewer GPUs, the model uses one of them.
    """
    worker = worker_number()
    names = str(device or os.environ.get("ROLEML_DEVICE") or "cpu").lower().split(",")
    name = names[worker % len(names)].strip()
    if name == "auto":
        chosen = torch.device(_accelerator() or "cpu")
        _log_auto_device(chosen.type)
    else:
        chosen = _parse_device(name)
    if not _is_countable(chosen.type):
        return chosen
    if not _is_available(chosen.type):
        warn_once(
            logger,
            f"models with the device {name!r} are trained on the CPU, as torch finds no {chosen.type} device",
        )
        return torch.device("cpu")
    index: int | None = chosen.index  # torch's annotation lacks None
    if chosen.type == "cuda":
        count = torch.cuda.device_count()
    else:
        count = torch.accelerator.device_count()
    if index is None:
        if count > 1:
            return torch.device(chosen.type, worker % count)
        return chosen
    if index >= count:
        fallback = torch.device(chosen.type, index % count)
        warn_once(logger, f"models with the device '{chosen}' use {fallback}, as torch finds only {count}")
        return fallback
    return chosen


def count_accelerators(devices: str) -> int:
    """Return how many of this machine's accelerators a value such as `auto` or `cuda:0,cuda:1` stands for."""
    used: set[int] = set()
    for name in devices.lower().split(","):
        device_type, _, index = name.strip().partition(":")
        if device_type == "auto":
            device_type = _accelerator() or "cpu"
        if _is_countable(device_type) and _is_available(device_type):
            count = torch.accelerator.device_count()
            if index.isdecimal():
                used.add(int(index) % count)
            else:
                used.update(range(count))
    return len(used)


def _parse_device(name: str) -> torch.device:
    """Return the torch device of a name. Raises ValueError if torch knows none."""
    try:
        return torch.device(name)
    except RuntimeError as error:
        raise ValueError(f"{name!r} is not a torch device, such as cuda, cuda:0 or auto") from error


def _is_countable(device_type: str) -> bool:
    """Return True if torch can tell how many devices of a type this machine has."""
    if device_type in ("cpu", "meta"):
        return False
    return device_type in ACCELERATORS or device_type == _accelerator()


def is_accelerator(device: torch.device) -> bool:
    """Return True for a device with its own memory, such as a GPU."""
    return device.type not in ("cpu", "meta")


@contextmanager
def using_device(device: torch.device) -> Iterator[None]:
    """Wait for a turn on an accelerator, and make it the current one, which `.cuda()` means, in the context.

    Each thread has its own current device, so a worker cannot set it once. For the CPU, do nothing.
    """
    with ExitStack() as undo:
        if is_accelerator(device):
            undo.enter_context(accelerator_turn())
            backend: Any = getattr(torch, device.type, None)
            index: int | None = device.index  # torch's annotation lacks None
            if index is not None and hasattr(backend, "set_device"):
                if (
                    threading.current_thread() is threading.main_thread()
                    and "ROLEML_WORKER" not in os.environ
                ):
                    # only the user's thread: selecting a GPU makes CUDA take memory on it
                    undo.callback(backend.set_device, backend.current_device())
                backend.set_device(index)
        yield


def moved_to(value: Any, device: torch.device | str) -> Any:
    """Return nested dicts, lists and tuples with their tensors on a device. Other values stay as they are."""
    if isinstance(value, torch.Tensor):
        return value.to(device)
    if type(value) in (dict, OrderedDict):
        return type(value)({key: moved_to(item, device) for key, item in value.items()})
    if type(value) in (list, tuple):
        return type(value)(moved_to(item, device) for item in value)
    return value


def input_to_device(tensor: torch.Tensor, device: torch.device | str) -> torch.Tensor:
    """Return a tensor of a batch on a device. Float64 becomes float32 if the device lacks it, as MPS does."""
    if tensor.dtype == torch.float64 and not has_float64(device):
        tensor = tensor.float()
    # a loader may fill its pinned memory again before the copy has begun; other memory is read at once
    if str(device).startswith("cuda") and not tensor.is_pinned():
        return tensor.to(device, non_blocking=True)
    return tensor.to(device)


@cache
def has_float64(device: torch.device | str) -> bool:
    """Try whether a device can hold a tensor of float64."""
    try:
        torch.empty(1, dtype=torch.float64, device=device)
    except TypeError:
        return False
    return True


@cache
def _log_auto_device(device_type: str) -> None:
    """Log once which type of device, such as `cuda`, the setting `auto` has chosen."""
    logger.info("models with the device 'auto' use %s", device_type)


def present_accelerator() -> str | None:
    """Return the type of this machine's accelerator, without starting CUDA, which would rule out forks."""
    if torch.cuda.device_count():
        return "cuda"
    return _accelerator()


def _accelerator() -> str | None:
    """Return the type of this machine's accelerator, such as `cuda`, or None."""
    if not torch.accelerator.is_available():
        return None
    accelerator = torch.accelerator.current_accelerator()
    if accelerator is None:
        return None
    return accelerator.type


def _is_available(device_type: str) -> bool:
    """Tell whether this machine has an accelerator of a type such as `cuda` or `mps`."""
    if device_type == "cuda":
        return torch.cuda.is_available()
    return device_type == _accelerator()


def move(
    module: nn.Module, device: torch.device, *, loss: Any = None, optimizers: Iterable[Optimizer] = ()
) -> None:
    """Move a module and its loss to a device, together with the optimisers of their parameters.

    `module.to` makes new buffers, and on devices such as `xla` also new parameters. This function keeps
    shared ones shared, and gives the new parameters to the optimisers.
    """
    modules = [owner for owner in (module, loss) if isinstance(owner, nn.Module)]
    if not isinstance(loss, nn.Module) and hasattr(loss, "to"):
        loss.to(device)
    before = [
        (owner, name, tensor)
        for owner in modules
        for named in (owner.named_parameters, owner.named_buffers)
        for name, tensor in named(remove_duplicate=False)
    ]
    if all(device in (tensor.device, torch.device(tensor.device.type)) for _, _, tensor in before):
        return
    for owner in modules:
        owner.to(device)
    moved: dict[torch.Tensor, torch.Tensor] = {}
    for owner, name, tensor in before:
        *path, attribute = name.split(".")
        layer = reduce(getattr, path, owner)
        new_tensor = getattr(layer, attribute)
        if moved.setdefault(tensor, new_tensor) is not new_tensor:
            setattr(layer, attribute, moved[tensor])
    for optimizer in optimizers:
        state = None
        if optimizer.state:  # Adagrad has one before its first step
            state = optimizer.state_dict()
        for group in optimizer.param_groups:
            # in place, since LBFGS also holds this list
            group["params"][:] = [moved.get(weight, weight) for weight in group["params"]]
        if state is not None:
            optimizer.load_state_dict(state)  # this moves the state to the device of the parameters


def check_devices(devices: str) -> None:
    """Check the value of `--device` on this machine. Raises ValueError if torch has no such device."""
    for name in devices.lower().split(","):
        if name.strip() == "auto":
            continue
        device = _parse_device(name.strip())
        if device.type != "cuda":
            continue
        if torch.cuda.is_available():
            count = torch.cuda.device_count()
        else:
            count = 0
        if (device.index or 0) >= count:
            if count:
                seen = f"only {count}, from cuda:0"
            else:
                seen = "none"
            raise ValueError(f"there is no {device}: of the GPUs of this machine, torch sees {seen}")
