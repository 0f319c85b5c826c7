"""FedRep: the clients share a representation. Each one first fits its own head, and then improves the body.

Collins et al., "Exploiting Shared Representations for Personalized Federated Learning", ICML 2021
(arXiv:2102.07078).

The module has a `body` and a `head`. The body trains for the run's epochs, and the head `head_passes` times
as long. A client's personal model is the latest shared body with its own head.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from torch import nn

from roleml.library.algorithms import Algorithm, LocalTraining


class FedRep(Algorithm):
    needs_hooks = True
    partial = True

    def __init__(self, head_passes: int = 5) -> None:
        self.head_passes = head_passes

    def travelling(self, params: Any) -> Any:
        return {name: value for name, value in params.items() if not name.startswith("head.")}

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        module = local.model.module
        with frozen(module.body):
            for _ in range(self.head_passes):
                local.train(prefix="head_")
        with frozen(module.head):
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
