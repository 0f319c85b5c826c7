"""The order in which people expect names with numbers."""

from __future__ import annotations

import re
from collections.abc import Iterable


def in_order(names: Iterable[str]) -> list[str]:
    """Sort names naturally, with client2 before client10."""
    return sorted(names, key=natural)


def natural(name: str) -> list[tuple[int, str]]:
    """Return a sort key that compares the digits in a name as numbers, so client2 precedes client10."""
    return [(int(part), "") if part.isdecimal() else (-1, part) for part in re.split(r"(\d+)", name)]
