"""Federated averaging while clients die at random and return later. The server is restarted once."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.demo.application import client, server
from roleml.cli.demo.options import DemoOptions
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.yaml_files import save_yaml
from tests.actors import wait_until
from tests.broker.broker import Broker
from tests.broker.fixtures import fresh_vhost
from tests.faults.resumable import give_small_model
from tests.programs import Program

pytestmark = [pytest.mark.long, pytest.mark.broker, pytest.mark.timeout(900)]

LONG = bool(os.environ.get("ROLEML_FAULTS"))

#: `make faults` has 20 clients and 50 rounds
OPTIONS = DemoOptions(clients=20 if LONG else 6, rounds=50 if LONG else 12, epochs=5, seed=3)
EVERYBODY = [*OPTIONS.client_names, "server"]
#: The loss is 4 before the training, and 0.5 after it.
TOLERANCE = 0.1
TRAINING_S = 0.5
#: enough for 50 rounds of 21 processes on a busy machine
DEADLINE_S = 400.0 if LONG else 300.0


class SlowTrainer(EpochTrainer):
    """Takes some time for each training, like a real device."""

    def _train(self, *args: Any) -> dict[str, Any]:
        time.sleep(TRAINING_S)
        return super()._train(*args)


class Starter(rml.Role):
    """Starts the run, and records its rounds."""

    def __init__(self) -> None:
        super().__init__()
        self.rounds: dict[int, rml.Args] = {}

    @rml.EventHandler("coordinator", "round-completed")
    def on_round(self, _: rml.RoleInstanceID, args: rml.Args, __: rml.Payloads) -> None:
        self.rounds[args["round"]] = args


def configurations(folder: Path) -> dict[str, Any]:
    """Return the configuration of each actor. The server saves checkpoints."""
    configs: dict[str, Any] = {}
    for index, name in enumerate(OPTIONS.client_names):
        configs[name] = client(OPTIONS, name, index)
        configs[name]["roles"]["trainer"]["class"] = f"{__name__}.SlowTrainer"
    configs["server"] = server(OPTIONS, folder)
    configs["server"]["roles"]["coordinator"] |= {
        "callers": ["starter"],
        "options": {"clients": 0.5, "wait_for_lost": False},
    }
    give_small_model(configs.values())
    return configs


class Processes:
    """The processes, one for each actor. A killed client loses its state."""

    def __init__(self, folder: Path, broker: str, stack: ExitStack) -> None:
        self._folder, self._broker, self._stack = folder, broker, stack
        self._programs: dict[str, Program] = {}
        configs = configurations(folder)
        configs["server"] |= {"checkpoint": "checkpoints", "resume": True}
        for name, config in configs.items():
            save_yaml(str(folder / f"{name}.yaml"), dict(config))

    def start(self, name: str) -> None:
        arguments = ["run", f"{name}.yaml", "--broker", self._broker, "--ready-file", f"{name}.ready"]
        self._programs[name] = self._stack.enter_context(Program(self._folder, "roleml", *arguments))

    def ready(self) -> list[str]:
        return [name for name in EVERYBODY if (self._folder / f"{name}.ready").exists()]

    def wait_ready(self) -> None:
        wait_until(lambda: self.ready() == EVERYBODY, DEADLINE_S)

    def kill(self, name: str) -> None:
        self._programs[name].kill()
        self._programs[name].end()
        (self._folder / f"{name}.ready").unlink()


STARTER = {
    "name": "starter",
    "relationships": {"coordinator": ["server/coordinator"]},
    "roles": {"starter": {"class": Starter}},
}


def start_here(stack: ExitStack, config: Mapping[str, Any], broker: str) -> Any:
    """Start an actor in this process, and return its roles."""
    builder = rml.ActorBuilder()
    builder.load_config({**config, "broker": broker})
    actor = stack.enter_context(builder.build())
    actor.start()
    return actor.roles


@contextmanager
def new_run(node: Broker, folder: Path) -> Iterator[tuple[Processes, Starter]]:
    """Start all processes of a run, and an actor in this process that starts the run."""
    vhost = fresh_vhost()
    node.add_vhost(vhost)
    with ExitStack() as stack:
        processes = Processes(folder, node.url(vhost=vhost), stack)
        for name in EVERYBODY:
            processes.start(name)
        processes.wait_ready()
        yield processes, start_here(stack, STARTER, node.url(vhost=vhost))["starter"]


def begin(starter: Starter) -> rml.TaskInvocation:
    return starter.call_task("coordinator", "run", {"num_rounds": OPTIONS.rounds}, key="run")


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, float]:
    """Return the result of a run without deaths, in one process."""
    with ExitStack() as stack:
        for config in configurations(tmp_path_factory.mktemp("undisturbed")).values():
            start_here(stack, config, "embedded://undisturbed")
        starter = start_here(stack, STARTER, "embedded://undisturbed")["starter"]
        result: Mapping[str, float] = begin(starter).result(DEADLINE_S)
        return result


def test_dying_clients_and_a_restarted_server_do_not_harm_the_result(
    broker_node: Broker, tmp_path: Path, undisturbed: Mapping[str, float]
) -> None:
    chance, dead, deaths = random.Random(5), dict[str, float](), 0
    with new_run(broker_node, tmp_path) as (processes, starter):
        run, finished = begin(starter), list[Any]()
        run.add_done_callback(finished.append)
        server_lives = True  # the first one
        while not finished:
            time.sleep(chance.uniform(0.5, 2.0))
            for name in [name for name, back_s in dead.items() if back_s < time.monotonic()]:
                del dead[name]
                processes.start(name)
            alive = [name for name in processes.ready() if name != "server"]
            if len(alive) > OPTIONS.clients // 2:  # on a busy machine, clients take long to start
                processes.kill(victim := chance.choice(alive))
                dead[victim], deaths = time.monotonic() + chance.uniform(1.0, 5.0), deaths + 1
            if server_lives and "server" in processes.ready() and len(starter.rounds) > OPTIONS.rounds // 2:
                processes.kill("server")
                processes.start("server")
                server_lives = False
        result = run.result(DEADLINE_S)
    assert abs(result["loss"] - undisturbed["loss"]) <= TOLERANCE, (result, undisturbed)
    assert not server_lives
    assert deaths > OPTIONS.rounds // 5
    assert any(args["lost"] for args in starter.rounds.values())
