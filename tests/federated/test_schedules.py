"""Schedules for `lr` and `epochs`, `federated.client()` inside `fit`, and layers with their own rates."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

import roleml.essentials as rml
from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.experiments.short_form.choices.schedules import epochs_by_round, rates_by_round
from roleml.experiments.short_form.expansion import complete
from roleml.library.architectures import Architecture, Coordinator, Setup
from roleml.library.trainers import EpochTrainer
from roleml.shared.usage import CommandError

X = np.random.default_rng(0).normal(size=(80, 3)).astype(np.float32)
Y = (X[:, 0] > 0).astype(np.int64)
RATES = [0.4, 0.2, 0.1]
EPOCHS = [2, 1, 3]


def network() -> nn.Sequential:
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.Sequential(nn.Linear(3, 4), nn.Linear(4, 2))


def train(**options: Any) -> Any:
    usual: dict[str, Any] = {"clients": 4, "rounds": 3, "validation": 0, "quiet": True, "lr": RATES}
    return federated.train(network, options.pop("data", (X, Y)), **usual | options)


def step(model: Any, x: Any, y: Any, optimizer: Any) -> None:
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(x), y).backward()
    optimizer.step()


def epochs_seen(**options: Any) -> list[tuple[int, float, int, int]]:
    """Train, and return the round, the rate, and the client's number and total in each call of `fit`."""
    seen = []

    def fit(model: Any, batches: Any, optimizer: Any) -> None:
        client = federated.client()
        assert client.seed == 7
        seen.append((client.round, optimizer.param_groups[0]["lr"], *client))
        step(model, *next(iter(batches)), optimizer)

    train(fit=fit, seed=7, **options)
    return sorted(seen)


def expected_epochs(clients: int) -> list[tuple[int, float, int, int]]:
    return [
        (i, RATES[i], client, clients)
        for i in range(3)
        for client in range(clients)
        for _ in range(EPOCHS[i])
    ]


@pytest.mark.parametrize(
    "architecture",
    ["server", "gossip", "local", "pooled", {"type": "hierarchy", "options": {"aggregators": 2, "steps": 2}}],
)
@pytest.mark.first_rows(2)
def test_each_client_trains_with_the_values_of_the_round(architecture: Any) -> None:
    clients = 1 if architecture == "pooled" else 4
    assert epochs_seen(architecture=architecture, epochs=EPOCHS) == expected_epochs(clients)
    assert (federated.client(), federated.client().round) == ((0, 1), 0)


@pytest.mark.parametrize(
    "options",
    [{"per_round": 1}, {"architecture": "async"}, {"updates": "secure-sum", "separate_actors": True}],
)
@pytest.mark.first_rows(2)
def test_a_schedule_follows_the_run_and_not_the_turns_of_a_client(options: Any) -> None:
    seen = epochs_seen(lr=lambda number: 0.4 / 2**number, **options)
    assert {each[:2] for each in seen} == set(enumerate(RATES))


def test_baselines_follow_the_schedules() -> None:
    assert epochs_seen(baselines=True, epochs=EPOCHS) == sorted(2 * expected_epochs(4) + expected_epochs(1))


def slow_first_layer(named_parameters: Any, lr: float) -> Any:
    groups = [{"params": [each], "lr": lr / 10 if name[0] == "0" else lr} for name, each in named_parameters]
    return torch.optim.SGD(groups, lr=lr)


@pytest.mark.parametrize("stack", [1, 2])
def test_layers_keep_the_ratio_of_their_rates_as_with_a_scheduler_of_torch(stack: int) -> None:
    plain = network()
    optimizer = slow_first_layer(plain.named_parameters(), 0.4)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 3)
    for _ in range(3):
        step(plain, torch.tensor(X), torch.tensor(Y), optimizer)
        scheduler.step()
    cosine = {"type": "cosine", "options": {"start": 0.4}}
    trained = train(lr=cosine, optimizer=slow_first_layer, test=0, batch_size=80, stack=stack)
    torch.testing.assert_close(trained.model.state_dict(), plain.state_dict())


def test_named_schedules_have_a_warm_up_and_an_end() -> None:
    linear = {"type": "linear", "options": {"start": 3, "end": 1, "warmup": 2, "rounds": 4}}
    assert rates_by_round(linear, 6) == [1, 2, 3, 2, 1, 1]
    halving = {"type": "exponential", "options": {"start": 2, "factor": 0.5, "every": 2}}
    assert rates_by_round(halving, 5) == [2, 2, 1, 1, 0.5]
    assert epochs_by_round(halving, 5) == [2, 2, 1, 1, 1]


def test_a_run_is_extended_only_if_its_past_rounds_keep_their_values() -> None:
    steps = {"lr": {0: 0.4, 2: 0.1}, "epochs": {0: 1, 1: 2}}
    train(rounds=2, checkpoint="saved", **steps)
    with pytest.raises(CommandError, match="lr"):
        train(checkpoint="saved", resume=True, **{**steps, "lr": RATES})
    extended = train(checkpoint="saved", resume=True, **steps)
    torch.testing.assert_close(extended.model.state_dict(), train(**steps).model.state_dict(), rtol=0, atol=0)


