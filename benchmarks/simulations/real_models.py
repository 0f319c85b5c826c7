"""The five simulations of `workloads.py` in RoleML, with and without workers, and in pfl-research.

    make bench ARGS="--only real_models"

The programs take turns, each in a new process. RoleML has its default settings. pfl-research runs with one
thread of torch and with all, and the faster of the two counts.

Within an epoch, a thread is "waiting" while it is blocked on the GIL, or on torch's random generator for
dropout. "Between epochs", a core merges updates, or is idle until the round's last client has finished.
"Start and end" check the data and the model, and write the run's folder.

The speed on 32 cores is an estimate. It applies Amdahl's law to the "serial share": the share of a run's CPU
time outside the clients' epochs. It assumes 32 workers with equal work in each round, and ignores the
messages to them. The serial share includes the start of these short runs, so longer runs should gain more.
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

from benchmarks.rows import Row, at_most, report, write

#: for each workload, the largest share of pfl-research's time that RoleML should take
TARGETS = dict.fromkeys(["2nn", "lenet", "resnet", "dropout-cnn", "transformer"], 0.9)
MEAN_TARGET = 0.75
WORKERS_TARGET = 1.1
#: the size of the machine for which the gain of workers is estimated
MANY_CORES = 32
#: for each program, its simulator in `workloads.py`, and its environment variables
PROGRAMS = {
    "roleml": ("roleml", {}),
    "pfl with all threads": ("pfl", {}),
    "workers": ("workers", {}),
    "pfl with one thread": ("pfl", {"OMP_NUM_THREADS": "1"}),
}

#: the figures that `workloads.py` prints, by name
Figures = dict[str, float]


def measure(workload: str, program: str, *, quick: bool) -> Figures:
    """Simulate a workload once, in a new process."""
    simulator, variables = PROGRAMS[program]
    command = [sys.executable, "-m", "benchmarks.simulations.workloads", workload, simulator]
    if quick:
        command += ["--rounds", "1"]
    environment = dict(os.environ)
    environment.pop("OMP_NUM_THREADS", None)
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, env=environment | variables)
    figures: Figures = json.loads(done.stdout.splitlines()[-1])
    print(f"{workload}, {program}: {figures['seconds']:.1f} s", flush=True)
    return figures


def median_figures(workload: str, turns: int, *, quick: bool) -> dict[str, Figures]:
    """Let the programs take turns with a workload. Return the medians of each program's figures."""
    runs: dict[str, list[Figures]] = {program: [] for program in PROGRAMS}
    for _ in range(turns):
        for program, own in runs.items():
            own.append(measure(workload, program, quick=quick))
    medians = {}
    for program, own in runs.items():
        medians[program] = {name: statistics.median(run[name] for run in own) for name in own[0]}
    return medians


def compare(results: Mapping[str, Mapping[str, Figures]]) -> Iterator[Row]:
    """Yield the rows of the report, from the figures of each workload and program."""
    time_ratios = []
    memory_ratios = []
    for workload, programs in results.items():
        ours = programs["roleml"]
        candidates = (programs["pfl with one thread"], programs["pfl with all threads"])
        theirs = min(candidates, key=lambda figures: figures["seconds"])
        row = _time_ratio(f"{workload}, seconds: RoleML / pfl-research", ours, theirs, TARGETS[workload])
        yield row
        time_ratios.append(row.value)
        memory_ratios.append(ours["peak_mb"] / theirs["peak_mb"])
    yield at_most("geometric mean of these ratios", statistics.geometric_mean(time_ratios), MEAN_TARGET)
    yield Row("peak memory: RoleML / pfl-research, geometric mean", statistics.geometric_mean(memory_ratios))
    for workload, programs in results.items():
        name = f"{workload}, seconds: two workers / no workers"
        yield _time_ratio(name, programs["workers"], programs["roleml"], WORKERS_TARGET)
    for workload, programs in results.items():
        ours = programs["roleml"]
        rest = "; ".join(f"{use} {ours[use]:.0%}" for use in ("waiting", "between epochs", "start and end"))
        name = f"{workload}, share of the cores' time that computes epochs"
        yield Row(name, ours["computing"], absolute=rest, more_is_better=True)
    for workload, programs in results.items():
        serial_share = programs["roleml"]["serial_share"]
        gain = 1 / (serial_share + (1 - serial_share) / MANY_CORES)  # Amdahl's law
        name = f"{workload}, estimated speed: {MANY_CORES} cores / one core"
        yield Row(name, gain, absolute=f"serial share {serial_share:.1%}", more_is_better=True)


def _time_ratio(name: str, first: Figures, second: Figures, target: float) -> Row:
    """Return a row with the seconds of the first program as a share of those of the second."""
    absolute = f"{first['seconds']:.1f} s / {second['seconds']:.1f} s"
    return at_most(name, first["seconds"] / second["seconds"], target, absolute)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="one round, and one turn")
    parser.add_argument("--turns", type=int, default=3, help="runs of each workload with each program")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    if options.turns < 1:
        parser.error("--turns must be at least 1")
    if importlib.util.find_spec("pfl") is None:
        parser.error("pfl-research is not installed; 'make bench' installs it")
    turns = 1 if options.quick else options.turns
    results = {workload: median_figures(workload, turns, quick=options.quick) for workload in TARGETS}
    rows = list(compare(results))
    report(rows, "models from papers")
    write(rows, options.json)


if __name__ == "__main__":
    main()
