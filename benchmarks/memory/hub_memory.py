"""The peak memory of a hub and its sites in copies of the model, and the sites' downloads (Linux).

    python -m benchmarks.memory.hub_memory [--quick] [--mb MB] [--sites N] [--only STEP] [--json FILE]

This starts a private RabbitMQ, a hub, and sites with unequal data. The model has layers of 4 MB. A copy is
the growth of a machine's peak memory over the same run with a tiny model, divided by the model's size.
Pages that a file on disk backs do not count.

A run has three rounds. With `small`, it has 22, so that the hub fills its history of changes.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import psutil

from benchmarks.memory import layered_model
from benchmarks.rows import Row, at_most, report, write
from roleml import federated
from roleml.messaging.rabbitmq.private.node import free_ports
from roleml.runs.account.stored import StoredAccount

MB = 1_000_000
LAYER_MB = 4
ROUNDS = 3
#: A hub keeps recent changes for absent sites, until they are as large as the model: 20 of `small`.
ROUNDS_OF_SMALL = 22
HUB = "hub"
#: the most copies at the hub and at a site, by the step for updates
TARGETS = {"plain": (5, 4), "int8": (None, 5), "secure-sum": (None, 6), "small": (None, None)}
#: the most copies that compressed downloads may add to those of `small`, at the hub and at a site
FURTHER_COPIES = (3, 1)
UPDATES: dict[str, list[Any]] = {
    "plain": [],
    "int8": ["int8"],
    "small": ["small"],
    "secure-sum": [{"secure-sum": {"threshold": 2}}],
}
START_S = 300.0
SAMPLE_S = 0.01
#: The runs use a copy of this module. For a module within a package, RoleML would send the whole package.
MODEL = "layered_model.LayeredModel"


class Consortium:
    """A broker, a hub and sites in one folder. Each site has the file `<its name><suffix>` there."""

    def __init__(self, folder: Path, sites: Sequence[str], suffix: str = ".npz") -> None:
        self.folder = folder
        self.sites = sites
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._suffix = suffix

    @contextlib.contextmanager
    def running(self) -> Iterator[Consortium]:
        """Start all programs, and end them after the block."""
        (port,) = free_ports(1)
        self._command("broker", "up", "--management", "--port", str(port), "--folder", "node")
        try:
            self._invite(port)
            for name in (HUB, *self.sites):
                self.start(name)
            for name in self.processes:
                self._wait_until_ready(name)
            yield self
        finally:
            for process in self.processes.values():
                process.terminate()
            for process in self.processes.values():
                process.wait()
            self._command("broker", "down", "--folder", "node", "--delete")

    def start(self, name: str) -> None:
        """Start the program of the hub or of a site."""
        if name == HUB:
            arguments = ["hub", "study/hub.yaml"]
        else:
            arguments = ["join", f"study/{name}.invitation", "--data", name + self._suffix]
        command = [sys.executable, "-m", "roleml", *arguments, "--ready-file", f"{name}.ready"]
        environment = {**os.environ, "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, env=environment, stdout=log, stderr=log
            )

    def train(self, model: Any, **options: Any) -> tuple[Any, Counter[str]]:
        """Train on all sites. Return the run, and the peak memory of each machine in bytes."""
        peaks: Counter[str] = Counter()
        done = threading.Event()
        watcher = threading.Thread(target=self._watch, args=(peaks, done))
        watcher.start()
        try:
            run = federated.train(
                model,
                str(self.folder / f"sample{self._suffix}"),
                hub=str(self.folder / "study/alice.invitation"),
                sign=str(self.folder / "keys/alice.key"),
                fleet={"at_least": len(self.sites)},
                **options,
            )
        finally:
            done.set()
            watcher.join()
        return run, peaks

    def _watch(self, peaks: Counter[str], done: threading.Event) -> None:
        """Record the peaks until `done`. The search for child processes is slow, so it is made less often."""
        while not done.is_set():
            families = {name: _family_of(process.pid) for name, process in self.processes.items()}
            for _ in range(30):
                for name, family in families.items():
                    peaks[name] = max(peaks[name], sum(map(_unbacked_bytes, family)))
                time.sleep(SAMPLE_S)

    def _invite(self, port: int) -> None:
        """Write invitations whose sites trust the user alice, and accept plain updates."""
        password = (self.folder / "node/password").read_text().strip()
        trusts = self._command("key", "alice")
        (self.folder / "rules.yaml").write_text(f"approve: false\n{trusts}")
        members = ["--devices", ",".join(self.sites), "--users", "alice", "--device-file", "rules.yaml"]
        url = f"amqp://roleml:{password}@127.0.0.1:{port}"
        self._command("hub", "init", "study", "--broker", url, *members)
        with (self.folder / "study/hub.yaml").open("a") as file:
            file.write(trusts)
        for name in self.sites:
            invitation = self.folder / f"study/{name}.invitation"
            invitation.write_text(
                re.sub(r"(?m)^(requires|sites):.*\n([ -].*\n)*", "", invitation.read_text())
            )

    def _wait_until_ready(self, name: str) -> None:
        end_s = time.monotonic() + START_S
        while not (self.folder / f"{name}.ready").exists():
            if self.processes[name].poll() is not None or time.monotonic() > end_s:
                raise RuntimeError(f"{name} has not started: {(self.folder / f'{name}.log').read_text()}")
            time.sleep(0.2)

    def _command(self, *arguments: str) -> str:
        command = [sys.executable, "-m", "roleml", *arguments]
        return subprocess.run(command, cwd=self.folder, check=True, stdout=subprocess.PIPE, text=True).stdout


def _family_of(pid: int) -> list[int]:
    """Return the ids of a process and of its descendants."""
    try:
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    except psutil.NoSuchProcess:
        return []


def _unbacked_bytes(pid: int) -> int:
    """Return the memory of a process that no disk backs, or 0 if the process has ended."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return 0
    return 1024 * sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s+(\d+)", status)))


