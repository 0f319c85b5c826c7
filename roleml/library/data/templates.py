"""Datasets made of sequences that are already in memory."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.library.data.bases import Dataset
from roleml.library.models.arrays import is_tensor

__all__ = ["SimpleDataset", "XYDataset"]

Array = npt.NDArray[Any]


class SimpleDataset:
    """A dataset made from any object with indices and a length. `source` is not copied."""

    def __init__(self, source: Dataset) -> None:
        self.source = source

    def __getitem__(self, index: Any) -> Any:
        return self.source[index]

    def __len__(self) -> int:
        return len(self.source)


class XYDataset:
    """Labelled samples: item `i` is the pair `(x[i], y[i])`.

    `x` and `y` may be arrays, tensors, lists, or tables of pandas. They are not copied.

    Raises:
        ValueError: `x` and `y` have different lengths.
    """

    def __init__(self, x: Any, y: Any) -> None:
        if len(x) != len(y):
            raise ValueError(f"there are {len(x)} samples x, but {len(y)} labels y")
        self.x = _by_position(x)
        self.y = _by_position(y)

    def __getitem__(self, index: Any) -> tuple[Any, Any]:
        return self.x[index], self.y[index]

    def __len__(self) -> int:
        return len(self.x)

    def take(self, indices: Sequence[int]) -> tuple[Array, Array] | None:
        """Return the samples with these indices as one array, and their labels as another.

        Return None if `x` or `y` is not an array or tensor of numbers, or if a subclass changes the samples.
        """
        if type(self).__getitem__ is not XYDataset.__getitem__:
            return None
        x, y = _numbers(self.x), _numbers(self.y)
        if x is None or y is None:
            return None
        chosen = np.asarray(indices) if len(indices) else indices  # once for both; no indices would be floats
        return x[chosen], y[chosen]


def _numbers(values: Any) -> Array | None:
    """Return an array or tensor of numbers as an array, without a copy. Return None for other values."""
    if isinstance(values, np.ndarray):
        return None if values.dtype.hasobject else np.asarray(values)
    return np.asarray(values) if is_tensor(values) else None


def _by_position(values: Any) -> Any:
    """Return the values of a table or column of pandas, which has an index of its own, as an array.

    Anything else is returned unchanged.
    """
    return values.to_numpy() if hasattr(values, "to_numpy") else values
