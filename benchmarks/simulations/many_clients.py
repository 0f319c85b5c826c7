"""`federated.train` with many small clients and its default test, compared with a plain PyTorch loop.

    python -m benchmarks.simulations.many_clients [--quick] [--turns 5]

Both train ten clients in each round, validate after each round, and finally test the model on the test set
and at each client. They take turns in one process. Times are CPU times with one thread of torch.

To see how the cost of a client grows, runs of one round have 100, 1,000 and 10,000 clients.
`simulation.py` includes these rows, and so does `make bench`.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks import ROOT
from benchmarks.rows import Row, at_most, report, write

PROGRAM = Path(__file__).with_name("many_clients_workload.py")
LOOP_TARGET = 2.0
#: Measurements of equal costs differ by about a tenth.
GROWTH_TARGET = 1.1


def measure(*arguments: object, checkout: Path = ROOT) -> dict[str, float]:
    """Run `many_clients_workload.py` with the package of a checkout, and return its figures."""
    environment = {**os.environ, "OMP_NUM_THREADS": "1", "PYTHONPATH": str(checkout)}
    with tempfile.TemporaryDirectory() as folder:  # within a checkout, a run would ask Git for its state
        command = [sys.executable, str(PROGRAM), *map(str, arguments)]
        output = subprocess.check_output(command, cwd=folder, env=environment)
    figures: dict[str, float] = json.loads(output.splitlines()[-1])
    print(*arguments, figures, flush=True)
    return figures


def beside_loop(clients: int, rounds: int, turns: int) -> Row:
    """Return the median CPU time of `federated.train` as a multiple of that of the plain loop."""
    figures = measure("train", "loop", f"--clients={clients}", f"--rounds={rounds}", f"--turns={turns}")
    name = f"{clients:,} clients with the default test, CPU time: `federated.train` / plain loop"
    absolute = f"{figures['train']:.1f} s / {figures['loop']:.1f} s"
    return at_most(name, figures["train"] / figures["loop"], LOOP_TARGET, absolute)


def growth(clients: int, turns: int) -> Iterator[Row]:
    """Compare the cost of each further client up to ten times `clients` with that up to `clients`."""
    sizes = (clients // 10, clients, 10 * clients)
    runs = [[measure("train", f"--clients={size}", "--features=16") for size in sizes] for _ in range(turns)]
    for figure, title, unit, factor in (("train", "CPU time", "ms", 1000), ("peak_kb", "memory", "kB", 1)):
        few, some, many = (statistics.median(run[figure] for run in own) for own in zip(*runs, strict=True))
        smaller = factor * (some - few) / (sizes[1] - sizes[0])
        larger = factor * (many - some) / (sizes[2] - sizes[1])
        name = f"{title} for each further client: up to {sizes[2]:,} clients / up to {sizes[1]:,}"
        yield at_most(name, larger / smaller, GROWTH_TARGET, f"{larger:.1f} {unit} / {smaller:.1f} {unit}")


def all_rows(turns: int, *, quick: bool) -> list[Row]:
    clients, rounds = (200, 10) if quick else (1000, 100)
    return [beside_loop(clients, rounds, turns), *growth(clients, turns)]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="fewer clients and rounds, and one turn")
    parser.add_argument("--turns", type=int, default=5, help="runs of each program")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    if options.turns < 1:
        parser.error("--turns must be at least 1")
    rows = all_rows(1 if options.quick else options.turns, quick=options.quick)
    report(rows, "many small clients")
    write(rows, options.json)


if __name__ == "__main__":
    main()
