"""The choice of the accelerator, and many clients on one. These checks also run on a real device."""

from __future__ import annotations

import threading
import time
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated, simulation
from roleml.federated.training import experiment_of
from roleml.library.architectures.registry import ARCHITECTURES
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.turns import offloading_idle_models
from roleml.library.trainers.epoch import EpochTrainer
from roleml.simulation.simulated_devices.timeline import Timeline
from tests.accelerator import target
from tests.accelerator.checks import X, Y, network, predictions
from tests.accelerator.target import LAST, NAME, TOLERANCE, allocated_bytes, collect_garbage
from tests.actors import DEADLINE_S

seen: list[Any] = []


class Watch(nn.Module):
    """A layer that records the device of its input, the current device, and the memory in use."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        current = "cpu"
        if str(x.device) != "cpu":  # clients on the CPU run side by side, so they must leave the device alone
            current = str(torch.zeros(1).to(NAME).device)
        seen.append((str(x.device), current, allocated_bytes()))
        return x


def train(module: Any, **options: Any) -> Any:
    seen.clear()
    return federated.train(module, (X, Y), **{"clients": 3, "rounds": 2, **options})


def test_a_module_trains_on_its_own_device_which_is_the_current_one(capsys: Any) -> None:
    module = network(Watch()).to(LAST)
    run = train(module, scores=["auc"])
    assert {each[:2] for each in seen} == {(LAST, LAST)}
    assert f"{LAST}, one client at a time" in capsys.readouterr().out
    assert {str(weight.device) for weight in (*module.parameters(), *run.model.parameters())} == {LAST}
    torch.testing.assert_close(module[0].weight.cpu(), network()[0].weight)
    assert torch.zeros(1).to(NAME).device.index == 0


def test_a_function_that_returns_the_users_module_leaves_it_on_its_device() -> None:
    module = network(Watch()).to(LAST)
    train(lambda: module)
    assert {each[0] for each in seen} == {str(module[0].weight.device)} == {LAST}


@pytest.mark.parametrize("wanted", [None, "cpu"])
def test_the_summary_notes_an_unused_gpu_unless_the_user_wants_the_cpu(wanted: Any, capsys: Any) -> None:
    train(network(), device=wanted, rounds=1)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert "device cpu" in lines
    assert any(f"'device: {NAME}'" in line for line in lines) == (wanted is None)


def test_a_stored_model_predicts_and_is_tested_on_the_given_device() -> None:
    run = train(network(Watch()))
    wanted = run.predict_proba(X)
    loaded = federated.load(run.folder, network(Watch()), device=torch.device(LAST))
    seen.clear()
    np.testing.assert_allclose(loaded.predict_proba(X), wanted, atol=TOLERANCE)
    assert {each[0] for each in seen} == {LAST}
    federated.evaluate(run, (X + 1, Y), clients=2, device=torch.device(LAST))
    assert seen[-1][0] == LAST


def test_one_client_at_a_time_trains_or_tests() -> None:
    inside, counts = set(), []

    def stay(*_: Any) -> None:
        inside.add(threading.get_ident())
        time.sleep(0.005)  # others would enter meanwhile
        counts.append(len(inside))
        inside.discard(threading.get_ident())

    with nn.modules.module.register_module_forward_pre_hook(stay):
        run = train(nn.Linear(4, 2), device=NAME, clients=6, architecture="async")
    assert sum(run.contributions.values()) >= 6
    assert set(counts) == {1}


def wide() -> nn.Module:
    return nn.Sequential(nn.Linear(4, 128), nn.Linear(128, 128), Watch(), nn.Linear(128, 2))


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_forty_clients_need_at_most_two_copies_more_than_a_plain_loop(architecture: str) -> None:
    x = torch.randn(320, 4, generator=torch.Generator().manual_seed(0))
    y = (x[:, 0] > x[:, 1]).long()
    collect_garbage()
    if not target.IS_REAL:
        target.usage.peak_bytes = 0
    module = wide().to(NAME)  # the user keeps it there during the run
    optimizer = torch.optim.SGD(module.parameters(), momentum=0.9)
    for _ in range(2):
        optimizer.zero_grad()
        nn.functional.cross_entropy(module(x[:8].to(NAME)), y[:8].to(NAME)).backward()
        optimizer.step()
    room = 2 * sum(weight.nbytes for weight in module.parameters())
    limit = allocated_bytes() + room
    if not target.IS_REAL:
        target.usage.limit_bytes = target.usage.peak_bytes + room
    optimizer.zero_grad()
    optimizer.state.clear()
    seen.clear()
    with_momentum = {"type": "sgd", "options": {"momentum": 0.9}}
    options = {
        "clients": 40,
        "rounds": 2,
        "batch_size": 8,
        "test": 0.02,
        "validation": 0.02,
        "optimizer": with_momentum,
    }
    run = federated.train(module, (x, y), architecture=architecture, **options)
    assert {each[0] for each in seen} == {f"{NAME}:0"}
    assert max(each[2] for each in seen) <= limit
    assert not torch.equal(run.model[1].weight, module[1].weight)
    assert target.IS_REAL or not target.usage.refusals


class Near(federated.Algorithm):
    """A user's algorithm, which knows nothing of devices."""

    needs_hooks = True

    def train(self, local: Any, state: Any) -> Any:
        start = {name: 0.9 * value for name, value in local.weights().items()}
        local.train(
            loss_term=lambda weights: sum(((weights[name] - start[name]) ** 2).sum() for name in start)
        )
        return local.weights(), None


