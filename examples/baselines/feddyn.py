"""FedDyn: a dynamic regulariser moves each client's optimum to that of all clients together.

Acar et al., "Federated Learning Based on Dynamic Regularization", ICLR 2021 (arXiv:2111.04263).

The paper gives all clients the same weight. Here, the server's `h` uses the weights of the run's merger, so
that it stays the weighted mean of the clients' gradients. Until a client has answered, it is assumed to have
the mean weight of the others. With equal weights, these are the paper's equations.

The authors' code also scales `alpha` by a client's size, and tests the mean of the clients' models. Here, all
clients have the same `alpha`, and the server's model is tested.
"""

from __future__ import annotations

from typing import Any

from roleml.library.algorithms import Algorithm, LocalTraining


class FedDyn(Algorithm):
    needs_hooks = True

    def __init__(self, alpha: float = 0.01) -> None:
        self.alpha = alpha
        #: at a client: the gradient of its loss. At the server: the weighted sum of all these gradients
        self.h = {}
        #: at the server: the weight of each client that has answered so far
        self.weights = {}

    # at each client
    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.weights()
        h = {name: self.h.get(name, 0 * weight).to(weight.device) for name, weight in start.items()}

        def regulariser(weights: Any) -> Any:
            return sum(
                (self.alpha / 2 * (weight - start[name]) ** 2 - h[name] * weight).sum()
                for name, weight in weights.items()
            )

        local.train(loss_term=regulariser)
        end = local.weights()
        self.h = {name: (h[name] - self.alpha * (end[name] - start[name])).cpu() for name in end}
        return end, None

    # at the server
    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        self.weights.update({str(client): answer["weight"] for client, answer in answers.items()})
        cohort_weight = sum(answer["weight"] for answer in answers.values())
        total_weight = num_clients * sum(self.weights.values()) / len(self.weights)
        self.h = {
            name: self.h.get(name, 0) - self.alpha * cohort_weight * (merged[name] - before[name])
            for name in merged
        }
        return {name: merged[name] - self.h[name] / total_weight / self.alpha for name in merged}

    def state_dict(self) -> dict[str, Any]:
        return {"h": self.h, "weights": self.weights}

    def load_state_dict(self, state: Any) -> None:
        self.h = state["h"]
        self.weights = state["weights"]
