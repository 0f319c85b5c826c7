"""Per-FedAvg: the clients learn a model that one gradient step adapts to each of them, as in MAML.

Fallah, Mokhtari and Ozdaglar, "Personalized Federated Learning: A Meta-Learning Approach", NeurIPS 2020
(arXiv:2002.07948).

This is the first-order variant, without the Hessian. The two independent batches of a step are the halves of
one batch, and the run's `lr` is the paper's beta. A client's personal model is the tested model, after
one step on all its training samples.
"""

from __future__ import annotations

from typing import Any

import torch

from roleml.library.algorithms import Algorithm, LocalTraining


class PerFedAvg(Algorithm):
    needs_hooks = True

    def __init__(self, alpha: float = 0.01) -> None:
        self.alpha = alpha

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        model = local.model
        weights = list(model.module.parameters())
        for _ in range(local.epochs):
            for x, y in local.batches():
                xs, ys = x.chunk(2), y.chunk(2)
                before = [weight.detach().clone() for weight in weights]
                self.adapt(model, [(xs[0], ys[0])])
                model.module.zero_grad()
                model.criterion(model.module(xs[-1]), ys[-1]).backward()
                with torch.no_grad():  # the gradient of the adapted model moves the model before it
                    for weight, value in zip(weights, before, strict=True):
                        weight.copy_(value)
                model.optimizer.step()
        return local.weights(), None

    def personalize_copy(self, local: LocalTraining) -> None:
        self.adapt(local.model, local.batches(measuring=True))

    def adapt(self, model: Any, batches: Any) -> None:
        """Take one step of the size alpha, with the mean gradient of all samples in the batches."""
        model.module.zero_grad()
        samples = 0
        for x, y in batches:
            (len(y) * model.criterion(model.module(x), y)).backward()
            samples += len(y)
        with torch.no_grad():
            for weight in model.module.parameters():
                if weight.grad is not None:
                    weight -= self.alpha * weight.grad / samples
