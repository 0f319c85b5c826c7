"""Detection of conditions that no message can meet."""

from __future__ import annotations

from collections.abc import Sequence

from roleml.core.actor.conditions import Condition


def find_contradiction(conditions: Sequence[Condition]) -> str | None:
    """Explain why no message can meet all of these filter conditions, as in "x cannot be both 1 and 2".

    Return None if no contradiction is found.
    """
    by_name: dict[str, list[Condition]] = {}
    for condition in conditions:
        by_name.setdefault(condition.name, []).append(condition)
    for name, related in by_name.items():
        equal = [condition.value for condition in related if condition.is_equality]
        if any(value != equal[0] for value in equal):
            return f"{name} cannot be both {equal[0]!r} and {next(v for v in equal if v != equal[0])!r}"
        for value in equal[:1]:
            for condition in related:
                if not condition.holds({name: value}):
                    return f"{name} cannot be {value!r} and {condition.operator} {condition.value!r}"
        lower_bounds = [condition for condition in related if condition.operator in ("gt", ">", "ge", ">=")]
        upper_bounds = [condition for condition in related if condition.operator in ("lt", "<", "le", "<=")]
        for lower in lower_bounds:
            for upper in upper_bounds:
                if _is_empty_range(lower, upper):
                    bounds = f"{lower.operator} {lower.value!r} and {upper.operator} {upper.value!r}"
                    return f"{name} cannot be {bounds}"
    return None


def _is_empty_range(lower: Condition, upper: Condition) -> bool:
    """Return True if no number meets both a lower and an upper bound, such as `> 5` and `< 3`."""
    are_numbers = isinstance(lower.value, int | float) and isinstance(upper.value, int | float)
    if not are_numbers:
        return False
    both_may_be_equal = lower.operator in ("ge", ">=") and upper.operator in ("le", "<=")
    return bool(lower.value > upper.value or (lower.value == upper.value and not both_may_be_equal))
