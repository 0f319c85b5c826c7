"""The costs of a pool's job and of a large value in a hub's run, beside plain processes (Linux).

One file, with a centre and two workers, takes turns under `roleml submit` and under `roleml run`, on one
private RabbitMQ. The figures are sums over the three processes of the run, without `roleml hub` and
`roleml join`. At the hub, the centre's process also records the run.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.rows import Row, at_most, report, write
from roleml.messaging.rabbitmq.private.node import free_ports

MB = 1_000_000
TARGET = 1.25
WORKERS = ("worker1", "worker2")
SITES = ("pi1", "pi2")
VALUES = 5
DEADLINE_S = 900
#: The runs use a copy of this module. For a module within a package, RoleML would send the whole package.
ROLES = Path(__file__).with_name("own_run_roles.py")
COMMAND = (sys.executable, "-m", "roleml")

Costs = Mapping[str, float]


class Lab:
    """A broker, a hub and its sites in one folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._costs = folder / "costs.json"
        self._url = ""

    @contextmanager
    def running(self) -> Iterator[Lab]:
        """Start all programs, and end them after the block."""
        shutil.copy(ROLES, self._folder)
        (port,) = free_ports(1)
        self._command("broker", "up", "--management", "--port", str(port), "--folder", "node")
        with ExitStack() as stack:
            stack.callback(self._command, "broker", "down", "--folder", "node", "--delete")
            password = (self._folder / "node/password").read_text(encoding="utf-8").strip()
            self._url = f"amqp://roleml:{password}@127.0.0.1:{port}"
            members = ("--sites", ",".join(SITES), "--users", "me")
            self._command("hub", "init", "lab", "--own-machines", "--broker", self._url, *members)
            for words in [("hub", "lab/hub.yaml"), *(("join", f"lab/{site}.invitation") for site in SITES)]:
                process = stack.enter_context(self._program(*words, "--ready-file", f"{words[1]}.ready"))
                self._wait_until_ready(process, self._folder / f"{words[1]}.ready")
            yield self

    def write_application(self, work: Mapping[str, int]) -> None:
        """Write the file that both ways run. `work` has the options of the centre."""
        center = {"class": f"{ROLES.stem}.Center", "options": {"file": str(self._costs), **work}}
        members = {"worker": [f"{name}/worker" for name in WORKERS]}
        profiles: list[dict[str, Any]] = [
            {"name": "center", "roles": {"center": center}, "relationships": members},
            *({"name": name, "roles": {"worker": f"{ROLES.stem}.Worker"}} for name in WORKERS),
        ]
        config = {"profiles": profiles, "wait_for_members_s": DEADLINE_S}
        (self._folder / "app.json").write_text(json.dumps(config), encoding="utf-8")

    def run_at_hub(self) -> Costs:
        login = ("--broker", "lab/me.invitation", "--sign", "lab/keys/me.key")
        self._command("submit", "app.json", *login, "--watch")
        return self._take_costs()

    def run_as_processes(self) -> Costs:
        run = ("run", "app.json", "--broker", self._url, "--actor")
        with ExitStack() as stack:
            for name in WORKERS:
                stack.enter_context(self._program(*run, name))
            self._command(*run, "center", "--exit-when-done")
        return self._take_costs()

    def _wait_until_ready(self, process: subprocess.Popen[bytes], ready_file: Path) -> None:
        end_s = time.monotonic() + DEADLINE_S
        while not ready_file.exists():
            if process.poll() is not None or time.monotonic() > end_s:
                raise self._failure_of(ready_file.stem)
            time.sleep(0.1)

    def _failure_of(self, program: str) -> RuntimeError:
        output = (self._folder / "output.log").read_text(encoding="utf-8")
        return RuntimeError(f"{program} has failed; all programs have written:\n{output}")

    def _take_costs(self) -> Costs:
        costs: Costs = json.loads(self._costs.read_text(encoding="utf-8"))
        self._costs.unlink()
        return costs

    @contextmanager
    def _program(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start a command of `roleml`, and stop it after the block."""
        environment = {**os.environ, "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
        environment.pop("ROLEML_BROKER", None)
        with (
            (self._folder / "output.log").open("ab") as log,
            subprocess.Popen(
                [*COMMAND, *words], cwd=self._folder, env=environment, stdout=log, stderr=log
            ) as process,
        ):
            try:
                yield process
            finally:
                process.terminate()

    def _command(self, *words: str) -> None:
        with self._program(*words) as process:
            if process.wait(DEADLINE_S):
                raise self._failure_of(f"roleml {words[0]}")


def compare(lab: Lab, subject: str, count: int, work: Mapping[str, int], turns: int) -> Iterator[Row]:
    """Yield the median ratios of a hub's run to plain processes. `count` is the number of jobs or values."""
    lab.write_application(work)
    pairs = [(lab.run_at_hub(), lab.run_as_processes()) for _ in range(turns)]
    for key, name, factor, unit, target in (
        ("work_s", f"CPU time of {subject}", 1000 / count, "ms", TARGET),
        ("peak_bytes", f"peak memory with {subject}", 1 / MB, "MB", TARGET),
        ("start_s", f"CPU time of the start before {subject}", 1, "s", None),
    ):
        ratio = statistics.median(at_hub[key] / plain[key] for at_hub, plain in pairs)
        medians = [factor * statistics.median(each[key] for each in way) for way in zip(*pairs, strict=True)]
        yield at_most(name, ratio, target, " / ".join(f"{value:.3g} {unit}" for value in medians))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=5000, help="the number of tiny jobs in a run")
    parser.add_argument("--mb", type=int, default=100, help="the size of a value")
    parser.add_argument("--turns", type=int, default=5, help="the number of runs in each way")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    values = {"values": VALUES, "value_bytes": options.mb * MB}
    # unlike /tmp, this folder is on a disk everywhere
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, Lab(Path(folder)).running() as lab:
        rows = [
            *compare(lab, "a job", options.jobs, {"jobs": options.jobs}, options.turns),
            *compare(lab, f"a value of {options.mb} MB", VALUES, values, options.turns),
        ]
    report(rows, "a hub's run / plain processes")
    write(rows, options.json)


if __name__ == "__main__":
    main()
