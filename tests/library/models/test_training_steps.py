"""A training that lends out the random generators has the bits of a plain, seeded loop."""

from __future__ import annotations

import copy
import gc
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

from roleml.core.actor import rng_state
from roleml.library.models.torch import training_steps
from roleml.library.models.torch.train import default_xy_train
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.seeding import seeded_training
from tests.actors import DEADLINE_S

STEPS = 6
BATCHES = [(torch.linspace(-1, step, 48).reshape(4, 3, 4), torch.arange(4)) for step in range(STEPS)]


@pytest.fixture(autouse=True)
def _lend_also_for_small_models(monkeypatch):
    monkeypatch.setattr(training_steps, "SHORTEST_FORWARD_S", 0)
    monkeypatch.setattr(training_steps, "_backward_draws", {})
    before = rng_state.capture()
    yield
    rng_state.restore(before)


class Net(nn.Module):
    """A network whose middle is `middle(self, x)`."""

    def __init__(self, middle):
        super().__init__()
        self.middle = middle
        self.first = nn.Linear(4, 4)
        self.block = nn.Sequential(nn.Dropout(), nn.Linear(4, 4))
        self.attention = nn.TransformerEncoderLayer(4, 2, 8, batch_first=True)
        self.lstm = nn.LSTM(4, 4, 2, dropout=0.3, batch_first=True)
        self.calls = 0

    def forward(self, x):
        self.calls += 1
        return self.middle(self, self.first(x)).mean(1)


class NoisyGradient(torch.autograd.Function):
    @staticmethod
    def forward(_, x):
        return x.clone()

    @staticmethod
    def backward(_, gradient):
        return gradient * torch.rand_like(gradient)


class NoisySGD(torch.optim.SGD):
    def step(self):
        self.param_groups[0]["params"][0].grad += torch.rand(())
        super().step()


def hooked_sgd(weights, lr):
    optimizer = torch.optim.SGD(weights, lr)
    optimizer.register_step_pre_hook(lambda *_: optimizer.param_groups[0].update(lr=random.random()))
    return optimizer


def with_hook(hook, _, x):
    x.register_hook(hook)
    return x


def after_warm_up(middle):
    return lambda net, x: middle(net, x) if net.calls > 3 else net.block(x)


MIDDLES = {
    "dropout": lambda net, x: net.block(x),
    "attention": lambda net, x: net.attention(x),
    "lstm": lambda net, x: net.lstm(x)[0],
    "other generators": lambda _, x: x * random.random() + np.random.normal(),
    "checkpoint": lambda net, x: checkpoint(net.block, x, use_reentrant=False),
    "reentrant checkpoint": lambda net, x: checkpoint(net.block, x, use_reentrant=True),
    "late checkpoint that draws anew": after_warm_up(
        lambda net, x: checkpoint(net.block, x, use_reentrant=False, preserve_rng_state=False)
    ),
    "late function": after_warm_up(lambda _, x: NoisyGradient.apply(x)),
    "late hook": after_warm_up(partial(with_hook, lambda gradient: gradient * random.random())),
    "hook without Python": partial(with_hook, partial(torch.normal, std=0.1)),
}


def plain_loop(module, optimizer, criterion, batches, _device):
    for x, y in batches:
        optimizer.zero_grad()
        criterion(module(x), y).backward()
        optimizer.step()


def trained(loop, first, optimizer=torch.optim.SGD, client=0):
    module = copy.deepcopy(first)
    with rng_state.seeded(f"0/client{client}/0"):
        loop(module, optimizer(module.parameters(), 0.1), nn.CrossEntropyLoss(), BATCHES, "cpu")
    return [weight.tolist() for weight in module.parameters()]


def others_can_draw():
    """Return True if another thread gets the generators at once."""

    def try_lock():
        is_free = rng_state._in_use.acquire(blocking=False)
        if is_free:
            rng_state._in_use.release()
        return is_free

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(try_lock).result(DEADLINE_S)


@pytest.mark.parametrize(
    ("middle", "optimizer"),
    [
        *((name, torch.optim.SGD) for name in MIDDLES),
        *(("dropout", optimizer) for optimizer in (torch.optim.Adam, NoisySGD, hooked_sgd)),
    ],
)
def test_clients_side_by_side_have_the_bits_of_a_plain_loop(middle, optimizer):
    first = Net(MIDDLES[middle])
    before = rng_state.comparable_states()
    with ThreadPoolExecutor(3) as pool:
        expected = list(pool.map(partial(trained, plain_loop, first, optimizer), range(3)))
        assert list(pool.map(partial(trained, default_xy_train, first, optimizer), range(3))) == expected
    assert expected[0] != expected[1]
    assert rng_state.comparable_states() == before


@pytest.mark.parametrize(
    ("middle", "lent_steps"),
    [
        ("dropout", STEPS - 1),
        ("attention", STEPS - 1),
        ("lstm", STEPS - 1),
        ("checkpoint", 0),
        ("late hook", 2),
    ],
)
def test_the_generators_are_free_unless_the_backward_pass_may_need_them(middle, lent_steps, monkeypatch):
    free = []
    monkeypatch.setattr(
        training_steps, "fast_step_function", lambda *_: lambda: free.append(others_can_draw())
    )
    gc.disable()  # a finaliser is Python code within the backward pass, too
    try:
        trained(default_xy_train, Net(MIDDLES[middle]))
    finally:
        gc.enable()
    assert sum(free) == lent_steps


def test_an_error_in_the_backward_pass_leaves_the_generators_free():
    def overwrite_saved_tensor(_, x):
        return x.sigmoid().add_(1)

    with pytest.raises(RuntimeError, match="inplace operation"):
        trained(default_xy_train, Net(after_warm_up(overwrite_saved_tensor)))
    assert others_can_draw()
    assert sys.getprofile() is None


def test_a_profiler_stays_in_place():
    def profiler(*_):
        pass

    sys.setprofile(profiler)
    try:
        trained(default_xy_train, Net(MIDDLES["dropout"]))
        assert sys.getprofile() is profiler
    finally:
        sys.setprofile(None)


class ModelWithOwnTrain(ModuleModel):
    def train(self, data):
        return super().train(data)


class Stream:
    def __iter__(self):
        yield from BATCHES


def own_fit(module, batches, optimizer):
    return default_xy_train(module, optimizer, nn.CrossEntropyLoss(), batches, "cpu")


@pytest.mark.parametrize(
    ("make_model", "data", "lends"),
    [
        (ModuleModel, BATCHES, True),
        (ModelWithOwnTrain, BATCHES, False),
        (partial(ModuleModel, fit=own_fit), BATCHES, False),
        (ModuleModel, Stream(), False),
    ],
)
def test_own_code_that_may_hold_a_lock_keeps_the_generators(make_model, data, lends, monkeypatch):
    free = []
    monkeypatch.setattr(
        training_steps, "fast_step_function", lambda *_: lambda: free.append(others_can_draw())
    )
    model = make_model(
        module=nn.Sequential(nn.Flatten(), nn.Dropout(), nn.Linear(12, 4)), shape=[3, 4], outputs=4
    )
    role = SimpleNamespace(id="client/trainer", ctx=SimpleNamespace(seeded=True, seed=0))
    with seeded_training(role, 0, model, data):
        model.train(data)
    assert len(free) == STEPS
    assert any(free) == lends
