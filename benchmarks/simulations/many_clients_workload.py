"""The programs that `many_clients.py` measures. This prints their median CPU seconds, and the peak memory.

It is started by its path and imports nothing from `benchmarks`, so that PYTHONPATH chooses the RoleML.
"""

from __future__ import annotations

import argparse
import json
import resource
import statistics
import sys
import time

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from roleml import federated

CLASSES, COHORT, BATCH = 10, 10, 10
#: the samples of a client for training, and in all splits together
TRAINED, SAMPLES = 50, 63
VALIDATION = 0.005

Inputs = npt.NDArray[np.float32]
Labels = npt.NDArray[np.int64]


def train(x: Inputs, y: Labels, rounds: int) -> None:
    """Train with the default options, apart from a small validation set."""
    federated.train(
        nn.Linear(x.shape[1], CLASSES),
        (x, y),
        clients=len(y) // SAMPLES,
        rounds=rounds,
        per_round=COHORT,
        batch_size=BATCH,
        validation=VALIDATION,
        quiet=True,
    )


def loop(x: Inputs, y: Labels, rounds: int) -> None:
    """Do the same training and the same tests with torch alone."""
    clients = len(y) // SAMPLES
    inputs, labels = torch.from_numpy(x), torch.from_numpy(y)
    ends = [TRAINED * clients, len(y) - round(VALIDATION * len(y))]
    training, test, validation = torch.randperm(len(y)).tensor_split(ends)
    model = nn.Linear(x.shape[1], CLASSES)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    random = np.random.default_rng(0)

    def copy_weights() -> dict[str, torch.Tensor]:
        return {name: each.clone() for name, each in model.state_dict().items()}

    def score(rows: torch.Tensor) -> None:
        with torch.no_grad():
            for batch in torch.split(rows, BATCH):
                outputs = model(inputs[batch])
                nn.functional.cross_entropy(outputs, labels[batch]).item()
                (outputs.argmax(1) == labels[batch]).sum().item()

    for _ in range(rounds):
        weights = copy_weights()
        updates = []
        for client in random.choice(clients, COHORT, replace=False):
            model.load_state_dict(weights)
            for batch in torch.split(training[client::clients][torch.randperm(TRAINED)], BATCH):
                optimizer.zero_grad()
                torch.autograd.backward(nn.functional.cross_entropy(model(inputs[batch]), labels[batch]))
                optimizer.step()
            updates.append(copy_weights())
        means = {name: torch.stack([update[name] for update in updates]).mean(0) for name in weights}
        model.load_state_dict(means)
        score(validation)
    score(test)
    for client in range(clients):
        score(test[client::clients])


PROGRAMS = {"train": train, "loop": loop}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", choices=PROGRAMS)
    for name, default in (("clients", 1000), ("features", 784), ("rounds", 1), ("turns", 1)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    random = np.random.default_rng(0)
    x = random.standard_normal((SAMPLES * options.clients, options.features), np.float32)
    y = random.integers(CLASSES, size=len(x))
    train(x[: SAMPLES * COHORT], y[: SAMPLES * COHORT], 1)  # imports

    times: dict[str, list[float]] = {name: [] for name in options.programs}
    for _ in range(options.turns):
        for name, own in times.items():
            began_s = time.process_time()
            PROGRAMS[name](x, y, options.rounds)
            own.append(time.process_time() - began_s)
    figures = {name: statistics.median(own) for name, own in times.items()}
    unit = 1024 if sys.platform == "darwin" else 1
    figures["peak_kb"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / unit
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
