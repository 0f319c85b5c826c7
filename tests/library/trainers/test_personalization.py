"""`Algorithm.personalize_copy`, with which a client adapts the model before each of its tests."""

from __future__ import annotations

import copy
import threading
from collections import OrderedDict
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler

import roleml.essentials as rml
from roleml import federated, runs
from roleml.library.algorithms import Algorithm, Ditto, FedBN, make_algorithm
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.recorder.entries import RECORD, read_record
from roleml.library.trainers import EpochTrainer
from roleml.library.trainers.planner import TrainingPlanner
from roleml.library.trainers.records import RecordTrainer
from roleml.shared.waiting import VIRTUAL_EPOCH_S
from tests.federated.personal_algorithms import FineTuned

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(3, 60, 6)).astype("float32")
CLIENTS = {f"client{at + 1}": (X[at], (X[at, :, :3].argmax(1) + at) % 3) for at in range(3)}
MOMENTUM = {"type": "sgd", "options": {"momentum": 0.9}}


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def network(dropout: float = 0.0) -> nn.Module:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        body = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Dropout(dropout))
        return nn.Sequential(OrderedDict(body=body, head=nn.Linear(8, 3)))


def train(algorithm: Any = FineTuned, model: Any = None, data: Any = CLIENTS, **options: Any) -> Any:
    usual = {"lr": 0.1, "rounds": 3, "batch_size": 8, "optimizer": MOMENTUM, "quiet": True}
    return federated.train(model or network(0.3), data, algorithm=algorithm, **usual | options)


def flat(module: nn.Module) -> torch.Tensor:
    return parameters_to_vector(module.parameters()).detach()


def loss_of_stored_models(run: Any, part: str) -> Any:
    losses = []
    for name in CLIENTS:
        x, y = run.data.arrays(part, name)
        losses.extend(-np.log(run.for_client(name).predict_proba(x)[range(len(y)), y]))
    return pytest.approx(np.mean(losses), rel=1e-4)


def test_each_client_tunes_the_best_model_like_a_plain_loop_also_after_a_resume() -> None:
    options = {"model": network(), "shuffle": False, "per_round": 1, "lr": [0.1, 0.05, 30], "metric": "loss"}
    train(**options, rounds=2, checkpoint="saved")
    for run in (train(**options), train(**options, checkpoint="saved", resume=True)):
        assert run.result["round"] < 2
        for name in CLIENTS:
            x, y = map(torch.as_tensor, run.data.arrays("train", name))
            module = copy.deepcopy(run.model).train()
            optimizer = torch.optim.SGD(module.parameters(), lr=0.1, momentum=0.9)
            for batch, labels in 2 * list(zip(x.split(8), y.split(8), strict=True)):
                optimizer.zero_grad()
                nn.functional.cross_entropy(module(batch), labels).backward()
                optimizer.step()
            torch.testing.assert_close(flat(run.for_client(name).model), flat(module))


class TunedLayers(FineTuned, FedBN):
    pass


class TunedDitto(FineTuned, Ditto):
    pass


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"test": 0},
        {"updates": "secure-sum"},
        {"algorithm": TunedLayers},
        {"architecture": "hierarchy"},
        pytest.param({"architecture": "gossip"}, marks=pytest.mark.long),
        pytest.param({"architecture": "async"}, marks=pytest.mark.long),
        pytest.param({"model": "mlp", "optimizer": None}, marks=pytest.mark.long),
        pytest.param({"local_steps": 2}, marks=pytest.mark.long),
        pytest.param({"workers": 2}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_the_stored_models_give_the_reported_scores(options: dict[str, Any]) -> None:
    run = train(**options)
    if options.get("architecture") != "async":  # its validation does not wait for busy clients
        assert run.result["clients.val_loss"] == loss_of_stored_models(run, "validation")
    if "test" not in options:
        assert run.result["clients.test_loss"] == loss_of_stored_models(run, "test")


def test_a_personal_model_of_ditto_is_tuned_and_the_baselines_test_it() -> None:
    run = train(TunedDitto, baselines=True, rounds=1)
    assert run.result["clients.test_loss"] == loss_of_stored_models(run, "test")
    assert run.result["baselines"]["mean"]["common"]["loss"] == loss_of_stored_models(run, "test")
    assert run.result["clients.test_loss"] != train("ditto", rounds=1).result["clients.test_loss"]


class Stateful(Algorithm):
    """An algorithm whose rounds depend on its attributes."""

    def __init__(self) -> None:
        self.passes = [1]

    def train(self, local: Any, state: Any) -> Any:
        for _ in self.passes:
            local.train()
        return local.weights(), None


class Untidy(Stateful):
    personalizes_before_tests = True

    def personalize_copy(self, local: Any) -> None:
        self.passes.append(1)
        local.model.module.head.reset_parameters()
        local.model.module.body.requires_grad_(False)
        local.model.optimizer.param_groups[0]["weight_decay"] = 0.1
        local.train()
        next(local.batches())


def loaders() -> list[Any]:
    made = []
    for x, y in CLIENTS.values():
        samples = TensorDataset(torch.tensor(x), torch.tensor(y))
        sampler = WeightedRandomSampler([1.0] * len(y), len(y), generator=torch.Generator().manual_seed(0))
        made.append(DataLoader(samples, 8, sampler=sampler))
    return made


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    "make_options",
    [
        partial(dict, per_round=2),
        partial(dict, local_steps=3, optimizer=None),
        lambda: {"data": loaders(), "batch_size": None},
    ],
    ids=["momentum", "local_steps", "loaders"],
)
@pytest.mark.parametrize("has_frozen_layer", [False, True])
def test_it_changes_no_later_round(make_options: Any, has_frozen_layer: bool) -> None:
    model = network(0.3)
    model.get_submodule("body.0").requires_grad_(not has_frozen_layer)
    losses = [
        [each["val_loss"] for each in train(algorithm, model, **make_options()).metrics]
        for algorithm in (Untidy, Stateful)
    ]
    assert losses[0] == losses[1]


