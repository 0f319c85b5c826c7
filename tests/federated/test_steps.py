"""`local_steps`, `precision`, `accumulate` and `max_grad_norm`, against plain PyTorch loops."""

from __future__ import annotations

import copy
import itertools
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from scipy.special import softmax
from sklearn.linear_model import SGDClassifier
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler

from roleml import federated
from roleml.library.trainers import dp_sgd
from roleml.library.updates.accountant import Accountant
from tests.frameworks.samples import points, train_in_order
from tests.private_steps import PrivateSteps, assert_binomial

#: five and seven batches, of which the last one is smaller
CLIENTS = [points(36, 1), points(54, 2)]
TOGETHER = {"precision": "fp16", "accumulate": 3, "max_grad_norm": 0.4}
LR = 0.05


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def network() -> nn.Module:
    module = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 3))
    generator = torch.Generator().manual_seed(0)
    for weight in module.parameters():
        nn.init.normal_(weight, generator=generator)
    return module


def flat(module: nn.Module) -> torch.Tensor:
    return nn.utils.parameters_to_vector(module.parameters())


def assert_same(first: nn.Module, second: nn.Module, tolerance: float = 1e-6) -> None:
    torch.testing.assert_close(flat(first), flat(second), atol=tolerance, rtol=0)


def plain_loop(
    clients: Any,
    precision: str = "",
    accumulate: int = 1,
    max_grad_norm: float = 0,
    local_steps: int = 0,
    algorithm: str = "fedavg",
    loss: Any = nn.functional.cross_entropy,
) -> nn.Module:
    """Train three rounds with the recipe of torch's manual, and with the formulas of the papers."""
    server = network()
    loaders = [DataLoader(TensorDataset(*map(torch.tensor, data)), 8) for data in clients]
    endless = list(map(itertools.cycle, loaders))
    scalers = [torch.GradScaler("cpu", enabled=precision == "fp16") for _ in clients]
    sizes = torch.tensor([len(y) for _, y in clients])
    shares = sizes / sizes.sum()
    controls = torch.zeros(len(clients), len(flat(server)))
    dtype = torch.float16 if precision == "fp16" else torch.bfloat16
    for _ in range(3):
        start = flat(server).detach()
        corrections = shares @ controls - controls
        trained = []
        steps = torch.zeros(len(clients), 1)
        for client, scaler in enumerate(scalers):
            module = copy.deepcopy(server)
            optimizer = torch.optim.SGD(module.parameters(), LR)
            count = local_steps * accumulate or len(loaders[client])
            for number, (x, y) in enumerate(itertools.islice(endless[client], count), 1):
                with torch.autocast("cpu", dtype, enabled=bool(precision)):
                    value = loss(module(x), y)
                if algorithm == "fedprox":
                    value = value + 0.01 / 2 * (flat(module) - start).square().sum()
                scaler.scale(value / accumulate).backward()
                if number % accumulate == 0 or number == count:
                    scaler.unscale_(optimizer)
                    if max_grad_norm:
                        nn.utils.clip_grad_norm_(module.parameters(), max_grad_norm)
                    if algorithm == "scaffold":
                        (flat(module) @ corrections[client]).backward()
                    scale = scaler.get_scale()
                    scaler.step(optimizer)
                    scaler.update()
                    optimizer.zero_grad()
                    steps[client] += scaler.get_scale() >= scale
            trained.append(flat(module).detach())
        mean_steps = (torch.stack(trained) - start) / steps
        controls = -corrections - mean_steps / LR
        merged = shares @ torch.stack(trained)
        if algorithm == "fednova":
            merged = start + (shares @ steps) * (shares @ mean_steps)
        nn.utils.vector_to_parameters(merged, server.parameters())
    return server


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    "options",
    [
        {"precision": "bf16"},
        {"precision": "fp16"},
        {"accumulate": 3},
        {"max_grad_norm": 0.4},
        {"local_steps": 3},
        {"local_steps": 12},
        TOGETHER,
        {**TOGETHER, "local_steps": 2},
    ],
    ids=str,
)
def test_one_client_gets_the_weights_of_the_recipe_also_after_a_resume(options: dict[str, Any]) -> None:
    train_in_order(network, CLIENTS[:1], rounds=1, checkpoint="state", **options)
    run = train_in_order(network, CLIENTS[:1], checkpoint="state", resume=True, **options)
    assert_same(run.model, plain_loop(CLIENTS[:1], **options), 0)
    assert_same(federated.load(run.folder, network).model, run.model, 0)


