"""One fleet on a private broker, from the invitations to the delivered model, with the cost of each step."""

from __future__ import annotations

import contextlib
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import psutil

from benchmarks.hub.changing_fleet.machines import BROKER_SETTINGS
from benchmarks.hub.large_fleet.threads import ThreadSites
from roleml.hub.at_user.client import HubClient, connect
from roleml.hub.common.messages import OPEN
from roleml.messaging.rabbitmq.private.node import HERE
from tests.broker.node import Node
from tests.faults.proxy import Proxy

STUDY = "fleet"
ALICE = f"{STUDY}/alice.invitation"
TIMEOUT_S = 1800.0
REMOVALS = 3
#: With the default of 8 s, the heartbeats of 2,000 sites would keep more than one of the cores busy.
HEARTBEAT_S = 60
#: The statistics for the management UI would take another half of a core.
SETTINGS = {**BROKER_SETTINGS, "management_agent.disable_metrics_collector": "true"}
#: the share of the connected sites that enrol after the run has begun
LATE_SHARE = 0.02
#: With this line in its file, the hub starts no server, so that all sites have judged the run before it does.
_PAUSE = "min_free_mb: 1000000000\n"


class Cost(NamedTuple):
    """The hub's CPU time for one join or round, and the time that this has taken."""

    cpu_s: float
    seconds: float


