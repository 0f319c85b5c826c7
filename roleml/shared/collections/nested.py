"""Access to values in nested mappings, such as a configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def value_at(value: Any, *keys: str) -> Any:
    """Return the value in nested mappings, or None if a key is missing."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value
