"""The peak memory and CPU time of a small device's turn, in this checkout and in another one (Linux).

    git worktree add ../released 5bfe1437
    python -m benchmarks.hub.device_turn ../released

Each checkout has a hub and three sites with 300 rows each. They train `mlp` for one round, with secure
aggregation and a final test, and then predict with the delivered model. The checkouts take turns. RabbitMQ
must be installed. All programs listen only on loopback.

The figures are medians over the sites and turns. For the manual, use the packages that `make demo` installs.
"""

from __future__ import annotations

import argparse
import compileall
import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from benchmarks.hub.deployments import HOST, PATIENCE_S, SITES, Deployment, free_port
from benchmarks.hub.descendants import ending_descendants
from benchmarks.rows import Row, at_most, report, write

ROOT = Path(__file__).resolve().parents[2]
ROWS = 300
TARGET = 0.55
NIGHTLY = {
    "federated": {
        "model": "mlp",
        "data": "rows.csv",
        "target": "state",
        "rounds": 1,
        "updates": "secure-sum",
    },
    "fleet": {"at_least": len(SITES), "deliver_as": "wear"},
}
#: With this `sitecustomize`, each measured process appends its costs to a file when it ends.
HOOK = """
import atexit, os, re, sys, time

def note_costs():
    with open("/proc/self/status") as status, open(os.environ["BENCH_MARKS"], "a") as marks:
        peak_kb = re.search(r"VmHWM:\\s*(\\d+)", status.read())[1]
        marks.write(f"{kind} {int(peak_kb) * 1024 / 1e6} {time.process_time()}\\n")

def exit_with_note(code, leave=os._exit):
    note_costs()
    leave(code)

if "predict" in sys.orig_argv:
    kind = "predict"
    atexit.register(note_costs)
elif "roleml.hub.execution.process" in sys.orig_argv and "roleml-site-" in os.getcwd():
    kind = "run"
    os._exit = exit_with_note
"""
NAMES = {"run": "a run's process", "predict": "roleml predict"}


class Fleet(Deployment):
    """A hub and its sites, with the package of one checkout. Its files are in the folder `study`."""

    #: the file that all sites read
    log = "rows.csv"

    def __init__(self, study: str, checkout: Path, broker: str) -> None:
        super().__init__(sys.executable)
        self.study = study
        self.broker = broker
        self.environment["PYTHONPATH"] = os.pathsep.join([os.path.abspath("hook"), str(checkout)])
        #: the peak megabytes and the CPU seconds of each process, by its kind
        self.costs: dict[str, list[tuple[float, float]]] = defaultdict(list)

    def roleml(self, *arguments: object) -> str:
        return self.run(self.python, "-m", "roleml", *arguments)

    def set_up(self) -> None:
        members = ("--sites", ",".join(SITES), "--users", "alice", "--device-file", "rules.yaml")
        self.roleml("hub", "init", self.study, "--broker", self.broker, *members)
        commands = {"hub": ("hub", f"{self.study}/hub.yaml")}
        for name in SITES:
            commands[name] = ("join", f"{self.study}/{name}.invitation", "--data", self.log)
        for name, arguments in commands.items():
            self.start(f"{self.study}-{name}", self.python, "-m", "roleml", *arguments)
        for name in commands:
            self.wait_for(f"{self.study}-{name}", "stands by")

    def take_turn(self) -> None:
        """Train, deliver and predict once, and add the costs of the sites' processes to `costs`."""
        marks = Path("marks")
        marks.write_text("")
        self.roleml("submit", "nightly.yaml", "--broker", f"{self.study}/alice.invitation", "--watch")
        delivered = [Path(self.study, f"roleml-{name}/delivered/alice/wear") for name in SITES]
        end_s = time.monotonic() + PATIENCE_S
        while marks.read_text().count("run") < len(SITES) or not all(
            any(each.glob("run-*")) for each in delivered
        ):
            if time.monotonic() > end_s:
                raise RuntimeError("a process has not ended, or a site lacks the model")
            time.sleep(0.2)
        for model in delivered:
            self.roleml("predict", model, "rows.csv")
        for kind, peak_mb, cpu_s in map(str.split, marks.read_text().splitlines()):
            self.costs[kind].append((float(peak_mb), float(cpu_s)))


def write_files() -> None:
    """Write the data, the run, the sites' rules and the hook into the current folder."""
    readings = np.random.default_rng(0).uniform(0, 50, (ROWS, 2))
    lines = [f"{heat:.4f},{shake:.4f},{'worn' if heat + shake > 50 else 'fine'}" for heat, shake in readings]
    Path("rows.csv").write_text("\n".join(["heat,shake,state", *lines, ""]))
    Path("nightly.yaml").write_text(json.dumps(NIGHTLY))
    Path("rules.yaml").write_text("approve: false\n")
    Path("hook").mkdir()
    Path("hook/sitecustomize.py").write_text(HOOK)


def start_broker() -> str:
    """Start a private broker in the current folder, and return its administrator's URL."""
    port = free_port()
    Fleet("", ROOT, "").roleml("broker", "up", "--management", "--port", port, "--folder", "node")
    return f"amqp://roleml:{Path('node/password').read_text().strip()}@{HOST}:{port}"


def cost_ratios(fleets: Sequence[Fleet], names: Mapping[str, str], target: float) -> list[Row]:
    """Return the first fleet's median costs divided by the second one's. `names` labels each kind."""
    rows = []
    for kind, name in names.items():
        for column, (cost, unit) in enumerate([("peak memory", "MB"), ("CPU time", "s")]):
            ours, other = (statistics.median(each[column] for each in fleet.costs[kind]) for fleet in fleets)
            absolute = f"{ours:.3g} {unit} / {other:.3g} {unit}"
            rows.append(at_most(f"{name}: {cost}", ours / other, target, absolute))
    return rows


def measure(other: Path, turns: int) -> list[Row]:
    """Return the median costs of this checkout divided by the other one's."""
    write_files()
    broker = start_broker()
    fleets = [Fleet("ours", ROOT, broker), Fleet("theirs", other, broker)]
    for fleet in fleets:
        fleet.set_up()
    for fleet in fleets * turns:
        fleet.take_turn()
    return cost_ratios(fleets, NAMES, TARGET)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("other", type=Path, help="the other checkout")
    parser.add_argument("--turns", type=int, default=3, help="runs of each checkout (default: %(default)s)")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    options = parser.parse_args()
    other = options.other.resolve()
    for checkout in (ROOT, other):
        compileall.compile_dir(checkout / "roleml", quiet=1)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="device-turn-"))
        stack.callback(os.chdir, os.getcwd())
        stack.enter_context(ending_descendants())
        os.chdir(folder)
        rows = measure(other, options.turns)
    report(rows, f"this checkout / {other.name}")
    write(rows, options.json)


if __name__ == "__main__":
    main()
