"""Each process of a run is ended at chosen points of its program, and started again with --resume.

The signal is SIGKILL or SIGTERM, which restarted services, updates and pre-emptions use.

The final weights equal those of an undisturbed run, bit by bit.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.cli.demo.application import client, server
from roleml.cli.demo.options import DemoOptions
from roleml.shared.yaml_files import save_yaml
from tests.actors import DEADLINE_S, wait_until
from tests.broker.broker import Broker
from tests.broker.fixtures import fresh_vhost
from tests.faults.resumable import give_small_model
from tests.programs import Program

pytestmark = [pytest.mark.one_try("reconnection"), pytest.mark.broker]

#: how each process is ended, and at which point
Ends = dict[str, tuple[str, str]]

LONG = bool(os.environ.get("ROLEML_FAULTS"))

OPTIONS = DemoOptions(clients=3, rounds=4, epochs=2, select_ratio=0.7, seed=5)
CLIENTS = OPTIONS.client_names
EVERYBODY = [*CLIENTS, "server", "starter"]

TRAIN = "tests.faults.resumable:Trainer._train"
EPOCH = "tests.faults.resumable:Model.train"
SAVE = "roleml.core.actor.checkpoints:Checkpoints.save"
WRITE = "roleml.core.actor.checkpoints:Checkpoints._write"
ANSWER = "roleml.messaging.server:Server._answer_value"
ROUND = "roleml.library.federated.coordinator:FLCoordinator._round"
TELL = "roleml.library.federated.coordinator:FLCoordinator._tell"
ASK = "roleml.library.rounds.clients.answers:Answers.ask"
TAKE = "roleml.messaging.mailbox:Mailbox._take_answer"

#: the actor that is ended, the moment in words, and the point
ENDS = [
    ("client1", "before it trains", f"{TRAIN}:2:before"),
    ("client1", "in the middle of training", f"{EPOCH}:4:before"),
    ("client1", "after training, before its checkpoint", f"{TRAIN}:2:after"),
    ("client1", "while it writes a checkpoint", f"{WRITE}:2:before"),
    ("client1", "after a checkpoint, before it answers", f"{WRITE}:2:after"),
    ("client1", "after it answered", f"{ANSWER}:2:after"),
    ("server", "at the beginning of a round", f"{ROUND}:2:before"),
    ("server", "while its clients train", f"{ASK}:2:after"),
    ("server", "after a round, before its checkpoint", f"{TELL}:2:after"),
    ("server", "after a checkpoint", f"{SAVE}:3:after"),
    ("server", "when all is done, before its answer is safe", f"{ANSWER}:1:before"),
    ("server", "after it answered", f"{ANSWER}:1:after"),
    ("starter", "before its call is accepted", f"{TAKE}:1:before"),
    ("starter", "while it waits", f"{TAKE}:1:after"),
    ("starter", "before it reads the result", f"{TAKE}:2:before"),
]

#: the signal, and the time for running handlers to finish
SIGNALS = {
    "is killed": (signal.SIGKILL, 8.0),
    "is stopped": (signal.SIGTERM, 8.0),
    "is stopped in a hurry": (signal.SIGTERM, 0.1),
}
ALONE = [
    pytest.param({victim: (how, point)}, id=f"{victim} {how} {words}")
    for how in SIGNALS
    for victim, words, point in ENDS
]
#: The short form ends several processes in one run, since starting processes takes most of the time.
TOGETHER = [
    pytest.param(
        {
            "client1": ("is killed", f"{EPOCH}:4:before"),
            "client2": ("is killed", f"{WRITE}:2:after"),
            "server": ("is killed", f"{ASK}:2:after"),
            "starter": ("is killed", f"{TAKE}:1:after"),
        },
        id="by kill -9",
    ),
    pytest.param(
        {
            "client1": ("is stopped", f"{EPOCH}:4:before"),
            "client2": ("is stopped in a hurry", f"{EPOCH}:4:before"),
            "server": ("is stopped in a hurry", f"{ASK}:2:after"),
        },
        id="by SIGTERM",
    ),
]


class Run:
    """The processes of one run. A context manager, which kills them at its end."""

    def __init__(self, folder: Path, broker: str) -> None:
        self.folder = folder
        self._broker = broker
        self._programs: dict[str, Program] = {}
        self._stack = ExitStack()
        configs = {f"client{i + 1}": client(OPTIONS, f"client{i + 1}", i) for i in range(OPTIONS.clients)}
        for name, config in configs.items():
            options = {"journal": str(folder / f"{name}.journal")}
            config["roles"]["trainer"] |= {"class": "tests.faults.resumable.Trainer", "options": options}
            (folder / f"{name}.journal").touch()
        configs["server"] = server(OPTIONS, folder)
        roles: Any = configs["server"]["roles"]
        give_small_model(configs.values())
        library = "roleml.library"
        roles["configurator"] = {"class": f"{library}.federated.configurator.WarmUpClientConfigurator"}
        optimizer = {"type": f"{library}.mergers.server.FedAvgM"}
        roles["aggregator"]["impl"] = {"merger": {"constructor": optimizer}}
        roles["coordinator"]["callers"] = ["starter"]
        options = {"rounds": OPTIONS.rounds, "select_ratio": OPTIONS.select_ratio}
        configs["starter"] = {
            "name": "starter",
            "relationships": {"coordinator": ["server/coordinator"]},
            "roles": {"starter": {"class": "tests.faults.resumable.Starter", "options": options}},
        }
        for name, config in configs.items():
            save_yaml(str(folder / f"{name}.yaml"), dict(config))

    def __enter__(self) -> Run:
        return self

    def __exit__(self, *details: Any) -> None:
        self._stack.__exit__(*details)

    def start(self, names: Sequence[str], ends: Ends | None = None) -> None:
        for name in names:
            how, point = (ends or {}).get(name, ("is killed", "-"))
            number, stop_timeout_s = SIGNALS[how]
            self._programs[name] = self._stack.enter_context(
                Program(
                    self.folder,
                    *("tests.faults.resumable", number.name, point),
                    *("run", f"{name}.yaml", "--stop-timeout", str(stop_timeout_s)),
                    *("--broker", self._broker, "--checkpoint", "checkpoints", "--resume"),
                    *("--ready-file", f"{name}.ready"),
                    *(["--exit-when-done"] if name == "starter" else []),
                )
            )

    def wait_ready(self, names: Sequence[str]) -> None:
        wait_until(lambda: all((self.folder / f"{name}.ready").exists() for name in names), DEADLINE_S)

    def wait_ended(self, name: str, how: str = "is killed") -> None:
        """Wait for the end of a process, and check that the signal at its point ended it."""
        program = self._programs[name]
        assert program.end() == (-9 if how == "is killed" else 143), program.text
        (self.folder / f"{name}.ready").unlink(missing_ok=True)

    def kill_all(self) -> None:
        for name, program in self._programs.items():
            program.kill()
            program.end()
            (self.folder / f"{name}.ready").unlink(missing_ok=True)

    def weights(self) -> dict[str, Any]:
        """Wait for the end of the run, and return the server's weights."""
        starter = self._programs["starter"]
        assert starter.end() == 0, starter.text
        self.wait_ready(["server"])  # it may have just been restarted
        server = self._programs["server"]
        server.terminate()
        server.end()
        with np.load(self.folder / "model.npz") as file:
            return dict(file)

    def trainings(self) -> dict[str, list[str]]:
        """Return the epochs at which each client began to train."""
        return {name: (self.folder / f"{name}.journal").read_text().split() for name in CLIENTS}