def compiled(**options: Any) -> Any:
    return complete({"federated": {"model": "mlp", "data": "digits", "rounds": 3, **options}}, Path())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"lr": [0.1]}, "1 values for 3 rounds"),
        ({"lr": {1: 0.1}}, "add a value for round 0"),
        ({"lr": {0: 0.1, 2: -1}}, "-1 in round 2"),
        ({"lr": {0: 0}}, "0 in all rounds"),
        ({"lr": {"start": 1}}, "has the key 'start'; write rounds"),
        ({"lr": {"type": "cosine", "start": 1}}, "move it into 'options'"),
        ({"lr": {0: "high"}}, "a finite number for each round"),
        ({"lr": lambda number: 1 / number}, "by zero in round 0"),
        ({"lr": lambda number: torch.tensor(1.0 - number)}, "-1 in round 2"),
        ({"lr": "cosine"}, "options: {start: ...}"),
        ({"lr": {"type": "cosin"}}, "did you mean 'cosine'"),
        ({"lr": {"type": "cosine", "options": {"start": 1, "warm_up": 1}}}, "did you mean 'warmup'"),
        ({"lr": {"type": "cosine", "options": {"start": 1, "warmup": 3}}}, "leaves none of 3 rounds"),
        ({"epochs": [1, 1.5, 1]}, "1.5 in round 1"),
        ({"lr": RATES, "model": "trees"}, "trees keep one rate"),
        ({"lr": RATES, "model": "sklearn.linear_model.SGDClassifier"}, "no effect on an estimator"),
    ],
)
def test_a_wrong_schedule_is_refused_before_the_run(options: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        compiled(**options)


def for_digits() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))


def test_the_noise_for_records_is_planned_for_all_scheduled_epochs() -> None:
    config = compiled(model=f"{__name__}.for_digits", epochs=EPOCHS, epsilon=8, of="records")
    assert config["roles"]["client.*"]["trainer"]["options"]["epochs"] == 6


class NarrowTrainer(EpochTrainer):
    @rml.Task(expand=True)
    def train2(self, caller: Any, num_epochs: int, update: Any) -> Any:  # type: ignore[override]  # no options
        return super().train2(caller, num_epochs, update=update)


class OnlyEpochs(Coordinator):
    def train_round(self, this: Any) -> None:
        groups = [(self.model().get_params(), self.clients())]
        (total,) = self.runner.train_groups(this, groups, num_epochs=self.epochs)
        self.model().set_params(total.next_model())


def star(coordinator: type, trainer: type | None = None) -> type:
    class Star(Architecture):
        def build(self, setup: Setup) -> dict[str, Any]:
            roles = {
                "client.*": {"trainer": setup.trainer("server", role_class=trainer)},
                "server": {"coordinator": setup.coordinator(coordinator)},
            }
            rules = {"server": {"client": "client.*/trainer"}}
            return {"profiles": [{"name": "server"}], "roles": roles, "relationship_rules": rules}

    return Star


def test_a_trainer_that_takes_no_further_options_does_not_get_the_round() -> None:
    seen = []
    train(
        architecture=star(Coordinator, NarrowTrainer), lr=None, fit=lambda *_: seen.append(federated.client())
    )
    assert sorted(seen) == sorted(3 * [(number, 4) for number in range(4)])


def test_a_coordinator_that_ignores_the_schedule_gets_a_warning(caplog: Any) -> None:
    train(architecture=star(OnlyEpochs))
    assert "has not applied the run's 'lr'" in caplog.text


#: a run that ends after three rounds, since its score never improves
ENDLESS = {
    "rounds": 10**9,
    "patience": 2,
    "validation": 0.2,
    "metric": "loss",
    "evaluate": lambda *_: {"loss": 1.0},
}


@pytest.mark.parametrize("architecture", ["server", "gossip", star(Coordinator)])
@pytest.mark.parametrize(
    "form", [lambda values: dict(enumerate(values)), lambda values: lambda i: values[i % 3]]
)
@pytest.mark.each_value
def test_an_endless_run_computes_its_schedules_on_demand(architecture: Any, form: Any) -> None:
    seen = epochs_seen(architecture=architecture, lr=form(RATES), epochs=form(EPOCHS), **ENDLESS)
    assert seen == expected_epochs(4)


def test_the_baselines_of_an_endless_run_follow_a_named_schedule() -> None:
    halving = {"type": "exponential", "options": {"start": 0.4, "factor": 0.5}}
    seen = epochs_seen(lr=halving, baselines=True, **ENDLESS)
    assert [each[:2] for each in seen] == sorted((4 + 4 + 1) * list(enumerate(RATES)))
    with pytest.raises(ConfigError, match="'baselines' can follow a function"):
        train(lr=lambda _: 0.1, baselines=True, **ENDLESS)


def test_a_wrong_late_step_of_an_endless_run_is_refused_at_once() -> None:
    with pytest.raises(ConfigError, match="is -1 in round 5000000"):
        train(lr={0: 0.1, 5_000_000: -1}, **ENDLESS)


@pytest.mark.parametrize("lr", [dict(enumerate(RATES)), lambda i: RATES[i % 3]])
@pytest.mark.first_rows(1)
def test_a_short_run_can_be_continued_as_an_endless_one(lr: Any, tmp_path: Path) -> None:
    options = {**ENDLESS, "lr": lr, "checkpoint": tmp_path / "saved", "resume": True}
    epochs_seen(**options | {"rounds": 2})
    with pytest.raises(CommandError, match="other settings"):
        epochs_seen(**options | {"lr": {0: 0.4, 1: 0.3}})
    assert {each[:2] for each in epochs_seen(**options)} == {(2, 0.1)}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("name", "settings"), [("exponential", {"factor": 0.5}), ("linear", {"rounds": 9}), ("cosine", {})]
)
def test_an_endless_run_gets_more_rounds_unless_they_change_its_rates(
    name: str, settings: Any, tmp_path: Path
) -> None:
    lr = {"type": name, "options": {"start": 0.4, **settings}}
    options = {**ENDLESS, "lr": lr, "checkpoint": tmp_path / "saved", "resume": True}
    first = train(**options | {"rounds": 10**6})
    if settings:
        assert train(**options).folder == first.folder
    else:
        with pytest.raises(CommandError, match="other settings"):
            train(**options)