class Fleet(contextlib.ExitStack):
    """A broker, a hub and its sites in one folder. Call the public methods in their order."""

    def __init__(self, folder: Path, invited: int) -> None:
        super().__init__()
        self.invited = invited
        self._folder = folder
        self._names = [f"sensor{number:06}" for number in range(invited + REMOVALS)]
        self._sites: ThreadSites
        self._node: Node
        self._hub: psutil.Process
        self._client: HubClient

    def invite(self) -> float:
        """Start the broker, and return the seconds that `roleml hub init` takes for all sites."""
        self._node = self.enter_context(Node(plugins=["rabbitmq_management"], settings=SETTINGS))
        readings = np.random.default_rng(0).uniform(0, 50, (300, 2))
        rows = [
            f"{heat:.3f},{shake:.3f},{'worn' if heat + shake > 50 else 'fine'}" for heat, shake in readings
        ]
        (self._folder / "readings.csv").write_text("\n".join(["heat,shake,state", *rows, ""]))
        rules = {"approve": False, "verify_keys": False, "data": str(self._folder / "readings.csv")}
        (self._folder / "rules.yaml").write_text(json.dumps(rules))
        (self._folder / "names.txt").write_text("\n".join(self._names))
        return self._init("--sites", "@names.txt", "--users", "alice", "--device-file", "rules.yaml")

    def remove_some(self) -> float:
        """Return the median seconds for removing one site."""
        return statistics.median(self._init("--remove", self._names.pop()) for _ in range(REMOVALS))

    def enrol(self, count: int) -> Cost:
        """Start the hub, and connect so many sites. The hub's time includes the check-ins of earlier ones."""
        self._hub = self._launch("hub", "hub", f"{STUDY}/hub.yaml")
        self._sites = self.enter_context(ThreadSites())
        self._client = self.enter_context(connect(str(self._folder / ALICE)))
        self._switch_on(1)  # the first process has to import RoleML
        return self._measure(lambda: self._switch_on(count - 1), count - 1)

    def enrol_one_process(self) -> int:
        """Start `roleml join`, and return the bytes that it has received and stored when it stands by."""
        relay = self.enter_context(Proxy(self._node.port))
        invitation = self._invitation(self._names[-1])
        invitation.write_text(invitation.read_text().replace(f":{self._node.port}/", f":{relay.port}/"))
        self._launch("device", "join", str(invitation))
        files = [invitation, *invitation.with_name(f"roleml-{self._names[-1]}").rglob("*")]
        return relay.down.nbytes + sum(file.stat().st_size for file in files if file.is_file())

    def stand_by(self, seconds: float) -> dict[str, tuple[float, int]]:
        """Return the cores and the bytes of memory that the hub and the broker use while nothing happens."""
        processes = {"hub": self._hub, "broker": psutil.Process(self._node.pid)}
        before = {name: _cpu_s(process) for name, process in processes.items()}
        time.sleep(seconds)
        return {
            name: ((_cpu_s(process) - before[name]) / seconds, process.memory_info().rss)
            for name, process in processes.items()
        }

    def train(self, rounds: int, per_round: int, late: int) -> Cost:
        """Make a run during which `late` further sites enrol. Return the cost of a round after that."""
        training = {"model": "mlp", "data": "readings.csv", "target": "state", "updates": "secure-sum"}
        training |= {"rounds": rounds, "per_round": per_round}
        wishes = {"open": True, "deliver_as": "wear", "sample_size": per_round}
        (self._folder / "nightly.yaml").write_text(json.dumps({"federated": training, "fleet": wishes}))
        file = self._folder / STUDY / "hub.yaml"
        settings = file.read_text()
        file.write_text(settings + _PAUSE)
        self._roleml("submit", "nightly.yaml", "--broker", ALICE)
        self._wait("all sites accept the run", self._have_all_accepted)
        file.write_text(settings)
        self._wait("the first round", self._count_rounds)
        self._switch_on(late)
        self._wait("the late sites accept the run", self._have_all_accepted)
        first = self._count_rounds() + 1
        last = rounds - 1
        if first >= last:
            raise RuntimeError("the run has ended too early for a measurement; give it more --rounds")
        self._wait_for_round(first)
        return self._measure(lambda: self._wait_for_round(last), last - first)

    def deliver(self) -> tuple[float, float]:
        """Return the seconds from the run's end until all sites have the model, and its test accuracy."""
        view = self._client.wait(1, lambda view: view.state not in OPEN, TIMEOUT_S)
        if view.state != "finished":
            raise RuntimeError(f"the run has not finished: {view}")
        connected = self._sites.count + 1
        seconds = self._wait("delivery", lambda: f" {connected} of " in self._delivery_text())
        models = list(self._folder.glob(f"{STUDY}/roleml-*/delivered/alice/wear/run-1-*/model.npz"))
        if len(models) != connected:
            raise RuntimeError(f"only {len(models)} of {connected} sites have the model")
        answers = self._roleml("predict", str(models[-1].parents[1]), "readings.csv").splitlines()[1:]
        rows = (self._folder / "readings.csv").read_text().splitlines()[1:]
        are_right = [answer[-4:] == row[-4:] for answer, row in zip(answers, rows, strict=True)]
        return seconds, statistics.mean(are_right)

    def _delivery_text(self) -> str:
        return self._client.view(1).delivery.replace(",", "")

    def _measure(self, work: Callable[[], object], count: int) -> Cost:
        """Return the cost of each of `count` equal steps, for the hub's process and the run's server."""
        processes = [self._hub, *self._hub.children()]
        began_s = time.monotonic()
        before_s = sum(map(_cpu_s, processes))
        work()
        return Cost((sum(map(_cpu_s, processes)) - before_s) / count, (time.monotonic() - began_s) / count)

    def _switch_on(self, count: int) -> None:
        names = self._names[self._sites.count : self._sites.count + count]
        self._sites.switch_on([self._invitation(name) for name in names])

    def _have_all_accepted(self) -> bool:
        view = self._client.view(1)
        if view.state not in OPEN:
            raise RuntimeError(f"the run has ended too early; give it more --rounds: {view}")
        return view.fleet is not None and view.fleet.available == self._sites.count + 1

    def _count_rounds(self) -> int:
        file = self._folder / STUDY / "roleml-hub/runs/1/record.jsonl"
        return file.read_text().count('"participants"') if file.exists() else 0

    def _wait_for_round(self, number: int) -> None:
        self._wait(f"round {number}", lambda: self._count_rounds() >= number, pause_s=0.1)

    def _invitation(self, name: str) -> Path:
        return self._folder / STUDY / f"{name}.invitation"

    def _init(self, *words: str) -> float:
        management = f"http://{HERE}:{self._node.management_port}"
        url = f"{self._node.url(vhost=STUDY)}?heartbeat={HEARTBEAT_S}"
        began_s = time.monotonic()
        self._roleml("hub", "init", STUDY, "--broker", url, "--management", management, *words)
        return time.monotonic() - began_s

    def _roleml(self, *words: str) -> str:
        command = [sys.executable, "-m", "roleml", *words]
        done = subprocess.run(command, cwd=self._folder, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(done.stdout + done.stderr)
        return done.stdout

    def _launch(self, name: str, *words: str) -> psutil.Process:
        """Start the hub or a site, and wait until it stands by."""
        file = self._folder / f"{name}.log"
        with file.open("wb") as log:
            command = [sys.executable, "-m", "roleml", *words]
            process = subprocess.Popen(
                command, cwd=self._folder, stdout=log, stderr=log, start_new_session=True
            )
        self.callback(process.wait)
        self.callback(process.kill)
        self._wait(
            f"the {name} starts", lambda: process.poll() is not None or "stands by" in file.read_text(), 0.1
        )
        if process.poll() is not None:
            raise RuntimeError(file.read_text())
        return psutil.Process(process.pid)

    def _wait(self, step: str, is_done: Callable[[], object], pause_s: float = 1.0) -> float:
        """Wait for the end of a step, and return its duration."""
        began_s = time.monotonic()
        while not is_done():
            if time.monotonic() - began_s > TIMEOUT_S:
                raise TimeoutError(f"this step has not ended: {step}")
            time.sleep(pause_s)
        seconds = time.monotonic() - began_s
        print(f"{self.invited} invited, {step}: {seconds:.0f} s", file=sys.stderr)
        return seconds


def _cpu_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)
