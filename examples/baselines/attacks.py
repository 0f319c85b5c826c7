"""Poisoning attacks by a share of the simulated clients, to test Byzantine-robust aggregation.

- Label flipping, as in Yin et al., "Byzantine-Robust Distributed Learning: Towards Optimal Statistical
  Rates", ICML 2018 (arXiv:1803.01498): of ten classes, the label y becomes 9 - y.
- Scaling, as in Bagdasaryan et al., "How To Backdoor Federated Learning", AISTATS 2020 (arXiv:1807.00459).
  Here, the scaled update is an honest one, without a backdoor.
- Reversing, as in Xie, Koyejo and Gupta, "Zeno: Distributed Stochastic Gradient Descent with Suspicion-based
  Fault-tolerance", ICML 2019 (arXiv:1805.10032). Here, the attackers do not collude.

The attackers are the first clients, and their number is rounded down. They change only their own training
and their own updates. The other clients follow federated averaging.
"""

from __future__ import annotations

from typing import Any

from roleml import federated
from roleml.library.algorithms import LocalTraining


def is_attacker(share: float) -> bool:
    """Return True if the client that is training belongs to the first `share` of the simulated clients."""
    number, total = federated.client()
    attackers = int(round(share * total, 9))
    if not 0 <= share <= 1 or (share and not attackers):
        raise ValueError(
            f"'share' is {share}, and the number of simulated clients is {total}; "
            f"write a share from {1 / total:g} to 1, or 0 for no attack"
        )
    return number < attackers


class FlipLabels(federated.Algorithm):
    needs_hooks = True

    def __init__(self, share: float = 0.2) -> None:
        self.share = share

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        def flipping(batch: Any, logits: Any) -> Any:
            """Return the difference between the loss of the wrong labels and the run's own loss."""
            _, y = batch
            flipped = logits.shape[1] - 1 - y
            return local.model.criterion(logits, flipped) - local.model.criterion(logits, y)

        local.train(batch_term=flipping if is_attacker(self.share) else None)
        return local.weights(), None


class ScaleUpdates(federated.Algorithm):
    def __init__(self, share: float = 0.2, factor: float = 10.0) -> None:
        self.share = share
        self.factor = factor

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.weights()
        local.train()
        end = local.weights()
        if not is_attacker(self.share):
            return end, None
        return {name: start[name] + self.factor * (end[name] - start[name]) for name in end}, None


class ReverseUpdates(ScaleUpdates):
    def __init__(self, share: float = 0.2, factor: float = 1.0) -> None:
        super().__init__(share, -factor)
