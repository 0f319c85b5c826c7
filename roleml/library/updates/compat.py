"""Rows of earlier releases, which had all floats of a model: also statistics, frozen and tied weights."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import numpy as np

from roleml.core.role.base import Role
from roleml.library.models.arrays import is_float, leaves, named
from roleml.library.models.entries import Entries
from roleml.library.updates.layout import Array, Layout


def trained_part(
    row: Array, layout: Layout, untrained: Collection[str], role: Role
) -> tuple[Array, list[int]] | None:
    """Return the numbers of an earlier row that `layout` has, and the earlier position of each array.

    Return None if the row belongs to another model.
    """
    for model in _models(layout.model, role):
        arrays = [
            (name in named(layout.model) and name not in untrained, math.prod(np.shape(leaf)))
            for name, value in named(model).items()
            for leaf in leaves(value)
            if is_float(leaf)
        ]
        kept, sizes = [each for each, _ in arrays], [size for _, size in arrays]
        if sum(sizes) == len(row) and len(part := row[np.repeat(kept, sizes)]) == layout.size:
            return part, [position for position, each in enumerate(kept) if each]
    return None


def _models(sent: Any, role: Role) -> Iterator[Any]:
    """Yield the model that a server has sent, and then the same with the second names of tied weights."""
    yield sent
    element: Any = getattr(role, "model", None)
    if isinstance(sent, Mapping) and getattr(element, "implemented", False):
        kinds, params = Entries.of(element()).kinds, element().get_params()
        yield {name: value for name, value in params.items() if name in sent or kinds.get(name) == "tied"}
