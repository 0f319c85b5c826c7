"""Five simulations from papers, on random data of the same shapes, in RoleML and in pfl-research.

    python -m benchmarks.simulations.workloads WORKLOAD {roleml,workers,pfl} [--rounds N]

This prints the times of one simulation as JSON. They include neither the imports nor making the data.
`real_models.py` compares them.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import resource
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import torch
from torch import nn

CLASSES = 10
TOKENS = 80
COHORT = 10
LEARNING_RATE = 0.01

ClientData = list[tuple[torch.Tensor, torch.Tensor]]


def two_hidden_layers() -> nn.Module:
    """Return the 2NN of McMahan et al. (2017)."""
    return nn.Sequential(
        *(nn.Flatten(), nn.Linear(784, 200), nn.ReLU()),
        *(nn.Linear(200, 200), nn.ReLU(), nn.Linear(200, CLASSES)),
    )


def lenet() -> nn.Module:
    """Return the network of NIID-Bench (Li et al., 2022)."""
    return nn.Sequential(
        *(nn.Conv2d(1, 6, 5), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Conv2d(6, 16, 5), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Flatten(), nn.Linear(256, 120), nn.ReLU()),
        *(nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, CLASSES)),
    )


def dropout_cnn(channels: int = 1, side: int = 28) -> nn.Module:
    """Return the network for EMNIST of Reddi et al. (2021), for square images."""
    features = 64 * ((side - 4) // 2) ** 2
    return nn.Sequential(
        *(nn.Conv2d(channels, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.ReLU()),
        *(nn.MaxPool2d(2), nn.Dropout(0.25), nn.Flatten()),
        *(nn.Linear(features, 128), nn.ReLU(), nn.Dropout(0.5), nn.Linear(128, CLASSES)),
    )


class ResidualBlock(nn.Module):
    """Two convolutions with group normalisation, and a connection that skips them."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            *(nn.Conv2d(channels, channels, 3, padding=1), nn.GroupNorm(2, channels), nn.ReLU()),
            *(nn.Conv2d(channels, channels, 3, padding=1), nn.GroupNorm(2, channels)),
        )

    def forward(self, x: torch.Tensor) -> Any:
        return (x + self.layers(x)).relu()


def resnet() -> nn.Module:
    """Return a residual network with three blocks."""
    return nn.Sequential(
        *(nn.Conv2d(3, 16, 3, padding=1), ResidualBlock(16)),
        *(nn.Conv2d(16, 32, 3, 2, 1), ResidualBlock(32)),
        *(nn.Conv2d(32, 64, 3, 2, 1), ResidualBlock(64)),
        *(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(64, CLASSES)),
    )


class Transformer(nn.Module):
    """A classifier of token sequences, with two encoder layers and their default dropout."""

    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(TOKENS, 96)
        self.head = nn.Linear(96, CLASSES)
        layers = [nn.TransformerEncoderLayer(96, 4, 384, batch_first=True) for _ in range(2)]
        self.layers = nn.Sequential(*layers)

    def forward(self, x: torch.Tensor) -> Any:
        return self.head(self.layers(self.embedding(x)).mean(1))


