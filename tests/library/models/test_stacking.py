"""Models of several clients that are trained as one stack, compared with training each by itself."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn, optim
from torch.optim.optimizer import register_optimizer_step_post_hook

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.library.algorithms.fedprox import near
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.stacks import check as stack_check
from roleml.library.models.torch.stacks import stacking
from roleml.library.models.torch.stacks.stacking import Epoch, Stacker
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.messaging.cancellation import Cancellation

#: the tolerance that docs/experiment/faster-simulations.md promises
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
    kinds = [each.weights.network for each in epochs_of(Stacker(), [*map(make, range(6))], DATA)]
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
    assert not stacking.is_large(plain())
    assert not stacking.is_large(nn.LazyLinear(99))
    monkeypatch.setattr(stacking, "MOST_PARAMETERS", 71)
    assert Stacker().start(Model()) is None
    assert stacking.is_large(plain())
    assert "a stack is slower for models with more than 71" in caplog.text


def test_a_cancelled_task_ends_the_stack() -> None:
    stacker, cancellation = Stacker(), Cancellation(("server", "x"), ("client", "x"), "train", "")
    epochs = epochs_of(stacker, [Model()], DATA[1:2])
    cancellation.cancel()
    with pytest.raises(rml.TaskCancelledError), cancellation.here():
        stacker.train(epochs)


def test_a_module_with_a_state_in_a_closure_is_refused():
    def counting():
        module, calls = nn.Linear(4, 2), 0

        def count(*_):
            nonlocal calls
            calls += 1

        module.register_forward_hook(count)
        return module

    model = ModuleModel(module=counting, shape=[4], outputs=2)
    assert "changes attributes" in stacking.why_not_stackable(
        model, (torch.zeros(2, 4), torch.tensor([0, 1]))
    )


def test_a_module_with_a_lambda_that_uses_its_weights_is_refused():
    def indirect():
        module = nn.Sequential(nn.Linear(4, 2))
        module.forward = lambda x: module[0](x)  # the closure is the point
        return module

    assert "refers to its weights" in stacking.why_not_stackable(
        ModuleModel(module=indirect, shape=[4], outputs=2)
    )


def words(**options: Any) -> nn.Module:
    return nn.Sequential(nn.Embedding(7, 4, **options), nn.Flatten(), nn.Linear(8, 3))


def sentences(client: int) -> Batches:
    """Return batches of words. Only the last batch of the last client has the word 0."""
    generator = torch.Generator().manual_seed(client)
    own = [(torch.randint(1, 7, (6, 2), generator=generator), torch.arange(6) % 3) for _ in range(5)]
    if client == 5:
        own[-1][0][:, 1] = 0
    return own


@pytest.mark.parametrize(
    "options",
    [{"padding_idx": 0}, {"padding_idx": 0, "scale_grad_by_freq": True}, {"max_norm": 1.5}],
    ids=str,
)
@pytest.mark.filterwarnings("ignore:There is a performance drop")
def test_padding_that_only_one_late_batch_has_is_not_trained(options: Any, caplog: Any) -> None:
    compare(partial(Model, module=partial(words, **options)), [sentences(client) for client in range(6)])
    assert caplog.text == ""


@pytest.mark.parametrize("word", [7, -1])
def test_an_unknown_word_is_not_looked_up_in_the_table_of_another_client(word: int, caplog: Any) -> None:
    stacker, data = Stacker(), [sentences(client) for client in range(3)]
    data[1][-1][0][0, 0] = word
    epochs = epochs_of(stacker, [Model(seed=0, module=words) for _ in data], data)
    stacker.train(epochs)
    assert [each.metrics for each in epochs] == [None] * 3  # so the client raises its own error
    assert caplog.text == ""


@pytest.mark.parametrize("module", [plain, Net])
def test_each_client_has_its_own_class_weights(module: Any) -> None:
    def make(seed: int) -> Any:
        return Model(seed=seed, module=module, loss=nn.CrossEntropyLoss(torch.tensor([1.0, 2.0, 1.0 + seed])))

    compare(make)


class Tempered(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.factor = nn.Parameter(torch.ones(()))

    def forward(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        return nn.functional.cross_entropy(outputs * self.factor, y)


def test_the_parameters_of_a_loss_are_trained_if_the_optimiser_has_them() -> None:
    def make(seed: int) -> Any:
        model = Model(seed=seed, loss=Tempered())
        model.optimizer.add_param_group({"params": [model.criterion.factor]})
        return model

    compare(make)


STEPS = {"training": 0}
TICKS = itertools.count()
NOISE = np.random.default_rng(0)
LOGGED_SHAPES: list[Any] = []


class GlobalWarmUp(Net):
    def forward(self, x: torch.Tensor) -> Any:
        STEPS["training"] += 1
        return super().forward(x) * (2 if STEPS["training"] > 1000 else 1)


class WarmUpInClass(Net):
    steps = 0

    def forward(self, x: torch.Tensor) -> Any:
        WarmUpInClass.steps += 1
        return super().forward(x) * (2 if self.steps > 1000 else 1)


def is_warm() -> bool:
    return next(TICKS) > 1000


class WarmUpInHelper(Net):
    def forward(self, x: torch.Tensor) -> Any:
        return super().forward(x) * (2 if is_warm() else 1)


class RareNoise(Net):
    def forward(self, x: torch.Tensor) -> Any:
        return super().forward(x) * (2 if NOISE.random() < 1e-6 else 1)


class ClipsHugeGradients(Net):
    def forward(self, x: torch.Tensor) -> Any:
        outputs = super().forward(x)
        if outputs.requires_grad:
            outputs.register_hook(lambda gradient: gradient.clamp(-100, 100))
        return outputs


class LimitsHugeOutputs(Net):
    def forward(self, x: torch.Tensor) -> Any:
        outputs = super().forward(x)
        return outputs if outputs.grad_fn is None else outputs.clamp(-100, 100)


class HooksShortBatches(Net):
    def forward(self, x: torch.Tensor) -> Any:
        outputs = super().forward(x)
        if len(x) == 5 and outputs.requires_grad:
            outputs.register_hook(torch.sign)
        return outputs


class Fading(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("factor", torch.ones(()))

    def forward(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        self.factor = self.factor * 0.9
        return nn.functional.cross_entropy(outputs, y) * self.factor


def with_views(convert: Any) -> nn.Module:
    module = plain()
    module.views = [convert(module[2].weight.detach()[0])]
    return module


def normalised_twice() -> nn.Module:
    first = nn.Linear(5, 32), nn.BatchNorm1d(32), nn.ReLU()
    return nn.Sequential(*first, nn.Linear(32, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, 3))


def test_gradients_that_are_only_rounding_errors_are_no_difference(monkeypatch: Any, caplog: Any) -> None:
    """A bias before a normalisation has no gradient, and a batch of two samples amplifies its errors."""
    monkeypatch.setattr(stacking, "CHECKED_STEPS", 1000)
    stacker, make = Stacker(), partial(Model, module=normalised_twice, optimizer=partial(optim.Adam, lr=0.02))
    data = [[(1000 * x[:2], y[:2]) for x, y in batches(client)] * 4 for client in (2, 7)]
    epochs = epochs_of(stacker, [make(seed=seed) for seed in range(2)], data)
    stacker.train(epochs)
    assert all(each.metrics for each in epochs)
    assert caplog.text == ""


def with_own_step(**options: Any) -> Any:
    model = Model(**options)
    model.optimizer.step = lambda: None
    return model


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (partial(Model, module=GlobalWarmUp), "the variable 'STEPS'"),
        (partial(Model, module=WarmUpInClass), "the variable 'steps'"),
        (partial(Model, module=WarmUpInHelper), "the variable 'TICKS'"),
        (partial(Model, module=RareNoise), "the variable 'NOISE'"),
        (partial(Model, module=ClipsHugeGradients), "registers a hook"),
        (partial(Model, module=HooksShortBatches), "registers a hook"),
        (partial(Model, module=LimitsHugeOutputs), "depends on requires_grad"),
        (partial(Model, loss=Fading()), "the loss changes its own buffers"),
        (partial(Model, module=partial(with_views, torch.t)), "a view of its weights"),
        (partial(Model, module=partial(with_views, torch.Tensor.numpy)), "a view of its weights"),
        (with_own_step, "a method of the optimiser is replaced"),
    ],
)
def test_a_difference_that_the_first_steps_do_not_show_is_found(make: Any, reason: str, caplog: Any) -> None:
    stacker = Stacker()
    epochs = epochs_of(stacker, [make(seed=0) for _ in DATA], DATA)
    stacker.train(epochs)
    assert not any(each.metrics for each in epochs)
    [record] = caplog.records
    assert reason in record.getMessage()


def test_a_hook_for_all_optimisers_prevents_a_stack() -> None:
    with register_optimizer_step_post_hook(lambda *_: None):
        assert "all optimisers have a hook" in str(stacking.why_not_stackable(Model()))


def test_a_hook_for_all_modules_changes_the_numbers_of_plain_layers() -> None:
    with nn.modules.module.register_module_forward_hook(doubled_if_linear):
        assert "other numbers than plain training" in str(stacking.why_not_stackable(Model(), DATA[1][0]))


def doubled_if_linear(layer: nn.Module, _: Any, outputs: Any) -> Any:
    return 2 * outputs if isinstance(layer, nn.Linear) else outputs


class Logs(Net):
    def forward(self, x: torch.Tensor) -> Any:
        LOGGED_SHAPES.append(x.shape)
        return super().forward(x)


def test_a_log_and_a_scheduler_do_not_prevent_a_stack(caplog: Any) -> None:
    def make(seed: int) -> Any:
        model = Model(seed=seed, module=Logs)
        model.scheduler = optim.lr_scheduler.StepLR(model.optimizer, 1)
        return model

    compare(make)
    assert caplog.text == ""


def test_rounding_at_the_kink_of_a_relu_is_not_a_difference() -> None:
    module = nn.Sequential(nn.Linear(2, 1, bias=False), nn.ReLU())
    check = stack_check.StackCheck(stacking.WithLoss(module, nn.MSELoss()), ["module.0.weight"], "cpu")

    def step_with(second_weight: float) -> Any:
        weights = {"module.0.weight": torch.tensor([[1.0, second_weight]])}
        return stack_check.PlainStep(weights, (torch.ones(1, 2), torch.ones(1, 1)), None)

    at_kink, rounded, far = step_with(-1.0), step_with(-1.0 + 1e-7), step_with(-1.1)
    active: Any = check.run(rounded)
    inactive: Any = check.run(at_kink)
    assert not torch.allclose(active["the gradient of 0.weight"], inactive["the gradient of 0.weight"])
    assert check.difference(at_kink, inactive, active) is None
    far_inactive: Any = check.run(far)
    assert "the gradient of 0.weight" in str(check.difference(far, far_inactive, active))
