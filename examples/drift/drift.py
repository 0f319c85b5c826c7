"""A small network with batch normalisation, and the conductor that starts its training."""

from __future__ import annotations

from typing import Any

import torch
from torch import nn

from roleml.library.conductor import Conductor
from roleml.library.models import SimpleTorchXYModel

__all__ = ["DriftConductor", "SmallCNN"]


class SmallCNN(SimpleTorchXYModel):
    """A network for grey images of 28x28 pixels and 10 classes, with 6,050 parameters."""

    def build_model(self, lr: float = 0.1) -> Any:
        module = nn.Sequential(
            nn.Conv2d(1, 8, kernel_size=5, stride=2),
            nn.BatchNorm2d(8),
            nn.ReLU(),
            nn.Conv2d(8, 16, kernel_size=5, stride=2),
            nn.BatchNorm2d(16),
            nn.ReLU(),
            nn.Flatten(),
            nn.Linear(256, 10),
        )
        return module, torch.optim.SGD(module.parameters(), lr=lr), nn.CrossEntropyLoss()


class DriftConductor(Conductor):
    """A conductor with the command `start`."""

    def __init__(self) -> None:
        super().__init__("FL")
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self, num_rounds: int = 20) -> dict[str, Any]:
        """Train, and wait for the result."""
        options = {"num_rounds": num_rounds}
        result = self.call_task("coordinator", "run", options, key=self.key_of(f"start {options}")).result()
        return {"rounds": num_rounds, **result}
