"""Runs on an accelerator, compared with the CPU. `test_accelerator.py` and `make test-gpu` start them."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml
from torch import nn

from roleml import federated
from roleml.core.actor import rng_state
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.turns import on_device
from roleml.library.rounds.late_answers import LateAnswers
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.executors import waiting
from roleml.simulation import Experiment, run
from tests.accelerator.target import IS_REAL, NAME, TOLERANCE
from tests.actors import DEADLINE_S, wait_until
from tests.combinations import choices
from tests.combinations.network import CLIENTS
from tests.combinations.pairs import Pair, Run, covering
from tests.matrices import with_each_value

X = np.random.default_rng(0).normal(size=(90, 4)).astype(np.float32)
Y = (X[:, 0] > 0).astype(int)

#: The lists of the manual with each step once. Noise cannot be seeded, and so has its own test.
UPDATES = ["none", "delta half", "delta int4 zstd", "delta low-rank int8", "delta random-k", "delta top-k"]
OPTIONS = {
    **{name: choices.OPTIONS[name] for name in ("algorithm", "merger", "optimizer", "late")},
    "updates": [*UPDATES, "secure-sum"],
    "noise": ["none", "clip"],
}


def is_refused(pair: Pair) -> bool:
    values = {value for _, value in pair}
    need_updates = {"scaffold", "fednova", "median", "trimmed-mean", "krum", "counted"}
    return bool(choices.refusal(pair) or ("secure-sum" in values and values & need_updates))


#: `make combinations` runs each pair of values, and `make test` with `make test-long` each value
ALL = bool(os.environ.get("ROLEML_ALL_COMBINATIONS"))
PAIRS = covering(OPTIONS, is_refused)
RUNS = PAIRS if ALL else with_each_value(PAIRS, dict.items)


def delay_one_client(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Let the first answer of one client arrive at the end of the second round. Return the event of that."""
    released, take_part, take_late = threading.Event(), EpochTrainer._take_part, LateAnswers.add_to

    def slow(self: EpochTrainer, *args: Any) -> Any:
        if str(self.id).startswith("client1/"):
            with waiting():
                assert released.wait(DEADLINE_S)
        return take_part(self, *args)

    def patient(self: LateAnswers, total: Any) -> None:
        this = total.round
        is_end = this.number == 1 and len(this.answers) == CLIENTS - 1
        if is_end:
            released.set()
            with waiting():
                wait_until(lambda: not self.open._arrived.empty())
        take_late(self, total)
        assert len(this.late_answers) == is_end

    monkeypatch.setattr(EpochTrainer, "_take_part", slow)
    monkeypatch.setattr(LateAnswers, "add_to", patient)
    return released


def weights_after(options: Run, where: str) -> dict[str, torch.Tensor]:
    """Train the network with each kind of entry for two rounds, and return the server's weights."""
    secure = options["updates"] == "secure-sum"
    config = choices.config_of({**options, "updates": "none"} if secure else options)
    server, trainer = config["roles"]["server"], config["roles"]["client.*"]["trainer"]
    own = server["coordinator"]["options"]
    own |= {
        "rounds": 2,
        "updates": [*(own["updates"] or ["delta"]), "secure-sum"] if secure else own["updates"],
    }
    server["configurator"]["options"]["num_epochs"] = 1
    trainer["impl"]["dataset"]["constructor_args"]["batch_size"] = 128
    trainer["impl"]["model"]["constructor_args"]["device"] = where  # the server has the same element
    config["experiment"]["seed"] = 1
    Path("config.yaml").write_text(yaml.safe_dump(config), encoding="utf-8")
    found, test = [], FLCoordinator._test

    def record(self: FLCoordinator, this: Any) -> None:
        assert not this.failed
        found.append(self.model().get_params())
        with on_device(self.model()):
            assert {each.device.type for each in self.model().get_params().values()} == {where}
        test(self, this)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FLCoordinator, "_test", record)
        released = delay_one_client(patch) if options["late"] == "counted" else None
        run(Experiment.load("config.yaml").quieter())
    assert released is None or released.is_set()
    first, last = found
    assert {each.device.type for each in last.values()} == {"cpu"}
    assert not torch.equal(first["head.weight"].cpu(), last["head.weight"].cpu())
    return {name: each.cpu() for name, each in last.items()}


