"""Models of idle clients, whose memory a simulation frees."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
import pytest
import torch

import roleml.essentials as rml
from roleml.core.actor.elements import ElementInstance
from roleml.core.role.elements import ElementImplementation
from roleml.library.algorithms import Algorithm
from roleml.library.models.parameters import size_of
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.memory import Memory
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment, run
from roleml.simulation.actors.idle_models import IdleModels
from roleml.simulation.actors.restartable import in_one_thread
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.simulation.idle_clients import Model, Plain, Saved

HERE = Path(__file__).resolve().parent
ALL_STAY, NONE_STAYS = float("inf"), 0

CONFIG = """
profiles: [{name: server}, {name: client, count: 6}]
roles:
  server:
    client-selector: {class: roleml.library.federated.selector.ClientSelector}
    configurator: {class: roleml.library.federated.configurator.ClientConfigurator}
    aggregator:
      class: roleml.library.federated.aggregator.CollectiveAggregator
      impl: {merger: {class: roleml.library.mergers.numpy.ArrayDictAverager}}
    coordinator:
      class: roleml.library.federated.coordinator.FLCoordinator
      callers: []
      options: {clients: 3, algorithm: fedavg, evaluate_every: 2}
      impl:
        model: &model {class: idle_clients.Model, constructor_args: {seed: 0}}
  client.*:
    trainer:
      class: roleml.library.trainers.epoch.EpochTrainer
      callers: server
      impl:
        model: *model
        dataset: &data
          constructor: roleml.library.data.digits.digits
          constructor_args: {client: '$c[0-5]', clients: 6, batch_size: 100}
        dataset_test: *data
relationship_rules:
  server: {trainer: client.*}
  conductor: {coordinator: server, trainer: client.*}
relationship_links:
  server: {client: trainer}
