"""The other roles of a server, as its coordinator calls them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.library.rounds.round import Round

SELECTOR, CONFIGURATOR, AGGREGATOR = "client-selector", "configurator", "aggregator"


class ServerRoles:
    """The roles `client-selector`, `configurator` and `aggregator`. For a sum, this is its `Aggregator`."""

    def __init__(self, role: Role) -> None:
        self.role = role
        self.optimizes = False

    def call(self, target: str, channel: str, args: Mapping[str, Any] | None = None, **payloads: Any) -> Any:
        """Call a service of one of the roles."""
        return self.role.call(target, channel, args, payloads)

    def select(self, options: Mapping[str, Any]) -> list[RoleInstanceID]:
        """Let the selector select clients."""
        return list(self.call(SELECTOR, "select-client", options))

    def configure(self, clients: Collection[RoleInstanceID], number: int) -> Mapping[RoleInstanceID, Any]:
        """Return the options of each client's training in the round of this number."""
        found: Mapping[RoleInstanceID, Any] = self.call(
            CONFIGURATOR, "configure", {"round": number}, clients=clients
        )
        return found

    def options_for(self, clients: Collection[RoleInstanceID], this: Round) -> dict[RoleInstanceID, Any]:
        """Return the options of those clients that the configurator wants to train."""
        options = self.configure(clients, this.number) if clients else {}
        return {client: options[client] for client in clients if client in options}

    def begin(self, options: Mapping[str, Any]) -> None:
        """Let the aggregator begin to merge models."""
        self.call(AGGREGATOR, "begin", options)
        self.optimizes = bool(self.call(AGGREGATOR, "optimizes"))

    def merges_any_form(self) -> bool:
        """Tell whether the merger of this round may get other values than models."""
        return bool(self.call(AGGREGATOR, "merges-any-form"))

    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float:
        """Merge a client's model, and return the weight that it has."""
        used = self.call(AGGREGATOR, "add", {"source": client, "weight": weight}, update=update)
        return float(used["weight"]) if isinstance(used, Mapping) and "weight" in used else weight or 1.0

    def weighting(self) -> float | None:
        """Return the largest weight of a client in a secure sum, or None if all clients count the same."""
        found: float | None = self.call(AGGREGATOR, "weighting")
        return found

    def add_mean(self, clients: Collection[RoleInstanceID], update: Any) -> None:
        """Give the aggregator the mean of all models of a round."""
        self.call(AGGREGATOR, "add-mean", {"sources": list(clients)}, update=update)

    def terms_of_sums(self, tensors: bool) -> Mapping[str, Any] | None:
        """Return how a sum must weight its models, or None if the aggregator needs single ones."""
        return self.call(AGGREGATOR, "terms-of-sums", {"tensors": tensors}) or None

    def add_sum(self, weights: Mapping[RoleInstanceID, float], parts: Mapping[str, Any]) -> None:
        """Give the aggregator the exact sum of some models."""
        self.call(AGGREGATOR, "add-sum", weights=weights, parts=parts)

    def merge(self) -> Any:
        """Return the model merged from those added since `begin`."""
        return self.call(AGGREGATOR, "merge")

    def step(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]:
        """Return the next model of the server's optimiser. See `ServerOptimizer.next_model`."""
        found: dict[str, Any] = self.call(AGGREGATOR, "step", model=model, proposal=proposal)
        return found
