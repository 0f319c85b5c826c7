"""Weights by the age of each model, for both modes of gossip.

Hegedűs, Danner and Jelasity, "Gossip Learning as a Decentralized Alternative to Federated Learning", 2019.
"""

from __future__ import annotations

import math
from typing import Any

from roleml.library.architectures.peer import BasePeer, PeerModels
from roleml.shared.errors import option_error

AGE_WITH_MERGER = "does not work with a robust merger, since a peer can lie about its age; remove one of them"


class AgeingPeer(BasePeer):
    """A peer that can weigh models `by_age`, so that one with little training does not spoil the others."""

    def __init__(self, *args: Any, by_age: bool = False, **options: Any) -> None:
        super().__init__(*args, **options)
        if by_age and options.get("merger") is not None:
            raise option_error("by_age", AGE_WITH_MERGER)
        self.by_age = by_age

    def details(self) -> dict[str, Any]:
        return {"age": self.age} if self.by_age else {}

    def average_by_age(self, models: PeerModels) -> None:
        """Average in proportion to the models' ages. The result has the greatest of them."""
        ages = {}
        for peer, model in models.items():
            age = model.get("age")
            if not isinstance(age, int | float) or not 0 <= age < math.inf:
                self.logger.warning("the model of %s was ignored because its age is %r", peer, age)
            elif age:
                ages[peer] = age
        merged = self.average({peer: models[peer] for peer in ages}, ages, self.age)
        self.age = max([self.age, *(ages[peer] for peer in merged)])
