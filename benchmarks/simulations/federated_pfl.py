"""The tasks of `federated.py` in pfl-research."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from typing import Any

import torch
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm.base import NNAlgorithmParams
from pfl.algorithm.federated_averaging import FederatedAveraging
from pfl.callback.central_evaluation import CentralEvaluationCallback
from pfl.data.dataset import Dataset
from pfl.data.federated_dataset import FederatedDataset
from pfl.hyperparam import NNTrainHyperParams
from pfl.metrics import Weighted
from pfl.model.pytorch import PyTorchModel
from torch import nn

from benchmarks.simulations.federated import (
    BATCH,
    LEARNING_RATE,
    TESTED,
    Task,
    new_module,
    samples_of,
    selected,
)


class Module(nn.Module):
    """The module of a task, with the methods that pfl-research calls."""

    def __init__(self, kind: str) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.layers = new_module(kind)

    def loss(self, x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        self.train()
        return nn.functional.cross_entropy(self.layers(x), y)

    @torch.no_grad()
    def metrics(self, x: torch.Tensor, y: torch.Tensor) -> dict[str, Any]:
        self.eval()
        logits = self.layers(x)
        loss = nn.functional.cross_entropy(logits, y, reduction="sum")
        correct = (logits.argmax(dim=1) == y).sum()
        return {"loss": Weighted(loss.item(), len(y)), "accuracy": Weighted(correct.item(), len(y))}


class Averaging(FederatedAveraging):
    """Federated averaging in which clients only train. By default, they also test in the first round."""

    def get_next_central_contexts(self, *args: Any, **options: Any) -> Any:
        contexts, model, metrics = super().get_next_central_contexts(*args, **options)
        return contexts and tuple(replace(each, do_evaluation=False) for each in contexts), model, metrics


def simulate(task: Task) -> tuple[float, float]:
    """Return the seconds of the rounds, and the loss of the final model."""
    module, clients = Module(task.model), selected(task)
    users = FederatedDataset(lambda client: Dataset(samples_of(client, task.samples)), lambda: next(clients))
    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl-research expects one
    begin_s = time.perf_counter()
    Averaging().run(
        algorithm_params=NNAlgorithmParams(
            central_num_iterations=task.rounds,
            evaluation_frequency=task.rounds,
            train_cohort_size=task.per_round,
            val_cohort_size=None,
        ),
        backend=SimulatedBackend(training_data=users, val_data=users),
        model=PyTorchModel(module, torch.optim.SGD, torch.optim.SGD(module.parameters(), lr=1.0)),
        model_train_params=NNTrainHyperParams(
            local_batch_size=BATCH, local_num_epochs=1, local_learning_rate=LEARNING_RATE
        ),
        callbacks=[CentralEvaluationCallback(Dataset(samples_of(0, TESTED)))],
        send_metrics_to_platform=False,
    )
    seconds = time.perf_counter() - begin_s
    return seconds, module.metrics(*samples_of(0, TESTED))["loss"].overall_value
