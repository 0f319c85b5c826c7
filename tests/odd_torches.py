"""Objects that a program may have under the name of torch in `sys.modules`."""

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
