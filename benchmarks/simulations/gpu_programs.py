"""Federated averaging on the workloads of `gpu_workloads.py`: in a plain loop, RoleML and pfl-research.

    python -m benchmarks.simulations.gpu_programs PROGRAM WORKLOAD... [--device DEVICE] [--rounds N] [--tiny]

This prints the figures of each workload as JSON, and `gpu.py` compares them. The plain loop and pfl-research
keep all data on the device. RoleML gets them in main memory, and uploads each batch.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch
from torch import nn

from benchmarks.simulations.gpu_workloads import WORKLOADS, Workload
from benchmarks.simulations.workloads import CLASSES, ClientData

#: The first rounds also load kernels and fill caches, so they are not timed.
WARM_UP_ROUNDS = 2

#: the trained module, and the clock's reading at the end of each round
Outcome = tuple[nn.Module, list[float]]


def finished_s(device: str) -> float:
    """Wait until the device has done its queued work, and read the clock."""
    torch.get_device_module(device).synchronize()
    return time.perf_counter()


def train_in_loop(work: Workload, module: nn.Module, data: ClientData, rounds: int, device: str) -> Outcome:
    """Train as a careful researcher does without a framework: with one module, and sums on the device."""
    data = [(x.to(device), y.to(device)) for x, y in data]
    module.to(device).train()
    weights = [each for each in module.state_dict().values() if each.is_floating_point()]
    central = [each.clone() for each in weights]
    selection = random.Random(0)
    ends_s = []
    for _ in range(rounds):
        cohort = selection.sample(data, work.cohort)
        cohort_samples = sum(len(y) for _, y in cohort)
        mean = [torch.zeros_like(each) for each in weights]
        for x, y in cohort:
            torch._foreach_copy_(weights, central)
            optimizer = torch.optim.SGD(module.parameters(), lr=work.lr, momentum=work.momentum)
            for rows in torch.randperm(len(y), device=device).split(work.batch_size):
                optimizer.zero_grad()
                nn.functional.cross_entropy(module(x[rows]), y[rows]).backward()
                optimizer.step()
            torch._foreach_add_(mean, weights, alpha=len(y) / cohort_samples)
        central = mean
        ends_s.append(finished_s(device))
    torch._foreach_copy_(weights, central)
    return module, ends_s


def train_in_roleml(work: Workload, module: nn.Module, data: ClientData, rounds: int, device: str) -> Outcome:
    """Call `federated.train` with only the work that the other programs do, too."""
    from roleml import federated

    with tempfile.TemporaryDirectory() as folder:
        run = federated.train(
            module,
            data,
            per_round=work.cohort,
            rounds=rounds,
            batch_size=work.batch_size,
            lr=work.lr,
            optimizer={"type": "sgd", "options": {"momentum": work.momentum}},
            reset_optimizer=True,
            classes=list(range(CLASSES)),
            test=0,
            validation=0,
            normalize=False,
            device=device,
            output=Path(folder, "run"),
            quiet=True,
        )
        entries = map(json.loads, (run.folder / "record.jsonl").read_text(encoding="utf-8").splitlines())
        of_rounds = (each for each in entries if each["source"] == "server/coordinator" and "seconds" in each)
        return run.model, [entry["time"] for entry in of_rounds]


def train_in_pfl(work: Workload, module: Any, data: ClientData, rounds: int, device: str) -> Outcome:
    """Train in pfl-research. Under `torchrun`, its processes share one GPU, as in its paper."""
    os.environ["PFL_PYTORCH_DEVICE"] = device
    os.environ["LOCAL_RANK"] = "0"
    start_group = torch.distributed.init_process_group
    with patch("torch.distributed.init_process_group", lambda **_: start_group("gloo")):  # NCCL shares no GPU
        return _train_in_pfl(work, module, data, rounds, device)


def _train_in_pfl(work: Workload, module: Any, data: ClientData, rounds: int, device: str) -> Outcome:
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.aggregate.weighting import WeightByDatapoints
    from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
    from pfl.callback.base import TrainingProcessCallback
    from pfl.data.dataset import Dataset
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.hyperparam import NNTrainHyperParams
    from pfl.metrics import Metrics
    from pfl.model.pytorch import PyTorchModel

    ends_s = []

    class RoundClock(TrainingProcessCallback):
        def after_central_iteration(self, *_: Any, **__: Any) -> tuple[bool, Metrics]:
            ends_s.append(finished_s(device))
            return False, Metrics()

    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl-research expects one
    data = [(x.to(device), y.to(device)) for x, y in data]
    module.to(device)
    module.loss = lambda x, y: nn.functional.cross_entropy(module.train()(x), y)
    module.metrics = lambda _x, _y, **_: {}  # so that clients only train
    selection = random.Random(0)
    sizes = {number: len(y) for number, (_, y) in enumerate(data)}
    users = FederatedDataset(
        lambda number: Dataset(data[number]), lambda: selection.randrange(len(data)), sizes
    )
    local_optimizer = partial(torch.optim.SGD, momentum=work.momentum)
    FederatedAveraging().run(
        algorithm_params=NNAlgorithmParams(
            central_num_iterations=rounds,
            evaluation_frequency=rounds,
            train_cohort_size=work.cohort,
            val_cohort_size=None,
        ),
        backend=SimulatedBackend(training_data=users, val_data=users, postprocessors=[WeightByDatapoints()]),
        model=PyTorchModel(module, local_optimizer, torch.optim.SGD(module.parameters(), lr=1.0)),
        model_train_params=NNTrainHyperParams(
            local_batch_size=work.batch_size, local_num_epochs=1, local_learning_rate=work.lr
        ),
        callbacks=[RoundClock()],
        send_metrics_to_platform=False,
    )
    return module, ends_s


PROGRAMS: dict[str, Callable[[Workload, nn.Module, ClientData, int, str], Outcome]] = {
    "loop": train_in_loop,
    "roleml": train_in_roleml,
    "pfl": train_in_pfl,
}


def measure(program: str, work: Workload, rounds: int, device: str) -> dict[str, float]:
    """Return the median seconds of some rounds after the warm-up, and the accuracy of the last model."""
    data, (x, y) = work.draw_data()
    torch.manual_seed(0)
    module, ends_s = PROGRAMS[program](work, work.build_module(), data, WARM_UP_ROUNDS + rounds, device)
    durations_s = [end - start for start, end in itertools.pairwise(ends_s[WARM_UP_ROUNDS - 1 :])]
    with torch.no_grad():
        predictions = module.eval()(x.to(device)).argmax(1).cpu()
    return {"round_s": statistics.median(durations_s), "accuracy": (predictions == y).float().mean().item()}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", choices=PROGRAMS)
    parser.add_argument("workloads", nargs="+", choices=WORKLOADS)
    parser.add_argument("--device", default="cuda", help="a type of torch device")
    parser.add_argument("--rounds", type=int, default=7, help="the number of timed rounds")
    parser.add_argument("--tiny", action="store_true", help="six clients with a few samples")
    options = parser.parse_args()
    figures = {}
    for name in options.workloads:
        work = WORKLOADS[name].tiny() if options.tiny else WORKLOADS[name]
        figures[name] = measure(options.program, work, options.rounds, options.device)
    if os.environ.get("RANK", "0") == "0":
        print(json.dumps(figures))


if __name__ == "__main__":
    main()
