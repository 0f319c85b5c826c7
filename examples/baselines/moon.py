"""MOON: a contrastive term pulls a client's representations towards the shared model's.

Li, He and Song, "Model-Contrastive Federated Learning", CVPR 2021 (arXiv:2103.16257).

The representation is the output of the module's `body`. For the paper's projection head, end `body` with one.
A client that has no previous model yet uses the shared one in its place, so its term has no effect.
"""

from __future__ import annotations

import copy
from typing import Any

import torch
from torch.nn.functional import cosine_similarity

from roleml.library.algorithms import Algorithm, LocalTraining


class MOON(Algorithm):
    needs_hooks = True

    def __init__(self, mu: float = 1.0, temperature: float = 0.5) -> None:
        self.mu = mu
        self.temperature = temperature
        self.previous = None

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        body = local.model.module.body
        shared = copy.deepcopy(body).eval()
        previous = copy.deepcopy(body).eval()
        if self.previous is not None:
            previous.load_state_dict(self.previous)
        seen = {}

        def contrastive_loss(batch: Any, outputs: Any) -> Any:
            x, _ = batch
            with torch.no_grad():
                positive, negative = shared(x), previous(x)
            z = seen["z"]
            similarities = torch.stack([cosine_similarity(z, positive), cosine_similarity(z, negative)], 1)
            return -self.mu * (similarities / self.temperature).log_softmax(1)[:, 0].mean()

        with body.register_forward_hook(lambda layer, inputs, z: seen.update(z=z)):
            local.train(batch_term=contrastive_loss)
        self.previous = copy.deepcopy(body).cpu().state_dict()
        return local.weights(), None

    def state_dict(self) -> dict[str, Any]:
        return {"previous": self.previous}

    def load_state_dict(self, state: Any) -> None:
        self.previous = state["previous"]
