"""An object that is rebuilt from its generated source computes what the original does."""

from __future__ import annotations

import threading
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch
from sklearn.linear_model import SGDClassifier
from torch import nn

from roleml.hub.at_user.object_source import source_of_objects
from roleml.library.models.sent_weights import WEIGHTS_FOLDER, provide_weights
from roleml.shared.usage import CommandError


class Tied(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.first, self.second = nn.Linear(4, 4), nn.Linear(4, 4)
        self.second.weight = self.first.weight
        self.first.bias.requires_grad_(False)
        self.second.bias.register_hook(torch.neg)
        self.first.skips = self.skips = []
        self.activation = partial(nn.functional.hardtanh, max_val=float("inf"))
        self.kind = torch.float32
        self.offset = torch.rand(4, dtype=torch.bfloat16)

    def forward(self, x: Any) -> Any:
        self.skips.append(x)
        return (
            self.second(self.activation(self.first(x))) + self.first.skips.pop() + self.offset.to(self.kind)
        )


@pytest.fixture
def rebuild(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv(WEIGHTS_FOLDER, "")

    def run_source(value: Any) -> Any:
        source, weights = source_of_objects({"value": value})
        assert "pickle" not in source
        provide_weights(weights, tmp_path)
        exec(source, variables := {})
        return variables["value"]

    return run_source


MODULES = [
    Tied,
    lambda: nn.Sequential(nn.Linear(4, 3, bias=False), nn.BatchNorm1d(3).eval(), nn.GELU()),
    lambda: nn.GRU(4, 3, bidirectional=True),
    lambda: nn.TransformerEncoderLayer(4, 2, 8, dropout=0),
    lambda: nn.utils.spectral_norm(nn.Linear(4, 3)),
]


@pytest.mark.parametrize("build", MODULES)
def test_a_module_keeps_its_outputs_and_gradients(rebuild: Any, build: Any) -> None:
    original, x = build(), torch.randn(5, 4)
    results = []
    for module in (original, rebuild(original)):
        output = module(x)[0]
        output.square().sum().backward()
        results.append([output, module.state_dict(), [each.grad for each in module.parameters()]])
    torch.testing.assert_close(*results, rtol=0, atol=0)


def test_a_fitted_estimator_keeps_its_predictions(rebuild: Any) -> None:
    original = SGDClassifier(random_state=0).partial_fit([[0.0], [1.0]], ["a", "b"], ["a", "b"])
    assert list(rebuild(original).predict([[-9.0], [9.0]])) == ["a", "b"]


@pytest.mark.parametrize(
    ("attribute", "message"),
    [
        (lambda x: x, "at the top level of a module"),
        (type("Net", (), {"__module__": "__main__"})(), "script or notebook"),
        (threading.Lock(), "cannot travel"),
        (nn.UninitializedParameter(), "cannot travel"),
    ],
    ids=["lambda", "script", "lock", "lazy"],
)
def test_a_part_that_cannot_travel_is_refused(attribute: Any, message: str) -> None:
    module = nn.Linear(1, 1)
    module.part = attribute
    with pytest.raises(CommandError, match=message):
        source_of_objects({"model": module})
