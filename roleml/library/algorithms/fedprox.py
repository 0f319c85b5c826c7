"""FedProx, for clients whose data differ."""

from __future__ import annotations

from typing import Any, cast

from roleml.library.algorithms.base import Algorithm, LocalTraining, Params
from roleml.library.declarations import declared


class FedProx(Algorithm):
    """FedProx: clients stay near the server's model, by the loss term `mu / 2 * |w - w_server|^2`.

    Li et al., "Federated Optimization in Heterogeneous Networks", MLSys 2020 (arXiv:1812.06127).
    """

    changes_training = trains_as_usual = needs_hooks = True
    has_personal_model = False
    keeps_only_copies = True
    names_its_tensors = True
    stacks_as = "fedprox"  # if you change `train` in a copy of this class, remove this line

    def __init__(self, mu: float = 0.01) -> None:
        """
        Args:
            mu: the weight of the loss term. With 0, this is federated averaging.
        """
        self.mu = mu

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.params()
        local.train(loss_term=lambda weights: near(weights, start, self.mu), tensors=[start])
        return local.model.get_params(), None


def mu_of(algorithm: Algorithm) -> float | None:
    """Return the `mu` with which an algorithm's clients train like those of FedProx, or else None."""
    stacks_as = declared(algorithm, "stacks_as")
    if stacks_as == "fedprox":
        return cast(FedProx, algorithm).mu
    if stacks_as == "fedavg":
        return 0.0
    return None


def near(weights: Params, start: Params, strength: float) -> Any:
    """Return a loss term that keeps parameters near their start values.

    A parameter that `start` lacks was unfrozen just now, and has not moved yet. It is added to `start`.
    """
    if isinstance(start, dict):
        start.update({name: weights[name].detach().clone() for name in weights.keys() - start.keys()})
    return strength / 2 * sum(((weight - start[name]) ** 2).sum() for name, weight in weights.items())
