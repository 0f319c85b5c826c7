"""Federated averaging in RoleML, compared with pfl-research, Flower and a plain PyTorch loop.

The programs take turns, each in a new process, and do the same work: see `federated.py`. The times include
the start and the end of the clients, but no imports. Memory is the largest resident size of the process.

    make bench ARGS="--only simulation"
    python benchmarks/simulation.py [--quick] [--turns 3]

The second form leaves out the peers that are not installed: see `peers.txt`.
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

from rows import Row, report, write

HERE = Path(__file__).resolve().parent

Measured = dict[str, float]
#: the figures of a run, with their names and units
FIGURES = {
    "seconds": ("seconds", "s"),
    "rounds_s": ("seconds of the rounds", "s"),
    "cpu_s": ("processor time", "s"),
    "peak_mb": ("peak memory", "MB"),
}


class Program(NamedTuple):
    """A simulator with its settings. Its module is `federated_<simulator>.py`."""

    name: str
    simulator: str
    package: str = "torch"
    #: the number of threads of torch
    threads: int = 1
    workers: int = 1


ROLEML = Program("RoleML", "roleml")
WORKERS = Program("RoleML with two workers", "roleml", workers=2)
PFL = Program("pfl-research", "pfl", "pfl")
PFL_TWO = Program("pfl-research with two threads", "pfl", "pfl", threads=2)
LOOP = Program("plain loop", "loop")
BARE = Program("loop with own models, checks and exact sums", "bare")
FLOWER = Program("Flower without Ray", "flower", "flwr")


class Comparison(NamedTuple):
    ours: Program
    theirs: Program
    figure: str
    target: float | None = None


LOGISTIC = (
    Comparison(ROLEML, PFL, "seconds", 0.9),
    Comparison(ROLEML, LOOP, "seconds", 1.5),
    Comparison(ROLEML, FLOWER, "seconds"),
    Comparison(BARE, PFL, "seconds"),
    Comparison(ROLEML, PFL, "cpu_s", 1.0),
    Comparison(ROLEML, PFL, "peak_mb", 1.0),
)
CNN = (
    Comparison(ROLEML, PFL_TWO, "seconds", 0.95),
    Comparison(ROLEML, PFL_TWO, "peak_mb", 1.0),
    Comparison(WORKERS, PFL_TWO, "rounds_s", 0.9),  # the start of a worker consists of imports
)
#: The largest relative difference between the final losses. The CNN amplifies errors of rounding.
TOLERANCE = {"logistic": 1e-3, "cnn": 0.1}


def measure(program: Program, task: Mapping[str, Any], **options: Any) -> Measured:
    """Simulate a task in a new process. `task` has the fields of `federated.Task`."""
    options |= {"workers": program.workers} if program.workers > 1 else {}
    given = json.dumps([program.simulator, task, options])
    command = [sys.executable, "-c", "import sys, federated; federated.main(sys.argv[1])", given]
    environment = {**os.environ, "OMP_NUM_THREADS": str(program.threads), "FLWR_TELEMETRY_ENABLED": "0"}
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=HERE, env=environment)
    measured: Measured = json.loads(done.stdout.splitlines()[-1])
    print(f"{task['model']}, {task['clients']} clients, {program.name}: {measured['seconds']:.1f} s")
    return measured


def compare(task: Mapping[str, Any], comparisons: tuple[Comparison, ...], turns: int) -> Iterator[Row]:
    """Let the programs take turns, and compare their medians. A row says so if their models differ."""
    possible = [each for each in comparisons if importlib.util.find_spec(each.theirs.package)]
    for name in sorted({each.theirs.name for each in comparisons if each not in possible}):
        print(f"{name} is not installed, so there is no comparison with it")
    runs: dict[Program, list[Measured]] = {program: [] for each in possible for program in each[:2]}
    for turn in range(turns):
        for program, own in runs.items():
            if not turn or program is not FLOWER:  # it has no target, and `make bench` has ten minutes
                own.append(measure(program, task))
    losses = [run["loss"] for own in runs.values() for run in own]
    if losses and max(losses) - min(losses) > TOLERANCE[task["model"]] * max(losses):
        name = f"{task['model']}: largest / smallest final loss; the programs did not do the same work"
        yield Row(name, max(losses) / min(losses), "equal", holds=False)
    for ours, theirs, figure, target in possible:
        mine, other = (statistics.median(run[figure] for run in runs[each]) for each in (ours, theirs))
        title, unit = FIGURES[figure]
        name = f"{task['model']}, {title}: {ours.name} / {theirs.name}"
        yield _at_most(name, mine / other, target, f"{mine:,.1f} {unit} / {other:,.1f} {unit}")


def many(*, quick: bool) -> Iterator[Row]:
    """Measure the cost of clients that do not train, and of the progress display."""
    few, most = (1000, 20_000) if quick else (10_000, 1_000_000)
    task = {"model": "logistic", "clients": few, "per_round": 10, "rounds": 1}
    short = measure(ROLEML, task)
    name = f"{few:,} clients, made on demand: seconds to start and end"
    yield _at_most(name, short["seconds"] - short["rounds_s"], 5, comparable=False)

    shown = measure(ROLEML, task | {"per_round": 50, "rounds": 2 if quick else 20}, display=True)
    name, absolute = (
        f"{few:,} clients: thread of the display, % of the processor time",
        "{:.3f} s of {:.1f} s",
    )
    share = 100 * shown["display_s"] / shown["cpu_s"]
    yield _at_most(name, share, 1, absolute.format(shown["display_s"], shown["cpu_s"]))

    cohort = few // 10
    small, large = (measure(ROLEML, task | {"clients": each, "per_round": cohort}) for each in (few, most))
    name = f"{most:,} clients, of which {cohort:,} train: kB for each of the others"
    absolute = f"{large['peak_mb']:,.0f} MB, {large['seconds']:.0f} s, of which {large['rounds_s']:.0f} s"
    each_kb = 1024 * (large["peak_mb"] - small["peak_mb"]) / (most - few)
    yield Row(name, each_kb, absolute=f"{absolute} for the round")
    each_kb = 1024 * (small["peak_mb"] - short["peak_mb"]) / (cohort - 10)
    yield Row("kB for each client that has trained, with its model", each_kb)


def _at_most(name: str, value: float, target: float | None, absolute: str = "", **more: bool) -> Row:
    if target is None:
        return Row(name, value, absolute=absolute, **more)
    return Row(name, value, f"at most {target:g}", value <= target, absolute, **more)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="fewer clients and rounds, and one turn")
    parser.add_argument("--turns", type=int, default=3, help="runs of each task with each program")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    quick, turns = options.quick, 1 if options.quick else options.turns
    logistic = {"model": "logistic", "clients": 1000, "per_round": 10, "rounds": 10 if quick else 100}
    cnn = {"model": "cnn", "clients": 100, "per_round": 10, "rounds": 1 if quick else 5}
    rows = [*compare(logistic, LOGISTIC, turns), *compare(cnn, CNN, turns), *many(quick=quick)]
    report(rows, "simulation")
    write(rows, options.json)


if __name__ == "__main__":
    main()
