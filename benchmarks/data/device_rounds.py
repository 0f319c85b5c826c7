"""The CPU time of one more round of `mlp` on a sensor log, beside a plain NumPy loop that does the same work.

One client has 100,000 readings. A round is an epoch over windows in batches of 32, and a validation. Its time
is the difference between runs of four rounds and of one, so reading and the final test do not count. RoleML
and the loop take turns, and the median of their ratios counts. Set `OMP_NUM_THREADS=1`.

The loops check nothing, and do not clip gradients.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.data import plain_loops
from benchmarks.data.plain_loops import HORIZON, Array
from benchmarks.rows import Row, at_most, report, write
from roleml import federated

#: the rows of a window, and the columns of the log
SIZES = ((30, 2), (96, 8))
TIMED_ROUNDS = 3
#: for each task: its plain loop, its options, and the target for the ratio
TASKS: dict[str, tuple[Callable[[Array, int, int], float], dict[str, Any], float]] = {
    "classes": (plain_loops.classify, {"target": "state"}, 2.2),
    "forecast": (plain_loops.forecast, {"target": "load", "horizon": HORIZON}, 2.5),
    "autoencoder": (plain_loops.reconstruct, {"target": False}, 2.5),
}


def sensor_log(task: str, rows: int, columns: int) -> Array:
    """Return standardised readings: noise for the classes, and noisy waves for the other tasks."""
    random = np.random.default_rng(0)
    noise = random.normal(size=(rows, columns))
    if task == "classes":
        return noise.astype(np.float32)
    waves = np.sin(np.arange(rows)[:, None] / random.uniform(3, 12, columns))
    return np.asarray(1.35 * waves + 0.3 * noise, np.float32)


def cpu_seconds(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def measure(task: str, window: int, columns: int, *, rows: int, repeats: int, folder: Path) -> Row:
    """Time a round of RoleML and of the task's plain loop in turns."""
    loop, options, target = TASKS[task]
    x = sensor_log(task, rows, columns)
    table = dict(zip([*(f"sensor{n}" for n in range(1, columns)), "load"], x.T, strict=True))
    if task == "classes":
        table["state"] = plain_loops.states(x)

    def train(rounds: int) -> None:
        output = tempfile.mkdtemp(dir=folder)
        federated.train(
            "mlp", table, window=window, clients=1, rounds=rounds, quiet=True, output=output, **options
        )

    train(1)  # the imports
    times = []
    for _ in range(repeats):
        short_s = cpu_seconds(partial(train, 1))
        plain_s = cpu_seconds(partial(loop, x, window, TIMED_ROUNDS))
        long_s = cpu_seconds(partial(train, 1 + TIMED_ROUNDS))
        times.append((long_s - short_s, plain_s))
    ratio = statistics.median(own_s / plain_s for own_s, plain_s in times)
    round_s, loop_s = np.median(times, axis=0) / TIMED_ROUNDS
    name = f"{task}, {window} rows of {columns} columns: round / plain loop"
    return at_most(name, ratio, target, f"{round_s:.2f} s / {loop_s:.2f} s")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", choices=TASKS, default=list(TASKS), help="measure only these")
    parser.add_argument("--rows", type=int, default=100_000, help="the readings in the log")
    parser.add_argument("--repeats", type=int, default=5, help="the turns of each program")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        rows = [
            measure(task, *size, rows=arguments.rows, repeats=arguments.repeats, folder=Path(name))
            for task in arguments.only
            for size in SIZES
        ]
    report(rows, "a round on a device")
    write(rows, arguments.json)
    return int(any(row.holds is False for row in rows))


if __name__ == "__main__":
    sys.exit(main())