def write_data(folder: Path, sites: Sequence[str]) -> None:
    """Write a small table of another length for each site, and the user's sample."""
    for number, name in enumerate([*sites, "sample"]):
        rows = 100 + 137 * number
        np.savez(folder / name, x=np.random.default_rng(number).normal(size=(rows, 4)), y=np.arange(rows) % 2)


def downloaded_bytes(run: Any) -> int:
    """Return the bytes that all sites have got, for their training and for their tests."""
    account = StoredAccount.read(Path(run.folder))
    for_training = sum(size for (_, receiver), size in account.links.items() if receiver in account.callees)
    return for_training + account.measured_bytes


def measure(consortium: Consortium, step: str, mb: int) -> Iterator[Row]:
    """Train a tiny model and a large one with a step for updates, and compare their peaks."""
    layers = mb // LAYER_MB
    model_bytes = layers * LAYER_MB * MB
    options = {"rounds": ROUNDS, "metric": "loss", "updates": UPDATES[step], "quiet": True}
    if step == "small":
        options["rounds"] = ROUNDS_OF_SMALL
    _, idle = consortium.train(MODEL, model_args={"layers": layers}, **options)
    size = {"layers": layers, "width": LAYER_MB * MB // 4}
    run, peaks = consortium.train(MODEL, model_args=size, **options)
    growth = peaks - idle
    sites = len(consortium.sites)
    largest_site = max(consortium.sites, key=lambda name: growth[name])
    machines = {f"a hub with {sites} sites": HUB, f"one of {sites} sites": largest_site}
    for (label, name), target in zip(machines.items(), TARGETS[step], strict=True):
        absolute = f"{peaks[name] / MB:,.0f} MB, and {idle[name] / MB:,.0f} MB with a tiny model"
        yield at_most(f"copies of {mb:,} MB at {label}: {step}", growth[name] / model_bytes, target, absolute)
    if step == "small":
        _, both_ways = consortium.train(MODEL, model_args=size, downloads=step, **options)
        for (label, name), most in zip(machines.items(), FURTHER_COPIES, strict=True):
            further = (both_ways[name] - peaks[name]) / model_bytes
            yield at_most(
                f"copies of {mb:,} MB at {label}: small both ways",
                (both_ways[name] - idle[name]) / model_bytes,
                round(growth[name] / model_bytes + most, 2),
                f"{both_ways[name] / MB:,.0f} MB; {further:+.2f} copies for the downloads",
            )
    if step == "plain":
        models = downloaded_bytes(run) / sites / model_bytes
        per_round = round((models - 1) / ROUNDS, 2)  # the first model comes before any round
        yield at_most(
            f"models that one of {sites} sites gets in a round", per_round, 1, f"{models:.1f} in all"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="leave out the run with 8 sites")
    parser.add_argument("--mb", type=int, default=100, help="the size of the model")
    parser.add_argument("--sites", type=int, help="only this number of sites, instead of 2 and 8")
    parser.add_argument("--only", choices=TARGETS, action="append", help="only this step for updates")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    steps_by_count = {options.sites or 2: options.only or list(TARGETS)}
    if not (options.quick or options.sites):
        steps_by_count[8] = options.only or ["plain", "secure-sum"]
    rows: list[Row] = []
    home = Path.cwd()
    for count, steps in steps_by_count.items():
        sites = [f"site{number}" for number in range(count)]
        # unlike /tmp, this folder is on a disk everywhere
        with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
            write_data(Path(folder), sites)
            shutil.copy(layered_model.__file__, folder)
            os.chdir(folder)  # for the model, and the folders of the runs
            with Consortium(Path(folder), sites).running() as consortium:
                for step in steps:
                    rows += measure(consortium, step, options.mb)
            os.chdir(home)
    report(rows, "a hub and its sites: peak memory")
    write(rows, options.json)


if __name__ == "__main__":
    main()
