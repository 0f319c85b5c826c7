"""Five simulations from papers at their real sizes, on generated data that a model can learn."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn
from torchvision.models import resnet18

from benchmarks.simulations.workloads import CLASSES, TOKENS, ClientData, dropout_cnn, two_hidden_layers

Samples = tuple[torch.Tensor, torch.Tensor]


def resnet_for_cifar() -> nn.Module:
    """Return ResNet-18 with batch normalisation, and with the usual first layer for 32 by 32 pixels."""
    module: nn.Module = resnet18(num_classes=CLASSES)
    module.conv1 = nn.Conv2d(3, 64, 3, padding=1, bias=False)
    module.maxpool = nn.Identity()
    return module


class CharacterLSTM(nn.Module):
    """The layers of LEAF's model for Shakespeare, with ten outputs."""

    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(TOKENS, 8)
        self.lstm = nn.LSTM(8, 256, num_layers=2, batch_first=True)
        self.head = nn.Linear(256, CLASSES)

    def forward(self, x: torch.Tensor) -> Any:
        states, _ = self.lstm(self.embedding(x))
        return self.head(states[:, -1])


@dataclass(frozen=True)
class Workload:
    """A model, its clients, and the settings of their training."""

    build_module: Callable[[], nn.Module]
    shape: tuple[int, ...]
    clients: int
    mean_samples: int
    cohort: int
    batch_size: int
    lr: float
    momentum: float = 0.0
    #: the sigma of the clients' log-normal sizes
    spread: float = 0.0

    def tiny(self) -> Workload:
        """Return the same model with a few samples, and a client for each of five processes."""
        return replace(self, clients=6, mean_samples=4, cohort=5, batch_size=2)

    def draw_samples(self, count: int, generator: torch.Generator) -> Samples:
        """Return tokens that end with their label if the shape is flat, or else noisy images of patterns."""
        y = torch.randint(CLASSES, (count,), generator=generator)
        if len(self.shape) == 1:
            x = torch.randint(TOKENS, (count, *self.shape), generator=generator)
            x[:, -1] = y
            return x, y
        patterns = torch.randn(CLASSES, *self.shape, generator=torch.Generator().manual_seed(1))
        return torch.randn(count, *self.shape, generator=generator) + 0.7 * patterns[y], y

    def draw_data(self) -> tuple[ClientData, Samples]:
        """Return the samples of each client, and a test set of a cohort's size."""
        factors = np.random.default_rng(0).lognormal(-(self.spread**2) / 2, self.spread, self.clients)
        sizes = [max(2, round(self.mean_samples * factor)) for factor in factors]
        # batch normalisation in a plain loop cannot take a last batch of one sample
        sizes = [size + 1 if size % self.batch_size == 1 else size for size in sizes]
        generator = torch.Generator().manual_seed(0)
        data = [self.draw_samples(size, generator) for size in sizes]
        return data, self.draw_samples(self.cohort * self.mean_samples, generator)


MNIST = (1, 28, 28)
CIFAR = (3, 32, 32)
WORKLOADS = {
    "2nn": Workload(two_hidden_layers, MNIST, 100, 600, cohort=10, batch_size=10, lr=0.05),
    "cifar": Workload(partial(dropout_cnn, 3, 32), CIFAR, 1000, 50, cohort=50, batch_size=10, lr=0.1),
    "femnist": Workload(dropout_cnn, MNIST, 500, 200, cohort=20, batch_size=20, lr=0.05, spread=0.5),
    "resnet": Workload(
        resnet_for_cifar, CIFAR, 100, 500, cohort=10, batch_size=50, lr=0.01, momentum=0.9, spread=0.5
    ),
    "lstm": Workload(CharacterLSTM, (80,), 100, 300, cohort=10, batch_size=10, lr=0.8, spread=0.5),
}
