"""FedBABU: the clients train only the body, under a fixed random head. Fine-tuning makes a personal model.

Oh, Kim and Yun, "FedBABU: Towards Enhanced Representation for Federated Image Classification", ICLR 2022
(arXiv:2106.06042).

The module has a `body` and a `head`. The head travels unchanged, so that all clients have the same one.
The run's warning about these unchanged weights is therefore expected.

Before each test, a client fine-tunes all layers for `tuning_passes` epochs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from torch import nn

from roleml.library.algorithms import Algorithm, LocalTraining


class FedBABU(Algorithm):
    needs_hooks = True

    def __init__(self, tuning_passes: int = 5) -> None:
        self.tuning_passes = tuning_passes

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        with frozen(local.model.module.head):
            local.train()
        return local.weights(), None

    def personalize_copy(self, local: LocalTraining) -> None:
        for _ in range(self.tuning_passes):
            local.train()


@contextmanager
def frozen(layer: nn.Module) -> Iterator[None]:
    """Leave a layer out of the training, within the context."""
    trainable = [weight for weight in layer.parameters() if weight.requires_grad]
    for weight in trainable:
        weight.requires_grad_(False)
    try:
        yield
    finally:
        for weight in trainable:
            weight.requires_grad_(True)
