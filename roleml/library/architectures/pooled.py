"""All training data in one place. This is the upper baseline, which only a simulation has."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.library.architectures.base import FEATURES, Architecture, RoundShape
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.rounds.round import Round
from roleml.shared.accounting.scopes import measuring


class PooledCoordinator(Coordinator):
    """A coordinator whose only trainer is the member of the relationship `pool`. The clients only test."""

    indirect_calls: Sequence[tuple[str, str]] = (("pool", "train2"),)

    asks_only_pools = True

    def _merges_clients(self) -> bool:
        return False

    def train_round(self, this: Round) -> None:
        with measuring(messages_only=True):  # one machine has the model and the data
            (params,) = self.train_groups(this, [(self.model().get_params(), self.ctx.members("pool"))])
        self.model().set_params(params)


class Pooled(Architecture):
    """One trainer with the training data of all clients."""

    supports = frozenset({"records"})
    reasons = {
        **dict.fromkeys(FEATURES.keys() - supports, "one trainer has all data, and sends no updates"),
        "script": "only a server can run scripts",
    }

    def round_shape(self) -> RoundShape:
        return "pooled"

    def build(self, setup: Setup) -> dict[str, Any]:
        if setup.pooled_role is None:
            raise ValueError("it needs all data in one place, and sites keep theirs; simulate it")
        return {
            "profiles": [{"name": "server"}, {"name": "pool"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "pool": {"trainer": {**setup.pooled_role, "callers": "server"}},
                "server": {"coordinator": setup.coordinator(PooledCoordinator)},
            },
            "relationship_rules": {
                "server": {"client": f"{ClientNames.ALL}/trainer", "pool": "pool/trainer"}
            },
        }

    def describe(self, setup: Setup) -> str:
        return "one trainer has the training data of all clients"
