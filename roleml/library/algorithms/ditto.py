"""Ditto, which gives each client a personal model."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.algorithms.base import Algorithm, LocalTraining
from roleml.library.algorithms.fedprox import near


class Ditto(Algorithm):
    """Ditto: each client also trains its own model, near the server's, with the loss term of `FedProx`.

    Li et al., "Ditto: Fair and Robust Federated Learning Through Personalization", ICML 2021
    (arXiv:2012.04221). `lam` is the paper's lambda. The server's model is trained by federated averaging.
    """

    changes_training = trains_as_usual = needs_hooks = True
    has_personal_model = True
    keeps_only_copies = True
    names_its_tensors = True

    def __init__(self, lam: float = 0.1) -> None:
        """
        Args:
            lam: the strength with which a personal model is pulled towards the server's model.
        """
        self.lam = lam

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start, untrained = local.params(), local.model.state_dict()
        local.train()
        update, trained = local.params(), local.model.state_dict()
        try:
            local.model.load_state_dict(self.personal or untrained)
            local.train(
                loss_term=lambda weights: near(weights, start, self.lam), tensors=[start], prefix="personal_"
            )
            self.personal = local.model.state_dict()
        finally:
            local.model.load_state_dict(trained)
        return update, None

    def state_dict(self) -> dict[str, Any]:
        return {"personal": self.personal}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.personal = state_dict["personal"]


def only_inherits_declaration(algorithm: Algorithm) -> bool:
    """Return True for a subclass of Ditto that does not repeat `has_personal_model`.

    The server's scores choose the round of such a subclass.
    """
    declaring = next(cls for cls in type(algorithm).__mro__ if "has_personal_model" in vars(cls))
    return declaring is Ditto and type(algorithm) is not Ditto
