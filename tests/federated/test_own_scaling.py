"""A module that converts its outputs to the target's unit is not scaled a second time."""

from __future__ import annotations

from pathlib import Path

import pytest
import torch
from torch import nn

from roleml import federated
from roleml.experiments.short_form.looking.models import rehearsed_model
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.data import read
from roleml.shared.named import as_named

pytestmark = pytest.mark.usefixtures("in_own_folder")

PAST, FUTURE = 12, 3
#: the offset and the amplitude of a time series
UNITS = [(5, 10), (0, 50), (0, 0.001), (1, 0.01), (-300, 4), (1e5, 2e3), (0.02, 0.01)]


def series(offset, amplitude, period=31.0):
    values = offset + amplitude * torch.sin(torch.arange(200) * 2 * torch.pi / period)
    windows = values.unfold(0, PAST + FUTURE, 1)
    return windows[:, :PAST].clone(), windows[:, PAST:].clone()


class Forecaster(nn.Module):
    """Layers, and a function that gets the module and the past values."""

    def __init__(self, compute, offset=0.0, amplitude=1.0):
        super().__init__()
        torch.manual_seed(0)
        self.compute = compute
        self.layer = nn.Linear(PAST, FUTURE)
        self.unbiased = nn.Linear(PAST, FUTURE, bias=False)
        self.deep = nn.Sequential(nn.Linear(PAST, 8), nn.LayerNorm(8), nn.ReLU(), nn.Linear(8, FUTURE))
        self.heads = nn.ModuleList(nn.Linear(PAST, FUTURE) for _ in range(6))
        self.gain = nn.Parameter(torch.ones(1))
        self.steps = nn.Linear(1, FUTURE)
        self.wide = nn.Linear(PAST, 16)
        self.matrix = nn.Parameter(torch.randn(16, FUTURE))
        self.register_buffer("mean", torch.tensor(float(offset)))
        self.register_buffer("scale", torch.tensor(float(amplitude)))

    def forward(self, past):
        return self.compute(self, past)


def revin(module, past):
    mean, deviation = past.mean(1, keepdim=True), past.std(1, keepdim=True)
    return module.layer((past - mean) / deviation) * deviation + mean


def affine_revin(module, past):
    mean, deviation = past.mean(1, keepdim=True), past.std(1, keepdim=True)
    return module.deep((past - mean) / deviation * module.gain) / module.gain * deviation + mean


SELF_SCALING = {
    "revin": revin,
    "affine revin": affine_revin,
    "last value": lambda module, past: past[:, -1:] + module.layer(past),
    "differences": lambda module, past: past[:, -1:] + module.deep(past - past[:, -1:]),
    "buffers": lambda module, past: (
        module.deep((past - module.mean) / module.scale) * module.scale + module.mean
    ),
    "no bias": lambda module, past: (
        module.unbiased((past - module.mean) / module.scale) * module.scale + module.mean
    ),
}
PLAIN = {
    "linear": lambda module, past: module.layer(past),
    "deep": lambda module, past: module.deep(past),
    "sum of heads": lambda module, past: sum(head(past) for head in module.heads),
    "mean of heads": lambda module, past: sum(head(past) for head in module.heads) / len(module.heads),
    "gate": lambda module, past: module.layer(past) * module.deep(past).sigmoid(),
    "sum of steps": lambda module, past: module.steps(past[:, :, None]).sum(1),
    "dot product": lambda module, past: (
        (module.wide(past) * module.wide(past.flip(1))).sum(1, keepdim=True).expand(-1, FUTURE)
    ),
    "own matrix": lambda module, past: module.wide(past).relu() @ module.matrix,
    "without layers": lambda module, past: past @ module.unbiased.weight.T,
}


def is_scaled(module, data, *, on_devices=False, **options):
    section = {"model": as_named(module), "data": as_named(data), "clients": 2, **options}
    schema = read(data).schema.to_dict() if on_devices else None
    return "scale" in rehearsed_model(Plan(section, Path(), schema)).element()["constructor_args"]


@pytest.mark.parametrize("on_devices", [False, True], ids=["simulated", "on devices"])
@pytest.mark.parametrize("name", SELF_SCALING)
@pytest.mark.each_value
def test_a_module_that_scales_its_outputs_is_recognised_in_any_unit(name, on_devices):
    for unit in UNITS:
        for period in (31.0, PAST):  # over a whole period, all windows have the same mean
            module = Forecaster(SELF_SCALING[name], *unit)
            assert not is_scaled(module, series(*unit, period), on_devices=on_devices), (unit, period)


@pytest.mark.parametrize("name", ["revin", *PLAIN, "differences"])
@pytest.mark.first_rows(5)
def test_a_module_whose_outputs_are_standardised_is_scaled(name):
    past, future = series(0, 2**0.5)
    for offset, amplitude in UNITS:
        module = Forecaster((PLAIN | SELF_SCALING)[name])
        assert is_scaled(module, (past, future * amplitude + offset)), (offset, amplitude)


class Factorisation(nn.Module):
    """The rating of an item by a user is the dot product of their embeddings."""

    def __init__(self):
        super().__init__()
        self.embeddings = nn.Embedding(20, 32)

    def forward(self, pairs):
        return self.embeddings(pairs).prod(1).sum(1, keepdim=True)


def test_a_matrix_factorisation_learns_standardised_ratings():
    generator = torch.Generator().manual_seed(0)
    pairs = torch.randint(20, (200, 2), generator=generator)
    ratings = 3.5 + 1.2 * torch.randn(200, generator=generator)
    assert is_scaled(Factorisation(), (pairs, ratings))


def test_scale_target_overrides_the_guess():
    assert is_scaled(Forecaster(revin), series(5, 10), scale_target=True)


def test_the_guess_leaves_a_module_as_it_was():
    module = Forecaster(revin)
    past, future = series(5, 10)
    before = module(past)
    assert not is_scaled(lambda: module, (past, future))
    assert torch.equal(module(past), before)


def test_a_forecaster_with_revin_learns_as_without_scaling(capsys):
    options = {"optimizer": "adam", "lr": 0.03, "clients": 2, "rounds": 6, "batch_size": 8}
    guessed = federated.train(Forecaster(revin), series(5, 10), **options)
    assert "scales its own outputs, so RoleML does not" in " ".join(capsys.readouterr().out.split())
    unscaled = federated.train(Forecaster(revin), series(5, 10), scale_target=False, quiet=True, **options)
    assert guessed.result["test_r2"] == unscaled.result["test_r2"] > 0.8