def test_it_takes_simulated_time_in_validations_and_in_the_test() -> None:
    devices = {"client.*": {"seconds_per_sample": 100}}
    run = train(model="mlp", optimizer=None, rounds=2, devices=devices, clock="virtual")
    epoch_s = 100 * max(len(run.data.arrays("train", name)[1]) for name in CLIENTS)
    assert [each["seconds"] for each in run.metrics] == pytest.approx([3 * epoch_s] * 2)
    (row,) = runs.compare(run, metrics=["total_seconds"]).rows()
    assert row["total_seconds"] == pytest.approx(8 * epoch_s)
    assert read_record(run.folder / RECORD)[-1].time - VIRTUAL_EPOCH_S == pytest.approx(8 * epoch_s)
    assert run.result["clients.test_loss.count"] == 3


class Endless(torch.utils.data.IterableDataset):  # type: ignore[type-arg]
    def __iter__(self) -> Any:
        while True:
            yield from zip(*CLIENTS["client1"], strict=True)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"epsilon": 8}, "differential privacy does not cover"),
        ({"epsilon": 8, "of": "records"}, "outside of the protected training"),
        ({"architecture": "local"}, "does not work in local"),
        ({"script": __file__, "lr": None, "optimizer": None}, "trains before each test"),
        ({"data": [Endless(), Endless()], "local_steps": 2}, "may have no end"),
    ],
)
def test_a_run_that_cannot_use_it_is_rejected(options: dict[str, Any], reason: str) -> None:
    with pytest.raises((ValueError, rml.HandlerError, rml.CallerError), match=reason):
        train(**options)


