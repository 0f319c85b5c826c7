"""A device's costs with three years of minutes in its log, against a file with only the needed rows (Linux).

    python -m benchmarks.hub.long_log

Two fleets of three sites follow `docs/deploy/own-devices.md`, with one round in a night. From the second
night on, one of them has the long log. The fleets take turns, and no process can import pyarrow. RabbitMQ
must be installed. All programs listen only on loopback.
"""

from __future__ import annotations

import argparse
import compileall
import contextlib
import json
import os
import re
import shutil
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from benchmarks.hub.deployments import PATIENCE_S, SITES
from benchmarks.hub.descendants import ending_descendants
from benchmarks.hub.device_turn import HOOK, ROOT, Fleet, cost_ratios, start_broker
from benchmarks.rows import Row, report, write

MINUTES = 3 * 365 * 24 * 60
TARGET = 1.3
NAMES = {"run": "a site's turn", "predict": "roleml predict --latest 1"}
PREDICTIONS_IN_A_TURN = 3


def guide_file(name: str) -> Any:
    """Return a YAML file of the guide, such as `nightly.yaml`."""
    page = (ROOT / "docs/deploy/own-devices.md").read_text(encoding="utf-8")
    return yaml.safe_load(re.findall(rf"(?s)```yml\n(# {name}\n.*?)```", page)[0])


class LoggingFleet(Fleet):
    """A fleet whose sites all read the file `log`, and predict from the file `new_rows`."""

    def __init__(self, study: str, broker: str, new_rows: str) -> None:
        super().__init__(study, ROOT, broker)
        self.log = f"{study}.csv"
        self.new_rows = new_rows

    def take_turn(self) -> None:
        """Train for a night and predict. A site's turn is all its processes of that night."""
        marks = Path("marks")
        marks.write_text("")
        idle_s = self._standby_cpu_s()
        self.roleml("submit", "nightly.yaml", "--broker", f"{self.study}/alice.invitation", "--watch")
        models = [Path(self.study, f"roleml-{name}/delivered/alice/wear") for name in SITES]
        end_s = time.monotonic() + PATIENCE_S
        while self._has_run_processes() or not all((each / "newest.txt").exists() for each in models):
            if time.monotonic() > end_s:
                raise RuntimeError("a process has not ended, or a site lacks the model")
            time.sleep(0.2)
        runs = [list(map(float, line.split()[1:])) for line in marks.read_text().splitlines()]
        cpu_s = sum(seconds for _, seconds in runs) + self._standby_cpu_s() - idle_s
        self.costs["run"].append((max(peak_mb for peak_mb, _ in runs), cpu_s / len(SITES)))

        marks.write_text("")
        for _ in range(PREDICTIONS_IN_A_TURN):
            self.roleml("predict", models[0], self.new_rows, "--latest", 1)
        for _, peak_mb, seconds in map(str.split, marks.read_text().splitlines()):
            self.costs["predict"].append((float(peak_mb), float(seconds)))

    def _site_processes(self) -> list[Path]:
        return [Path(f"/proc/{self.started[f'{self.study}-{name}'].pid}") for name in SITES]

    def _standby_cpu_s(self) -> float:
        """Return the CPU time of the sites' own processes, without that of their runs."""
        fields = [(each / "stat").read_text().rpartition(")")[2].split() for each in self._site_processes()]
        return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")

    def _has_run_processes(self) -> bool:
        lists = (file for each in self._site_processes() for file in each.glob("task/*/children"))
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread has just ended
            return any(file.read_text() for file in lists)
        return True


def write_files() -> None:
    """Write the logs, the run, the sites' rules and the hook into the current folder."""
    nightly = guide_file("nightly.yaml")
    nightly["federated"] |= {"rounds": 1, "per_round": len(SITES)}
    Path("nightly.yaml").write_text(json.dumps(nightly))
    rules = {key: value for key, value in guide_file("device-rules.yaml").items() if key != "data"}
    Path("rules.yaml").write_text(json.dumps(rules))
    Path("hook").mkdir()
    Path("hook/sitecustomize.py").write_text(f'{HOOK}\nsys.modules["pyarrow"] = None\n')

    readings = np.random.default_rng(0).normal((60, 20), (8, 4), (MINUTES, 2)).tolist()
    times = np.datetime64("2024-01-01T00:00:00") + np.arange(MINUTES) * np.timedelta64(1, "m")
    lines = []
    for when, (temp, vibration) in zip(times.astype(str).tolist(), readings, strict=True):
        state = "worn" if temp + 2 * vibration > 100 else "fine"
        lines.append(f"{when.replace('T', ' ')},{temp:.2f},{vibration:.2f},{state}\n")
    options = nightly["federated"]
    for name, rows in {"years": MINUTES, "weeks": options["latest"], "window": options["window"]}.items():
        Path(f"{name}.csv").write_text("time,temp,vibration,state\n" + "".join(lines[-rows:]))


def measure(turns: int) -> list[Row]:
    """Return the median costs with the long log divided by those with the short files."""
    write_files()
    broker = start_broker()
    fleets = [LoggingFleet("long", broker, "years.csv"), LoggingFleet("short", broker, "window.csv")]
    for fleet in fleets:
        shutil.copy("weeks.csv", fleet.log)
        fleet.set_up()
        fleet.take_turn()  # the first night
        fleet.costs.clear()
    shutil.copy("years.csv", fleets[0].log)
    for fleet in fleets * turns:
        fleet.take_turn()
    return cost_ratios(fleets, NAMES, TARGET)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--turns", type=int, default=3, help="nights after the first (default: %(default)s)")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    options = parser.parse_args()
    compileall.compile_dir(ROOT / "roleml", quiet=1)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="long-log-"))
        stack.callback(os.chdir, os.getcwd())
        stack.enter_context(ending_descendants())
        os.chdir(folder)
        rows = measure(options.turns)
    report(rows, "three years / only the needed rows")
    write(rows, options.json)


if __name__ == "__main__":
    main()
