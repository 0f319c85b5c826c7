"""pFedMe: a personal model stays near the client's copy of the shared model, which in turn follows it.

Dinh, Tran and Nguyen, "Personalized Federated Learning with Moreau Envelopes", NeurIPS 2020
(arXiv:2006.08848).

The run's `lr` is the paper's eta, and `steps` is its K. Both models take plain gradient steps, whatever the
run's optimiser is. The personal model begins each round as the shared one. In the paper, all clients train
and the server samples afterwards. Here, only the cohort trains.
"""

from __future__ import annotations

from typing import Any

import torch

from roleml.library.algorithms import Algorithm, LocalTraining


class PFedMe(Algorithm):
    needs_hooks = True
    has_personal_model = True

    def __init__(
        self, lam: float = 15.0, steps: int = 5, personal_lr: float = 0.05, beta: float = 1.0
    ) -> None:
        self.lam = lam
        self.steps = steps
        self.personal_lr = personal_lr
        self.beta = beta

    # at each client
    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        module = local.model.module
        theta = {name: weight for name, weight in module.named_parameters() if weight.requires_grad}
        w = local.weights()
        for _ in range(local.epochs):
            for x, y in local.batches():
                for _ in range(self.steps):
                    module.zero_grad()
                    local.model.criterion(module(x), y).backward()
                    with torch.no_grad():
                        for name, weight in theta.items():
                            weight -= self.personal_lr * (weight.grad + self.lam * (weight - w[name]))
                rate = local.lr * self.lam
                for name, weight in theta.items():
                    w[name] -= rate * (w[name] - weight.detach())
        self.personal = local.model.state_dict()
        return w, None

    # at the server
    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        return {name: (1 - self.beta) * before[name] + self.beta * merged[name] for name in merged}
