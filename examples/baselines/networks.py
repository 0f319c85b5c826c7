"""Networks with a `body` and a linear `head`, as most of these methods need. `train` sets `num_classes`."""

from __future__ import annotations

from typing import Any

from torch import nn


class MLP(nn.Module):
    """A network with one hidden layer, for small images such as those of MNIST."""

    def __init__(self, num_classes: int, hidden: int = 64) -> None:
        super().__init__()
        self.body = nn.Sequential(nn.Flatten(), nn.LazyLinear(hidden), nn.ReLU())
        self.head = nn.Linear(hidden, num_classes)

    def forward(self, x: Any) -> Any:
        return self.head(self.body(x))


class CNN(nn.Module):
    """A network with two convolutions, for images such as those of CIFAR."""

    def __init__(self, num_classes: int, hidden: int = 512) -> None:
        super().__init__()
        self.body = nn.Sequential(
            *(nn.LazyConv2d(32, 5), nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Conv2d(32, 64, 5), nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Flatten(), nn.LazyLinear(hidden), nn.ReLU()),
        )
        self.head = nn.Linear(hidden, num_classes)

    def forward(self, x: Any) -> Any:
        return self.head(self.body(x))
