"""q-FedAvg: clients with a higher loss count more, which makes their accuracies more even.

Li, Sanjabi, Beirami and Smith, "Fair Resource Allocation in Federated Learning", ICLR 2020
(arXiv:1905.10497).

The Lipschitz constant L is `1 / lr`. The paper samples clients in proportion to their sizes, and then adds
their terms without weights. Here, the cohort is uniform, and the terms are weighted by size instead. So with
`q=0`, this is federated averaging.
"""

from __future__ import annotations

import math
from typing import Any

import torch

from roleml.library.algorithms import Algorithm, LocalTraining

#: keeps the powers of a loss of 0 finite
TINY_LOSS = 1e-10


class QFedAvg(Algorithm):
    needs_hooks = True
    reports = True  # noise and secure aggregation reject this

    def __init__(self, q: float = 1.0) -> None:
        self.q = q

    # at each client
    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        model = local.model
        total = samples = 0
        with torch.no_grad():
            for x, y in local.batches(measuring=True):
                total += len(y) * model.criterion(model.module(x), y).item()
                samples += len(y)
        loss = total / samples + TINY_LOSS

        start = local.weights()
        local.train()
        change = {name: weight - start[name] for name, weight in local.weights().items()}
        squared_norm = sum(each.square().sum().item() for each in change.values())
        # the paper's Delta and h, both divided by L
        update = {name: start[name] + loss**self.q * change[name] for name in change}
        h = self.q * loss ** (self.q - 1) * squared_norm / local.lr + loss**self.q
        return update, h

    # at the server
    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        total_weight = math.fsum(answer["weight"] for answer in answers.values())
        h = math.fsum(answer["weight"] * answer["state"] for answer in answers.values()) / total_weight
        return {name: before[name] + (merged[name] - before[name]) / h for name in merged}
