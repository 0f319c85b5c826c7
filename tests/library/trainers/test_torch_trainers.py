"""Trainers of torch models: chance, gradients, statistics, and the budget of records."""

from __future__ import annotations

import logging
import math
import zlib
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import roleml.essentials as rml
from roleml.library.data.data import batches
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers import seeding
from roleml.library.trainers.dp_sgd import check_model, train_privately
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.records import RecordTrainer
from roleml.library.updates.pipeline import Pipeline
from roleml.messaging.cancellation import Cancellation
from tests.library.trainers.test_requests import PRIVATE, Start, start

__all__ = ["start"]

ROWS = TensorDataset(torch.arange(8.0)[:, None] / 8, torch.zeros(8))


@pytest.fixture(autouse=True)
def _own_chance(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(seeding, "_draws", {})
    with torch.random.fork_rng(devices=[]):
        yield


def model(*layers: nn.Module, **options: Any) -> ModuleModel:
    """Return a model whose last layer doubles its input."""
    nn.init.constant_((last := nn.Linear(1, 1, bias=False)).weight, 2)
    return ModuleModel(module=nn.Sequential(*layers, last), shape=[1], task="regression", **options)


def test_with_a_seed_chance_depends_only_on_the_role_and_the_step() -> None:
    def drawn(name: str = "a", step: int = 0, seed: int = 1, *, seeded: bool = True) -> float:
        role: Any = SimpleNamespace(id=name, ctx=SimpleNamespace(seed=seed, seeded=seeded))
        with seeding.seeded_training(role, step, nn.Dropout(), []):
            return torch.rand((), dtype=torch.float64).item()

    assert drawn() == drawn() == drawn()
    assert len({drawn(), drawn("b"), drawn(step=1), drawn(seed=2), drawn(seeded=False)}) == 5


class WarmingUp(nn.Module):
    """A layer that returns its inputs in its first call, and `later(self, x)` from then on."""

    def __init__(self, later: Any, rate: float = 0.0) -> None:
        super().__init__()
        self.later = later
        self.weight = nn.Parameter(torch.randn(1))
        self.dropout = nn.Dropout(rate)
        self.calls = 0

    def forward(self, x: torch.Tensor) -> Any:
        self.calls += 1
        return x if self.calls == 1 else self.later(self, x)

    def generate(self) -> Any:
        """Draw a number, which no training does."""
        return torch.rand(())


def switch_dropout_on(layer: Any, x: torch.Tensor) -> Any:
    layer.dropout.p = 0.5
    return layer.dropout(x)


def is_seeded(model: Any, step: int) -> bool:
    role: Any = SimpleNamespace(id="a", ctx=SimpleNamespace(seed=1, seeded=True))
    with seeding.seeded_training(role, step, model, []):
        return torch.initial_seed() == zlib.crc32(f"1/a/{step}".encode())


@pytest.mark.parametrize(
    ("later", "rate"),
    [
        (lambda layer, x: layer.dropout(x), 0.5),
        (switch_dropout_on, 0.0),
        (lambda _, x: x + torch.randn_like(x), 0.0),
        (lambda _, x: nn.functional.dropout1d(x[:, None]), 0.0),
    ],
)
def test_a_module_that_begins_to_draw_after_its_first_epoch_is_reproducible(later: Any, rate: float) -> None:
    role: Any = SimpleNamespace(id="a", ctx=SimpleNamespace(seed=1, seeded=True))

    def outputs() -> list[Any]:
        layer = WarmingUp(later, rate)
        for step in range(2):
            with seeding.seeded_training(role, step, layer, []):
                result = layer(torch.ones(64))
        return list(result.tolist())

    assert outputs() == outputs()


def test_modules_that_never_draw_do_not_wait_for_the_generators() -> None:
    layer = WarmingUp(lambda layer, x: layer.dropout(x))
    assert [is_seeded(layer, step) for step in range(2)] == [True, False]


def test_an_earlier_run_with_the_same_layers_and_another_fit_does_not_end_the_seeding() -> None:
    quiet = model(fit=lambda module, batches: 0.0)
    assert [is_seeded(quiet, step) for step in range(2)] == [True, False]
    noisy = model(fit=lambda module, batches: torch.rand(()))
    assert [is_seeded(noisy, step) for step in range(2)] == [True, True]


def test_a_resumed_loader_continues_with_its_generator(start: Start) -> None:
    loaders = [
        DataLoader(ROWS, 2, shuffle=True, generator=torch.Generator().manual_seed(1)) for _ in range(2)
    ]
    first, resumed = (start(model=model(), dataset=loader) for loader in loaders)
    assert first.role.state_dict()["generators"] == []
    first.ask("train")
    resumed.role.load_state_dict(first.role.state_dict())
    assert "model" not in first.role.state_dict()  # it has a state of its own
    assert [x.tolist() for x, _ in loaders[0]] == [x.tolist() for x, _ in loaders[1]]


class Subclass(EpochTrainer):
    """A trainer whose code may read gradients."""


@pytest.mark.parametrize(
    ("role", "sent", "dropped"),
    [(EpochTrainer, True, True), (EpochTrainer, False, False), (Subclass, True, False)],
)
def test_gradients_are_dropped_if_nobody_can_need_them(
    start: Start, role: Any, sent: bool, dropped: bool
) -> None:
    client = start(role(), model=model(), dataset=[ROWS[:]])
    client.ask("train2", client.model.get_params() if sent else None)
    assert (client.model.module[0].weight.grad is None) == dropped


class Plain:
    """A model that does not use the template."""

    def __init__(self) -> None:
        self.module = nn.Sequential(nn.BatchNorm1d(1))
        self.get_params, self.set_params = self.module.state_dict, self.module.load_state_dict

    def train(self, data: Any) -> dict[str, float]:
        self.module.train()(data[0][0])
        return {}


@pytest.mark.parametrize("template", [True, False])
@pytest.mark.parametrize(("steps", "batches"), [(PRIVATE, 0), (["delta"], 1)], ids=["private", "public"])
def test_only_a_private_client_trains_with_fixed_statistics(
    start: Start, template: bool, steps: Any, batches: int
) -> None:
    client = start(model=model(nn.BatchNorm1d(1)) if template else Plain(), dataset=[ROWS[:]])
    client.ask("train2", dict(client.model.get_params()), updates=Pipeline(steps).request())
    assert client.model.module[0].num_batches_tracked == batches


# the privacy of records


@pytest.mark.parametrize(
    "wrong", [{"epsilon": 0}, {"epsilon": math.inf}, {"epochs": 0}, {"norm": 0}, {"delta": 0}, {"delta": 1}]
)
def test_an_option_of_records_beyond_its_limit_is_named(wrong: Any) -> None:
    with pytest.raises(ValueError, match=f"^'{next(iter(wrong))}' is "):
        RecordTrainer(**{"epsilon": 1, "epochs": 1, **wrong})


def test_a_trainer_of_records_spends_its_budget_in_its_epochs_and_reveals_nothing_else(start: Start) -> None:
    client = start(RecordTrainer(1, epochs=2), model=model(), dataset=DataLoader(ROWS, 8))
    client.listen("epoch-completed")
    spent = [client.ask("train2", lr=0.0)["epsilon_of_records"] for _ in range(3)]
    assert 0 < spent[0] < spent[1] == spent[2] == pytest.approx(1)
    assert client.model.module[0].weight.item() == 2  # the learning rate of the server counts
    told = [client.probe.next_args() for _ in range(2)]
    assert [(each["epoch"], each["epsilon"]) for each in told] == [(0, spent[0]), (1, spent[1])]
    assert client.role.current_epoch == 1
    with pytest.raises(rml.CallerError, match="protects its records"):
        client.probe.call("trainer", "get-model")


@pytest.mark.parametrize("batches", [[ROWS[:]], DataLoader(ROWS, batch_size=None)], ids=["list", "no size"])
def test_a_trainer_of_records_needs_the_records_and_a_batch_size(start: Start, batches: Any) -> None:
    with pytest.raises(rml.HandlerError, match="draws its own batches"):
        start(RecordTrainer(1, 1), model=model(), dataset=batches).ask("train")


def test_a_layer_that_tracks_statistics_cannot_protect_records() -> None:
    handlers, tracking = logging.root.handlers[:], nn.Identity()
    check_model(model(tracking))
    tracking.track_running_stats = True
    with pytest.raises(ValueError, match="its layer '0' keeps statistics of several records"):
        check_model(model(tracking))
    assert logging.root.handlers == handlers


def test_a_private_step_ignores_old_gradients_and_leaves_the_module_as_it_was() -> None:
    trained = model(nn.ReLU(inplace=True), lr=0.1)
    relu, last = trained.module
    last.weight.grad = torch.full((1, 1), 100.0)
    records = [(np.array([x], np.float32), np.float32(0)) for x in (0.5, 3)]
    train_privately(trained, records, 1, 5, 1e-9)  # the gradients are 1, and 36 before it is clipped
    assert last.weight.item() == pytest.approx(2 - 0.1 * (1 + 5) / 2, abs=1e-5)
    assert (relu.inplace, last.weight.grad, hasattr(last.weight, "grad_sample")) == (True, None, False)
    (cancellation := Cancellation(("a", "x"), ("b", "y"), "train", "")).cancel()
    with cancellation.here(), pytest.raises(rml.TaskCancelledError):
        train_privately(trained, records, 1, 5, 1e-9)


def test_random_transforms_follow_the_seed_after_a_training_without_them() -> None:
    role: Any = SimpleNamespace(id="a", ctx=SimpleNamespace(seed=1, seeded=True))
    samples = np.ones((20, 8), np.float32), np.arange(20) % 2

    def first_batch(**options: Any) -> Any:
        data = batches(samples, normalize=False, **options)
        with seeding.seeded_training(role, 0, nn.Identity(), data):
            return next(iter(data))[0].tolist()

    plain = first_batch()
    assert first_batch(augment=[nn.Dropout()]) == first_batch(augment=[nn.Dropout()]) != plain
