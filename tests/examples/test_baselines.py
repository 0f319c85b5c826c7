"""The methods of `examples/baselines`: their mathematics, their guards, and the command to compare them."""

from __future__ import annotations

from collections import Counter, OrderedDict
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector
from torch.utils.data import TensorDataset

import roleml.essentials as rml
from examples.baselines.apfl import APFL
from examples.baselines.attacks import FlipLabels, ReverseUpdates, ScaleUpdates
from examples.baselines.fedbabu import FedBABU
from examples.baselines.feddyn import FedDyn
from examples.baselines.fedlc import FedLC
from examples.baselines.fedproto import FedProto
from examples.baselines.fedrep import FedRep
from examples.baselines.fine_tuning import FineTunedFedAvg
from examples.baselines.moon import MOON
from examples.baselines.per_fedavg import PerFedAvg
from examples.baselines.pfedme import PFedMe
from examples.baselines.power_of_choice import LossReporter, LossSelector, PowerOfChoice
from examples.baselines.qfedavg import QFedAvg
from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.hub.site_rules.enforcement import require_honoured
from roleml.library.federated import ClientSelector
from roleml.library.floors import FLOORS, Floors, impose
from tests.examples import plain_baselines as plain

SIZES = (12, 20, 30, 14)
RATES = [0.3, 0.2, 0.1]


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def network() -> nn.Module:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        body = nn.Sequential(nn.Linear(plain.INPUTS, plain.HIDDEN), nn.Tanh())
        return nn.Sequential(OrderedDict(body=body, head=nn.Linear(plain.HIDDEN, plain.CLASSES)))


