"""FedLC: each client calibrates its logits by its class counts, so that rare classes get a larger margin.

Zhang et al., "Federated Learning with Label Distribution Skew via Logits Calibration", ICML 2022
(arXiv:2209.00189).

The loss is the usual cross-entropy of `logits - tau * count ** -0.25`, whose denominator includes the true
class. A class that the client lacks gets a tiny count, which takes it out of the softmax.
"""

from __future__ import annotations

from typing import Any

import torch
from torch.nn.functional import cross_entropy

from roleml.library.algorithms import Algorithm, LocalTraining

TINY_COUNT = 1e-8


class FedLC(Algorithm):
    needs_hooks = True

    def __init__(self, tau: float = 1.0) -> None:
        self.tau = tau

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        labels = torch.cat([y for _, y in local.batches(measuring=True)])
        counts = labels.bincount()

        def calibration(batch: Any, logits: Any) -> Any:
            """Return the difference between the calibrated loss and the run's own, which it replaces."""
            _, y = batch
            all_counts = logits.new_zeros(logits.shape[1], dtype=torch.float32)
            all_counts[: len(counts)] = counts
            margins = self.tau * all_counts.clamp_min(TINY_COUNT) ** -0.25
            return cross_entropy(logits - margins, y) - local.model.criterion(logits, y)

        local.train(batch_term=calibration)
        return local.weights(), None
