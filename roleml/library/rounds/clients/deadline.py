"""The time limit for the clients of a round."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median
from typing import Literal

from roleml.shared.errors import option_error

#: the number of answers to keep, and the minimum number from which a deadline is learned
REMEMBERED = 500
NEEDED = 5
#: the ratio of the standard deviation to the median deviation, for a normal distribution
DEVIATIONS = 1.4826
LEAST_S = 1.0


class RoundDeadline:
    """The time limit for the clients' answers: a number of seconds, none, or learned (`"auto"`).

    A learned deadline is the median time of earlier answers plus six standard deviations. Both are estimated
    from medians, so that a few slow clients do not extend it. It is at least twice the median, and at least 1
    s. A late client counts with the time that it had, so a deadline that is too short grows.
    """

    def __init__(self, given: float | Literal["auto"] | None = None) -> None:
        """
        Raises:
            ValueError: `given` is something else.
        """
        is_duration = isinstance(given, int | float) and given > 0
        if not is_duration and given not in (None, "auto"):
            raise option_error("deadline_s", f"is {given!r}; write a number of seconds, or auto")
        self._given = given
        self._seconds: deque[float] = deque(maxlen=REMEMBERED)

    @property
    def limited(self) -> bool:
        """False if rounds always wait for their clients."""
        return self._given is not None

    def record(self, seconds: float) -> None:
        """Record the time that a client took."""
        self._seconds.append(seconds)

    @property
    def seconds(self) -> float | None:
        """The time limit for the next answers, or None if there is no limit."""
        if self._given != "auto":
            return self._given
        if len(self._seconds) >= NEEDED:
            return estimate_deadline(self._seconds)
        return None


def estimate_deadline(seconds: Sequence[float]) -> float:
    """Return a deadline for `deadline_s: auto`, given the durations of earlier answers in seconds."""
    middle = median(seconds)
    deviation = DEVIATIONS * median(abs(each - middle) for each in seconds)
    return max(middle + 6 * deviation, 2 * middle, LEAST_S)