def samples(client: int, count: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return samples of two classes, with unequal counts."""
    y = (client + (torch.arange(count) % 3 == 0)) % plain.CLASSES
    x = torch.randn(count, plain.INPUTS, generator=torch.Generator().manual_seed(100 * client + count))
    return x + torch.eye(plain.INPUTS)[y], y


def train(**options: Any) -> Any:
    data = [(TensorDataset(*samples(k, n)), TensorDataset(*samples(k, 4))) for k, n in enumerate(SIZES)]
    usual = {"rounds": 3, "per_round": 2, "lr": RATES, "batch_size": plain.BATCH, "shuffle": False}
    return federated.train(network(), data, validation=0, quiet=True, **{**usual, **options})


def flat(module: nn.Module) -> torch.Tensor:
    return parameters_to_vector(module.parameters()).detach()


@pytest.fixture
def drawn(monkeypatch: pytest.MonkeyPatch) -> list[list[int]]:
    """The numbers of the clients that a selector has drawn at random, for each round."""
    found: list[list[int]] = []

    def watch(cls: type, name: str) -> None:
        draw = getattr(cls, name)

        def watched(*arguments: Any) -> Any:
            clients = draw(*arguments)
            found.append([int(each.actor_name.removeprefix("client")) - 1 for each in clients])
            return clients

        monkeypatch.setattr(cls, name, watched)

    watch(ClientSelector, "_draw")
    watch(LossSelector, "draw")
    return found


def method(algorithm: type, loop: Any, **options: Any) -> tuple[dict[str, Any], Any]:
    return {"algorithm": {"type": algorithm, "options": options}}, partial(loop, **options)


def attack(algorithm: type, options: dict[str, Any], **effect: Any) -> tuple[dict[str, Any], Any]:
    spec = {"type": algorithm, "options": {"share": 0.5, **options}}
    return {"algorithm": spec}, partial(plain.attacked, attackers=2, **effect)


METHODS = {
    "MOON": method(MOON, plain.moon, mu=5.0, temperature=0.4),
    "FedDyn": method(FedDyn, plain.feddyn, alpha=0.3),
    "FedLC": method(FedLC, plain.fedlc, tau=1.5),
    "FedRep": method(FedRep, plain.fedrep, head_passes=2),
    "FedBABU": method(FedBABU, plain.fedbabu, tuning_passes=2),
    "fine-tuned": method(FineTunedFedAvg, plain.fine_tuned, tuning_passes=2),
    "pFedMe": method(PFedMe, plain.pfedme, lam=2.0, steps=3, personal_lr=0.15, beta=1.5),
    "Per-FedAvg": method(PerFedAvg, plain.per_fedavg, alpha=0.25),
    "APFL": method(APFL, plain.apfl, alpha=0.4),
    "FedProto": method(FedProto, plain.fedproto, lam=2.0),
    "q-FedAvg": method(QFedAvg, plain.qfedavg, q=2.0),
    "power-of-choice": ({"architecture": PowerOfChoice(3)}, partial(plain.power_of_choice, count=2)),
    "flipped labels": attack(FlipLabels, {}, flips=True),
    "scaled updates": attack(ScaleUpdates, {"factor": 3.0}, factor=3),
    "reversed updates": attack(ReverseUpdates, {}, factor=-1),
}


def assert_equals_loop(run: Any, loop: Any, cohorts: list[list[int]], steps: int | None = None) -> None:
    assert len(cohorts) == 3
    assert set(cohorts[2]) & {*cohorts[0], *cohorts[1]}, "the state of a client must matter"
    clients = [plain.Client(*samples(k, n), steps) for k, n in enumerate(SIZES)]
    shared, personal = loop(flat(network()), clients, cohorts, RATES)
    if shared is not None:
        torch.testing.assert_close(flat(run.model), shared)
    for k, weights in personal.items():
        torch.testing.assert_close(flat(run.for_client(f"client{k + 1}").model), weights)


@pytest.mark.parametrize("name", METHODS)
def test_a_method_equals_its_plain_loop_also_after_a_resume(name: str, drawn: list[list[int]]) -> None:
    options, loop = METHODS[name]
    assert_equals_loop(train(epochs=2, **options), loop, drawn)
    cohorts = drawn.copy()
    drawn.clear()
    train(epochs=2, rounds=2, checkpoint="saved", **options)
    assert_equals_loop(train(epochs=2, checkpoint="saved", resume=True, **options), loop, cohorts)
    assert drawn == cohorts


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("name", ["FedLC", "pFedMe", "Per-FedAvg", "APFL", "FedProto", "q-FedAvg"])
def test_a_method_that_reads_batches_follows_local_steps(name: str, drawn: list[list[int]]) -> None:
    options, loop = METHODS[name]
    assert_equals_loop(train(local_steps=3, **options), loop, drawn, steps=3)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("name", ["Per-FedAvg", "power-of-choice"])
def test_a_pass_that_only_measures_keeps_the_shuffling_of_a_resumed_run(name: str) -> None:
    options = {**METHODS[name][0], "shuffle": True}
    train(rounds=2, checkpoint="saved", **options)
    resumed = train(checkpoint="saved", resume=True, **options)
    assert torch.equal(flat(resumed.model), flat(train(**options).model))


def test_a_trimmed_mean_that_trims_nothing_is_the_plain_mean(drawn: list[list[int]]) -> None:
    run = train(epochs=2, merger={"type": "trimmed-mean", "options": {"beta": 0}})
    assert_equals_loop(run, partial(plain.power_of_choice, count=2), drawn)  # all candidates are chosen


@pytest.mark.slow
def test_feddyn_finds_the_optimum_of_unequal_clients_with_a_sampled_cohort() -> None:
    sizes, values = torch.tensor([8, 8, 16, 160]), torch.tensor([-3.0, -1, 1, 3])
    data = [(torch.ones(n, 1), value.repeat(n, 1)) for n, value in zip(sizes.tolist(), values, strict=True)]
    options: dict[str, Any] = {"task": "regression", "scale_target": False, "normalize": False, "quiet": True}
    options |= {"rounds": 50, "per_round": 2, "epochs": 3, "batch_size": 160, "lr": 0.2}
    algorithm = {"type": FedDyn, "options": {"alpha": 2.0}}
    model = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(model.weight)
    run = federated.train(model, data, algorithm=algorithm, validation=0, test=0, **options)
    assert run.model.weight.item() == pytest.approx(float((sizes * values).sum() / sizes.sum()), abs=0.05)


def test_fedproto_sends_only_prototypes_and_power_of_choice_pays_for_its_candidates() -> None:
    model_bytes = 4 * len(flat(network()))
    upload = 4 * plain.CLASSES * (plain.HIDDEN + 1)
    assert train(rounds=1, algorithm=FedProto).metrics[0]["bytes"] == 2 * upload < 2 * model_bytes
    assert train(rounds=1, architecture=PowerOfChoice(3)).metrics[0]["bytes"] == (3 + 2 * 2) * model_bytes


def test_power_of_choice_draws_candidates_in_proportion_to_their_sizes() -> None:
    sizes = {"a": 1, "b": 3, "c": 6}
    selector: Any = SimpleNamespace(candidates=1, draws=0, sizes=sizes, ctx=SimpleNamespace(seed=0))
    selector.require = lambda *_: None
    counts = Counter(LossSelector.draw(selector, list(sizes), 1)[0] for _ in range(3000))
    assert [counts[name] / 3000 for name in sizes] == pytest.approx([0.1, 0.3, 0.6], abs=0.03)


@pytest.mark.parametrize("name", ["FedProto", "q-FedAvg", "power-of-choice"])
@pytest.mark.parametrize(
    ("protection", "reason"),
    [
        ({"epsilon": 8}, "noise hides|candidate's loss"),
        ({"epsilon": 8, "of": "records", "shuffle": None}, "outside of the protected|candidate's loss"),
        ({"updates": "secure-sum"}, "'secure-sum' would not hide|candidate's loss"),
    ],
    ids=["clients", "records", "secure-sum"],
)
def test_a_method_that_needs_one_clients_values_is_rejected_where_they_are_hidden(
    name: str, protection: dict[str, Any], reason: str
) -> None:
    with pytest.raises(ValueError, match=reason):
        train(per_round=3, **METHODS[name][0], **protection)


@pytest.mark.parametrize("algorithm", [FedProto, QFedAvg])
def test_min_count_keeps_in_prototypes_and_losses(
    algorithm: type, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True, min_count=2), tmp_path / "floors.json")
    with pytest.raises(HandlerError, match="'min_count' cannot check the values"):
        train(algorithm=algorithm)


def test_a_site_with_min_count_refuses_the_trainer_of_power_of_choice() -> None:
    settings: Any = SimpleNamespace(min_count=5, rules_in_force={"min_count": 5})
    with pytest.raises(ValueError, match="'min_count' may not hold"):
        require_honoured(settings, {"trainer": LossReporter})


class WithPoissonSampling(PowerOfChoice):
    def build(self, setup: Any) -> dict[str, Any]:
        layout = super().build(setup)
        layout["roles"]["server"]["coordinator"]["options"].update(sampling="poisson", clients=0.5)
        return layout


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"architecture": WithPoissonSampling}, "lacks the argument 'probability'"),
        ({"architecture": PowerOfChoice, "per_round": None}, "set 'per_round'"),
        ({"architecture": PowerOfChoice(1)}, "write at least 2"),
        ({"algorithm": {"type": FlipLabels, "options": {"share": 0.1}}}, "a share from 0.25 to 1"),
    ],
)
def test_a_setting_without_its_effect_is_rejected(options: dict[str, Any], reason: str) -> None:
    with pytest.raises((ValueError, rml.CallerError, HandlerError), match=reason):
        train(**options)
