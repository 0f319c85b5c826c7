"""Torch models that continue from a checkpoint, with all that they hold."""

from __future__ import annotations

import logging
import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn, optim
from torch.optim import lr_scheduler
from torch.optim.swa_utils import SWALR, AveragedModel

from roleml.library.algorithms import LocalTraining, make_algorithm
from roleml.library.models.torch import attributes
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.messaging.codec import Codec
from tests.actors import at

DATA = [(torch.eye(4), torch.tensor([0, 1, 0, 1])), (torch.ones(2, 4), torch.tensor([0, 1]))]


class Model(SimpleTorchXYModel):
    """A model whose subclasses hold something else, in `parts`."""

    parts: Any

    def build_model(self) -> Any:
        module = nn.Linear(4, 2)
        optimizer = optim.SGD(module.parameters(), lr=1.0, momentum=0.9)
        self.parts = self.make(module, optimizer)
        return module, optimizer, nn.CrossEntropyLoss()

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        raise NotImplementedError

    def use(self) -> Any:
        """Use the parts after an epoch, and return a value that depends on their state."""
        raise NotImplementedError

    def train(self, data: Any, **options: Any) -> dict[str, Any]:
        return {**super().train(data, **options), "used": self.use()}


def over_the_disk(state: Any) -> Any:
    return Codec().decode(Codec().encode(state).snapshot())


def epochs(model: Model, number: int = 3) -> list[Any]:
    return [model.train(DATA) for _ in range(number)]


def assert_continues(model: Callable[[], Model]) -> None:
    """Compare a model that trains without interruption with one that a new process restores."""
    first, second = model(), model()
    epochs(second, 1)  # the loaded state replaces this
    epochs(first)
    state = over_the_disk(first.state_dict())
    second.load_state_dict(state)
    third = model()
    expected = epochs(first)
    assert epochs(second) == expected
    third.load_state_dict(state)  # which the second one has not changed
    assert epochs(third) == expected


class Scheduled(Model):
    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return self.schedulers[self.scheduler](optimizer)

    def use(self) -> Any:
        self.parts.step(*[1.0] * (self.scheduler == "plateau"))
        return self.optimizer.param_groups[0]["lr"]

    scheduler = ""
    schedulers: dict[str, Callable[[Any], Any]] = {
        "cosine": lambda optimizer: lr_scheduler.CosineAnnealingLR(optimizer, 10),
        "steps": lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [2, 5]),
        "function": lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda epoch: 0.9**epoch),
        "plateau": lambda optimizer: lr_scheduler.ReduceLROnPlateau(optimizer, patience=1),
        "one cycle": lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 1.0, total_steps=20),
        "averages": lambda optimizer: SWALR(optimizer, 0.05),
        "sequence": lambda optimizer: lr_scheduler.SequentialLR(
            optimizer, [lr_scheduler.ConstantLR(optimizer), lr_scheduler.ExponentialLR(optimizer, 0.9)], [2]
        ),
    }


@pytest.mark.parametrize("name", Scheduled.schedulers)
def test_a_learning_rate_scheduler_continues(name: str) -> None:
    assert_continues(type("Scheduled", (Scheduled,), {"scheduler": name}))


class Averaged(Model):
    """Keeps the mean of its weights."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return AveragedModel(module)

    def use(self) -> Any:
        self.parts.update_parameters(self.module)
        return self.parts(torch.ones(1, 4)).tolist()


class Smoothed(Averaged):
    """Keeps a moving average of its weights, without a class for it."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return None

    def use(self) -> Any:
        now = self.module.state_dict()
        before = self.parts or {name: torch.zeros_like(value) for name, value in now.items()}
        self.parts = {name: 0.9 * before[name] + 0.1 * value for name, value in now.items()}
        return self.parts["bias"].tolist()


class Scaled(Model):
    """Has a gradient scaler whose scale grows."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return torch.amp.GradScaler("cpu", growth_interval=2)

    def use(self) -> Any:
        self.parts.scale(self.module(torch.ones(1, 4)).sum()).backward()
        self.parts.step(self.optimizer)
        self.parts.update()
        return self.parts.get_scale()


class TwoOptimisers(Model):
    """Trains a parameter outside its module, with its own optimisers in a list."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        self.noise = nn.Parameter(torch.tensor(1.0))
        return [
            optim.Adam([self.noise], lr=0.1),
            {"weights": optim.SGD(module.parameters(), 0.1), "epoch": 0},
        ]

    def use(self) -> Any:
        first, rest = self.parts
        rest["epoch"] += 1
        for optimizer in (first, rest["weights"]):
            optimizer.zero_grad()
            (self.module(torch.ones(1, 4)).sum() * self.noise).backward()
            optimizer.step()
        return self.noise.item(), rest["epoch"]


class Draws(Model):
    """Has generators of random numbers."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        generators = torch.Generator().manual_seed(1), np.random.default_rng(1), np.random.RandomState(1)
        return (*generators, random.Random(1))

    def use(self) -> Any:
        own, new, old, plain = self.parts
        return torch.rand(1, generator=own).item(), new.random(), old.random(), plain.random()


class Counts(Model):
    """Has counters, one of which its first epoch creates."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        self.batches = 0
        return defaultdict(Counter)

    def use(self) -> Any:
        self.batches += len(DATA)
        self.epochs = getattr(self, "epochs", 0) + 1
        self.parts["labels"][self.epochs % 2] += 1
        return self.batches, self.epochs, dict(self.parts["labels"])


