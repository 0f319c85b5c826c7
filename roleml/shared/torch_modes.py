"""The modes that torch keeps for each thread. Actors share threads, so none may leave its modes behind.

Nothing here imports torch.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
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


def current_modes() -> TorchModes:
    """Return the modes of this thread. This runs for each job, so the usual case calls no Python code."""
    torch: Any = sys.modules.get("torch")
    if torch is None:
        return DEFAULT_MODES
    try:
        is_grad_enabled = torch.is_grad_enabled()
        has_autocast = any(map(torch.is_autocast_enabled, AUTOCAST_DTYPES))
        may_have_device = torch.overrides.has_torch_function_unary(None)  # a default device intercepts calls
    except (AttributeError, TypeError):  # its import is under way, or it is older than 2.4
        return DEFAULT_MODES
    if is_grad_enabled and not has_autocast and not may_have_device:
        return DEFAULT_MODES
    enabled = filter(torch.is_autocast_enabled, AUTOCAST_DTYPES)
    autocast = {device: torch.get_autocast_dtype(device) for device in enabled}
    return TorchModes(is_grad_enabled, autocast, _default_device(torch) if may_have_device else None)


def _default_device(torch: Any) -> Any:
    """Return the default device, or None on a virtual clock, whose handlers share one system thread."""
    if is_clock_virtual():
        return None
    try:
        return torch.get_default_device()
    except (AssertionError, RuntimeError):  # this machine lacks the device that was set
        return torch.device("cpu")


def switch_modes(current: TorchModes, wanted: TorchModes) -> None:
    """Change the modes of this thread, which are `current`. They must differ from `wanted`."""
    torch: Any = sys.modules["torch"]
    torch.set_grad_enabled(wanted.is_grad_enabled)
    if current.autocast != wanted.autocast:
        for device, dtype in AUTOCAST_DTYPES.items():
            torch.set_autocast_enabled(device, device in wanted.autocast)
            torch.set_autocast_dtype(device, wanted.autocast.get(device, getattr(torch, dtype)))
        # With a block that was never left, torch would keep its converted weights for ever.
        for _ in range(torch.autocast_increment_nesting()):
            torch.autocast_decrement_nesting()
        torch.clear_autocast_cache()
    if current.default_device != wanted.default_device:
        torch.set_default_device(wanted.default_device)


def restore_modes(wanted: TorchModes = DEFAULT_MODES) -> None:
    """Give this thread these modes, by default those of a new thread."""
    current = current_modes()
    if current != wanted:
        switch_modes(current, wanted)


@contextmanager
def preserved_modes() -> Iterator[None]:
    """Undo a block's changes to the modes of this thread."""
    before = current_modes()
    try:
        yield
    finally:
        restore_modes(before)