def network(*more: nn.Module) -> nn.Module:
    torch.default_generator.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 8), *more, nn.Tanh(), nn.Linear(8, 2))


def predictions(module: nn.Module, where: str, **options: Any) -> Any:
    options = {"clients": 3, "rounds": 2, "metric": "loss", **options}
    return federated.train(module, (X, Y), device=where, quiet=True, **options).predict_proba(X)


@pytest.mark.first_rows(3)
@pytest.mark.parametrize("options", RUNS, ids=lambda run: "-".join(run.values()).replace(" ", "+"))
def test_a_combination_gives_the_weights_of_the_cpu(options: Run) -> None:
    # another rounding can change the level of a quantised number, or the numbers that 'top-k' sends
    limits = {"atol": 0.02, "rtol": 0.02} if IS_REAL else {}
    torch.testing.assert_close(weights_after(options, NAME), weights_after(options, "cpu"), **limits)


@pytest.mark.parametrize("optimizer", ["adamw", "torch.optim.Adagrad"])
def test_an_optimiser_trains_the_moved_parameters(optimizer: str) -> None:
    found, wanted = (predictions(network(), each, optimizer=optimizer, lr=0.1) for each in (NAME, "cpu"))
    np.testing.assert_allclose(found, wanted, atol=TOLERANCE)
    assert (found.argmax(axis=1) == Y).mean() > 0.8


def test_a_loss_and_a_second_optimiser_move_with_the_module() -> None:
    class Scaled(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.scale = nn.Parameter(torch.ones(2))

    class Model(SimpleTorchXYModel):
        def build_model(self) -> Any:
            module, loss = network(), Scaled()
            self.others = [torch.optim.SGD(module[0].parameters())]
            return module, torch.optim.SGD([*module.parameters(), loss.scale]), loss

    model: Any = Model(device=NAME)
    moved = [*model.module.parameters(), model.criterion.scale]
    assert {each.device.type for each in moved} == {NAME}
    assert list(map(id, model.optimizer.param_groups[0]["params"])) == list(map(id, moved))
    assert list(map(id, model.others[0].param_groups[0]["params"])) == list(map(id, moved[:2]))


@pytest.mark.parametrize(
    "options",
    [
        {"updates": ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1e-5, "at": at}}, *more]}
        for at, more in (("clients", []), ("server", ["secure-sum"]))
    ],
)
def test_little_noise_gives_about_the_result_of_the_cpu(options: dict[str, Any]) -> None:
    found, wanted = (predictions(network(nn.BatchNorm1d(8)), each, **options) for each in (NAME, "cpu"))
    np.testing.assert_allclose(found, wanted, atol=1e-3)


def test_single_records_can_be_protected() -> None:
    found = predictions(network(), NAME, epsilon=8, of="records", lr=1.0, clients=1, batch_size=16)
    assert np.isfinite(found).all()
    assert np.abs(found - network()(torch.tensor(X)).softmax(1).detach().numpy()).max() > 0.05


def test_the_seed_decides_the_dropout_on_the_device() -> None:
    found = []
    for before, seed in ((1, 5), (2, 5), (2, 6)):
        torch.manual_seed(before)
        found.append(predictions(network(nn.Dropout(0.5)), NAME, seed=seed))
    np.testing.assert_array_equal(found[0], found[1])
    assert not np.allclose(found[1], found[2])


def test_the_generator_of_the_device_is_saved_and_restored() -> None:
    states, wanted = rng_state.capture(), torch.rand(3, device=NAME).tolist()
    assert torch.rand(3, device=NAME).tolist() != wanted
    rng_state.restore(states)
    assert torch.rand(3, device=NAME).tolist() == wanted


@pytest.mark.parametrize(("algorithm", "then"), [("scaffold", NAME), ("ditto", "cpu")])
def test_a_run_continues_on_either_device(algorithm: str, then: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def train(where: str, **options: Any) -> Any:
        monkeypatch.setenv("ROLEML_DEVICE", where)
        module = network(nn.BatchNorm1d(8))
        return predictions(module, None, algorithm=algorithm, optimizer="adam", lr=0.01, **options)

    train(NAME, rounds=1, checkpoint="state")
    found = train(then, checkpoint="state", resume=True)
    np.testing.assert_allclose(found, train("cpu"), atol=10 * TOLERANCE)
