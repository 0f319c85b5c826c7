"""The test of a module before DP-SGD: it must treat each record alone."""

from __future__ import annotations

import random
import threading
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.dp_sgd import (
    _opacus,
    backward,
    check_model,
    gradients_of_records,
    summed_loss,
    train_privately,
)
from roleml.library.trainers.independence import check_independence

pytestmark = pytest.mark.filterwarnings("ignore:Full backward hook")  # tokens have no gradient

RANDOM = np.random.default_rng(0)
X, Y = RANDOM.normal(size=(40, 5, 4)).astype(np.float32), np.arange(40) % 2
#: sequences of 1 to 5 tokens, padded with 0
TOKENS = RANDOM.integers(1, 20, size=(40, 5)) * (np.arange(5) < RANDOM.integers(1, 6, size=(40, 1)))


class Net(nn.Module):
    """Two layers, and a function that calls them."""

    def __init__(self, how: Any, **more: Any) -> None:
        super().__init__()
        self.first = nn.Linear(4, 6)
        self.last, self.how, self.before = nn.Linear(6, 2), how, 0.0
        self.register_buffer("mean", torch.zeros(6))
        for name, make in more.items():
            setattr(self, name, make())

    def forward(self, x: torch.Tensor) -> Any:
        return self.how(self, x)


def between(change: Any, **more: Any) -> dict[str, Any]:
    return {"how": lambda net, x: net.last(change(net, net.first(x).tanh().mean(1))), **more}


def of_tokens(how: Any, **more: Any) -> dict[str, Any]:
    return {"how": how, "first": lambda: nn.Embedding(20, 6, padding_idx=0), "x": TOKENS, **more}


def masked_mean(net: Net, x: torch.Tensor) -> Any:
    x = x[:, : max(1, int((x != 0).sum(1).max()))]
    return net.last(functional.dropout(net.first(x), 0.5, net.training).sum(1) / (x != 0).sum(1, True))


def last_state(net: Net, x: torch.Tensor) -> Any:
    return net.last(net.lstm(net.first(x))[0][torch.arange(len(x)), (x != 0).sum(1) - 1])


def running_mean(net: Net, h: torch.Tensor) -> Any:
    if net.training:
        net.mean.lerp_(h.detach().mean(0), 0.1)
    return h


def carried(net: Net, h: torch.Tensor) -> Any:
    before, net.before = net.before, h.detach().mean(0)
    return h + before


def mixup(net: Net, h: torch.Tensor) -> Any:
    return h.lerp(h.roll(1, 0), random.random()) if net.training and random.random() < 0.5 else h


def residual(net: Net, x: torch.Tensor) -> Any:
    h = functional.relu(net.first(x), inplace=True)
    for _ in range(2):
        out = net.norm(net.inner(h))
        out += h
        h = out.relu_()
    return net.last(h.mean(1))


def model_of(x: Any = X, loss: Any = None, **parts: Any) -> tuple[ModuleModel, Any]:
    given = {"shape": x.shape[1:], "dtype": str(x.dtype), "outputs": 2, "loss": loss, "lr": 1.0, "seed": 0}
    return ModuleModel(module=lambda: Net(**parts), **given), list(zip(x, Y, strict=True))


def zeros() -> nn.Module:
    layer = nn.Linear(6, 6, bias=False)
    nn.init.zeros_(layer.weight)
    return layer


ROWS, MIXES, KEEPS = "first dimension of its input", "depends on the other records", "keeps values of one"
UNSOUND = {
    "slices": (ROWS, {"how": lambda n, x: n.last(n.first(x.flatten(0, 1)).view(len(x), -1, 6).mean(1))}),
    "time first": (ROWS, {"how": lambda n, x: n.last(n.first(x.transpose(0, 1)).mean(0))}),
    "centred": (MIXES, between(lambda _, h: h - h.mean(0))),
    "detached maximum": (MIXES, between(lambda _, h: h / h.detach().abs().max())),
    "weakly": (MIXES, between(lambda _, h: h + 0.01 * h.mean(0))),
    "attention": (MIXES, between(lambda _, h: h + (h @ h.T).softmax(1) @ h)),
    "earlier records": (MIXES, between(lambda _, h: h.cumsum(0))),
    "size of the batch": (MIXES, between(lambda _, h: h / len(h))),
    "only in training": (
        MIXES,
        between(lambda n, h: functional.batch_norm(h + torch.randn_like(h), None, None, training=True)
                if n.training else h),
    ),
    "only backwards": (MIXES, between(lambda _, h: h + h.mean(0) - h.mean(0).detach())),
    "behind zeros": (MIXES, between(lambda n, h: h + n.gate(h) * n.mix(h).mean(0), gate=zeros, mix=zeros)),
    "other order, with noise": (
        MIXES, {"how": lambda n, x: n.last(n.first((x + torch.randn_like(x)).flip(0)).flip(0).mean(1))}
    ),
    "mixup": (MIXES, between(mixup)),
    "running mean": ("in 'mean'", between(running_mean)),
    "carried state": (KEEPS, between(carried)),
    "centred tokens": (MIXES, of_tokens(lambda n, x: n.last((h := n.first(x).mean(1)) - h.mean(0)))),
    "max_norm": (
        KEEPS, of_tokens(lambda n, x: n.last(n.first(x).mean(1)), first=lambda: nn.Embedding(20, 6, 0, 0.1))
    ),
    "pairwise loss": (
        "its loss compares",
        between(lambda _, h: h, loss=lambda out, y: ((out - out.roll(1, 0))[:, 0] - y).square().mean()),
    ),
}  # fmt: skip
SOUND = {
    "plain": between(lambda _, h: h),
    "dropout": between(lambda n, h: n.drop(h), drop=lambda: nn.Dropout(0.5, inplace=True)),
    "noise": between(lambda n, h: h + torch.randn_like(h) * n.training),
    "noise in tests too": between(lambda _, h: h * float(np.random.default_rng().random())),
    "own generator": between(lambda n, h: h + torch.randn(h.shape, generator=n.own), own=torch.Generator),
    "rare drop": between(lambda n, h: h * (torch.rand(len(h), 1) > 0.05) if n.training else h),
    "draws for some values": between(lambda n, h: functional.rrelu(h, training=n.training)),
    "normalised": between(lambda n, h: n.norm(h), norm=lambda: nn.LayerNorm(6)),
    "changes in place": {"how": residual, "inner": lambda: nn.Linear(6, 6), "norm": lambda: nn.LayerNorm(6)},
    "gate of zeros": between(lambda n, h: h + n.gate(h), gate=zeros),
    "squeezed": {"how": lambda n, x: n.last(n.first(x).mean(1, True).squeeze())},
    "layer used twice": {"how": lambda n, x: n.last(n.first(x[:, 0]) * n.first(x[:, 1]))},
    "not to be copied": between(lambda _, h: h, lock=threading.Lock),
    "weighted loss": between(lambda _, h: h, loss=nn.CrossEntropyLoss(torch.tensor([0.1, 9.0]))),
    "own loss": between(lambda _, h: h, loss=lambda out, y: (out[:, 0] - y).square().mean().sqrt()),
    "trimmed padding": of_tokens(masked_mean),
    "recurrent": of_tokens(last_state, lstm=lambda: _opacus().layers.DPLSTM(6, 6, batch_first=True)),
    "attention over time": {
        "how": lambda n, x: n.last(functional.scaled_dot_product_attention(
            h := n.first(x), h, h, dropout_p=0.2 * n.training).mean(1))
    },
}  # fmt: skip


