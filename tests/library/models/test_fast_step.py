"""The quick step of SGD, compared with torch's own."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch import nn
from torch.optim import SGD
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from roleml.library.models.torch.fast_step import fast_step_function


def trained(options: dict[str, Any], *, quickly: bool) -> Any:
    weights = [nn.Parameter(torch.linspace(-1, size, size)) for size in (7, 40, 3)]
    optimizer = SGD([{"params": weights[::2]}, {"params": weights[1:2], "lr": 0.03}], **options)
    step = fast_step_function(optimizer, "cpu") if quickly else optimizer.step
    for number in range(4):
        optimizer.zero_grad()
        torch.cat(weights[: 2 + number % 2]).sin().sum().backward()  # the last one has gradients at times
        step()
        optimizer.param_groups[0]["lr"] /= 2
    return weights, optimizer.state_dict()["state"]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"weight_decay": 0.1, "maximize": True},
        {"momentum": 0.9, "dampening": 0.2},
        {"momentum": 0.9, "nesterov": True, "weight_decay": 0.01},
        {"momentum": 0.5, "fused": False, "foreach": True},
    ],
)
def test_weights_and_state_have_the_bits_of_torchs_step(options: dict[str, Any]) -> None:
    torch.testing.assert_close(
        trained(options, quickly=True), trained(options, quickly=False), rtol=0, atol=0
    )


@pytest.mark.parametrize(
    "register",
    [
        SGD.register_step_pre_hook,
        SGD.register_step_post_hook,
        lambda _, hook: register_optimizer_step_pre_hook(hook),
        lambda _, hook: register_optimizer_step_post_hook(hook),
    ],
)
def test_a_hook_runs_even_if_it_is_added_during_the_epoch(register: Any) -> None:
    optimizer = SGD([torch.zeros(1)])
    calls: list[int] = []
    step = fast_step_function(optimizer, "cpu")
    with register(optimizer, lambda *_: calls.append(1)):
        step()
    step()
    assert calls == [1]


@pytest.mark.parametrize("place", ["object", "class", "subclass"])
def test_a_step_of_ones_own_runs(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    optimizer = (type("Own", (SGD,), {}) if place == "subclass" else SGD)([torch.zeros(1)])
    calls: list[int] = []
    monkeypatch.setattr(
        optimizer if place == "object" else type(optimizer), "step", lambda *_: calls.append(1)
    )
    fast_step_function(optimizer, "cpu")()
    assert calls == [1]


def test_plain_sgd_avoids_the_wrappers(monkeypatch: pytest.MonkeyPatch) -> None:
    optimizer = SGD([torch.zeros(1)])
    monkeypatch.setattr(torch.autograd.profiler, "record_function", None)
    fast_step_function(optimizer, torch.device("cpu"))()