@pytest.fixture(scope="module")
def undisturbed(broker_node: Broker, tmp_path_factory: pytest.TempPathFactory) -> Any:
    with new_run(broker_node, tmp_path_factory.mktemp("undisturbed")) as run:
        run.start([*CLIENTS, "server"])
        run.wait_ready([*CLIENTS, "server"])
        run.start(["starter"])
        return run.weights(), run.trainings()


def new_run(node: Broker, folder: Path) -> Run:
    vhost = fresh_vhost()
    node.add_vhost(vhost)
    return Run(folder, node.url(vhost=vhost))


@pytest.fixture
def run(broker_node: Broker, tmp_path: Path) -> Iterator[Run]:
    with new_run(broker_node, tmp_path) as run:
        yield run


def assert_equal(got: dict[str, Any], wanted: dict[str, Any]) -> None:
    assert got.keys() == wanted.keys()
    for name, array in wanted.items():
        np.testing.assert_array_equal(got[name], array)


@pytest.mark.parametrize("ends", ALONE if LONG else TOGETHER)
@pytest.mark.first_rows(1)
def test_a_run_with_restarted_processes_ends_with_the_weights_of_an_undisturbed_run(
    run: Run, undisturbed: Any, ends: Ends
) -> None:
    weights, trainings = undisturbed
    others = [*CLIENTS, "server"]

    def start_again(name: str) -> None:
        run.wait_ended(name, ends[name][0])
        run.start([name])

    run.start(others, ends)
    run.wait_ready(others)
    run.start(["starter"], ends)
    with ThreadPoolExecutor() as watchers:  # the order in which they end is unknown
        list(watchers.map(start_again, ends))
    assert_equal(run.weights(), weights)
    for name, began in run.trainings().items():
        assert sorted(set(began)) == sorted(trainings[name])
        # An interrupted client repeats one training.
        assert len(began) - len(trainings[name]) <= (name in ends)


@pytest.mark.check
def test_a_run_goes_on_after_all_processes_were_killed_at_once(run: Run, undisturbed: Any) -> None:
    weights, trainings = undisturbed
    others = [*CLIENTS, "server"]
    run.start(others, {"server": ("is killed", f"{ASK}:3:after")})
    run.wait_ready(others)
    run.start(["starter"])
    run.wait_ended("server")
    run.kill_all()
    run.start(EVERYBODY)
    assert_equal(run.weights(), weights)
    assert all(set(began) == set(trainings[name]) for name, began in run.trainings().items())
