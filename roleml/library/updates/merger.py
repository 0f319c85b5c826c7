"""A merger for updates that have passed through the steps of a pipeline."""

from __future__ import annotations

from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.library.mergers.base import WeightedMerger
from roleml.library.mergers.robust import RobustMerger
from roleml.library.mergers.server import RoundMerger
from roleml.library.updates.noise import Noise
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.shared.collections.merger import KeyValueMerger, as_kv_merger


class UnpackingMerger(KeyValueMerger[RoleInstanceID, Any, Any]):
    """A merger that unpacks each update, and passes it on to another merger.

    Use it with any collector, such as a `TaskResultCollector`.
    """

    def __init__(self, merger: Any, pipeline: Pipeline, model: Any, role: Role) -> None:
        """
        Args:
            merger: the merger for the unpacked updates.
            model: the model that the clients have got.
            role: the role that receives the updates.

        Raises:
            ValueError: the server adds noise, and the merger is from the library, but is not a plain mean.
        """
        if any(isinstance(step, Noise) and step.at == "server" for step in pipeline.steps):
            _require_mean(merger)
        self._merger: KeyValueMerger[RoleInstanceID, Any, Any] = as_kv_merger(merger)
        self._pipeline, self._model, self._role = pipeline, model, role
        pipeline.merges = True
        self._clients: list[RoleInstanceID] = []

    @property
    def allow_append(self) -> bool:
        return bool(self._merger.allow_append)

    @property
    def disposable(self) -> bool:
        return bool(self._merger.disposable)

    def push(self, key: RoleInstanceID, value: Any) -> None:
        """Unpack and merge an update. Raises ValueError if it has other steps or is invalid."""
        self._merger.push(key, self._pipeline.unpack(value, self._model, self._role, key))
        self._clients.append(key)

    def merge(self) -> Any:
        count = len(self._clients)
        cohort = Cohort(self._role, count, count, count, rounds=1, clients=self._clients)
        return self._pipeline.merged(self._merger.merge(), self._model, cohort)


def _require_mean(merger: object) -> None:
    """Refuse a merger in which a client can change the result by more than the noise hides."""
    is_weighted = isinstance(merger, WeightedMerger) and len(set(merger.weights.values())) > 1
    if is_weighted or isinstance(merger, RobustMerger | RoundMerger):
        raise ValueError(
            f"the server's noise hides a client only in a mean with equal weights, and the merger is a "
            f"{type(merger).__name__}; use ArrayDictAverager"
        )