@dataclass(frozen=True)
class Workload:
    """A model, and the size of its simulation. `samples` is the number for each client."""

    build_module: Callable[[], nn.Module]
    shape: tuple[int, ...]
    clients: int
    samples: int
    rounds: int
    batch_size: int
    momentum: float = 0.0

    def draw_samples(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Return random samples and labels for one client: tokens if the shape is flat, or else images."""
        if len(self.shape) == 1:
            x = torch.randint(TOKENS, (self.samples, *self.shape))
        else:
            x = torch.rand(self.samples, *self.shape)
        return x, torch.randint(CLASSES, (self.samples,))


WORKLOADS = {
    "2nn": Workload(two_hidden_layers, (1, 28, 28), clients=100, samples=600, rounds=25, batch_size=10),
    "lenet": Workload(lenet, (1, 28, 28), clients=10, samples=3000, rounds=4, batch_size=64, momentum=0.9),
    "resnet": Workload(resnet, (3, 32, 32), clients=100, samples=100, rounds=6, batch_size=20),
    "dropout-cnn": Workload(dropout_cnn, (1, 28, 28), clients=200, samples=200, rounds=4, batch_size=20),
    "transformer": Workload(Transformer, (20,), clients=100, samples=160, rounds=6, batch_size=16),
}


class Epoch(NamedTuple):
    """The times of one client's training."""

    began_s: float
    ended_s: float
    processor_s: float


def shares_of_cores(epochs: list[Epoch], seconds: float) -> dict[str, float]:
    """Divide the time that all cores had during a run of `seconds` into four shares."""
    from roleml.simulation.actors.task_limit import cores

    rounds_s = max(epoch.ended_s for epoch in epochs) - min(epoch.began_s for epoch in epochs)
    in_epochs_s = sum(epoch.ended_s - epoch.began_s for epoch in epochs) / cores()
    computing_s = sum(epoch.processor_s for epoch in epochs) / cores()
    return {
        "computing": computing_s / seconds,
        "waiting": (in_epochs_s - computing_s) / seconds,
        "between epochs": (rounds_s - in_epochs_s) / seconds,
        "start and end": (seconds - rounds_s) / seconds,
    }


def simulate_in_roleml(work: Workload, module: Any, data: ClientData, **options: Any) -> dict[str, float]:
    """Return the seconds of `federated.train`. Without workers, also return what they were spent on."""
    from roleml import federated
    from roleml.library.models.torch.train import default_xy_train

    epochs = []

    def timed_epoch(*arguments: Any) -> dict[str, float]:
        epoch_began_s = time.perf_counter()
        thread_before_s = time.thread_time()
        metrics = default_xy_train(*arguments)
        epochs.append(Epoch(epoch_began_s, time.perf_counter(), time.thread_time() - thread_before_s))
        return metrics

    began_s = time.perf_counter()
    processor_before_s = time.process_time()
    with (
        patch("roleml.library.models.torch.classification.default_xy_train", timed_epoch),
        tempfile.TemporaryDirectory() as folder,
    ):
        federated.train(
            module,
            data,
            per_round=COHORT,
            rounds=work.rounds,
            batch_size=work.batch_size,
            lr=LEARNING_RATE,
            optimizer={"type": "sgd", "options": {"momentum": work.momentum}},
            test=0,
            validation=0,
            normalize=False,
            output=Path(folder, "run"),
            quiet=True,
            **options,
        )
    figures = {"seconds": time.perf_counter() - began_s}
    if "workers" in options:  # their epochs are in other processes
        return figures
    processor_s = time.process_time() - processor_before_s
    figures["serial_share"] = 1 - sum(epoch.processor_s for epoch in epochs) / processor_s
    epochs_of_clients = epochs[-COHORT * work.rounds :]  # a trial of the model may precede them
    return figures | shares_of_cores(epochs_of_clients, figures["seconds"])


def simulate_in_pfl(work: Workload, module: Any, data: ClientData) -> dict[str, float]:
    """Return the seconds of federated averaging in pfl-research."""
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
    from pfl.data.dataset import Dataset
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.hyperparam import NNTrainHyperParams
    from pfl.model.pytorch import PyTorchModel

    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl-research expects one
    began_s = time.perf_counter()
    module.loss = lambda x, y: nn.functional.cross_entropy(module.train()(x), y)
    module.metrics = lambda _x, _y: {}  # so that clients only train
    users = FederatedDataset(lambda number: Dataset(data[number]), lambda: random.randrange(work.clients))
    local_optimizer = partial(torch.optim.SGD, momentum=work.momentum)
    FederatedAveraging().run(
        algorithm_params=NNAlgorithmParams(
            central_num_iterations=work.rounds,
            evaluation_frequency=work.rounds,
            train_cohort_size=COHORT,
            val_cohort_size=None,
        ),
        backend=SimulatedBackend(training_data=users, val_data=users),
        model=PyTorchModel(module, local_optimizer, torch.optim.SGD(module.parameters(), lr=1.0)),
        model_train_params=NNTrainHyperParams(
            local_batch_size=work.batch_size, local_num_epochs=1, local_learning_rate=LEARNING_RATE
        ),
        send_metrics_to_platform=False,
    )
    return {"seconds": time.perf_counter() - began_s}


SIMULATORS: dict[str, Callable[[Workload, Any, ClientData], dict[str, float]]] = {
    "roleml": simulate_in_roleml,
    "workers": partial(simulate_in_roleml, workers=2),
    "pfl": simulate_in_pfl,
}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("workload", choices=WORKLOADS)
    parser.add_argument("simulator", choices=SIMULATORS)
    parser.add_argument("--rounds", type=int, help="another number of rounds than that of the workload")
    options = parser.parse_args()
    work = WORKLOADS[options.workload]
    if options.rounds is not None:
        work = replace(work, rounds=options.rounds)
    torch.manual_seed(0)
    data = [work.draw_samples() for _ in range(work.clients)]
    module = work.build_module()
    torch.optim.SGD(module.parameters())  # for its first optimiser, torch imports a thousand modules
    measured = SIMULATORS[options.simulator](work, module, data)
    unit = 1024**2 if sys.platform == "darwin" else 1024
    measured["peak_mb"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / unit
    print(json.dumps(measured))


if __name__ == "__main__":
    main()