@pytest.mark.parametrize("algorithm", ["fedavg", "fedprox", "scaffold", "fednova"])
@pytest.mark.parametrize("options", [TOGETHER, {"accumulate": 3}, {"local_steps": 3}], ids=str)
@pytest.mark.check
def test_several_clients_equal_a_loop_that_averages(algorithm: str, options: dict[str, Any]) -> None:
    run = train_in_order(network, CLIENTS, algorithm=algorithm, **options)
    assert_same(run.model, plain_loop(CLIENTS, algorithm=algorithm, **options), 2e-6)


def test_each_client_keeps_its_own_scale_through_overflows_and_a_resume() -> None:
    clients = [(x, size * x[:, :3]) for (x, _), size in zip(CLIENTS, (100, 3), strict=True)]
    options: dict[str, Any] = {"precision": "fp16", "max_grad_norm": 1}
    expected = plain_loop(clients, loss=nn.MSELoss(), **options)
    options["scale_target"] = False
    assert_same(train_in_order(network, clients, **options).model, expected)
    train_in_order(network, clients, rounds=1, checkpoint="state", **options)
    assert_same(train_in_order(network, clients, checkpoint="state", resume=True, **options).model, expected)


@pytest.mark.parametrize("overflows", [True, False])
def test_a_warning_names_fp16_if_small_clients_lose_their_steps(overflows: bool) -> None:
    clients = [(x[:16], 1e4 * x[:16, :3]) if overflows else (x, x[:, :3] / 100) for x, _ in CLIENTS]
    run = train_in_order(network, clients, precision="fp16", scale_target=False)
    log = (run.folder / "logs.jsonl").read_text()
    assert torch.equal(flat(run.model), flat(network())) == overflows
    assert log.count("fp16 skipped most") == overflows
    assert "learning rate" not in log


def test_a_module_with_named_inputs_follows_the_recipe() -> None:
    class Halves(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.net = network()

        def forward(self, left: Any, right: Any) -> Any:
            return self.net(torch.cat([left, right], dim=1))

    rows = zip(*map(torch.tensor, CLIENTS[0]), strict=True)
    items: Any = [{"left": x[:2], "right": x[2:], "label": y} for x, y in rows]
    run = train_in_order(Halves, [DataLoader(items, 8)], **TOGETHER)
    assert_same(run.model, plain_loop(CLIENTS[:1], **TOGETHER))


@pytest.mark.parametrize(
    "options",
    [
        {"stack": 2},
        {"separate_actors": True},
        {"algorithm": "ditto"},
        {"architecture": "hierarchy"},
        {"architecture": {"type": "gossip", "options": {"graph": "complete"}}},
    ],
    ids=str,
)
def test_local_steps_are_the_same_in_each_way_to_run(options: dict[str, Any]) -> None:
    clients = [points(36, seed) for seed in range(4)]
    run = train_in_order(network, clients, local_steps=3, test=points(20), validation=0, **options)
    assert_same(run.model, plain_loop(clients, local_steps=3), 1e-5)
    assert run.metrics[-1].get("total_samples") in (None, 4 * 68)


def test_shuffled_local_steps_add_up_to_the_epochs_of_mlp() -> None:
    options = {"shuffle": True, "local_steps": 2, "checkpoint": "state"}
    train_in_order("mlp", CLIENTS[:1], rounds=2, **options)
    steps = train_in_order("mlp", CLIENTS[:1], rounds=5, resume=True, **options)
    epochs = train_in_order("mlp", CLIENTS[:1], rounds=2, shuffle=True)
    np.testing.assert_equal(steps.model.get_params(), epochs.model.get_params())
    assert steps.metrics[-1]["total_samples"] == 72


def test_a_fit_gets_that_many_batches_of_its_sampler_also_after_a_resume() -> None:
    seen: list[float] = []

    def fit(model: Any, batches: Any) -> None:
        next(iter(batches))  # a look at the first batch uses none up
        values = [value for x, _ in batches for value in x[:, 0].tolist()]
        assert (len(batches), len(batches.dataset), len(values)) == (2, 12, 12)
        seen.extend(values)

    x, y = map(torch.tensor, CLIENTS[0])
    loader = DataLoader(TensorDataset(x, y), 6, sampler=WeightedRandomSampler([1] * 36, 36, False))
    options = {"fit": fit, "local_steps": 2, "checkpoint": "state", "batch_size": 6, "shuffle": None}
    train_in_order(network, [loader], rounds=1, **options)
    train_in_order(network, [loader], resume=True, **options)
    assert sorted(seen) == sorted(x[:, 0].tolist())


@pytest.mark.check
def test_the_accountant_for_records_counts_the_true_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    deviations: list[float] = []
    monkeypatch.setattr(dp_sgd, "add_noise", lambda values, deviation: deviations.append(deviation) or values)
    module = nn.Linear(4, 3, bias=False)
    run = train_in_order(module, CLIENTS[:1], local_steps=2, of="records", epsilon=2, shuffle=None)
    assert len(deviations) == 6
    accountant = Accountant(1e-5)
    for deviation in deviations:
        accountant.add(deviation, ["record"], 1 / 5)
    assert 1.9 < accountant.epsilon <= 2
    assert run.result["epsilon"] == pytest.approx(accountant.epsilon, rel=1e-2)


@pytest.mark.parametrize(
    ("options", "rate", "count"),
    [
        ({"local_steps": 2, "batch_size": 900}, 1 / 5, 6),
        ({"local_steps": 7, "batch_size": 900}, 1 / 5, 21),
        ({"epochs": 2, "batch_size": 2000}, 1 / 2, 12),
        ({"local_steps": 2, "batch_size": 4000}, 1, 6),
    ],
    ids=["less than a pass", "more than a pass", "epochs", "one batch"],
)
@pytest.mark.check
def test_records_are_drawn_and_trained_as_the_accountant_assumes(
    monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], rate: float, count: int
) -> None:
    steps = PrivateSteps(monkeypatch)
    x, y = points(4000)
    module = nn.Linear(4, 3, bias=False)
    weight = module.weight.detach().double().numpy()
    clip = 0.5
    run = train_in_order(module, [(x, y)], of="records", epsilon=1, clip=clip, lr=LR, shuffle=None, **options)

    assert len(steps.batches) == count
    assert_binomial(sum(map(len, steps.batches)), count * len(x), rate)
    for first, second in itertools.combinations(steps.batches, 2):  # The steps draw independently.
        assert_binomial(len(set(first) & set(second)), len(x), rate**2)
    assert run.result["epsilon"] == pytest.approx(steps.epsilon(rate, clip), rel=1e-3)
    assert 0.97 < run.result["epsilon"] < 1 + 1e-6

    for batch, noise in zip(steps.batches, steps.noises, strict=True):
        errors = softmax(x[batch] @ weight.T, axis=1) - np.eye(3)[y[batch]]
        gradients = errors[:, :, None] * x[batch, None]
        gradients /= np.maximum(np.linalg.norm(gradients, axis=(1, 2), keepdims=True) / clip, 1)
        # The divisor is the expected size of a batch, since its true size is secret.
        weight -= LR * (gradients.sum(axis=0) + noise.reshape(3, 4)) / (rate * len(x))
    np.testing.assert_allclose(run.model.weight.detach(), weight, atol=5e-6)


