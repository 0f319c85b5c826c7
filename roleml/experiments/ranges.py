"""Configuration values that consist of two numbers: a range to draw from, and a time interval."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from roleml.core.builders.errors import Problems, WrongTypeError
from roleml.core.builders.value_types import Number, shown

Path = tuple[Any, ...]


def drawn(value: float | Sequence[float], draws: random.Random) -> float:
    """Return `value` if it is a number, or else draw uniformly from its range `[low, high]`."""
    if isinstance(value, int | float):
        return float(value)
    low, high = value
    return draws.uniform(low, high)


@dataclass(frozen=True, eq=False, repr=False)
class NumberOrRange:
    """A number, or ``[low, high]``."""

    number: Number

    def accepts(self, value: Any) -> bool:
        """Return True if the value is a number or a list. `check` validates its content."""
        return self.number.accepts(value) or _is_list(value)

    def expected(self) -> str:
        """Describe the valid values, for error messages."""
        return f"{self.number.expected()} or a range [low, high] of them"

    def check(self, value: Any, path: Path, problems: Problems) -> None:
        """Add a problem at the key `path` unless the value is a valid number, or `[low, high]` of such."""
        if not _is_list(value):
            if self.number.accepts(value):
                self.number.check(value, path, problems)
            else:
                problems.add(
                    path, f"expected {self.expected()}, not {shown(value)}", WrongTypeError, at_value=True
                )
        elif len(value) != 2:
            problems.add(path, f"a range is [low, high], not {shown(value)}", WrongTypeError, at_value=True)
        else:
            for position, bound in enumerate(value):
                self.number.check(bound, (*path, position), problems)
            if all(self.number.accepts(bound) for bound in value) and value[0] > value[1]:
                problems.add(path, f"a range is [low, high], and {value[0]:g} > {value[1]:g}", at_value=True)

    def schema(self) -> dict[str, Any]:
        """Return the JSON Schema for a number, or a list of two."""
        item = self.number.schema()
        return {"anyOf": [item, {"type": "array", "items": item, "minItems": 2, "maxItems": 2}]}


@dataclass(frozen=True, eq=False, repr=False)
class Interval:
    """``[begin, end]`` in seconds. An end of null means never."""

    number: Number

    def accepts(self, value: Any) -> bool:
        """Return True if the value is a list. `check` validates its content."""
        return _is_list(value)

    def expected(self) -> str:
        """Describe the valid values, for error messages."""
        return "[begin, end] in seconds"

    def check(self, value: Any, path: Path, problems: Problems) -> None:
        """Add a problem at the key `path` unless the value is `[begin, end]` with a later or null end."""
        if not _is_list(value) or len(value) != 2:
            problems.add(
                path, f"expected {self.expected()}, not {shown(value)}", WrongTypeError, at_value=True
            )
            return
        begin, end = value
        self.number.check(begin, (*path, 0), problems)
        if end is None:
            return
        self.number.check(end, (*path, 1), problems)
        if self.number.accepts(begin) and self.number.accepts(end) and end <= begin:
            problems.add(path, f"the interval must end after it begins; it ends at {end:g}", at_value=True)

    def schema(self) -> dict[str, Any]:
        """Return the JSON Schema for `[begin, end]`, where the end may be null."""
        end = {"anyOf": [self.number.schema(), {"type": "null"}]}
        return {"type": "array", "prefixItems": [self.number.schema(), end], "minItems": 2, "maxItems": 2}


def _is_list(value: Any) -> bool:
    """Return True for any sequence other than a string or bytes."""
    return isinstance(value, Sequence) and not isinstance(value, str | bytes)
