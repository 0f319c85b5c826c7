"""A third of the clients is away for two rounds: on the virtual clock, and as processes over RabbitMQ."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.library.rounds import ClientPool
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.shared.yaml_files import save_yaml
from tests.actors import DEADLINE_S
from tests.library.architectures.absent import contributors, experiment_with, kind, rounds_of, simulate
from tests.programs import Program

pytestmark = [pytest.mark.one_try("reconnection"), pytest.mark.broker]

ARCHITECTURES = [kind("hierarchy", aggregators=1), "server", "gossip"]
IN_SECOND_TRAINING = "tests.faults.resumable:Model.train:2:before"


@pytest.mark.parametrize(
    "architecture", ARCHITECTURES if os.environ.get("ROLEML_FAULTS") else ARCHITECTURES[:1]
)
def test_the_same_clients_contribute_in_a_simulation_and_in_a_deployment(
    broker_url, tmp_path, monkeypatch, architecture
):
    monkeypatch.chdir(tmp_path)
    options = {"clients": 3, "rounds": 4, "deadline_s": 600}
    simulated = simulate(architecture, (100, 100, 100), {3: [[0, 105], [250, None]]}, **options)
    configs = experiment_with(architecture, **options).actor_configs()
    del configs["conductor"]
    roles = {}
    deployed = []

    def start_client(name, kill_at="-"):
        words = ["run", f"{name}.yaml", "--broker", broker_url]
        stack.enter_context(Program(tmp_path, "tests.faults.resumable", "SIGKILL", kill_at, *words))

    def wait_for_all_clients():
        pools = [
            each for role in roles.values() for each in vars(role).values() if isinstance(each, ClientPool)
        ]
        for pool in pools:
            pool.wait_for(len(pool.all()))

    def after_round(_, this):
        deployed.append(contributors(this.to_metrics()))
        if this.shown == 3:
            start_client("client3")
            wait_for_all_clients()

    monkeypatch.setattr(BaseCoordinator, "_tell", after_round)
    with contextlib.ExitStack() as stack:
        for name, config in configs.items():
            config["relationships"] = {
                key: list(map(str, each)) for key, each in config["relationships"].items()
            }
            if name.startswith("client"):
                save_yaml(f"{name}.yaml", config)
                start_client(name, IN_SECOND_TRAINING if name == "client3" else "-")
                continue
            for element in config["roles"].get("coordinator", {}).get("impl", {}).values():
                if "serializer_destination" in element:
                    element["serializer_destination"] = Path(element["serializer_destination"]).name
            builder = rml.ActorBuilder()
            builder.load_config({**config, "broker": broker_url})
            actor = builder.build()
            actor.start()
            stack.callback(actor.stop, 5)
            roles |= actor.roles
        wait_for_all_clients()
        roles["coordinator"].call_task("coordinator", "run").result(4 * DEADLINE_S)
    assert deployed == [clients for _, clients in rounds_of(simulated)] == ["123", "12", "12", "123"]