@pytest.mark.check
def test_batches_have_the_secret_members_and_sizes_that_the_accountant_assumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    steps = PrivateSteps(monkeypatch)
    options = {"of": "records", "epsilon": 1, "local_steps": 30, "batch_size": 50, "shuffle": None}
    for _ in range(2):
        train_in_order(nn.Linear(4, 3, bias=False), [points(100)], rounds=1, seed=0, **options)
    # Each of these assertions fails by chance with a probability below 1e-15.
    assert len(set(map(frozenset, steps.batches))) == 60
    assert len(set(map(len, steps.batches))) > 2
    assert set().union(*steps.batches) == set(range(100))
    assert all(len(set(batch)) == len(batch) for batch in steps.batches)


RECORDS = {"of": "records", "epsilon": 8, "shuffle": None}


@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        (network, {"local_steps": 2, "epochs": 2}, "'epochs' has no effect"),
        (network, {"local_steps": 0}, "local_steps"),
        (network, {"precision": "16-mixed"}, "bf16"),
        (network, {"max_grad_norm": 1, **RECORDS}, "write 'clip'"),
        (network, {"accumulate": 2, **RECORDS}, "'accumulate' does not work"),
        (network, {"precision": "bf16", **RECORDS}, "'precision' does not work"),
        (network, {"accumulate": 2, "stack": 2}, "with 'stack'"),
        (network, {"accumulate": 2, "fit": lambda model, batches: 0}, "with 'fit'"),
        (network().double(), {"precision": "bf16"}, "weights in float32"),
        ("mlp", {"precision": "bf16"}, "'precision' has no effect"),
        (SGDClassifier(), {"local_steps": 2}, "'local_steps' has no effect"),
        (SGDClassifier(), {"max_grad_norm": 2}, "'max_grad_norm' has no effect"),
        ("trees", {"local_steps": 2, "batch_size": None, "shuffle": None}, "'local_steps' has no effect"),
    ],
)
def test_an_option_that_cannot_work_is_refused(model: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        train_in_order(model, CLIENTS, **options)
