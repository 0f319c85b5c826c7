"""Names of earlier releases, in which the handlers of many clients met to train. See `stacking`."""

from __future__ import annotations

from typing import Any

from torch import nn

from roleml.library.models.torch.stacking import is_large
from roleml.library.models.torch.train import default_xy_train

__all__ = ["Batching", "batching", "pays"]


def pays(module: nn.Module) -> bool:
    """Tell whether such modules are small enough for a stack."""
    return not is_large(module)


class Batching:
    """A trainer of one model at a time."""

    def train(self, *arguments: Any) -> dict[str, float]:
        """Train like `default_xy_train`."""
        return default_xy_train(*arguments)


batching = Batching()
