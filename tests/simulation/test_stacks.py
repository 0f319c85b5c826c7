"""Simulations that stack their clients, compared with those that train one client after the other."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
import torch
from torch import nn

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.core.logs import logged_warnings
from roleml.federated import overview
from roleml.library.models.torch import train
from roleml.simulation import Experiment, Outcome, run
from roleml.simulation.groups import stack_member

HERE = Path(__file__).resolve().parent
TOLERANCE = {"rtol": 1e-5, "atol": 1e-5}


@pytest.fixture(autouse=True)
def alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[None]:
    """Count the epochs that clients of this process train by themselves."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.chdir(tmp_path)
    logged_warnings.clear()
    epochs: list[None] = []
    usual = train.TrainingSteps

    def counted(*arguments: Any) -> Any:
        epochs.append(None)
        return usual(*arguments)

    monkeypatch.setattr(train, "TrainingSteps", counted)
    return epochs


def experiment(
    model: Any = (), data: str = "view", options: Any = (), impl: Any = (), rounds: int = 3, **section: Any
) -> Experiment:
    element = {"class": "stacked_clients.Model", "constructor_args": {"seed": 0, **dict(model)}}
    dataset = {
        "constructor": "stacked_clients.data",
        "constructor_args": {"client": "$c[0-11]", "kind": data},
    }
    tested = {**dataset, "constructor_args": {"client": 0}}
    server = {
        "client-selector": "random-selector",
        "configurator": {"class": "configurator", "options": {"num_epochs": 2}},
        "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
        "coordinator": {
            "class": "coordinator",
            "options": {"clients": 10, "rounds": rounds, **dict(options)},
            "impl": {"model": {**element, "class": "stacked_clients.AtServer"}, "dataset": tested},
        },
    }
    trainer = {"class": "epoch", "impl": {"model": element, "dataset": dataset, **dict(impl)}}
    commands = ["call coordinator run"]
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": 12}],
        "roles": {"server": server, "client.*": {"trainer": trainer}},
        "relationship_rules": {"server": {"trainer": "client.*"}, "conductor": {"coordinator": "server"}},
        "relationship_links": {"server": {"client": "trainer"}},
        "experiment": {"commands": commands, "seed": 1, **section},
    }
    return Experiment(HERE / "config.yaml", config).quieter()


def losses(outcome: Outcome) -> dict[Any, float]:
    rows = (row for row in outcome.metrics if row["role"] == "trainer" and "loss" in row)
    return {(row["actor"], row["step"]): row["loss"] for row in rows}


def compare(alone: list[None], section: Any = (), **settings: Any) -> Outcome:
    """Run with and without stacks. Afterwards, `alone` has the epochs of the run with stacks."""
    expected = run(experiment(**settings))
    alone.clear()
    found = run(experiment(**settings, batch=5, **dict(section)))
    torch.testing.assert_close(found.result, expected.result, **TOLERANCE)
    assert losses(found) == pytest.approx(losses(expected), rel=1e-4)
    assert losses(found)
    assert "weight0" in found.result or "fedbn" in str(settings)  # whose server has no test
    return found


@pytest.mark.parametrize(
    "settings",
    [
        {"data": "empty"},
        {"data": "loader", "model": {"layer": "norm"}},
        pytest.param(
            {"data": "stream", "impl": {"planner": {"class": "stacked_clients.Decay"}}},
            marks=pytest.mark.long,
        ),
        {"model": {"momentum": 0.9}, "options": {"algorithm": {"type": "fedprox", "options": {"mu": 1.0}}}},
        pytest.param(
            {"model": {"optimizer": "AdamW"}, "section": {"idle_models_mb": 0}}, marks=pytest.mark.long
        ),
        pytest.param(
            {"model": {"layer": "norm"}, "options": {"algorithm": "fedbn", "updates": ["delta"]}},
            marks=pytest.mark.long,
        ),
    ],
)
def test_the_weights_and_metrics_are_those_of_a_run_without_stacks(alone: list[None], settings: Any) -> None:
    assert not [each for each in compare(alone, **settings).warnings if "one after the other" in each]
    assert not alone


