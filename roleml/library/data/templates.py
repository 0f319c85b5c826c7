"""Datasets made of sequences that are already in memory."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.library.compat import declared
from roleml.library.data.bases import Dataset
from roleml.library.models.arrays import is_tensor

__all__ = ["SimpleDataset", "XYDataset", "reader_of"]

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

    has_plain_items = True
    """True if item `i` is `(x[i], y[i])` unchanged, so that `take` may read many at once."""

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
        return _rows(_arrays_of(self), indices)


def reader_of(dataset: XYDataset) -> Callable[[Sequence[int]], tuple[Array, Array] | None]:
    """Return `dataset.take` for the batches of one pass. It examines the dataset only once."""
    is_own = getattr(dataset.take, "__func__", None) is not XYDataset.take
    if is_own:
        return dataset.take
    return partial(_rows, _arrays_of(dataset))


def _arrays_of(dataset: XYDataset) -> tuple[Array, Array] | None:
    are_arrays = all(isinstance(each, np.ndarray) or is_tensor(each) for each in (dataset.x, dataset.y))
    if not (are_arrays and declared(dataset, "has_plain_items")):
        return None
    x = np.asarray(dataset.x)
    y = np.asarray(dataset.y)
    if x.dtype.hasobject or y.dtype.hasobject:
        return None
    return (x, y)


def _rows(arrays: tuple[Array, Array] | None, indices: Sequence[int]) -> tuple[Array, Array] | None:
    if arrays is None:
        return None
    return (arrays[0][indices], arrays[1][indices])


def _by_position(values: Any) -> Any:
    """Return the values of a table or column of pandas, which has an index of its own, as an array.

    Anything else is returned unchanged.
    """
    if hasattr(values, "to_numpy"):
        return values.to_numpy()
    return values
