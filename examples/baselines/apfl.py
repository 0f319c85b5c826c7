"""APFL: a personal model mixes the shared weights with a client's own, in a ratio that the client learns.

Deng, Kamani and Mahdavi, "Adaptive Personalized Federated Learning", 2020 (arXiv:2003.13461).

Each step updates the shared weights `w`, the local weights `v` and the ratio `alpha`, all from their values
before the step. `alpha` stays between 0 and 1. The personal model mixes `v` with the client's `w` at the end
of its last round.

The authors' code mixes the two models' outputs instead of their weights, and updates `alpha` once a round.
"""

from __future__ import annotations

import copy
from typing import Any

import torch

from roleml.library.algorithms import Algorithm, LocalTraining


class APFL(Algorithm):
    needs_hooks = True
    has_personal_model = True

    def __init__(self, alpha: float = 0.5, adaptive: bool = True) -> None:
        self.alpha = alpha
        self.adaptive = adaptive
        self.v = None

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        model = local.model
        mixed = copy.deepcopy(model.module).train()
        w = {name: weight for name, weight in model.module.named_parameters() if weight.requires_grad}
        v_bar = dict(mixed.named_parameters())
        v = {name: (self.v or w)[name].detach().to(weight.device, copy=True) for name, weight in w.items()}

        @torch.no_grad()
        def mix() -> None:
            for name, weight in w.items():
                v_bar[name].copy_(self.alpha * v[name] + (1 - self.alpha) * weight)

        for _ in range(local.epochs):
            for x, y in local.batches():
                mix()
                for module in (model.module, mixed):
                    module.zero_grad()
                    model.criterion(module(x), y).backward()
                lr = local.lr
                slope = sum(((v[name] - w[name].detach()) * v_bar[name].grad).sum() for name in w)
                for name in w:
                    v[name] -= lr * self.alpha * v_bar[name].grad
                if self.adaptive:
                    self.alpha = min(max(self.alpha - lr * float(slope), 0.0), 1.0)
                model.optimizer.step()

        self.v = {name: weight.cpu() for name, weight in v.items()}
        update = local.params()
        mix()
        model.module.load_state_dict(mixed.state_dict())
        self.personal = model.state_dict()
        model.set_params(update)
        return update, None

    def state_dict(self) -> dict[str, Any]:
        return {"alpha": self.alpha, "v": self.v}

    def load_state_dict(self, state: Any) -> None:
        self.alpha = state["alpha"]
        self.v = state["v"]
