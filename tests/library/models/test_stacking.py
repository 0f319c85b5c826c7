"""Models of several clients that are trained as one stack, compared with training each by itself."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest
import torch
from torch import nn, optim

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.library.algorithms.fedprox import near
from roleml.library.models.torch import batching, stacking
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.stacking import Epoch, Stacker
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.messaging.cancellation import Cancellation

#: the tolerance that docs/simulation.md promises
TOLERANCE = {"rtol": 1e-5, "atol": 1e-5}
MOMENTUM = partial(optim.SGD, lr=0.1, momentum=0.9)

Batches = list[tuple[Any, Any]]


@pytest.fixture(autouse=True)
def _new_warnings() -> None:
    logged_warnings.clear()


def plain() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Sequential(nn.Linear(5, 8), nn.Tanh()), nn.Linear(8, 3, bias=False))


def normalised() -> nn.Module:
    return nn.Sequential(nn.Linear(5, 8, bias=False), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3))


def convolution() -> nn.Module:
    first = nn.Unflatten(1, (1, 5)), nn.Conv1d(1, 2, 2, bias=False), nn.BatchNorm1d(2)
    return nn.Sequential(*first, nn.Flatten(), nn.Linear(8, 3))


def tied() -> nn.Module:
    module = nn.Sequential(nn.Linear(5, 5), nn.Tanh(), nn.Linear(5, 5), nn.Linear(5, 3))
    module[2].weight = module[0].weight
    module[2].bias.requires_grad_(False)
    return module


def hooked() -> nn.Module:
    module = plain()
    module.register_forward_hook(doubled)
    return module


def doubled(_: Any, __: Any, outputs: torch.Tensor) -> torch.Tensor:
    return 2 * outputs


class Net(nn.Module):
    """A network with tied, frozen and unused weights, and a buffer that it replaces."""

    def __init__(self) -> None:
        super().__init__()
        self.layers, self.unused, self.scale = tied(), nn.Linear(2, 2), torch.tensor(0.5)
        self.register_buffer("seen", torch.zeros(()))

    def forward(self, x: torch.Tensor) -> Any:
        self.seen = self.seen + x.sum()
        return self.layers(x) * self.scale


class Reads(Net):
    def forward(self, x: torch.Tensor) -> Any:
        return super().forward(x) * (1.0 if x.sum().item() > 0 else 0.5)


class Drops(Net):
    def forward(self, x: torch.Tensor) -> Any:
        return nn.functional.dropout(super().forward(x), 0.5, self.training)


class Counts(Net):
    calls = 0

    def forward(self, x: torch.Tensor) -> Any:
        self.calls += 1
        return super().forward(x) / self.calls


class Locked(Net):
    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.Lock()


class Model(SimpleTorchXYModel):
    def build_model(self, module: Any = plain, optimizer: Any = MOMENTUM, loss: Any = None) -> Any:
        built = module()
        return built, optimizer(built.parameters()), loss or nn.CrossEntropyLoss()


def batches(client: int, last: int | None = None) -> Batches:
    """Return the data of a client. The first one has none, and the others have different amounts."""
    generator = torch.Generator().manual_seed(client)
    return [
        (torch.randn(size, 5, generator=generator), torch.randint(0, 3, (size,), generator=generator))
        for size in [6] * (client * 2 % 5) + [last or 4 + client % 3] * (client > 0)
    ]


DATA = [batches(client) for client in range(6)]


def epochs_of(stacker: Stacker, models: Sequence[Any], data: Sequence[Batches]) -> list[Epoch]:
    starts = [stacker.start(model) for model in models]
    return [Epoch(start, own) for start, own in zip(starts, data, strict=True) if start]


def compare(make: Callable[..., Any], data: Sequence[Batches] = DATA, rounds: int = 2) -> None:
    """Train models in a stack, and equal ones by themselves. In the first round, one client is missing."""
    alone, together = ([make(seed=number) for number in range(len(data))] for _ in range(2))
    stacker = Stacker()
    for number in range(rounds):
        epochs = epochs_of(stacker, together, data)[: None if number else -1]
        stacker.train(epochs)
        assert len(epochs) >= len(data) - 1
        for epoch, model, stacked in zip(epochs, alone, together, strict=False):
            assert epoch.metrics == pytest.approx(model.train(epoch.batches), rel=1e-4)
            epoch.weights.write(stacked)
            assert_same(stacked, model)


def assert_same(model: Any, expected: Any) -> None:
    torch.testing.assert_close(model.get_params(), expected.get_params(), **TOLERANCE)
    states = (each.optimizer.state_dict()["state"] for each in (model, expected))
    torch.testing.assert_close(*states, **TOLERANCE)


@pytest.mark.parametrize("module", [plain, normalised, convolution, tied, hooked, Net])
@pytest.mark.parametrize("last", [None, 1])
def test_a_stack_trains_like_each_model_by_itself(module: Any, last: int | None, caplog: Any) -> None:
    compare(partial(Model, module=module), [batches(client, last) for client in range(6)])
    assert caplog.text == ""


def in_groups(parameters: Any) -> optim.Optimizer:
    first, second, *_ = parameters
    return optim.SGD([{"params": [first], "momentum": 0.5}, {"params": [second], "lr": 0.3}], lr=0.1)


@pytest.mark.parametrize("module", [plain, Net])
@pytest.mark.parametrize(
    "optimizer",
    [
        partial(optim.SGD, lr=0.1),
        partial(optim.SGD, lr=0.1, momentum=0.9, dampening=0.3, weight_decay=0.1),
        partial(optim.SGD, lr=0.01, momentum=0.9, nesterov=True, maximize=True),
        partial(optim.Adam, lr=0.01, weight_decay=0.1),
        partial(optim.Adam, lr=0.01, betas=(0.5, 0.6), amsgrad=True, fused=True),
        partial(optim.AdamW, lr=0.01, weight_decay=0.5),
        in_groups,
    ],
)
def test_each_client_has_its_own_state_of_the_optimiser(module: Any, optimizer: Any) -> None:
    compare(partial(Model, module=module, optimizer=optimizer))


@pytest.mark.parametrize("module", [plain, Net])
@pytest.mark.parametrize(
    ("loss", "labels"),
    [
        (nn.CrossEntropyLoss(ignore_index=1, label_smoothing=0.1), lambda y: y.int()),
        (nn.CrossEntropyLoss(), lambda y: y[:, None].double()),
        (nn.CrossEntropyLoss(), lambda y: nn.functional.one_hot(y, 3).float()),
        (nn.CrossEntropyLoss(torch.tensor([1.0, 2.0, 0.5])), lambda y: y),
        (nn.CrossEntropyLoss(reduction="sum"), lambda y: y),
        (nn.MSELoss(), lambda y: nn.functional.one_hot(y, 3).double()),
        (
            nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 2.0, 3.0])),
            lambda y: nn.functional.one_hot(y, 3),
        ),
    ],
)
def test_losses_get_the_arrays_of_a_table_in_their_own_form(module: Any, loss: Any, labels: Any) -> None:
    data = [[(x.double().numpy(), labels(y).numpy()) for x, y in own] for own in DATA]
    compare(partial(Model, module=module, loss=loss), data, rounds=1)


def test_clients_share_a_model_and_have_their_own_options_for_several_epochs_of_fedprox() -> None:
    stacker, shared = Stacker(), Model(seed=0)
    start = stacker.start(shared)
    assert start is not None
    epochs = [Epoch(start, own, {"lr": 0.1 + at % 2 / 10}, (0.7, start)) for at, own in enumerate(DATA)]
    stacker.train(epochs)
    stacker.train(epochs)
    assert_same(shared, Model(seed=0))
    for epoch in epochs:
        expected, found = Model(seed=0), Model(seed=1)
        with expected.hooked(loss_term=partial(near, start=shared.get_params(), strength=0.7)):
            for _ in range(2):
                expected.train(epoch.batches, **epoch.options)
        epoch.weights.write(found)
        assert_same(found, expected)


def test_models_of_different_structure_are_in_different_stacks() -> None:
    def make(seed: int) -> Any:
        model = Model(seed=seed, module=Net)
        model.module.layers[1] = nn.ReLU() if seed % 2 else nn.Tanh()
        model.module.scale = torch.tensor(1.0 + seed // 4)
        return model

    compare(make)
    kinds = [each.weights.kind for each in epochs_of(Stacker(), [*map(make, range(6))], DATA)]
    assert [kinds.index(each) for each in kinds] == [0, 1, 0, 1, 4, 5]


def test_fixed_statistics_stay() -> None:
    stacker, (model, expected) = Stacker(), (Model(seed=0, module=normalised) for _ in range(2))
    with model.fixed_statistics(), expected.fixed_statistics():
        [epoch] = epochs_of(stacker, [model], DATA[1:2])
        expected.train(DATA[1])
    stacker.train([epoch])
    epoch.weights.write(model)
    assert_same(model, expected)


@pytest.mark.parametrize("module", [plain, Net])
def test_the_error_of_a_client_changes_nothing_and_the_next_stack_works(module: Any, caplog: Any) -> None:
    stacker, models = Stacker(), [Model(seed=0, module=module) for _ in range(2)]
    epochs = epochs_of(stacker, models, [DATA[1], [*DATA[1][:1], (DATA[1][1][0], torch.full((6,), 99))]])
    stacker.train(epochs)
    assert [each.metrics for each in epochs] == [None, None]
    stacker.train(epochs[:1])
    assert epochs[0].metrics == pytest.approx(models[1].train(DATA[1]))
    assert caplog.text == ""


class OwnTraining(Model):
    trains_as_usual = True

    def train(self, data: Any, **options: Any) -> dict[str, float]:
        return {}


def clipped(**options: Any) -> Any:
    model = Model(**options)
    next(model.module.parameters()).register_hook(torch.sign)
    return model


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (partial(Model, module=Reads), "a Reads are trained one after the other: torch cannot stack"),
        (partial(Model, module=Drops), "draws random numbers"),
        (partial(Model, module=Counts), "changes attributes"),
        (partial(Model, module=Locked), "cannot be copied"),
        (partial(Model, module=partial(nn.LazyLinear, 3)), "lazy layers"),
        (partial(Model, optimizer=optim.RMSprop), "and not RMSprop"),
        (OwnTraining, "training loop"),
        (clipped, "has hooks"),
    ],
)
def test_the_log_says_once_why_models_are_not_stacked(make: Any, reason: str, caplog: Any) -> None:
    stacker, models = Stacker(), [make(seed=0) for _ in range(2)]
    before = torch.get_rng_state()
    epochs = epochs_of(stacker, models, DATA[1:3])
    stacker.train(epochs)
    assert not any(each.metrics for each in epochs)
    assert stacker.start(models[0]) is None
    assert torch.equal(torch.get_rng_state(), before)
    [record] = caplog.records
    assert reason in record.getMessage()


def test_large_models_are_not_stacked(caplog: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stacking, "MOST_PARAMETERS", 72)  # the size of the network
    assert Stacker().start(Model()) is not None
    assert batching.pays(plain())
    assert batching.pays(nn.LazyLinear(99))
    monkeypatch.setattr(stacking, "MOST_PARAMETERS", 71)
    assert Stacker().start(Model()) is None
    assert not batching.pays(plain())
    assert "a stack is slower for models with more than 71" in caplog.text


def test_a_cancelled_task_ends_the_stack() -> None:
    stacker, cancellation = Stacker(), Cancellation(("server", "x"), ("client", "x"), "train", "")
    epochs = epochs_of(stacker, [Model()], DATA[1:2])
    cancellation.cancel()
    with pytest.raises(rml.TaskCancelledError), cancellation.here():
        stacker.train(epochs)


def test_the_released_function_trains_one_model() -> None:
    model, expected = Model(seed=0), Model(seed=0)
    metrics = batching.batching.train(model.module, model.optimizer, model.criterion, DATA[1], "cpu")
    assert metrics == expected.train(DATA[1])


def test_a_module_with_a_state_in_a_closure_is_refused():
    def counting():
        module, calls = nn.Linear(4, 2), 0

        def count(*_):
            nonlocal calls
            calls += 1

        module.register_forward_hook(count)
        return module

    model = ModuleModel(module=counting, shape=[4], outputs=2)
    assert "changes attributes" in stacking.obstacle(model, (torch.zeros(2, 4), torch.tensor([0, 1])))


def test_a_module_with_a_lambda_that_uses_its_weights_is_refused():
    def indirect():
        module = nn.Sequential(nn.Linear(4, 2))
        module.forward = lambda x: module[0](x)  # the closure is the point
        return module

    assert "refers to its weights" in stacking.obstacle(ModuleModel(module=indirect, shape=[4], outputs=2))
