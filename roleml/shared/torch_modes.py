"""The modes that torch keeps for each thread. Actors share threads, so none may leave its modes behind.

Nothing here imports torch.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any, NamedTuple

from roleml.shared.waiting import is_clock_virtual

#: the default type of `torch.autocast` on each kind of device
AUTOCAST_DTYPES = {"cpu": "bfloat16", "cuda": "float16", "mps": "float16", "xpu": "float16"}


class TorchModes(NamedTuple):
    """The settings of `torch.set_grad_enabled`, `set_autocast_enabled` and `set_default_device`."""

    is_grad_enabled: bool
    #: the type for each kind of device on which autocast is enabled
    autocast: dict[str, Any]
    default_device: Any


#: the modes of a new thread
DEFAULT_MODES = TorchModes(is_grad_enabled=True, autocast={}, default_device=None)


def imported_torch() -> Any:
    """Return torch, or None if it is not imported, is still being imported, or is a mock."""
    torch = sys.modules.get("torch")
    variables = getattr(torch, "__dict__", {})  # a missing attribute could start a lazy import
    return torch if isinstance(variables.get("inference_mode"), type) else None


def autocast_dtypes(torch: Any) -> dict[str, Any]:
    """Return the default type of autocast for each kind of device."""
    return {device: getattr(torch, dtype) for device, dtype in AUTOCAST_DTYPES.items()}


def read_modes() -> TorchModes:
    """Return the modes of this thread, or the default ones if torch cannot tell them. Never raises."""
    with suppress(Exception):  # a pool's thread would end
        torch = imported_torch()
        if torch is not None:
            enabled = filter(torch.is_autocast_enabled, AUTOCAST_DTYPES)
            autocast = {device: torch.get_autocast_dtype(device) for device in enabled}
            return TorchModes(torch.is_grad_enabled(), autocast, _default_device(torch))
    return DEFAULT_MODES


def _default_device(torch: Any) -> Any:
    """Return the default device, if one is set. Ignore it on a virtual clock, where all handlers share it."""
    if is_clock_virtual() or not torch.overrides.has_torch_function_unary(None):
        return None
    try:
        return torch.get_default_device()
    except AssertionError, RuntimeError:  # this machine lacks the device that was set
        return torch.device("cpu")


def switch_modes(current: TorchModes, wanted: TorchModes) -> None:
    """Change the modes of this thread from `current` to `wanted`, as far as torch can. Never raises."""
    with suppress(Exception):  # a pool's thread would end
        torch = imported_torch()
        if torch is None:
            return
        torch.set_grad_enabled(wanted.is_grad_enabled)
        if current.autocast != wanted.autocast:
            _switch_autocast(torch, wanted.autocast)
        if current.default_device != wanted.default_device:
            torch.set_default_device(wanted.default_device)


def _switch_autocast(torch: Any, wanted: dict[str, Any]) -> None:
    for device, dtype in autocast_dtypes(torch).items():
        torch.set_autocast_enabled(device, device in wanted)
        torch.set_autocast_dtype(device, wanted.get(device, dtype))
    # With a block that was never left, torch would keep its converted weights for ever.
    for _ in range(torch.autocast_increment_nesting()):
        torch.autocast_decrement_nesting()
    torch.clear_autocast_cache()
