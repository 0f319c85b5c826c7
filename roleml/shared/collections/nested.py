"""Access to values in nested mappings, such as a configuration."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

_IMMUTABLE_TYPES = frozenset({type(None), bool, int, float, str})


def value_at(value: Any, *keys: str) -> Any:
    """Return the value in nested mappings, or None if a key is missing."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


def mapping_at(stored: object, *keys: str) -> Mapping[str, Any]:
    """Return the mapping at `keys` in nested values, or `{}` if that value is missing or not a mapping."""
    value = value_at(stored, *keys)
    return value if isinstance(value, Mapping) else {}


def deep_copy_of_plain(value: Any, memo: dict[int, Any] | None = None) -> Any:
    """Return the result of `copy.deepcopy`, but quicker for dicts of strings and numbers."""
    if memo is None:
        memo = {}
    if type(value) is not dict or not _IMMUTABLE_TYPES.issuperset(map(type, value)):
        return copy.deepcopy(value, memo)
    if id(value) not in memo:
        duplicate = memo[id(value)] = dict(value)
        for key, item in value.items():
            if type(item) not in _IMMUTABLE_TYPES:
                duplicate[key] = deep_copy_of_plain(item, memo)
    return memo[id(value)]


def are_equal_plain_values(first: Any, second: Any) -> bool:
    """Compare strings, numbers, and lists and mappings of them. Any other object equals only itself."""
    if first is second:
        return True
    if type(first) is not type(second):
        return False
    if type(first) in (str, int, float):
        return bool(first == second)
    if isinstance(first, list | tuple):
        return len(first) == len(second) and all(map(are_equal_plain_values, first, second, strict=True))
    if isinstance(first, Mapping):
        return list(first) == list(second) and all(
            map(are_equal_plain_values, first.values(), second.values(), strict=True)
        )
    return False
