"""Each client trains alone. This is the lower baseline: training together should be better."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.library.architectures.base import FEATURES, Architecture, RoundShape
from roleml.library.architectures.observer import Observer
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.rounds.round import Round
from roleml.shared.accounting.scopes import measuring
from roleml.shared.errors import option_error


class LocalObserver(Observer):
    """An observer that lets each client continue with its own model."""

    indirect_calls: Sequence[tuple[str, str]] = (("client", "train2"),)

    asks_only_pools = True

    scores_own_models = True

    def _merges_clients(self) -> bool:
        return False

    def train_round(self, this: Round) -> None:
        clients = self.clients()
        if not self.runner.waits:
            clients = self.pool.reachable() or clients
        models = self.models()
        first = self.first_params
        with self.pool.pinging(), measuring(messages_only=True):  # the models travel only to be tested
            trained = self.train_groups(this, [(models.get(client, first), [client]) for client in clients])
        models.update(
            (client, own) for client, own in zip(clients, trained, strict=True) if client in this.answers
        )


class Local(Architecture):
    """Clients that share nothing."""

    supports = frozenset({"records", "deadline"})
    reasons = {
        **dict.fromkeys(FEATURES.keys() - supports, "no client uses the updates of another"),
        "per-round": "each client trains in each round",
        **dict.fromkeys(("quorum", "wait-for-lost"), "no client waits for another"),
        "script": "only a server can run scripts",
    }

    def round_shape(self) -> RoundShape:
        return "alone"

    def build(self, setup: Setup) -> dict[str, Any]:
        if "baselines" in setup.options:
            raise option_error("baselines", "needs a model that the clients train together; remove it")
        if "deadline_s" in setup.options:
            at_least = 1
        else:
            at_least = None
        return {
            "profiles": [{"name": "observer"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("observer")},
                "observer": {"coordinator": LocalObserver.configured(setup, at_least=at_least)},
            },
            "relationship_rules": {"observer": {"client": f"{ClientNames.ALL}/trainer"}},
        }

    def describe(self, setup: Setup) -> str:
        return "each client trains alone; the metrics are averaged over the local models"
