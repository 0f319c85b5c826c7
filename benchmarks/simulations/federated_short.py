"""The tasks of `federated.py` through `federated.train`, which also checks the data and records the run.

The first weights are its own, and the server does not test each round. So the loss is another one.
"""

from __future__ import annotations

import math
import tempfile
from pathlib import Path

from benchmarks.simulations.federated import BATCH, LEARNING_RATE, Task, new_module, samples_of
from roleml import federated


def simulate(task: Task, architecture: str = "server") -> tuple[float, float]:
    """Return the seconds of the rounds, and no loss."""
    with tempfile.TemporaryDirectory() as folder:
        run = federated.train(
            new_module,
            [samples_of(client, task.samples) for client in range(task.clients)],
            model_args={"kind": task.model},
            architecture=architecture,
            per_round=task.per_round,
            rounds=task.rounds,
            batch_size=BATCH,
            lr=LEARNING_RATE,
            test=0,
            validation=0,
            normalize=False,
            shuffle=False,
            output=Path(folder) / "run",
            quiet=True,
        )
    return run.metrics[-1]["total_seconds"], math.nan
