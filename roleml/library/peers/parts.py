"""Functions that cut a dict of arrays into chunks, one for each member of a group, and join them again.

They work on NumPy arrays and on tensors.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Mapping, Sequence
from typing import Any

Arrays = Mapping[str, Any]


def shapes_of(value: Arrays) -> dict[str, tuple[int, ...]]:
    """Return the shape of each array; the shape of a number is ``()``."""
    return {name: tuple(getattr(each, "shape", ())) for name, each in value.items()}


def cut(value: Arrays, parts: int) -> list[dict[str, Any]]:
    """Cut each array into this many chunks of nearly the same length. The chunks are views."""
    rows = {name: _row(each) for name, each in value.items()}
    return [{name: row[_place(row, i, parts)] for name, row in rows.items()} for i in range(parts)]


def mean_of(values: Sequence[Arrays]) -> dict[str, Any]:
    """Return the mean of values with the same names and shapes, summed in the given order."""
    return {
        name: functools.reduce(operator.add, [value[name] for value in values]) / len(values)
        for name in values[0]
    }


def join(value: Arrays, parts: Sequence[Arrays]) -> dict[str, Any]:
    """Join chunks to new arrays, with the shapes of those in ``value``."""
    joined = {}
    for name, shape in shapes_of(value).items():
        row = _row(value[name]) / 1  # a copy, with the data type of a mean
        for i, part in enumerate(parts):
            row[_place(row, i, len(parts))] = part[name]
        joined[name] = row.reshape(shape)
    return joined


def _row(array: Any) -> Any:
    if hasattr(array, "reshape"):
        return array.reshape(-1)
    import numpy as np

    return np.reshape(array, -1)


def _place(row: Any, index: int, parts: int) -> slice:
    return slice(len(row) * index // parts, len(row) * (index + 1) // parts)