@pytest.mark.check
@pytest.mark.parametrize(
    ("make_trainer", "reason"),
    [
        (EpochTrainer, "may not use the algorithm"),
        (partial(RecordTrainer, 8, 1, algorithms=[FineTuned]), "record-level DP"),
        (
            partial(EpochTrainer, [FineTuned], [{"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]),
            "only updates with noise",
        ),
    ],
)
def test_a_site_guards_the_model_that_it_stores(host: Any, make_trainer: Any, reason: str) -> None:
    trainer = make_trainer()
    stored: list[Any] = []
    trainer.on_personal_model = stored.append
    model = train("fedavg", "mlp", optimizer=None, rounds=1).model
    host("site", {"trainer": (trainer, {"model": model, "dataset": [CLIENTS["client1"]]})})
    caller = rml.Role()
    host("hub", {"caller": caller})
    args = {"personalize_with": make_algorithm(FineTuned).spec}
    task = caller.call_task(
        rml.RoleInstanceID("site", "trainer"), "store-personal-model", args, {"update": model.get_params()}
    )
    with pytest.raises(rml.CallerError, match=reason):
        task.result(60)
    assert not stored


class WithSmallestBatch(Algorithm):
    personalizes_before_tests = True

    def personalize_copy(self, local: Any) -> None:
        assert min(len(y) for _, y in local.batches()) >= 8


def test_its_batches_keep_min_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(rml.HandlerError, match=" >= 8"):
        train(WithSmallestBatch, rounds=1)
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=8, least_rows=8), tmp_path / "floors.json")
    assert train(WithSmallestBatch, rounds=1, validation=0.2).result["clients.val_loss.count"] == 3


class Returning(FineTuned):
    def personalize_copy(self, local: Any) -> Any:
        return local.weights()


class Unfreezing(FineTuned):
    def personalize_copy(self, local: Any) -> None:
        local.model.module.requires_grad_(True)
        local.train()


class WithLock(FineTuned):
    def __init__(self) -> None:
        self.lock = threading.Lock()


class WithoutMethod(Algorithm):
    personalizes_before_tests = True


@pytest.mark.parametrize(
    ("algorithm", "reason"),
    [
        (Returning, "leave the personal weights in local.model"),
        (Unfreezing, "unfreezes body.0.bias.* which had requires_grad=False"),
        (WithLock, "needs a copy of WithLock"),
        (WithoutMethod, "give it the method"),
    ],
)
def test_a_mistake_is_explained(algorithm: type, reason: str) -> None:
    model = network()
    model.get_submodule("body.0").requires_grad_(False)
    with pytest.raises((rml.ConfigError, rml.HandlerError), match=reason):
        train(algorithm, model)


def test_the_method_is_called_without_a_declaration() -> None:
    class Zeroing:
        def personalize_copy(self, local: Any) -> None:
            local.model.set_params({name: 0 * each for name, each in local.model.get_params().items()})

    class Undeclared(Zeroing, Algorithm):
        pass

    assert train(Undeclared, rounds=1).result["clients.test_loss"] == pytest.approx(np.log(3))


def test_a_declaration_turns_the_method_off_also_in_subclasses() -> None:
    class Off(Algorithm):
        personalizes_before_tests = False

    class Earlier(Off):
        def personalize_copy(self) -> None:  # type: ignore[override]
            raise AssertionError

    run = train(Earlier, rounds=1)
    assert run.result["clients.test_loss"] == train("fedavg", rounds=1).result["clients.test_loss"]


@pytest.mark.parametrize(
    ("lr", "peak"),
    [
        ({"type": "cosine", "options": {"start": 0.1, "warmup": 2}}, 0.1),
        ([0, 0.01, 0.01, 0.2], 0.2),
        ([0.1, 0.05, 0.3, 0.01], 0.1),
    ],
    ids=str,
)
def test_it_has_the_peak_rate_of_a_warm_up(lr: Any, peak: float) -> None:
    options = {"model": network(), "shuffle": False, "lr": lr, "rounds": 4, "optimizer": None}
    run = train(**options)
    x, y = map(torch.as_tensor, run.data.arrays("train", "client1"))
    module = copy.deepcopy(run.model).train()
    optimizer = torch.optim.SGD(module.parameters(), lr=peak)
    for batch, labels in 2 * list(zip(x.split(8), y.split(8), strict=True)):
        optimizer.zero_grad()
        nn.functional.cross_entropy(module(batch), labels).backward()
        optimizer.step()
    torch.testing.assert_close(flat(run.for_client("client1").model), flat(module))


class Halving(TrainingPlanner):
    def __init__(self) -> None:
        self.lr = 0.4

    def make_plan(self, num_steps: int, **hyperparams: Any) -> Any:
        return [{"lr": self.lr}] * num_steps

    def report(self, result: dict[str, Any]) -> None:
        self.lr /= 2


def test_it_follows_a_copy_of_the_planner(host: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    model = train("fedavg", "mlp", optimizer=None, rounds=1).model
    rates = []
    monkeypatch.setattr(type(model), "train", lambda _, data, lr: rates.append(lr) or {})
    planner = Halving()
    data = [CLIENTS["client1"]]
    elements = {"model": model, "dataset": data, "dataset_test": data, "planner": planner}
    host("site", {"trainer": (EpochTrainer([FineTuned]), elements)})
    caller = rml.Role()
    host("hub", {"caller": caller})
    args = {"personalize_with": make_algorithm(FineTuned).spec}
    trainer = rml.RoleInstanceID("site", "trainer")
    caller.call_task(trainer, "evaluate", args, {"update": model.get_params()}).result(60)
    assert (rates, planner.lr) == ([0.4, 0.2], 0.4)


@pytest.mark.parametrize("updates", [None, "secure-sum"])
def test_a_deadline_that_is_too_short_for_it_is_explained(updates: str | None, capsys: Any) -> None:
    slow = {"devices": {"client.*": {"seconds_per_sample": 1}}, "clock": "virtual", "deadline_s": 60}
    train(model="mlp", optimizer=None, rounds=1, updates=updates, **slow)
    logged = capsys.readouterr().out
    for part in ("a validation", "the test"):
        assert f"{part} lacks the scores of all clients, which did not finish fine-tuning" in logged
    assert "raise 'deadline_s'" in logged
