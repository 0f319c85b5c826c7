"""Access to values in nested mappings, such as a configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def value_at(value: Any, *keys: str) -> Any:
    """Return the value in nested mappings, or None if a key is missing."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


def mapping_at(stored: object, *keys: str) -> Mapping[str, Any]:
    """Return the mapping at `keys` in nested values, or `{}` if that value is missing or not a mapping."""
    value = value_at(stored, *keys)
    return value if isinstance(value, Mapping) else {}