class Window(Model):
    """Keeps its last values."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return deque([1], maxlen=2)

    def use(self) -> Any:
        self.parts.append(sum(self.parts))
        return list(self.parts)


class LearntLoss(Model):
    """Learns a weight of its loss."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        return nn.PReLU()

    def use(self) -> Any:
        with torch.no_grad():
            self.parts.weight += 1
        return self.parts.weight.item()


@pytest.mark.parametrize(
    "model",
    [Averaged, Smoothed, Scaled, TwoOptimisers, Draws, Counts, LearntLoss, Window],
    ids=lambda cls: cls.__name__,
)
def test_whatever_a_model_holds_continues(model: type[Model]) -> None:
    assert_continues(lambda: model(seed=1))


class Refers(Model):
    """Refers to parts of its module in other attributes."""

    def make(self, module: nn.Module, optimizer: Any) -> Any:
        self.layers = nn.ModuleList([module])
        return {"weights": list(module.parameters()), "same": optimizer}

    def use(self) -> Any:
        return sum(weight.sum().item() for weight in self.parts["weights"])


def test_references_to_the_module_are_kept_and_not_saved_twice() -> None:
    assert_continues(lambda: Refers(seed=1))
    model = Refers(seed=1)
    assert model.state_dict()["parts"] == {}
    model.load_state_dict(model.state_dict())
    assert model.parts["weights"][0] is model.module.weight


class Meter:
    def __init__(self) -> None:
        self.seen = 0


def test_a_part_without_a_state_is_named_once(caplog: pytest.LogCaptureFixture) -> None:
    class Metered(Counts):
        def make(self, module: nn.Module, optimizer: Any) -> Any:
            self.meter, self.device_type, self.activation = Meter(), torch.device("cpu"), torch.relu
            return super().make(module, optimizer)

    model = Metered()
    other = Metered()
    other.load_state_dict(over_the_disk(model.state_dict()))
    other.state_dict()
    [record] = caplog.records
    assert record.levelno == logging.WARNING
    assert "Metered lacks meter, which" in record.getMessage()


def test_a_model_can_define_what_is_saved(caplog: pytest.LogCaptureFixture) -> None:
    class Chosen(Counts):
        def saved_parts(self) -> dict[str, Any]:
            return {"batches": self.batches}

    model, other = Chosen(), Chosen()
    model.meter = Meter()  # type: ignore[attr-defined]
    epochs(model)
    other.load_state_dict(over_the_disk(model.state_dict()))
    assert (other.batches, dict(other.parts)) == (6, {})
    assert caplog.records == []


@pytest.mark.parametrize("kept", [["module", "optimizer"], ["module", "optimizer", "dropped"]])
def test_states_of_earlier_versions_load_and_the_log_names_what_they_lack(
    kept: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    cls = type(f"Averaged{len(kept)}", (Averaged,), {})  # the log has one line for each class
    model, other = cls(seed=1), cls(seed=2)
    epochs(model)
    other.load_state_dict({name: value for name, value in model.state_dict().items() if name in kept})
    assert torch.equal(model.module.weight, other.module.weight)
    assert other.parts.n_averaged == 0
    [record] = caplog.records
    assert record.getMessage().endswith("has nothing for parts, which is new")


def test_an_averaged_copy_and_a_second_optimiser_are_freed_with_an_idle_model() -> None:
    for cls in (Averaged, TwoOptimisers):
        model, reference = cls(seed=1), cls(seed=1)
        assert epochs(model) == epochs(reference)
        nbytes = model.nbytes()
        values, fill = model.free()
        assert model.nbytes() < nbytes / 4
        fill(over_the_disk(values))
        assert epochs(model) == epochs(reference)


def test_the_server_and_the_personal_model_of_a_client_have_their_own_schedulers() -> None:
    model = type("Cosine", (Scheduled,), {"scheduler": "cosine"})(seed=1)
    expected = [each["used"] for each in epochs(type(model)(seed=1), 4)]
    ditto, rates = make_algorithm("ditto"), []
    for _ in range(2):
        local = LocalTraining(at("client/trainer"), model, lambda _: rates.append(epochs(model, 2)) or {})
        ditto.train(local, None)
    used = [[each["used"] for each in rate] for rate in rates]
    assert used == [expected[:2], expected[:2], expected[2:], expected[2:]]


def test_parts_that_cannot_continue_are_named(caplog: pytest.LogCaptureFixture) -> None:
    model: Any = Counts()
    model.rates = (0.9**epoch for epoch in range(9))
    model.made_in_training = lr_scheduler.StepLR(model.optimizer, 1)
    Counts().load_state_dict(model.state_dict())
    assert "Counts lacks rates, which" in caplog.text
    assert "cannot continue with the saved made_in_training" in caplog.text


def test_a_scheduler_continues_if_only_its_method_is_held() -> None:
    old, new = (torch.optim.lr_scheduler.StepLR(torch.optim.SGD([torch.ones(1)]), 3) for _ in range(2))
    old.optimizer.step()
    old.step()
    saved = attributes.save(attributes.parts_in({"step": old.step}, {}.__setitem__, ()), "Model")
    attributes.restore(attributes.parts_in({"step": new.step}, {}.__setitem__, ()), saved, "Model", "cpu")
    assert new.last_epoch == 1
