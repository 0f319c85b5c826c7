"""FedProx, for clients whose data differ."""

from __future__ import annotations

from typing import Any

from roleml.library.algorithms.base import Algorithm, LocalTraining, Params

__all__ = ["FedProx", "mu_of", "near"]


class FedProx(Algorithm):
    """FedProx: clients stay near the server's model, by the loss term `mu / 2 * |w - w_server|^2`.

    Li et al., "Federated Optimization in Heterogeneous Networks", MLSys 2020 (arXiv:1812.06127).
    """

    changes_training = trains_as_usual = needs_hooks = True

    def __init__(self, mu: float = 0.01) -> None:
        self.mu = mu

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.params()
        local.train(loss_term=lambda weights: near(weights, start, self.mu))
        return local.model.get_params(), None


def mu_of(algorithm: Algorithm) -> float | None:
    """Return the `mu` with which an algorithm's clients train like those of FedProx, or else None."""
    train = type(algorithm).train
    if isinstance(algorithm, FedProx) and train is FedProx.train:
        return algorithm.mu
    return 0.0 if train is Algorithm.train else None


def near(weights: Params, start: Params, strength: float) -> Any:
    """Return a loss term that keeps parameters near their start values.

    A parameter that `start` lacks was unfrozen just now, and has not moved yet. It is added to `start`.
    """
    if isinstance(start, dict):
        start.update({name: weights[name].detach().clone() for name in weights.keys() - start.keys()})
    return strength / 2 * sum(((weight - start[name]) ** 2).sum() for name, weight in weights.items())
