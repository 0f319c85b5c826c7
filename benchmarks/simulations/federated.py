"""Tasks of federated averaging for RoleML and its peers.

All train the same clients in each round, with the same model, data, batches and optimiser. So the final
models are equal, except for rounding. `simulation.py` runs each simulator in a new process.
"""

from __future__ import annotations

import importlib
import json
import random
import resource
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

import torch
from torch import nn

__all__ = ["BATCH", "LEARNING_RATE", "TESTED", "Task", "main", "new_module", "samples_of", "selected"]

CLASSES, BATCH, LEARNING_RATE = 10, 10, 0.1
#: number of samples for all clients together, and for the tests of the server
SAMPLES, TESTED = 5000, 200


@dataclass(frozen=True)
class Task:
    """The size of a simulation."""

    model: str
    clients: int
    per_round: int
    rounds: int
    samples: int = 50


def new_module(kind: str) -> nn.Module:
    """Return a network of one, two or eight layers, or that of McMahan et al. (2017).

    The latter is the largest, with 1,663,370 parameters.
    """
    if kind == "logistic":
        return nn.Sequential(nn.Flatten(), nn.Linear(28 * 28, CLASSES))
    if kind in ("mlp", "deep"):
        widths = [28 * 28, *([64] if kind == "mlp" else [32] * 7)]
        hidden = [part for pair in pairwise(widths) for part in (nn.Linear(*pair), nn.ReLU())]
        return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(widths[-1], CLASSES))
    return nn.Sequential(
        *(nn.Conv2d(1, 32, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Conv2d(32, 64, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Flatten(), nn.Linear(64 * 7 * 7, 512), nn.ReLU(), nn.Linear(512, CLASSES)),
    )


def _make_samples() -> tuple[torch.Tensor, torch.Tensor]:
    """Return images of noise, with a bright spot at the place of their class."""
    generator = torch.Generator().manual_seed(1)
    x = torch.rand(SAMPLES, 1, 28, 28, generator=generator)
    y = torch.randint(CLASSES, (SAMPLES,), generator=generator)
    for label in range(CLASSES):
        top, left = 14 * (label % 2), 5 * (label // 2)
        x[y == label, 0, top : top + 7, left : left + 5] += 1
    return x, y


X, Y = _make_samples()
torch.optim.SGD([torch.zeros(1)])  # for its first optimiser, torch imports a thousand modules


def samples_of(client: int, number: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the samples of a client. Some clients have the same ones."""
    begin = client * number % SAMPLES
    return X[begin : begin + number], Y[begin : begin + number]


def selected(task: Task) -> Iterator[int]:
    """Yield the clients that RoleML selects: it draws from a list that is sorted by name."""
    clients = sorted(range(task.clients), key=lambda number: f"client{number + 1}")
    generator = random.Random(0)
    while True:
        yield from generator.sample(clients, task.per_round)


class Display:
    """A display of the progress, which notes the processor time of the thread that prepares and shows it."""

    def __init__(self) -> None:
        self.processor_s = 0.0

    def __call__(self, progress: object) -> None:
        print(progress)
        if threading.current_thread() is not threading.main_thread():
            self.processor_s = time.thread_time()


def main(given: str) -> None:
    """Simulate a task, and print the measurements. None includes the import of torch, or the data.

    `total_s` includes all other imports. `seconds` lacks those that precede the call of `simulate`, so it
    cannot compare simulators: RoleML imports much on first use, and pfl-research does not.

    `given` is a list in JSON: the simulator, the fields of the task, and further arguments of `simulate`.
    """
    simulator, fields, options = json.loads(given)
    import_begin_s = time.perf_counter()
    simulate = importlib.import_module(f"benchmarks.simulations.federated_{simulator}").simulate
    if options.pop("display", False):
        options["on_progress"] = Display()
    unit = 1024**2 if sys.platform == "darwin" else 1024
    cpu_s, begin_s = time.process_time(), time.perf_counter()
    seconds, loss = simulate(Task(**fields), **options)
    end_s = time.perf_counter()
    measured = {
        "total_s": end_s - import_begin_s,
        "seconds": end_s - begin_s,
        "rounds_s": seconds,
        "cpu_s": time.process_time() - cpu_s,
        "peak_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / unit,
        "loss": loss,
    }
    if "on_progress" in options:
        measured["display_s"] = options["on_progress"].processor_s
    print(json.dumps(measured))