@pytest.mark.parametrize(("layer", "skips_models"), [("plain", True), ("shrinking", False)])
def test_answers_skip_the_model_only_if_it_would_return_the_same(
    alone: list[None], layer: str, skips_models: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    stand_ins: list[Any] = []
    monkeypatch.setattr(stack_member._FinishedModel, "set_params", stand_ins.append)
    compare(alone, model={"layer": layer}, rounds=2)
    assert (bool(stand_ins), alone) == (skips_models, [])


@pytest.mark.system
def test_each_worker_stacks_its_clients(alone: list[None]) -> None:
    assert not compare(alone, {"workers": 2}, model={"momentum": 0.9}).warnings


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("data", "error"), [("wrong", "no output for the label 7"), ("failing", "disk is gone")]
)
def test_an_error_fails_only_its_client(alone: list[None], data: str, error: str) -> None:
    warnings = compare(alone, data=data, options={"at_least": 5}).warnings
    assert warnings
    assert all("client3" in text and error in text for text in warnings)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"model": {"layer": "dropout"}}, "draws random numbers"),
        pytest.param({"model": {"optimizer": "RMSprop"}}, "and not RMSprop", marks=pytest.mark.long),
        pytest.param(
            {"options": {"algorithm": "scaffold"}}, "the algorithm scaffold", marks=pytest.mark.long
        ),
        ({"section": {"separate_actors": True}}, "as separate actors"),
    ],
)
def test_one_warning_says_why_clients_train_one_after_the_other(
    alone: list[None], settings: Any, reason: str
) -> None:
    [warning] = compare(alone, rounds=2, **settings).warnings
    assert "one after the other" in warning
    assert reason in warning
    assert len(alone) == 40


def test_a_client_with_too_much_data_leaves_its_stack(
    alone: list[None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stack_member, "MOST_DATA_BYTES", 5 * 40 * 16)  # 40 samples for each client
    [warning] = compare(alone, data="loader").warnings
    assert "use a smaller stack" in warning
    assert 0 < len(alone) < 60


def test_clients_that_have_finished_a_round_do_not_read_their_data_again(tmp_path: Path) -> None:
    def weights(rounds: int, folder: str, **actor: Any) -> Any:
        actor["checkpoint"] = str(tmp_path / folder)
        return run(experiment({"momentum": 0.9}, rounds=rounds, batch=5, actor=actor)).result

    expected = weights(3, "whole")
    weights(1, "parts")
    server = tmp_path / "parts" / "server.checkpoint"
    earlier = server.read_bytes()
    weights(2, "parts", resume=True)
    server.write_bytes(earlier)  # as if the server had crashed at the end of the second round
    torch.testing.assert_close(weights(3, "parts", resume=True), expected, **TOLERANCE)


def test_devices_with_a_speed_need_their_own_computations() -> None:
    devices = {"client1": {"speed": 0.5}}
    assert experiment(devices=devices).batch == 1
    with pytest.raises(ConfigError, match="remove 'batch', or use 'seconds' instead of 'speed'"):
        experiment(devices=devices, batch=2)


X = torch.randn(400, 4, generator=torch.Generator().manual_seed(0))


def short(model: Any = None, **options: Any) -> federated.Trained:
    torch.manual_seed(0)
    options = {"clients": 8, "rounds": 2, "batch_size": 16, "quiet": True, **options}
    return federated.train(model or nn.Sequential(nn.Linear(4, 3)), (X, X[:, :3].argmax(dim=1)), **options)


@pytest.mark.parametrize(
    "options",
    [
        {"alpha": 1.0},
        pytest.param({"architecture": "hierarchy"}, marks=pytest.mark.long),
        pytest.param({"architecture": "local"}, marks=pytest.mark.long),
        {"updates": "secure-sum"},
    ],
)
def test_the_short_form_calls_it_stack(alone: list[None], options: Any) -> None:
    expected = short(**options).result
    alone.clear()
    found = short(stack=8, **options).result
    assert not alone
    numbers = [name for name, value in expected.items() if isinstance(value, float) and "loss" in name]
    assert numbers
    assert [found[name] for name in numbers] == pytest.approx([expected[name] for name in numbers], rel=1e-4)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"model": "mlp"}, "only RoleML's training loop for a torch module"),
        ({"model": "trees", "batch_size": None}, "on trees"),
        ({"model": nn.Sequential(nn.Dropout(), nn.Linear(4, 3))}, "draws random numbers"),
        ({"fit": lambda model, batches: 0.0}, "'fit' trains in its own way"),
        ({"optimizer": torch.optim.RMSprop}, "and not RMSprop"),
        ({"algorithm": "fednova"}, "the algorithm fednova"),
        ({"architecture": "gossip"}, "does not ask many clients at once"),
    ],
)
def test_a_stack_without_an_effect_is_refused_before_the_run(options: Any, reason: str) -> None:
    with pytest.raises(ConfigError, match=f"stack.* has no effect.*{reason}"):
        short(stack=8, **options)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("options", "is_suggested"),
    [
        ({}, True),
        ({"per_round": 0.5}, False),
        ({"model": nn.Linear(4, 3)}, False),
        ({"stack": 2}, False),
        ({"algorithm": "fednova"}, False),
    ],
)
def test_the_summary_of_a_slow_run_suggests_a_stack(
    monkeypatch: pytest.MonkeyPatch, options: Any, is_suggested: bool
) -> None:
    monkeypatch.setattr(overview, "SLOW_S", 0)
    summary = str(short(rounds=1, **options))
    assert ("faster" in summary) == ("the same call with stack=8" in summary) == is_suggested