experiment: {conductor: idle_clients.Compares, commands: [start]}
"""


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "config.yaml").write_text(CONFIG)
    found: dict[str, Any] = load_yaml(tmp_path / "config.yaml")
    return found


def outcome(config: dict[str, Any], limit_mb: float, command: str = "start") -> Any:
    """Run the simulation, and return the digests of the models."""
    section = {**config["experiment"], "idle_models_mb": limit_mb, "commands": [command]}
    return run(Experiment(HERE / "config.yaml", {**config, "experiment": section}).quieter()).result


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("algorithm", ["fedavg", "scaffold", "ditto", "fedbn"])
def test_the_weights_are_the_same_as_with_all_models_in_memory(
    config: dict[str, Any], algorithm: str
) -> None:
    config["roles"]["server"]["coordinator"]["options"]["algorithm"] = algorithm
    assert outcome(config, NONE_STAYS) == outcome(config, ALL_STAY)


def test_an_idle_client_keeps_its_personal_layers_of_the_best_round(config: dict[str, Any]) -> None:
    server = config["roles"]["server"]["coordinator"]
    server["options"] |= {"algorithm": "fedbn", "rounds": 2, "evaluate_every": 1, "test_at_clients": True}
    server["options"] |= {"metric": "clients.loss", "mode": "max"}  # so that the first round is the best
    idle, resident = (outcome(config, limit, "call coordinator run") for limit in (NONE_STAYS, ALL_STAY))
    assert idle["round"] == 0
    assert idle == resident


def test_a_handler_uses_one_thread_of_torch_wherever_it_runs() -> None:
    request = Request(Kind.TASK, ("server", "coordinator"), ("client1", "trainer"), "train", None)
    before = torch.get_num_threads()

    def handler() -> int:
        torch.set_num_threads(2)  # as if this thread had used torch before the simulation
        used: int = in_one_thread(lambda _, work: work(), request, torch.get_num_threads)
        return used

    try:
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(handler).result() == 1
    finally:
        torch.set_num_threads(before)


def test_the_rest_of_small_updates_is_kept_with_an_idle_model(config: dict[str, Any]) -> None:
    config["roles"]["server"]["coordinator"]["options"]["updates"] = ["delta", "top-k"]
    assert outcome(config, NONE_STAYS) == outcome(config, ALL_STAY)


@pytest.mark.parametrize("model", ["Plain", "Saved"])
def test_other_models_than_those_of_the_template_are_also_restored(
    config: dict[str, Any], model: str
) -> None:
    for role in config["roles"].values():
        for each in role.values():
            if "model" in each.get("impl", {}):
                each["impl"]["model"] = {"class": f"idle_clients.{model}"}
    config["roles"]["server"]["coordinator"]["options"].pop("evaluate_every")
    stayed = outcome(config, ALL_STAY, "start --clients")
    assert outcome(config, NONE_STAYS, "start --clients") == stayed
    assert len(set(stayed)) > 4


class Fails(EpochTrainer):
    @rml.Task(expand=True)
    def fail(self, _: Any) -> None:
        model = self.model()
        raise RuntimeError(f"a {type(model).__name__} cannot do this")


class Held(EpochTrainer):
    """A trainer that keeps a reference to its model."""

    @rml.Service(expand=True)
    def hold(self, _: Any) -> None:
        self.held = self.model()


@pytest.fixture
def actors() -> Iterator[Actors]:
    made = Actors()
    yield made
    made.stop()


class Clients:
    """Trainers whose models are freed, by default as soon as they are idle."""

    def __init__(
        self,
        actors: Actors,
        cls: type[EpochTrainer],
        model: type[Any],
        number: int = 1,
        limit_mb: float = NONE_STAYS,
    ) -> None:
        self.idle = IdleModels(limit_mb)
        self.roles = [cls() for _ in range(number)]
        for i, role in enumerate(self.roles):
            actor = actors.make(f"client{i}", {"trainer": role})
            data = [(torch.ones(4, 64), torch.arange(4))]
            actor.implement_element("trainer", "model", ElementImplementation(cls=model))
            actor.implement_element("trainer", "dataset", ElementImplementation(impl=data))
            actor.pace_with(partial(self.idle.pace, actor))
            actor.start()
        self.server = Probe()
        actors.start("server", {"server": self.server})

    def call(self, channel: str, client: int = 0, **payloads: Any) -> Any:
        return self.server.call(at(f"client{client}/trainer"), channel, {}, payloads)

    def train(self, client: int = 0, **payloads: Any) -> Any:
        task = self.server.call_task(at(f"client{client}/trainer"), "train", {}, payloads)
        return task.result(DEADLINE_S)

    def resident(self, client: int = 0) -> Any:
        element = self.roles[client].model
        assert isinstance(element, ElementInstance)
        return element.resident


def test_the_model_of_a_failed_handler_is_freed(actors: Actors) -> None:
    clients = Clients(actors, Fails, Model, 2)
    with pytest.raises(rml.HandlerError, match="cannot do this"):
        clients.server.call_task(at("client0/trainer"), "fail").result(DEADLINE_S)
    # Models are freed after each handler. The thread of the failed one may still have the error.
    wait_until(lambda: clients.train(1) and clients.resident(0) is None)


@pytest.mark.parametrize(("models_in_limit", "stays"), [(1.5, True), (0.5, False)])
def test_a_model_that_cannot_drop_its_weights_goes_to_a_file_only_beyond_the_limit(
    actors: Actors, models_in_limit: float, stays: bool
) -> None:
    limit_mb = models_in_limit * size_of(MLPClassifierModel().state_dict()) / 1e6
    clients = Clients(actors, EpochTrainer, MLPClassifierModel, limit_mb=limit_mb)
    clients.train(update=MLPClassifierModel().get_params())
    assert clients.roles[0].replaced_params
    assert (clients.resident() is not None) is stays
    clients.idle.close()


class Drawing(Saved):
    def __init__(self) -> None:
        super().__init__()
        self.drawn = random.random(), torch.rand(1)


def test_a_model_that_is_built_again_does_not_change_the_random_numbers(actors: Actors) -> None:
    clients = Clients(actors, EpochTrainer, Drawing)
    clients.call("get-model")
    assert clients.resident() is None
    of_python, of_torch = random.getstate(), torch.get_rng_state()
    assert isinstance(clients.roles[0].model(), Drawing)
    clients.idle.close()
    assert random.getstate() == of_python
    assert torch.equal(torch.get_rng_state(), of_torch)


def test_a_model_with_another_reference_stays_in_memory(actors: Actors) -> None:
    clients = Clients(actors, Held, Model)
    clients.call("hold")
    clients.train()
    assert clients.resident() is vars(clients.roles[0])["held"]


def test_parameters_that_a_server_replaces_are_dropped(actors: Actors) -> None:
    clients = Clients(actors, EpochTrainer, Model)
    first = clients.train()
    assert clients.call("get-model").keys() == first.keys()  # the server has not replaced them yet
    clients.train(update=first)
    with pytest.raises(rml.HandlerError, match="idle_models_mb"):
        clients.call("get-model")
    clients.call("apply-update", update=first)
    assert all(map(torch.equal, clients.call("get-model").values(), first.values(), strict=True))


def test_only_parameters_that_a_server_does_not_send_are_kept(actors: Actors) -> None:
    clients = Clients(actors, EpochTrainer, Model)
    params = clients.train()
    sent = {name: value for name, value in params.items() if name.startswith("1.")}
    assert clients.train(update=sent).keys() == sent.keys()
    kept = clients.roles[0].model().state_dict()["module"]
    assert kept.keys() == params.keys() - sent.keys()
    assert not torch.equal(kept["0.running_mean"], params["0.running_mean"])
    assert clients.train(update=sent).keys() == sent.keys()
    with pytest.raises(rml.HandlerError, match="idle_models_mb"):
        clients.train(update={"1.weight": sent["1.weight"]})  # the client no longer has "1.bias"


def test_equal_states_are_stored_once(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    clients = Clients(actors, EpochTrainer, Saved, 3)
    weights = clients.call("get-model")["weights"] + 1
    for client in range(3):
        clients.call("apply-update", client, update={"weights": weights})
    (folder,) = tmp_path.iterdir()
    (file,) = folder.iterdir()
    assert file.stat().st_size == weights.nbytes
    clients.idle.close()
    assert not folder.exists()


def test_a_model_without_a_state_stays_in_memory(actors: Actors) -> None:
    clients = Clients(actors, EpochTrainer, Plain)
    clients.call("get-model")
    assert clients.resident() is not None


def test_an_algorithm_without_a_state_stays_in_memory() -> None:
    memory = Memory()
    memory.algorithm = algorithm = type("Counts", (Algorithm,), {"rounds": 3})()
    memory.updates.lost = lost = np.ones(3)
    values, fill = memory.free()
    assert vars(memory.updates)["lost"] is None
    fill(values)
    assert memory.algorithm is algorithm
    assert memory.updates.lost is lost


def test_the_state_of_an_algorithm_is_also_freed(actors: Actors) -> None:
    clients = Clients(actors, EpochTrainer, Model)
    (role,) = clients.roles
    params = clients.train()
    state: dict[str, Any] = {"control": {}, "counted": {}}
    scaffold = {"algorithm": {"type": "scaffold", "options": {}}}
    for _ in range(2):
        task = clients.server.call_task(
            at("client0/trainer"), "train", scaffold, {"update": params, "state": state}
        )
        task.result(DEADLINE_S)
    assert cast("ElementInstance[Any]", role.round_memory).resident is None
    assert len(role.state_dict()["algorithm"]["state"]["own"]) == 2  # restored for a checkpoint
