"""Federated averaging of small models, compared with pfl-research, Flower and a plain PyTorch loop.

The programs take turns, each in a new process, and do the same work: see `federated.py`. The compared times
include each simulator's own imports, and the start and the end of the clients, but not the import of torch.
Memory is the largest resident size of the process.

    make bench ARGS="--only simulation"
    python -m benchmarks.simulations.simulation [--quick] [--turns 3]

The second form leaves out the peers that are not installed: see `benchmarks/peers.txt`.

"Logistic" has 100 rounds, and "two layers" has 64 hidden units and 50 rounds. Their clients do not test.
Training is less than half of a client's cost, and uses one core. The rest creates the client and its dataset,
checks the shared model and the update, sums exactly, and records the metrics.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.rows import Row, at_most, report, write
from benchmarks.simulations import many_clients

Measured = dict[str, float]
#: the figures of a run, with their names and units
FIGURES = {
    "total_s": ("seconds", "s"),
    "peak_mb": ("peak memory", "MB"),
}


class Program(NamedTuple):
    """A simulator with its settings. Its module is `federated_<simulator>.py`."""

    name: str
    simulator: str
    package: str = "torch"
    #: a key of the section `experiment`, with its value
    setting: tuple[str, int] | None = None


ROLEML = Program("RoleML", "roleml")
STACKED = Program("RoleML with `stack`", "roleml", setting=("stack", 100))
ACTORS = Program("RoleML with separate actors", "roleml", setting=("separate_actors", True))
RECORDED = Program("RoleML with a record and a report", "roleml", setting=("reports", True))
SHORT = Program("`federated.train`", "short")
PFL = Program("pfl-research", "pfl", "pfl")
LOOP = Program("plain loop", "loop")
FLOWER = Program("Flower without Ray", "flower", "flwr")


class Comparison(NamedTuple):
    ours: Program
    theirs: Program
    figure: str
    target: float | None = None


MEMORY = Comparison(ROLEML, PFL, "peak_mb", 1.0)
LOGISTIC = (
    Comparison(ROLEML, PFL, "total_s"),
    MEMORY,
    Comparison(STACKED, PFL, "total_s"),
    Comparison(SHORT, PFL, "total_s", 1.6),
    Comparison(SHORT, ROLEML, "total_s", 1.15),
    Comparison(SHORT, RECORDED, "total_s"),
    Comparison(ROLEML, LOOP, "total_s"),
    Comparison(ROLEML, ACTORS, "total_s"),
    Comparison(ROLEML, FLOWER, "total_s"),
)
MLP = (Comparison(ROLEML, PFL, "total_s"), MEMORY)
#: The largest relative difference between the final losses.
TOLERANCE = {"logistic": 1e-3, "mlp": 1e-2}


def measure(program: Program, task: Mapping[str, Any], **options: Any) -> Measured:
    """Simulate a task in a new process. `task` has the fields of `federated.Task`."""
    options |= dict([program.setting] if program.setting else [])
    given = json.dumps([program.simulator, task, options])
    code = "import sys; from benchmarks.simulations.federated import main; main(sys.argv[1])"
    command = [sys.executable, "-c", code, given]
    environment = {**os.environ, "OMP_NUM_THREADS": "1", "FLWR_TELEMETRY_ENABLED": "0"}
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, env=environment)
    measured: Measured = json.loads(done.stdout.splitlines()[-1])
    print(f"{task['model']}, {task['clients']} clients, {program.name}: {measured['total_s']:.1f} s")
    return measured


def compare(
    label: str, task: Mapping[str, Any], comparisons: tuple[Comparison, ...], turns: int
) -> Iterator[Row]:
    """Let the programs take turns, and compare their medians. A row says so if their models differ."""
    possible = [each for each in comparisons if importlib.util.find_spec(each.theirs.package)]
    for name in sorted({each.theirs.name for each in comparisons if each not in possible}):
        print(f"{name} is not installed, so there is no comparison with it")
    runs: dict[Program, list[Measured]] = {program: [] for each in possible for program in each[:2]}
    for turn in range(turns):
        for program, own in runs.items():
            if not turn or program not in (FLOWER, ACTORS):  # they have no target, and are slow
                own.append(measure(program, task))
    losses = [run["loss"] for program, own in runs.items() for run in own if program is not SHORT]
    if losses and max(losses) - min(losses) > TOLERANCE[task["model"]] * max(losses):
        name = f"{label}: largest / smallest final loss; the programs did not do the same work"
        yield Row(name, max(losses) / min(losses), "equal", holds=False)
    for ours, theirs, figure, target in possible:
        mine, other = (statistics.median(run[figure] for run in runs[each]) for each in (ours, theirs))
        title, unit = FIGURES[figure]
        name = f"{label}, {title}: {ours.name} / {theirs.name}"
        yield at_most(name, mine / other, target, f"{mine:,.1f} {unit} / {other:,.1f} {unit}")


def many(*, quick: bool) -> Iterator[Row]:
    """Measure the cost of clients that do not train, and of the progress display."""
    few, most = (100, 20_000) if quick else (1000, 1_000_000)
    task = {"model": "logistic", "clients": few, "per_round": few, "rounds": 1}
    small, large = (measure(ROLEML, task | {"clients": each}) for each in (few, most))
    name = f"{most:,} clients, of which {few:,} train"
    absolute = f"{large['peak_mb']:,.0f} MB / {small['peak_mb']:,.0f} MB"
    yield at_most(f"{name}: MB more than for {few:,}", large["peak_mb"] - small["peak_mb"], 300, absolute)
    yield at_most(
        f"{name}: seconds to start and end", large["seconds"] - large["rounds_s"], 5, comparable=False
    )

    task |= {"clients": 10 * few, "per_round": 50, "rounds": 2 if quick else 20}
    shown = measure(ROLEML, task, display=True)
    share = 100 * shown["display_s"] / shown["cpu_s"]
    name = f"{10 * few:,} clients: thread of the display, % of the CPU time"
    yield at_most(name, share, 1, f"{shown['display_s']:.3f} s of {shown['cpu_s']:.1f} s")


def asynchronous(*, quick: bool) -> Row:
    """Measure whether the time of `async` grows in proportion to the number of clients."""
    few = 20 if quick else 200
    seconds = []
    for clients in (few, 10 * few):
        task = {"model": "logistic", "clients": clients, "per_round": clients, "rounds": 1}
        seconds.append(measure(SHORT, task, architecture="async")["seconds"])
    small_s, large_s = seconds
    name = f"`async`, seconds: {10 * few:,} clients / ten times {few} clients"
    return at_most(name, large_s / (10 * small_s), 1.1, f"{large_s:.1f} s / 10 x {small_s:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="fewer clients and rounds, and one turn")
    parser.add_argument("--turns", type=int, default=3, help="runs of each task with each program")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    quick, turns = options.quick, 1 if options.quick else options.turns
    logistic: dict[str, Any] = {
        "model": "logistic",
        "clients": 1000,
        "per_round": 10,
        "rounds": 10 if quick else 100,
    }
    rows = [
        *compare("logistic", logistic, LOGISTIC, turns),
        *compare("two layers", logistic | {"model": "mlp", "rounds": logistic["rounds"] // 2}, MLP, turns),
        *many_clients.all_rows(turns, quick=quick),
        *many(quick=quick),
        asynchronous(quick=quick),
    ]
    report(rows, "simulation")
    write(rows, options.json)


if __name__ == "__main__":
    main()
