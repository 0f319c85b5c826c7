"""Old versions of torch, and objects that a program may have under its name in `sys.modules`."""

from __future__ import annotations

from types import ModuleType, SimpleNamespace
from unittest.mock import MagicMock, Mock

import torch


class BrokenLazyModule(ModuleType):
    def __getattr__(self, name):
        raise (AttributeError if name.startswith("__") else ImportError)(name)


STAND_INS = {
    "mock": Mock,
    "magic mock": MagicMock,
    "empty module": lambda: ModuleType("torch"),
    "partial import": lambda: SimpleNamespace(is_grad_enabled=torch.is_grad_enabled),
    "broken lazy module": lambda: BrokenLazyModule("torch"),
}
OLD_VERSIONS = ["2.3", "2.4"]


def imitate_version(monkeypatch, version):
    """Let `torch.is_autocast_enabled` reject the devices that it rejects in an old version."""
    original = torch.is_autocast_enabled

    def is_autocast_enabled(*device):
        if device and version == "2.3":
            raise TypeError("torch.is_autocast_enabled() takes no arguments")
        if device == ("mps",):
            raise RuntimeError("unknown device type for autocast")
        return original(*device)

    monkeypatch.setattr(torch, "is_autocast_enabled", is_autocast_enabled)
