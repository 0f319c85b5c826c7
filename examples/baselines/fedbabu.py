"""FedBABU: the clients train only the body, under a fixed random head. Fine-tuning makes a personal model.

Oh, Kim and Yun, "FedBABU: Towards Enhanced Representation for Federated Image Classification", ICLR 2022
(arXiv:2106.06042).

The module has a `body` and a `head`. The head travels unchanged, so that all clients have the same one.
The run's warning about these unchanged weights is therefore expected.

The paper fine-tunes once, after the last round. Here, a client fine-tunes all layers of each shared model
that it gets, for `tuning_passes` times the run's epochs. So its personal model is from its own last round.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from torch import nn

from roleml.library.algorithms import Algorithm, LocalTraining


class FedBABU(Algorithm):
    needs_hooks = True
    has_personal_model = True

    def __init__(self, tuning_passes: int = 5) -> None:
        self.tuning_passes = tuning_passes

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        shared = local.model.state_dict()
        for _ in range(self.tuning_passes):
            local.train(prefix="personal_")
        self.personal = local.model.state_dict()

        local.model.load_state_dict(shared)
        with frozen(local.model.module.head):
            local.train()
        return local.weights(), None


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
