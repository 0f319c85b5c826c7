"""Rounds with torch models that have entries of each kind, with the library's coordinator and without it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.federated.aggregator import CollectiveAggregator
from roleml.library.mergers.server import FedAvgM
from roleml.library.mergers.torch import TorchStateDictAverager
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.epoch import EpochTrainer
from roleml.messaging.codec import Codec
from roleml.shared.collections.merger import ListValueMerger

from .test_rounds import Federation, client

Host = Callable[..., rml.Actor]

DATA = [(torch.tensor([[0.0, 0.1], [0.1, 0.0], [0.2, 0.0]]), torch.tensor([0, 1, 1]))] * 10
TWICE = {"type": "fedavgm", "options": {"lr": 2.0, "momentum": 0.0}}


class Tied(SimpleTorchXYModel):
    def build_model(self) -> Any:
        module = self.network()
        return module, torch.optim.SGD(module.parameters(), lr=0.1), nn.CrossEntropyLoss()

    def network(self) -> nn.Sequential:
        module = nn.Sequential(nn.BatchNorm1d(2), nn.Linear(2, 2), nn.Linear(2, 2))
        module[2].weight = module[1].weight
        return module

    def test(self, data: Any) -> Any:
        return super().test(DATA)


def start(host: Host, model: Any = Tied, data: Any = (DATA,), **options: Any) -> Federation:
    trainers: Any = [(EpochTrainer(), {"model": model(seed=0), "dataset": each}) for each in data]
    return Federation(host, trainers, model=model(seed=0), **options)


def after_a_step(lr: float) -> dict[str, Any]:
    """Return the floats of `Tied` after a round with one client, and this learning rate of the server."""
    before, model = Tied(seed=0).get_params(), Tied(seed=0)
    model.train(DATA)
    return {
        name: value if "running" in name else before[name] + lr * (value - before[name])
        for name, value in model.get_params().items()
        if value.is_floating_point()
    }


def assert_has(params: Any, expected: dict[str, Any]) -> None:
    torch.testing.assert_close({name: params[name] for name in expected}, expected)


def test_tied_weights_are_optimised_with_the_task_aggregate(host: Host) -> None:
    class Own(CollectiveAggregator):
        def new_merger(self, sources: Any) -> Any:
            return self.merger()

    app = start(host, aggregator=Own(optimizer=TWICE))
    app.run()
    assert_has(app.model.module.state_dict(), after_a_step(2))


class Prefixed(Tied):
    def get_params(self) -> Any:
        return {f"net/{name}": value for name, value in super().get_params().items()}

    def set_params(self, params: Any) -> None:
        super().set_params({name.removeprefix("net/"): value for name, value in params.items()})


class Listed(Tied):
    def get_params(self) -> Any:
        return [value.numpy() for value in super().get_params().values()]

    def set_params(self, params: Any) -> None:
        super().set_params(dict(zip(self.module.state_dict(), map(torch.tensor, params), strict=True)))


class ListAverager(ListValueMerger[Any]):
    def merge(self) -> Any:
        return [np.mean(arrays, axis=0) for arrays in zip(*super().merge(), strict=True)]


@pytest.mark.parametrize(("model", "merger"), [(Prefixed, TorchStateDictAverager), (Listed, ListAverager)])
def test_parameters_may_have_other_names_or_none(host: Host, model: type, merger: type) -> None:
    aggregator = CollectiveAggregator(optimizer=TWICE)
    app = start(host, model, merger=merger, aggregator=aggregator, updates=["delta"])
    app.run()
    assert_has(app.model.module.state_dict(), after_a_step(2))


def aggregated(app: Federation) -> Any:
    payloads = {"sources_and_options": {client(0): {}}, "update": app.model.get_params()}
    return app.caller.call_task("aggregator", "aggregate", payloads=payloads).result(120)


def test_without_a_coordinator_only_weights_are_optimised(host: Host) -> None:
    app = start(host, merger=ElementImplementation(constructor=FedAvgM(lr=2.0, momentum=0.0)))
    assert_has(aggregated(app), after_a_step(2))


def test_without_a_coordinator_statistics_arrive_whole(host: Host) -> None:
    app = start(host, aggregator=CollectiveAggregator(updates=["delta", "random-k"]))
    torch.testing.assert_close(aggregated(app)["0.running_var"], after_a_step(1)["0.running_var"])


def test_a_coordinator_of_ones_own_gets_the_step_of_the_optimiser_from_merge(host: Host) -> None:
    app = start(host, merger=ElementImplementation(constructor=FedAvgM(lr=2.0, momentum=0.0)))
    for update in (app.model.get_params(), {**app.model.get_params(), **after_a_step(1)}):
        app.caller.call("aggregator", "begin")
        app.caller.call("aggregator", "add", {"source": client(0)}, {"update": update})
        merged = app.caller.call("aggregator", "merge")
    assert_has(merged, after_a_step(2))


class Remembers(nn.Module):
    """A layer whose extra state changes in the training."""

    def __init__(self, first: Any, later: Any) -> None:
        super().__init__()
        self.state, self.later = first, later

    def forward(self, x: Any) -> Any:
        if self.training:
            self.state = self.later
        return x

    def get_extra_state(self) -> Any:
        return self.state

    def set_extra_state(self, state: Any) -> None:
        self.state = state


@pytest.mark.parametrize("updates", [[], ["delta", {"clip": {"norm": 1.0}}, "int8"]])
def test_extra_state_is_taken_as_it_is(host: Host, updates: list[Any]) -> None:
    states = [([], [0.5, 0.25]), (None, {"best": 0.1}), ((1, 2), (3, 4)), (1.0, 0.3), ({}, {"a": "b"})]

    class Model(Tied):
        def network(self) -> nn.Sequential:
            return nn.Sequential(*(Remembers(*each) for each in states), super().network())

    app = start(host, Model, merger=TorchStateDictAverager, updates=updates)
    app.run(num_rounds=2)
    assert [repr(layer.state) for layer in app.model.module[:-1]] == [repr(later) for _, later in states]


def test_clients_without_samples_do_not_slow_scaffold(host: Host) -> None:
    """With a single client, the correction is 0."""
    app, alone = start(host, data=(DATA, [], []), algorithm="scaffold"), Tied(seed=0)
    app.run(num_rounds=3)
    alone.train(DATA * 3)
    torch.testing.assert_close(app.model.get_params(), alone.get_params())


def test_the_log_names_what_a_model_of_ones_own_does_not_save(
    host: Host, caplog: pytest.LogCaptureFixture
) -> None:
    class Forgetful:
        def __init__(self) -> None:
            self.net = nn.Linear(1, 1)
            self.adam = torch.optim.Adam(self.net.parameters())
            self.get_params, self.set_params = self.net.state_dict, self.net.load_state_dict

        def train(self, data: Any) -> Any: ...

    host("client", {"trainer": (trainer := EpochTrainer(), {"model": Forgetful(), "dataset": DATA})})
    trainer.state_dict()
    assert "Forgetful are saved, and not adam;" in caplog.text


def test_a_loader_shuffles_after_a_resume_as_without_it(host: Host) -> None:
    samples: Any = list(zip(*DATA[0], strict=True)) * 8
    first, second = (
        DataLoader(samples, 24, shuffle=True, generator=torch.Generator().manual_seed(1)) for _ in range(2)
    )
    app = start(host, data=[first])
    app.run()
    state = Codec().encode(app.actors[0].roles["trainer"].state_dict()).snapshot()
    host("resumed", {"trainer": (trainer := EpochTrainer(), {"model": Tied(), "dataset": second})})
    trainer.load_state_dict(Codec().decode(state))
    torch.testing.assert_close(list(second), list(first))


@pytest.mark.parametrize("shape", [(3,), (3, 1)])
def test_a_loss_must_not_compare_each_output_with_all_labels(shape: Any) -> None:
    class Regression(SimpleTorchXYModel):
        def build_model(self) -> Any:
            module = nn.Linear(2, 1)
            return module, torch.optim.SGD(module.parameters()), lambda a, b: (a - b.view(shape)).abs().mean()

    if shape == (3,):
        with pytest.raises(ValueError, match="the labels of all samples"):
            Regression().train(DATA)
    else:
        assert Regression().train(DATA)["loss"] > 0


def test_the_log_names_a_misspelt_option_of_the_optimiser(caplog: pytest.LogCaptureFixture) -> None:
    Tied().train(DATA, momentun=0.9, temperature=2)
    assert caplog.messages == ["the optimiser has no option 'momentun'; did you mean 'momentum'?"]


def test_a_trainer_confirms_the_algorithm(host: Host, caplog: pytest.LogCaptureFixture) -> None:
    start(host, algorithm="ditto").run()
    assert "ignored the algorithm" not in caplog.text


def test_an_optimiser_as_the_merger_steps_after_fednova(host: Host) -> None:
    merger = ElementImplementation(constructor=FedAvgM(lr=2.0, momentum=0.0))
    app = start(host, algorithm="fednova", merger=merger)
    app.run()
    assert_has(app.model.module.state_dict(), after_a_step(2))


class Forms(Tied):
    def network(self) -> nn.Sequential:
        module = super().network()
        module.scalar, module.empty = nn.Parameter(torch.tensor(1.0)), nn.Parameter(torch.ones(0, 2))
        module.narrow = nn.Parameter(torch.ones(2, dtype=torch.bfloat16))
        module.register_buffer("flags", torch.tensor([True, False]))
        module.register_buffer("large", torch.tensor(2**60 + 1))
        module.register_buffer("mask", torch.tensor([0, -torch.inf]))
        return module

    def set_params(self, params: Any) -> None:
        own = self.get_params()
        assert all(
            (own[name].dtype, own[name].shape) == (new.dtype, new.shape) for name, new in params.items()
        )
        super().set_params(params)


@pytest.mark.parametrize(
    "steps",
    [
        ["random-k"],
        ["low-rank", "int8"],
        [{"clip": {"norm": 1}}, {"noise": {"multiplier": 1, "at": "clients"}}],
    ],
)
def test_entries_keep_their_form_and_variances_stay_positive(host: Host, steps: list[Any]) -> None:
    aggregator = CollectiveAggregator(optimizer="fedavgm")
    app = start(host, Forms, (DATA, DATA[:3]), updates=["delta", *steps], aggregator=aggregator)
    app.run(num_rounds=4)
    assert_has(app.model.get_params(), dict(Forms().module.named_buffers(recurse=False)))
    assert app.model.module[0].running_var.min() > 0


def test_an_idle_client_keeps_its_parameters_but_no_gradients(host: Host) -> None:
    model = Tied(seed=0)
    trainer: Any = (EpochTrainer(), {"model": model, "dataset": DATA})
    Federation(host, [trainer], model=Tied(seed=0)).run()
    assert_has(model.get_params(), after_a_step(1))
    assert [each.grad for each in model.module.parameters() if each.grad is not None] == []


def test_code_of_ones_own_keeps_the_gradients_of_a_round(host: Host) -> None:
    """It may read them later, or add those of the next round."""

    def accumulate(module: Any, batches: Any) -> dict[str, float]:
        for x, _ in batches:
            module(x).sum().backward()
        return {}

    class Accumulating(Tied):
        def train(self, data: Any, **options: Any) -> dict[str, float]:
            return accumulate(self.module, data)

    class Trainer(EpochTrainer):
        pass

    fitted = ModuleModel(module=Tied(seed=0).module, shape=[2], outputs=2, fit=accumulate)
    models = [Tied(seed=0), Accumulating(seed=0), fitted]
    roles = [Trainer(), EpochTrainer(), EpochTrainer()]
    trainers: Any = [
        (role, {"model": model, "dataset": DATA}) for role, model in zip(roles, models, strict=True)
    ]
    Federation(host, trainers, model=Tied(seed=0)).run()
    assert [next(model.module.parameters()).grad is not None for model in models] == [True] * 3
