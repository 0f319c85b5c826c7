"""Names that earlier releases offered to train many models at once. `stacks/` does that work."""

from __future__ import annotations

from typing import Any

from torch import nn

from roleml.library.models.torch.stacks.stacking import is_large
from roleml.library.models.torch.train import default_xy_train


def pays(module: nn.Module) -> bool:
    """Tell whether a module is small enough that training many copies as one computation is faster."""
    return not is_large(module)


class Batching:
    """A trainer of one model at a time."""

    def train(self, *arguments: Any) -> dict[str, float]:
        """Train one model for one epoch, by passing all arguments to `default_xy_train`."""
        return default_xy_train(*arguments)


batching = Batching()
