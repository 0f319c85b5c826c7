"""A week of 500 phones on the virtual clock, beside a plain loop with the same trainings.

Each phone is online for an hour a day on average, and a training takes it about an hour. The server is
FedBuff. Two more runs have one round, which begins at once, or after all phones were offline for 1,000 days.
A small run on both clocks shows how well they agree.

    python -m benchmarks.simulations.week [--quick] [--json FILE]

The week ends with the first round after seven days. Its time includes the checks, startup, and writing the
metrics.
"""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from benchmarks.rows import Row, report, write
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.shared.named import as_named
from roleml.simulation import Experiment, Outcome, run

DAY_S, HOUR_S, IDLE_DAYS = 86_400, 3600, 1000
#: the training samples of a phone, their size, and the size of a batch
SAMPLES, FEATURES, CLASSES, BATCH = 64, 64, 10, 32
#: at the mean speed of the profile, a training takes an hour
PHONE = {"profile": "phone", "seconds_per_sample": 35}
DAILY = {**PHONE, "mean_on_s": HOUR_S, "mean_off_s": DAY_S - HOUR_S, "random_start": True}


def samples(number: int) -> tuple[Any, Any]:
    draws = np.random.default_rng(0)
    x = draws.normal(size=(number, FEATURES)).astype(np.float32)
    return x, (x @ draws.normal(size=(FEATURES, CLASSES))).argmax(axis=1)


def simulated(phones: int, device: dict[str, Any], max_seconds: float) -> tuple[Outcome, float]:
    """Return the outcome of a recorded run, and its real seconds with the checks and the process's start."""
    options = {
        "model": "mlp",
        "data": as_named(samples(phones * SAMPLES * 5 // 4)),
        "validation": 0.2,
        "test": 0,
        "clients": phones,
        "rounds": 1000,
        "architecture": "async",
        "devices": device,
        "clock": "virtual",
    }
    roles = {"server": {"coordinator": {"options": {"max_seconds": max_seconds}}}}
    with TemporaryDirectory() as folder:
        began_s = time.perf_counter()
        experiment = Experiment(Path(folder, "week.yaml"), {"federated": options, "roles": roles})
        outcome = run(experiment.quieter(), record=Path(folder, "run"))
        return outcome, time.perf_counter() - began_s


def small_run_s(clock: str) -> float:
    """Return the duration of five rounds of four slow clients, by a clock."""
    device = {"seconds_per_sample": [0.002, 0.005], "up_mbps": 1, "down_mbps": 2, "latency_ms": [20, 80]}
    options = {"model": "mlp", "data": "digits", "clients": 4, "rounds": 5, "devices": device, "clock": clock}
    with TemporaryDirectory() as folder:
        experiment = Experiment(Path(folder, "small.yaml"), {"federated": options})
        return run(experiment.quieter(), record=Path(folder, "run")).seconds


def plain_loop(trainings: int) -> float:
    """Return the seconds for this number of epochs of one phone."""
    model, (x, y) = MLPClassifierModel(FEATURES, CLASSES), samples(SAMPLES)
    batches = [(x[i : i + BATCH], y[i : i + BATCH]) for i in range(0, SAMPLES, BATCH)]
    began_s = time.perf_counter()
    for _ in range(trainings):
        model.train(batches)
    return time.perf_counter() - began_s


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="20 phones")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    phones = 20 if options.quick else 500
    week, week_s = simulated(phones, DAILY, 7 * DAY_S)
    trainings = sum(row["role"] == "trainer" for row in week.metrics)
    loop_s = plain_loop(trainings)
    _, at_once_s = simulated(phones, PHONE, 1)
    _, idle_s = simulated(phones, {**PHONE, "online": [[IDLE_DAYS * DAY_S, None]]}, 1)
    virtual_s, real_s = small_run_s("virtual"), small_run_s("real")
    rows = [
        Row(
            f"a week of {phones} phones: seconds beyond the training",
            week_s - loop_s,
            "at most 60",
            week_s - loop_s <= 60,
            f"{week_s:.1f} s for {week.seconds / DAY_S:.1f} days; {loop_s:.1f} s for {trainings:,} tasks",
            comparable=False,
        ),
        Row(
            f"a round after {IDLE_DAYS:,} idle days / an immediate round",
            idle_s / at_once_s,
            absolute=f"{idle_s:.1f} s / {at_once_s:.1f} s",
        ),
        Row(
            "four slow clients, seconds: virtual clock / real clock",
            virtual_s / real_s,
            "0.9 to 1.1",
            abs(virtual_s / real_s - 1) <= 0.1,
            f"{virtual_s:.2f} s / {real_s:.2f} s",
        ),
    ]
    report(rows, "week")
    write(rows, options.json)


if __name__ == "__main__":
    main()