@pytest.mark.parametrize("name", UNSOUND)
def test_a_module_that_does_not_treat_each_record_alone_is_refused(name: str) -> None:
    text, parts = UNSOUND[name]
    with pytest.raises(ValueError, match=f"cannot protect records: .*{text}"):
        check_independence(*model_of(**parts))


@pytest.mark.first_rows(6)
@pytest.mark.parametrize("name", SOUND)
def test_a_sound_module_passes_and_keeps_its_weights_and_the_random_numbers(name: str) -> None:
    def state() -> list[Any]:
        weights = [each.tolist() for each in model.get_params().values()]
        return [weights, torch.get_rng_state().tolist(), random.getstate()]

    model, records = model_of(**SOUND[name])
    before = state()
    check_independence(model, records)
    assert state() == before
    assert all(each.grad is None for each in model.module.parameters())
    train_privately(model, records, 1, 1.0, 1.0)
    assert state()[0] != before[0]


def test_the_padding_of_an_embedding_stays_zero() -> None:
    model, records = model_of(**SOUND["trimmed padding"])
    train_privately(model, records, 2, 1.0, 1.0)
    assert model.module.first.weight[0].tolist() == [0] * 6


def test_a_run_with_such_a_module_does_not_begin() -> None:
    with pytest.raises(ConfigError, match=f"cannot protect records: .*'first.weight'.*{ROWS}"):
        federated.train(Net(**UNSOUND["slices"][1]), (X, Y), clients=2, epsilon=3, of="records")


def test_each_step_checks_the_rows_again() -> None:
    with pytest.raises(ValueError, match=ROWS):
        train_privately(*model_of(**UNSOUND["slices"][1]), 1, 1.0, 1.0)


@pytest.mark.parametrize("name", ["changes in place", "layer used twice", "recurrent"])
def test_the_gradients_of_records_are_those_of_a_plain_loop(name: str) -> None:
    model, records = model_of(**SOUND[name])
    module, (x, y) = model.module.train(), map(np.stack, zip(*records[:3], strict=True))
    with gradients_of_records(module):
        backward(summed_loss(module, model.criterion, x, y, "cpu")[1], module, 3)
        found = [each.grad_sample for each in module.parameters()]
    for i in range(3):
        loss = model.criterion(module(torch.as_tensor(x[i : i + 1])), torch.as_tensor(y[i : i + 1]))
        torch.testing.assert_close(
            [each[i] for each in found], torch.autograd.grad(loss, module.parameters())
        )


def test_a_function_for_the_training_is_refused() -> None:
    model = ModuleModel(module=nn.Linear(4, 2), shape=[4], outputs=2, fit=lambda module, batches: 0.0)
    with pytest.raises(ValueError, match="would never call 'fit'"):
        check_model(model)


class OwnLoop(SimpleTorchXYModel):
    def build_model(self, **_: Any) -> Any:
        return (module := nn.Linear(4, 2)), torch.optim.SGD(module.parameters(), 0.1), nn.CrossEntropyLoss()

    def train(self, data: Any, **options: Any) -> Any:
        raise AssertionError


def test_a_run_warns_that_it_does_not_use_the_training_of_a_model_class() -> None:
    run = federated.train(OwnLoop, (X[:, 0], Y), clients=2, rounds=1, epsilon=3, of="records", quiet=True)
    assert "OwnLoop.train is never called" in str(run)
