"""The bytes that a site gets, and the processor time of the hub, with 20 and with 1,000 sites.

    python -m benchmarks.hub.many_sites [--sites N] [--seconds S] [--json FILE]

This starts a private RabbitMQ and `roleml hub`. Three sites are `roleml join`, and a relay counts all bytes
that the broker sends to one of them. The others are the same role, with its keys and its record, 250 in each
process. All share one broker user, without TLS.

Two runs fit all sites, and wait for their owners. Then the three owners approve the first run, which trains
there while the second one still waits everywhere. A user follows the first run all the time.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import logging
import multiprocessing
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from benchmarks.hub import timed_rounds
from benchmarks.rows import Row, at_most, report, write
from roleml.core.actor.actor import BaseActor
from roleml.core.context import ActorProfile, Context
from roleml.hub.at_site.device import Device
from roleml.hub.at_user.client import HubClient, connect
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import HUB_ROLE, IDLE_S, OPEN
from roleml.hub.common.signatures import public_key
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.keyring import Keyring
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.rabbitmq.private.node import free_ports
from roleml.shared.yaml_files import save_yaml
from tests.faults.proxy import Proxy

FEW_SITES = 20
TRAINING_SITES = 3
SITES_PER_PROCESS = 250
TIMEOUT_S = 1200.0
RUN = {
    "profiles": [{"name": "server"}, {"name": "client", "count": TRAINING_SITES}],
    "roles": {
        "server": {"coordinator": "timed_rounds.Coordinator"},
        "client.*": {"trainer": "timed_rounds.Trainer"},
    },
    "relationship_rules": {"server": {"client": "client.*/trainer"}, "conductor": {"coordinator": "server"}},
    "experiment": {"commands": ["call coordinator run-rounds"]},
}


class Load(NamedTuple):
    """The cost of one state of a run."""

    site_bytes_per_minute: float
    hub_cores: float
    #: On a machine that is too slow for so many sites, this is below one for each site in `IDLE_S`.
    check_ins_per_s: float


def host_sites(url: str, folder: Path, names: Sequence[str], rules: dict[str, Any]) -> None:
    """Let sites stand by in this process until it is ended. No run chooses them, so they start no process."""
    os.setsid()  # Linux divides the processors among sessions, and these stand for other machines
    logging.disable(logging.WARNING)
    for name in names:
        settings = DeviceSettings(name=name, folder=str(folder / name), **rules)
        current = partial(lambda value: value, settings)
        keys = Keyring()
        keys.open(settings)
        record = SiteRecord(folder / name)
        supervisor = Supervisor(name, url, folder / name, current, record=record)
        context = Context.build(ActorProfile(name), initial_relationships={"hub": [HUB_ROLE]})
        actor = BaseActor(context, broker=url, log_remote=False)
        actor.add_role("device", Device(current, supervisor, keys=keys, record=record))
        actor.start()
    threading.Event().wait()


class Study(contextlib.ExitStack):
    """A broker, a hub and its sites in one folder. They end with the context."""

    def __init__(self, folder: Path, count: int) -> None:
        super().__init__()
        self._folder = folder
        self._names = [f"site{number}" for number in range(count)]
        self._hub: psutil.Process
        self._line: Proxy
        self._client: HubClient

    def start(self) -> None:
        """Start all programs, and wait until the hub knows all sites."""
        (port,) = free_ports(1)
        self.callback(self._command, "broker", "down", "--folder", "node", "--delete")
        self._command("broker", "up", "--port", str(port), "--folder", "node")
        address = f"amqp://roleml:{(self._folder / 'node/password').read_text().strip()}@127.0.0.1"
        url = f"{address}:{port}"
        self._line = self.enter_context(Proxy(port))
        trusts = {"alice": public_key(self._folder / "keys", "alice")}
        rules = {"trusts": trusts, "sites": self._names, "approve": True}
        self._make_keys()
        members = {"devices": self._names, "users": ["alice"]}
        self._hub = self._launch("hub", "hub", {"broker": url, "trusts": trusts, **members})
        _wait("the hub starts", (self._folder / "hub.ready").exists)
        for name in self._names[:TRAINING_SITES]:
            own_url = f"{address}:{self._line.port}" if name == self._names[0] else url
            self._launch("join", name, {"name": name, "broker": own_url, **rules})
        for first in range(TRAINING_SITES, len(self._names), SITES_PER_PROCESS):
            arguments = (url, self._folder, self._names[first : first + SITES_PER_PROCESS], rules)
            process = multiprocessing.get_context("spawn").Process(target=host_sites, args=arguments)
            process.start()
            self.callback(process.kill)
        self._client = self.enter_context(connect(url, "alice"))
        _wait("the sites check in", self._has_all_sites)

    def submit_runs(self) -> None:
        """Queue two runs, and wait until all sites have asked their owners."""
        shutil.copy(timed_rounds.__file__, self._folder)
        for name in ("first", "second"):
            file = self._folder / f"{name}.yaml"
            save_yaml(file, RUN)
            self._client.submit(read_submission(file, key_file=self._folder / "keys/alice.key"))
        _wait("the sites judge the runs", lambda: not self._client.view(2).undecided)

    def approve_first_run(self) -> None:
        """Act as the owners of the sites that train, and wait until they do."""
        for name in self._names[:TRAINING_SITES]:
            SiteRecord(self._folder / name).approve("1")
        _wait("the run starts", lambda: "working for" in str(self._client.view(1).waiting))

    def measure(self, seconds: float) -> Load:
        """Follow the first run for this time, once the effects of the last change have passed."""
        time.sleep(IDLE_S)
        first_check_ins = self._count_check_ins()
        began_s = time.monotonic()
        first_bytes = self._line.down.nbytes
        first_cpu_s = sum(self._hub.cpu_times()[:2])
        view = self._client.wait(1, lambda view: view.state not in OPEN, seconds)
        passed_s = time.monotonic() - began_s
        nbytes = self._line.down.nbytes - first_bytes
        cpu_s = sum(self._hub.cpu_times()[:2]) - first_cpu_s
        check_ins = self._count_check_ins() - first_check_ins
        if view.state not in OPEN or view.refusals or not self._has_all_sites():
            raise RuntimeError(f"the run has ended, or sites have left it: {view}")
        load = Load(60 * nbytes / passed_s, cpu_s / passed_s, check_ins / passed_s)
        print(f"{len(self._names)} sites, {view.state}: {load}", file=sys.stderr)
        return load

    def _count_check_ins(self) -> int:
        actor: Any = self._client.base
        hub = actor.reports_of(["hub"], TIMEOUT_S)["hub"]
        return int(hub["roles"]["hub"]["durations"]["check-in"]["number"])

    def _make_keys(self) -> None:
        """Give the hub all keys at once. One machine is too slow to let each site store each new key."""
        keys = {}
        for name in self._names:
            settings = DeviceSettings(name=name, folder=str(self._folder / name), sites=self._names)
            keys[name] = Keyring().check_in_fields(settings)["key"]
        (self._folder / "hub").mkdir()
        (self._folder / "hub/keys.json").write_text(json.dumps(keys))

    def _has_all_sites(self) -> bool:
        working = [site for site in self._client.overview().devices if site.state in ("free", "busy")]
        return len(working) == len(self._names)

    def _launch(self, command: str, name: str, settings: dict[str, Any]) -> psutil.Process:
        """Start `roleml hub` or `roleml join` with these settings."""
        save_yaml(self._folder / f"{name}.yaml", {"folder": name, **settings})
        words = [sys.executable, "-m", "roleml", command, f"{name}.yaml", "--ready-file", f"{name}.ready"]
        with (self._folder / f"{name}.log").open("wb") as log:
            process = self.enter_context(subprocess.Popen(words, cwd=self._folder, stdout=log, stderr=log))
        self.callback(process.terminate)
        return psutil.Process(process.pid)

    def _command(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "roleml", *arguments]
        subprocess.run(command, cwd=self._folder, check=True, stdout=subprocess.DEVNULL)


def _wait(step: str, is_done: Callable[[], object]) -> None:
    """Wait for the end of a step, and print its duration."""
    began_s = time.monotonic()
    while not is_done():
        if time.monotonic() - began_s > TIMEOUT_S:
            raise TimeoutError(f"this step has not ended: {step}")
        time.sleep(2)
    print(f"{step}: {time.monotonic() - began_s:.0f} s", file=sys.stderr)


def measure_study(count: int, seconds: float) -> dict[str, Load]:
    """Return the load with this number of sites while a run waits, and while it trains."""
    with tempfile.TemporaryDirectory() as folder, Study(Path(folder), count) as study:
        study.start()
        study.submit_runs()
        waiting = study.measure(seconds)
        study.approve_first_run()
        return {"waits": waiting, "trains": study.measure(seconds)}


def compare(count: int, seconds: float) -> Iterator[Row]:
    """Measure a small study and one with `count` sites."""
    large = measure_study(count, seconds)
    small = measure_study(FEW_SITES, seconds)
    for state, many in large.items():
        few = small[state]
        yield at_most(
            f"a run {state}: bytes to a site, {count:,} sites against {FEW_SITES}",
            many.site_bytes_per_minute / few.site_bytes_per_minute,
            1.5,
            f"{many.site_bytes_per_minute:,.0f} and {few.site_bytes_per_minute:,.0f} bytes in a minute",
        )
        yield at_most(
            f"a run {state}: cores of the hub with {count:,} sites",
            many.hub_cores,
            0.3,
            f"{many.check_ins_per_s:.0f} check-ins/s; {few.hub_cores:.3f} cores with {FEW_SITES} sites",
            comparable=False,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--sites", type=int, default=1000, help="the size of the large study")
    parser.add_argument("--seconds", type=float, default=60, help="the duration of each measurement")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    rows = list(compare(options.sites, options.seconds))
    report(rows, "a hub with many sites")
    write(rows, options.json)


if __name__ == "__main__":
    main()
