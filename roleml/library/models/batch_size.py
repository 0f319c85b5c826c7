"""The number of samples in a batch, in any form that a model can read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def samples_in(item: Any, *, is_batch: bool = False) -> int | None:
    """Return the number of samples in a batch, or None if `item` is a single sample.

    A batch is a list of samples, or has samples and labels of the same length. Without labels, it is an array
    with at least two dimensions. A dictionary of words and whole numbers is a single text, perhaps with a
    label for each word, unless the caller knows that `item` is a batch.
    """
    if hasattr(item, "shape"):
        min_dimensions = 1 if is_batch else 2
        if len(item.shape) >= min_dimensions:
            return int(item.shape[0])
        return None
    if isinstance(item, list) and item and all(isinstance(entry, tuple | Mapping) for entry in item):
        return len(item)
    fields: Any = item
    if isinstance(item, Mapping):
        fields = list(item.values())
    if not isinstance(fields, list | tuple) or not fields:
        return None
    if isinstance(item, Mapping) and not is_batch and all(map(_fits_single_text, fields)):
        return None
    size = _field_length(fields[-1])
    if hasattr(fields[0], "shape") and _field_length(fields[0]) != size:
        return None
    return size


def _fits_single_text(field: Any) -> bool:
    """Return True if a value in a dict could belong to one text sample, rather than to a batch.

    Such a value is a scalar, or a flat sequence of strings or integers, such as token ids.
    """
    if hasattr(field, "shape"):
        return not field.shape or (
            len(field.shape) == 1 and any(name in str(field.dtype) for name in ("int", "bool"))
        )
    return not isinstance(field, list | tuple) or all(isinstance(token, int | str) for token in field)


def _field_length(field: Any) -> int | None:
    """Return the number of samples in one field of a batch, such as its labels, or None for a scalar."""
    if hasattr(field, "shape"):
        if len(field.shape):
            return int(field.shape[0])
        return None
    if isinstance(field, list):
        return len(field)
    return samples_in(field)
