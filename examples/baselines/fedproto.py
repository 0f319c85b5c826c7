"""FedProto: the clients share no weights, only the mean representation of each class, its prototype.

Tan et al., "FedProto: Federated Prototype Learning across Heterogeneous Clients", AAAI 2022
(arXiv:2105.00243).

The module has a `body`, whose output is the representation, and a linear `head`. The term is the mean squared
error between each sample's representation and its class's prototype. A client measures its prototypes after
training. The server weights them by their samples, and keeps the prototypes of classes that a cohort lacks.
A personal model predicts with its head, whereas the paper chooses the nearest prototype.
"""

from __future__ import annotations

from typing import Any

import torch
from torch.nn.functional import one_hot

from roleml.library.algorithms import Algorithm, LocalTraining


class FedProto(Algorithm):
    needs_hooks = True
    partial = True
    reports = True  # noise and secure aggregation reject this

    def __init__(self, lam: float = 1.0) -> None:
        self.lam = lam
        #: at the server: a row for each class as `means`, and a flag for each class as `known`
        self.prototypes = None

    def travelling(self, params: Any) -> Any:
        return {}

    # at each client
    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        module = local.model.module
        seen = {}

        def distance(batch: Any, outputs: Any) -> Any:
            if state is None:
                return 0
            _, y = batch
            means, known = state["means"].to(y.device), state["known"].to(y.device)
            return self.lam * (known[y, None] * (seen["z"] - means[y]) ** 2).mean()

        with module.body.register_forward_hook(lambda layer, inputs, z: seen.update(z=z)):
            local.train(batch_term=distance)

        sums = counts = 0
        with torch.no_grad():
            for x, y in local.batches(measuring=True):
                z = module.body(x)
                is_of_class = one_hot(y, module.head.out_features).to(z.dtype)
                sums = sums + is_of_class.T @ z
                counts = counts + is_of_class.sum(0)
        return {}, {"sums": sums, "counts": counts}

    # at the server
    def state(self) -> Any:
        return self.prototypes

    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        states = [answers[client]["state"] for client in sorted(answers)]
        counts = sum(each["counts"] for each in states)
        means = sum(each["sums"] for each in states) / counts.clamp_min(1)[:, None]
        known = counts > 0
        if self.prototypes is not None:
            means = torch.where(known[:, None], means, self.prototypes["means"])
            known = known | self.prototypes["known"]
        self.prototypes = {"means": means, "known": known}
        return before

    def state_dict(self) -> dict[str, Any]:
        return {"prototypes": self.prototypes}

    def load_state_dict(self, state: Any) -> None:
        self.prototypes = state["prototypes"]
