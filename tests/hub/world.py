"""A hub and its sites as processes, each with its own broker user, and studies for them."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from roleml import simulation
from roleml.hub.at_user.client import HubClient, connect
from roleml.hub.at_user.downloads import fetch
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import OPEN, RunView
from roleml.hub.common.signatures import public_key
from roleml.shared.process_tree import is_running
from tests.broker.broker import Broker
from tests.broker.provisioned import PASSWORD, provisioned
from tests.expired_waits import LongWait
from tests.programs import ROOT, Program

USERS, ADMIN = ["alice", "bob"], "carol"
DEADLINE_S = 300.0


def write(file: Path, document: Any) -> Path:
    file.with_suffix(".new").write_text(yaml.safe_dump(document, sort_keys=False), encoding="utf-8")
    return file.with_suffix(".new").replace(file)


def study(folder: Path, name: str, clients: int, lr: float = 0.03, **fleet: Any) -> Path:
    """Write a run of six rounds, which pauses after the second one while `NAME.gate` exists."""
    shutil.copy(Path(__file__).with_name("application.py"), folder)

    def elements(client: Any) -> dict[str, Any]:
        data = {
            "dataset": {"type": "application.Points", "options": {"client": client}},
            "combiner": "roleml.library.data.batches.combine",
            "sampler": {"type": "random-oneoff", "options": {"seed": client}},
            "batch_size": 10,
        }
        return {
            "model": {"class": "application.Model", "constructor_args": {"lr": lr}},
            "dataset": {
                "constructor": "roleml.library.data.views.DatasetViewFactory",
                "constructor_args": data,
            },
        }

    gate = str(folder / f"{name}.gate")
    server = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "aggregator", "impl": {"merger": {"class": "average"}}},
        "coordinator": {
            "class": "coordinator",
            "options": {"rounds": 6, "clients": 1.0},
            "impl": elements(99),
        },
    }
    trainer = {"class": "application.Trainer", "options": {"gate": gate}, "impl": elements("$c[0-9]")}
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": clients}],
        "roles": {"server": server, "client.*": {"trainer": trainer}},
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"]},
        "fleet": fleet,
    }
    return write(folder / f"{name}.yaml", config)


def alone(file: Path) -> tuple[list[float], float]:
    """Return the weights and the loss of a study in a simulation."""
    config, saved = yaml.safe_load(file.read_text(encoding="utf-8")), file.with_suffix(".npz")
    config["roles"]["server"]["coordinator"]["impl"]["model"] |= {
        "serializer": "roleml.library.recorder.model_file.write_npz",
        "serializer_mode": "binary",
        "serializer_destination": str(saved),
    }
    outcome = simulation.run(simulation.Experiment(file, config).quieter())
    return weights_in(saved), outcome.result["loss"]


def weights_in(file: Path) -> list[float]:
    with np.load(file) as arrays:
        return list(arrays["weights"])


class World(contextlib.ExitStack):
    """The programs of a test. Their files are `NAME.yaml`, `NAME.log` and `roleml-NAME/` in one folder."""

    def __init__(self, folder: Path, urls: dict[str, str]) -> None:
        super().__init__()
        self.folder, self.urls = folder, urls
        self.trusts = {user: public_key(folder / "keys", user) for user in USERS}
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.clients: dict[str, HubClient] = {}

    def configure(self, name: str, **settings: Any) -> None:
        write(self.folder / f"{name}.yaml", {"trusts": self.trusts, **settings})

    def start(self, name: str, **environment: str) -> None:
        if not (self.folder / f"{name}.yaml").exists():
            self.configure(name)
        command = ["hub" if name == "hub" else "join", f"{name}.yaml", "--broker", self.urls[name]]
        with (self.folder / f"{name}.log").open("ab") as log:
            self.programs[name] = subprocess.Popen(
                [sys.executable, "-m", "roleml", *command],
                cwd=self.folder,
                stdout=log,
                stderr=log,
                env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
            )
        self.callback(self.end, name)

    def start_all(self, *names: str) -> None:
        """Start programs, and wait until the hub knows them."""
        before = {name: self.log(name).count("stands by") for name in names}
        for name in names:
            self.start(name)
        self.until(lambda: all(self.log(name).count("stands by") > before[name] for name in names))

    def end(self, name: str, how: int = signal.SIGKILL) -> int:
        """End a program, and wait until the processes of its runs have followed it."""
        self.programs[name].send_signal(how)
        code = self.programs[name].wait()
        self.until(lambda: not self.processes(name))
        return code

    def kill(self, name: str, pid: int) -> None:
        """Kill one of the `processes` of a machine."""
        os.kill(pid, signal.SIGKILL)

    def log(self, name: str) -> str:
        file = self.folder / f"{name}.log"
        return file.read_text(encoding="utf-8") if file.exists() else ""

    def processes(self, name: str, number: int | str = r"\d+") -> list[int]:
        """Return the living processes that a machine has started for a run."""
        pids = map(int, re.findall(rf"run {number} of \w+ has the process (\d+)", self.log(name)))
        return [pid for pid in pids if self.is_running(name, pid)]

    def is_running(self, name: str, pid: int) -> bool:
        return is_running(pid, str(self.folder))

    def client(self, user: str = "alice") -> HubClient:
        if user not in self.clients:
            self.clients[user] = self.enter_context(connect(self.urls[user]))
        return self.clients[user]

    def command(self, user: str, *words: str) -> Program:
        return self.enter_context(Program(self.folder, "roleml", *words, "--broker", self.urls[user]))

    def submit(self, file: Path, user: str = "alice", *, signed: bool = True) -> int:
        key = self.folder / "keys" / f"{user}.key" if signed else None
        number = self.client(user).submit(read_submission(file, key_file=key))
        assert number is not None
        return number

    def held(self, file: Path) -> int:
        """Submit a study, and return when it has reached its gate."""
        file.with_suffix(".gate").touch()
        number = self.submit(file)
        self.seen(number, at_gate)
        return number

    def seen(self, number: int, condition: Callable[[RunView], object], user: str = "alice") -> RunView:
        wait = LongWait(DEADLINE_S)
        for view in self.client(user).follow(number):
            if view is not None and condition(view):
                return view
            wait.check(lambda view=view: f"{view}\n{self.log('hub')}")
        raise AssertionError(f"{view}\n{self.log('hub')}")

    def ended(self, number: int, user: str = "alice") -> RunView:
        return self.seen(number, lambda view: view.state not in OPEN, user)

    def result(self, number: int, user: str = "alice") -> Path:
        self.seen(number, lambda view: view.state == "finished", user)
        return fetch(self.client(user), number, self.folder / "fetched" / str(number))[1].folder

    def until(self, condition: Callable[[], object]) -> None:
        wait = LongWait(DEADLINE_S)
        while not condition():
            wait.check(lambda: "\n".join(map(self.log, self.urls)))
            time.sleep(0.2)


def at_gate(view: RunView) -> bool:
    working = [text for text in view.waiting.values() if text.startswith(("working for", "seems to hang"))]
    return view.position == "round 2/6" and len(working) == len(view.hosts)


@contextlib.contextmanager
def world_on(broker: Broker, vhost: str, folder: Path, names: list[str]) -> Iterator[World]:
    urls = {name: broker.url(name, PASSWORD + name, vhost) for name in ("hub", *USERS, ADMIN, *names)}
    with provisioned(broker, vhost, list(urls)), World(folder, urls) as world:
        world.configure("hub", devices=names, users=USERS, admins=[ADMIN])
        yield world
