"""The global settings of torch that change results, on their way to a new interpreter of a simulation.

That interpreter does not run the user's script, which may have changed them. Importing this module does not
import torch.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple


class _Setting(NamedTuple):
    """One setting of torch. Its values are plain, so that a process needs no torch to receive them."""

    default: Any
    read: Callable[[], Any]
    write: Callable[[Any], object]


def changed_torch_settings() -> dict[str, Any]:
    """Return the settings of this process that differ from torch's defaults, by name."""
    torch = sys.modules.get("torch")
    if torch is None:
        return {}
    changed = {}
    for name, setting in _settings_of(torch).items():
        with suppress(RuntimeError):  # torch cannot name one precision if its backends have different ones
            value = setting.read()
            if value != setting.default:
                changed[name] = value
    return changed


def apply_torch_settings(changed: Mapping[str, Any]) -> None:
    """Adopt the result of `changed_torch_settings` from another process. Import torch only if it has any."""
    if not changed:
        return
    import torch

    settings = _settings_of(torch)
    for name, value in changed.items():
        settings[name].write(value)


def _settings_of(torch: Any) -> dict[str, _Setting]:
    """Return the settings that can change the result of a training, by name."""

    def read_dtype() -> str:
        return str(torch.get_default_dtype()).removeprefix("torch.")

    def write_dtype(name: str) -> None:
        torch.set_default_dtype(getattr(torch, name))

    def flag(backend: Any, name: str, *, default: bool) -> _Setting:
        return _Setting(default, partial(getattr, backend, name), partial(setattr, backend, name))

    return {
        "dtype": _Setting("float32", read_dtype, write_dtype),
        "determinism": _Setting(0, torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode),
        "matmul": _Setting("highest", torch.get_float32_matmul_precision, torch.set_float32_matmul_precision),
        "mkldnn.enabled": flag(torch.backends.mkldnn, "enabled", default=True),
        "cudnn.enabled": flag(torch.backends.cudnn, "enabled", default=True),
        "cudnn.benchmark": flag(torch.backends.cudnn, "benchmark", default=False),
        "cudnn.deterministic": flag(torch.backends.cudnn, "deterministic", default=False),
    }
