"""Mergers that have a weight for every key."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping
from typing import Any

from roleml.shared.collections.merger import KeyValueMerger


class WeightedMerger[Key, Value, Merged](KeyValueMerger[Key, Value, Merged]):
    """A merger that accepts each key of `weights` at most once. `push` of another key raises `KeyError`.

    The weight of a key may be added just before its value.
    """

    def __init__(self, weights: Mapping[Key, Any]) -> None:
        self.weights = weights

    def push(self, key: Key, value: Value) -> None:
        if key not in self.weights:
            known = ", ".join(str(known) for known in self.weights) or "none"
            raise KeyError(f"no weight was given for {key}; there are weights for: {known}")
        self._push(key, value)

    @abstractmethod
    def _push(self, key: Key, value: Value) -> None:
        """Add the value of a key that has a weight."""

    @property
    def allow_append(self) -> bool:
        return False


class DefaultWeightedMerger[Key, Value](WeightedMerger[Key, Value, dict[Key, Value]]):
    """A merger that collects the values in a dict, and does not apply the weights."""

    needs_numbers = True

    def __init__(self, weights: Mapping[Key, Any]) -> None:
        super().__init__(weights)
        self._values: dict[Key, Value] = {}

    def _push(self, key: Key, value: Value) -> None:
        self._values[key] = value

    def merge(self) -> dict[Key, Value]:
        return dict(self._values)
