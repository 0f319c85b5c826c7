"""A small network that has one entry of each kind, and a configuration that trains it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from torch import nn

from roleml.library.models.torch.classification import SimpleTorchXYModel

HERE = str(Path(__file__).resolve().parent)
CLIENTS = 6
SERVER = "roleml.library.mergers"


class Tied(nn.Module):
    """A classifier for digits. Two layers share their weights, and the first layer is frozen."""

    def __init__(self) -> None:
        super().__init__()
        self.frozen = nn.Linear(64, 32)
        self.frozen.requires_grad_(False)
        self.norm = nn.BatchNorm1d(32)
        self.encoder = nn.Linear(32, 32)
        self.decoder = nn.Linear(32, 32)
        self.decoder.weight = self.encoder.weight
        self.head = nn.Linear(32, 10)
        self.temperature = nn.Parameter(torch.tensor(1.0))
        self.steps: torch.Tensor
        self.register_buffer("steps", torch.zeros((), dtype=torch.int64))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.steps += 1
        hidden = self.norm(self.frozen(x))
        return self.head(torch.relu(self.decoder(torch.relu(self.encoder(hidden))))) * self.temperature


class Everything(SimpleTorchXYModel):
    """The model of `Tied`. Its test also checks what no algorithm may break."""

    test_metrics = ("accuracy", "loss")

    def build_model(self, lr: float = 0.1) -> Any:
        module = Tied()
        optimizer = torch.optim.SGD([each for each in module.parameters() if each.requires_grad], lr=lr)
        return module, optimizer, nn.CrossEntropyLoss()

    def test(self, data: Any) -> dict[str, float]:
        found = super().test(data)
        module: Any = self.module
        broken = {
            "a variance is negative": bool((module.norm.running_var < 0).any()),
            "tied weights differ": module.decoder.weight is not module.encoder.weight,
            "the counter has another type": module.steps.dtype != torch.int64,
            "the frozen layer has changed": not torch.equal(module.frozen.weight.cpu(), Tied0.frozen.weight),
            "the loss is not finite": not math.isfinite(found["loss"]),
        }
        if wrong := [text for text, is_wrong in broken.items() if is_wrong]:
            raise AssertionError(", ".join(wrong))
        return found


def _initial() -> Tied:
    """Return a network with the weights of `Everything(seed=0)`."""
    model: Any = Everything.__new__(Everything)
    SimpleTorchXYModel.__init__(model, seed=0)
    return model.module  # type: ignore[no-any-return]


Tied0 = _initial()


def configuration(options: Mapping[str, Any], merger: Any, optimizer: Any, rounds: int) -> dict[str, Any]:
    """Return a run configuration for digits, with these options of the coordinator and the aggregator."""
    model = {"class": "network.Everything", "constructor_args": {"seed": 0}}
    share = {"client": f"$c[0-{CLIENTS - 1}]", "clients": CLIENTS}
    weighted = merger == "weighted-average"
    aggregator: dict[str, Any] = {
        "class": "weighted-aggregator" if weighted else "aggregator",
        "impl": {"merger": merger},
    }
    if optimizer is not None:
        aggregator["options"] = {"optimizer": optimizer}
    return {
        "profiles": [{"name": "server"}, {"name": "client", "count": CLIENTS}],
        "roles": {
            "server": {
                "client-selector": "random-selector",
                "configurator": {"class": "configurator", "options": {"num_epochs": 3}},
                "aggregator": aggregator,
                "coordinator": {
                    "class": "coordinator",
                    "options": {"rounds": rounds, "clients": 1.0, **options},
                    "impl": {
                        "model": model,
                        "dataset": {"constructor": "digits", "constructor_args": {"part": "test"}},
                    },
                },
            },
            "client.*": {
                "trainer": {
                    "class": "epoch",
                    "callers": "server",
                    "impl": {
                        "model": model,
                        "dataset": {"constructor": "digits", "constructor_args": share},
                        "dataset_test": {
                            "constructor": "digits",
                            "constructor_args": {**share, "part": "test"},
                        },
                    },
                }
            },
        },
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"], "actor": {"src": HERE}},
    }
