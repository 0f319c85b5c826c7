"""The interface through which a partial sum merges updates, and its implementation within a role."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Any, Protocol

from roleml.core.context import RoleInstanceID
from roleml.library.mergers.numpy import ArrayDictSum, total_weight
from roleml.library.mergers.robust import RobustMerger
from roleml.library.mergers.server import ServerOptimizer
from roleml.shared.collections.merger import as_kv_merger


class Aggregator(Protocol):
    """The merger and the server's optimiser of one round. See `CollectiveAggregator` for each method."""

    optimizes: bool
    """True if there is a server optimiser, whose `step` is the last one of a round."""

    def begin(self, options: Mapping[str, Any]) -> None: ...
    def merges_any_form(self) -> bool: ...
    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float: ...
    def weighting(self) -> float | None: ...
    def add_mean(self, clients: Collection[RoleInstanceID], update: Any) -> None: ...
    def terms_of_sums(self, tensors: bool) -> Mapping[str, Any] | None: ...
    def add_sum(self, weights: Mapping[RoleInstanceID, float], parts: Mapping[str, Any]) -> None: ...
    def merge(self) -> Any: ...
    def step(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]: ...


class LocalAggregator:
    """An `Aggregator` within the role: an exact mean, or else a `merger` that takes no weights."""

    def __init__(
        self, optimizer: ServerOptimizer | None, merger: Any, *, weighted: bool, max_weight: float = math.inf
    ) -> None:
        self._max_weight = max_weight
        self._optimizer = optimizer
        self.optimizes = optimizer is not None
        self.merger = merger
        self.weighted = weighted and merger is None
        self.sum = ArrayDictSum()
        self.weights: list[float] = []

    def begin(self, options: Mapping[str, Any]) -> None:
        """Tell a robust merger which entries are `untrained`, and so do not count in distances."""
        if isinstance(self.merger, RobustMerger):
            self.merger.untrained = frozenset(options.get("untrained", ()))

    def merges_any_form(self) -> bool:
        """Return False, since each update must have the names and shapes of the model."""
        return False

    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float:
        """Merge a client's parameters, and return the weight that they have got."""
        if self.merger is not None:
            merger: Any = as_kv_merger(self.merger)
            merger.push(client, update)
            return 1.0
        weight = min(weight, self._max_weight) if self.weighted else 1.0
        if weight:
            self.sum.add(update, weight)
            self.weights.append(weight)
        return weight

    def weighting(self) -> float | None:
        """Return the limit for a client's weight, or None if all clients count the same."""
        if self.weighted:
            return self._max_weight
        return None

    def add_mean(self, clients: Collection[RoleInstanceID], update: Any) -> None:
        """Take the mean that a secure sum has revealed, in place of the clients' single updates."""
        self.sum.add(update)
        self.weights.append(1.0)

    def terms_of_sums(self, tensors: bool) -> Mapping[str, Any] | None:
        """Return how workers must weight updates to add them up, or None for a robust merger."""
        if self.merger is None:
            return {"max_weight": self.weighting()}
        return None

    def add_sum(self, weights: Mapping[RoleInstanceID, float], parts: Mapping[str, Any]) -> None:
        """Add the exact sum of some clients' updates, given their weights and the sum's `parts`."""
        self.sum.add_parts(parts)
        self.weights += weights.values()

    def merge(self) -> Any:
        """Return the weighted mean of the added updates, or the result of the robust merger."""
        if self.merger is None:
            return self.sum.value(total_weight(self.weights))
        return self.merger.merge()

    def step(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]:
        """Return the parameters after the server optimiser's step from `model` towards `proposal`."""
        assert self._optimizer is not None
        return self._optimizer.next_model(model, proposal)
