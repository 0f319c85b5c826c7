"""The size of a message's payload, which is the same whether or not the message is ever encoded."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

#: the size of a Python number in a list
NUMBER_BYTES = 8
_NUMBERS = frozenset({int, float})
_SCALARS = frozenset({type(None), bool, *_NUMBERS})
#: More numbers are data, such as indices, and not a shape. More characters are data, such as a model in JSON.
_LONGEST_SHAPE = 16
_LONGEST_NAME = 1000
#: the codec's limit for nesting, which also ends the walk through a value that contains itself
_MOST_LEVELS = 100


def payload_bytes(value: Any) -> int:
    """Return the size of the arrays, tensors, byte strings, lists of numbers and long texts in a value.

    Names, options, shapes and single numbers count as headers, and so not at all.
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
        if len(value) > _LONGEST_SHAPE and _are_numbers(value) and _are_numbers(value.values()):
            return 2 * NUMBER_BYTES * len(value)  # a sparse vector
        items = value.values()
    elif kind is bytes or kind is bytearray:
        return len(value)
    elif kind in _SCALARS:
        return 0
    elif kind is str:
        return len(value) if len(value) > _LONGEST_NAME else 0
    elif isinstance(value, (tuple, list, deque)):
        may_be_data = len(value) > _LONGEST_SHAPE or (kind is list and float in map(type, value))
        if may_be_data and _are_numbers(value):
            return NUMBER_BYTES * len(value)
        if may_be_data and _are_rows_of_numbers(value):
            return NUMBER_BYTES * sum(map(len, value))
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


def _are_numbers(items: Iterable[Any]) -> bool:
    """Return True if all items are integers or floats of Python."""
    return all(type(item) in _NUMBERS for item in items)


def _are_rows_of_numbers(rows: Iterable[Any]) -> bool:
    """Return True for a table of numbers, such as pairs of an index and a value."""
    return all(type(row) in (tuple, list) and _are_numbers(row) for row in rows)


def _array_bytes(array: Any) -> int:
    """Return the size of an array's memory, or 0 for a kind that does not tell, such as a sparse tensor."""
    try:
        return int(array.nbytes)
    except AttributeError, RuntimeError, TypeError:
        return 0
