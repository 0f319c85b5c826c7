"""Fine-tuned FedAvg: the usual rival of personalised methods.

The rounds are those of FedAvg. Before each test, a client fine-tunes all layers for `tuning_passes` epochs.
"""

from __future__ import annotations

from roleml.library.algorithms import Algorithm, LocalTraining


class FineTunedFedAvg(Algorithm):
    def __init__(self, tuning_passes: int = 5) -> None:
        self.tuning_passes = tuning_passes

    def personalize_copy(self, local: LocalTraining) -> None:
        for _ in range(self.tuning_passes):
            local.train()
