"""A warning says that the training takes a frozen backbone out of evaluation mode."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated

pytestmark = pytest.mark.extra

X = np.random.default_rng(0).normal(2, size=(80, 4)).astype("float32")
WARNING = "switches frozen layers from eval() back to training mode"


class Frozen(nn.Sequential):
    def train(self, mode=True):
        return super().train(False)


class FrozenInForward(nn.Sequential):
    def forward(self, x):
        self.eval()
        return super().forward(x)


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def network(backbone=nn.Sequential, layer=None):
    body = backbone(nn.Linear(4, 4), layer or nn.BatchNorm1d(4))
    return nn.Sequential(body.requires_grad_(False).eval(), nn.Linear(4, 4))


def train(model, **options):
    return federated.train(model, (X, X.argmax(1)), clients=2, rounds=1, quiet=True, **options)


@pytest.mark.parametrize(
    ("make", "drifts"),
    [
        (network, True),
        (lambda: lambda: network(), True),
        (lambda: network().eval(), True),
        (lambda: network(layer=nn.BatchNorm1d(4, affine=False)), True),
        (lambda: network(Frozen), False),
        (lambda: network(FrozenInForward), False),
    ],
    ids=["object", "function", "all in eval", "without weights", "the remedy", "eval in forward"],
)
def test_the_warning_comes_exactly_if_the_statistics_change(make, drifts, caplog):
    run = train(make())
    assert torch.equal(run.model[0][1].running_mean, torch.zeros(4)) == (not drifts)
    assert (WARNING in caplog.text) == drifts
    assert ("('0.1')" in caplog.text) == ("super().train(False)" in caplog.text) == drifts


@pytest.mark.parametrize(
    "make",
    [
        lambda: network().train(),
        lambda: network().requires_grad_(True).eval(),
        lambda: network(layer=nn.LayerNorm(4)),
        lambda: network(layer=nn.Dropout()).eval(),
    ],
    ids=["in training mode", "not frozen", "no statistics", "a loaded model with dropout"],
)
def test_other_models_get_no_warning(make, caplog):
    train(make())
    assert WARNING not in caplog.text


def test_dropout_in_the_backbone_is_named(caplog):
    train(network(layer=nn.Dropout()))
    assert "their dropout is active ('0.1')" in caplog.text
