"""A model with a single weight, whose best value each client knows."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
from torch import nn

from roleml.library.data.batches import in_batches
from roleml.library.data.templates import XYDataset
from roleml.library.models.torch.classification import SimpleTorchXYModel


class Weight(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.tensor(2.0))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x[:, 0] * self.weight


class Point(SimpleTorchXYModel):
    """The loss is the squared distance of the weight and the label."""

    def build_model(self, lr: float = 0.1) -> Any:
        module = Weight()
        return module, torch.optim.SGD(module.parameters(), lr=lr), nn.MSELoss()

    def test(self, data: Any) -> dict[str, float]:
        return {"weight": self.module.weight.item()}


def labels(client: int = 0, **_: Any) -> Any:
    """Return 300 samples with the label 0, or 100 with the label 1, in two batches each."""
    size = (300, 100)[client]
    samples = XYDataset(np.ones((size, 1), np.float32), np.full(size, float(client), np.float32))
    return in_batches(samples, size // 2)
