"""The size of a message's payload, which is the same whether or not the message is ever encoded."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from typing import Any

_SCALARS = frozenset({type(None), bool, int, float, str})
_FLOAT_BYTES = 8
#: the codec's limit for nesting, which also ends the walk through a value that contains itself
_MOST_LEVELS = 100


def payload_bytes(value: Any) -> int:
    """Return the size of the arrays, tensors, byte strings and lists of floats in a value.

    Names, options and single numbers count as headers, and so not at all.
    """
    try:
        return _size(value, _MOST_LEVELS)
    except RecursionError:  # such a value can only travel as a pickle, whose own size then counts
        return 0


def _size(value: Any, levels: int) -> int:
    """Return the payload bytes of a value. Raises RecursionError if it has more than so many `levels`."""
    kind = type(value)
    items: Any
    if kind is dict:
        items = value.values()
    elif kind is bytes or kind is bytearray:
        return len(value)
    elif kind in _SCALARS:
        return 0
    elif kind is list and value and all(type(item) is float for item in value):
        return _FLOAT_BYTES * len(value)
    elif isinstance(value, (tuple, list, deque)):
        items = value
    elif hasattr(kind, "dtype") or kind is memoryview:
        return _array_bytes(value)
    elif isinstance(value, Mapping):
        items = value.values()
    elif is_dataclass(kind):
        items = [getattr(value, field.name, None) for field in fields(value)]
    else:
        return 0
    if not levels:
        raise RecursionError
    total = 0
    for item in items:
        kind = type(item)
        if kind is bytes:
            total += len(item)
        elif kind not in _SCALARS:
            total += _size(item, levels - 1)
    return total


def _array_bytes(array: Any) -> int:
    """Return the size of an array's memory, or 0 for a kind that does not tell, such as a sparse tensor."""
    try:
        return int(array.nbytes)
    except (AttributeError, RuntimeError, TypeError):
        return 0