def fit_with_own_optimizer(model: Any, batches: Any) -> None:
    optimizer = vars(model).setdefault("own", torch.optim.SGD(model.parameters(), 0.1, momentum=0.9))
    for x, y in batches:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


SLOW = {"seconds_per_sample": 0.001}
VARIANTS = {
    "own algorithm": {"algorithm": Near},
    "own algorithm with pauses": {"algorithm": Near, "devices": SLOW, "epochs": 2},
    "scaffold with pauses": {"algorithm": "scaffold", "devices": SLOW, "epochs": 2},
    "own optimiser": {"fit": fit_with_own_optimizer},
    "stack": {"stack": 3},
    "stack with state": {"stack": 3, "optimizer": "adam", "algorithm": "fedprox"},
    "gossip": {"architecture": "gossip", "optimizer": "adam"},
}


@pytest.mark.first_rows(3)
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_model_that_waits_on_the_cpu_has_the_results_of_the_cpu(variant: str, caplog: Any) -> None:
    found, wanted = (
        predictions(network(), where, loss=nn.CrossEntropyLoss(torch.tensor([1.0, 2])), **VARIANTS[variant])
        for where in (NAME, "cpu")
    )
    np.testing.assert_allclose(found, wanted, atol=TOLERANCE)
    assert "one after the other" not in caplog.text


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("algorithm", ["fedavg", "fedprox", Near])
def test_simulated_devices_pause_side_by_side(algorithm: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    together, pauses = threading.Barrier(3), []

    def pause(_: Any, seconds: float) -> None:
        together.wait(DEADLINE_S)
        pauses.append(seconds)

    monkeypatch.setattr(Timeline, "pause", pause)
    slow = {"seconds_per_sample": 1e6}
    train(network(), device=NAME, algorithm=algorithm, devices=slow, rounds=1, test=0, validation=0)
    assert pauses == pytest.approx([30e6] * 3, rel=1e-4)


def test_float64_inputs_reach_a_device_in_a_type_that_it_has() -> None:
    class Pair(nn.Linear):
        def forward(self, first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
            return super().forward((first + second).float())

    rows = [{"first": x.astype(float), "second": np.ones(4), "label": y} for x, y in zip(X, Y, strict=True)]
    module = Pair(4, 2)
    found, wanted = (
        federated.train(module, torch.utils.data.DataLoader(rows, 16), device=where, clients=2, rounds=1)
        for where in (NAME, "cpu")
    )
    torch.testing.assert_close(found.model.weight.cpu(), wanted.model.weight, atol=TOLERANCE, rtol=0)
    for metric in ("val_loss", "test_loss"):
        assert found.result[metric] == pytest.approx(wanted.result[metric], abs=TOLERANCE)


def test_a_test_does_not_wait_for_a_prefetch_that_needs_its_turn(monkeypatch: Any, caplog: Any) -> None:
    class Noisy(torch.utils.data.TensorDataset):
        def __getitem__(self, index: int) -> Any:
            x, y = super().__getitem__(index)
            return x + torch.rand(4), y

    monkeypatch.setattr("roleml.library.models.turns.STUCK_S", 0)
    data = Noisy(torch.tensor(X), torch.tensor(Y))
    run = federated.train(network(), data, device=NAME, prefetch=2, clients=2, rounds=1)
    assert run.result["test_loss"] > 0
    assert "a model waits" not in caplog.text


class Plain(SimpleTorchXYModel):
    def build_model(self) -> Any:
        module = network()
        return module, torch.optim.SGD(module.parameters()), nn.CrossEntropyLoss()

    def train(self, data: Any) -> Any:
        return {self.device.type, self.module[0].weight.device.type}


class WithMethod(Plain):
    def embed(self, x: torch.Tensor) -> Any:
        return self.module[0](x.to(NAME))


class WithMask(Plain):
    def build_model(self) -> Any:
        self.mask = torch.ones(2, device=self.device)
        return super().build_model()


@pytest.mark.parametrize(("cls", "waits_on"), [(Plain, "cpu"), (WithMethod, NAME), (WithMask, NAME)])
def test_a_subclass_is_offloaded_unless_its_own_code_may_need_the_device(cls: Any, waits_on: str) -> None:
    with offloading_idle_models():
        model = cls(device=NAME)
    assert model.train([]) == {NAME}
    assert {model.device.type, *(each.device.type for each in model.get_params().values())} == {waits_on}


def test_a_subclass_can_train_with_a_copy_that_it_has_made_of_new_weights() -> None:
    class Proximal(Plain):
        def set_params(self, params: Any) -> None:
            super().set_params(params)
            self.start = self.module[0].weight.detach().clone()

        def train(self, data: Any) -> Any:
            return {"distance": (self.module[0].weight - self.start).norm().item()}

    with offloading_idle_models():
        model = Proximal(device=NAME)
    model.set_params(model.get_params())
    assert model.train([]) == {"distance": 0}


class ReachingTrainer(EpochTrainer):
    def get_data_size(self, *arguments: Any, **options: Any) -> Any:
        seen.append(next(self.model().module.parameters()).device.type)
        return super().get_data_size(*arguments, **options)


def test_an_own_role_finds_its_module_on_the_device() -> None:
    seen.clear()
    short = experiment_of(model=nn.Linear(4, 2), data=(X, Y), device=NAME, clients=1, rounds=1)
    roles = {"client.*": {"trainer": {"class": f"{__name__}.ReachingTrainer"}}}
    simulation.run(simulation.Experiment(short.path, {**short.short, "roles": roles}))
    assert set(seen) == {NAME}
