"""An application whose models have every kind of state, for the tests of idle models."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

import numpy as np
import torch
from torch import nn

from roleml.library.conductor import Conductor
from roleml.library.models.torch.classification import SimpleTorchXYModel


class Model(SimpleTorchXYModel):
    """A model with momentum, batch statistics, a learning rate schedule, and its own random numbers."""

    def build_model(self) -> Any:
        module = nn.Sequential(nn.BatchNorm1d(64), nn.Linear(64, 10))
        optimizer = torch.optim.SGD(module.parameters(), lr=0.1, momentum=0.9)
        self.schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.7)
        self.noise = torch.Generator().manual_seed(0)
        return module, optimizer, nn.CrossEntropyLoss()

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        noisy = [(torch.as_tensor(x) + torch.rand(x.shape, generator=self.noise), y) for x, y in data]
        result = super().train(noisy, **options)
        self.schedule.step()
        return result


class Plain:
    """A linear model without a template. It counts its steps, which change the learning rate."""

    def __init__(self) -> None:
        self.weights = np.zeros((64, 10))
        self.steps = 0

    def get_params(self) -> Any:
        return {"weights": self.weights}

    def set_params(self, params: Any) -> None:
        self.weights = np.array(params["weights"])

    def train(self, data: Iterable[Any], **_: Any) -> dict[str, float]:
        for x, y in data:
            self.steps += 1
            errors = np.eye(10)[y] - x @ self.weights
            self.weights = self.weights + x.T @ errors / (100 * self.steps)
        return {"steps": float(self.steps)}


class Saved(Plain):
    """The same model with methods that save its state."""

    def state_dict(self) -> Any:
        return {"weights": self.weights, "steps": self.steps}

    def load_state_dict(self, state: Any) -> None:
        self.weights, self.steps = state["weights"], state["steps"]


class Compares(Conductor):
    """A conductor that returns digests of the server's final model, and optionally of all clients' models."""

    def __init__(self) -> None:
        super().__init__("idle")
        self.cli.add_command("start", self.start, expand_arguments=True)
        self.cli.add_command("weights", lambda: self.call("coordinator", "get-model"), expand_arguments=True)

    def start(self, num_rounds: int = 4, *, clients: bool = False) -> list[str]:
        self.call_task("coordinator", "run", {"num_rounds": num_rounds}).result()
        trainers = sorted(self.ctx.relationships.get_relationship("trainer")) if clients else []
        return [self.digest(role) for role in ("coordinator", *trainers)]

    def digest(self, role: Any) -> str:
        found = hashlib.sha256()
        for value in self.call(role, "get-model").values():
            found.update(np.ascontiguousarray(value))
        return found.hexdigest()
