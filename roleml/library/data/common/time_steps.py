"""The step of a time series, as the option `resample` gives it: a duration such as `15min`, or a number."""

from __future__ import annotations

import math
import re
from numbers import Real

from roleml.shared.errors import option_error

#: the milliseconds of each unit, from the largest to the smallest
_UNITS = {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1000, "ms": 1}
_DURATION = re.compile(r"(\d+(?:\.\d+)?)? ?([dDhH]|min|[sS]|ms)")
#: a century; a longer step would overflow in the arithmetic of times
_MOST_MILLISECONDS = 36_500 * _UNITS["d"]


def canonical_step(value: object) -> str | float | None:
    """Return a value of `resample` in the form that a schema stores: "60s" gives "1min", and 0 gives None.

    Raises:
        ValueError: the value is neither a duration nor a positive number.
    """
    if value is None:
        return None
    if not isinstance(value, bool) and isinstance(value, Real) and 0 <= float(value) < math.inf:
        number = float(value)
        return (int(number) if number.is_integer() else number) or None
    if isinstance(value, str) and _DURATION.fullmatch(value):
        length = milliseconds_of(value)
        if 1 <= length <= _MOST_MILLISECONDS and length.is_integer():
            unit = next(unit for unit, size in _UNITS.items() if length % size == 0)
            return f"{int(length) // _UNITS[unit]}{unit}"
    raise option_error(
        "resample",
        f"is {value!r}; write a duration such as 500ms, 10s, 15min, 1h or 1d, or a number if the times are "
        "numbers",
    )


def milliseconds_of(duration: str) -> float:
    """Return the length of a duration such as "1.5h"."""
    match = _DURATION.fullmatch(duration)
    assert match is not None
    return round(float(match[1] or 1) * _UNITS[match[2].lower()], 6)


def format_duration(seconds: float) -> str:
    """Write a duration for a message, in the units of `resample`: 900 gives "15min"."""
    milliseconds = round(seconds * 1000, 2)
    unit = next((unit for unit, size in _UNITS.items() if milliseconds >= size), "ms")
    return f"{round(milliseconds / _UNITS[unit], 1):g}{unit}"
