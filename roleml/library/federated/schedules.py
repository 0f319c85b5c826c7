"""Options whose value depends on the round."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Any

from roleml.core.builders.value_types import FUNCTION, Anything, Either, ListOf, MappingOf, Number
from roleml.shared.importing import load

_STEPS = MappingOf(Anything(), Anything(), "rounds to numbers")
#: The annotation of an option that is a number, or a `Schedule` of numbers.
ScheduledNumber = Annotated[Any, Either((Number(), ListOf(Number(), "numbers"), _STEPS, FUNCTION))]


class Schedule:
    """The value of an option in each round, counted from 0.

    In a configuration, it is one of these:

    - `0.1`: the same value in all rounds;
    - `[0.1, 0.1, 0.05]`: a value for each round;
    - `{0: 0.1, 20: 0.01}`: 0.1 at first, and 0.01 from round 20 on;
    - `my_module.halving`: a function that is called with the round. To pass options, write
      `{type: my_module.cosine, options: {rounds: 50}}`, which creates such a function.
    """

    def __init__(self, value: Any) -> None:
        """
        Raises:
            ValueError: a mapping has no value for round 0.
            TypeError, ValueError, ModuleNotFoundError, AttributeError: the function does not exist.
        """
        self._value = value
        #: all possible values, if they are known without calling a function
        self.values: list[Any] = list(value) if isinstance(value, list | tuple) else [value]
        self._function: Callable[[int], Any] | None = None
        if callable(value) or (isinstance(value, str) and "." in value) or _describes_object(value):
            self._function = load(value, Callable)
            self.values = []
        elif steps := _values_by_round(value):
            if 0 not in steps:
                raise ValueError(
                    f"the schedule {value} begins with round {min(steps)}; add a value for round 0"
                )
            self._function = lambda number: steps[max(step for step in steps if step <= number)]
            self.values = list(steps.values())

    def __call__(self, number: int) -> Any:
        """Return the value in a round. Raises ValueError if a list is too short."""
        if self._function is not None:
            return self._function(number)
        if isinstance(self._value, list | tuple):
            self.require_rounds(number + 1)
            return self._value[number]
        return self._value

    def require_rounds(self, rounds: int) -> None:
        """Raise ValueError unless there is a value for each of this many rounds."""
        if isinstance(self._value, list | tuple) and len(self._value) < rounds:
            raise ValueError(
                f"the schedule {self._value} has {len(self._value)} values for {rounds} rounds; add values, "
                "or write {0: first, 10: later} to give the round from which each one holds"
            )


def _describes_object(value: Any) -> bool:
    """Return True if an option has the form `{type: ..., options: ...}`."""
    return isinstance(value, Mapping) and "type" in value and set(value) <= {"type", "options"}


def _values_by_round(value: Any) -> dict[int, Any]:
    """Return a mapping of rounds to values, or an empty one if it is something else. JSON has string keys."""
    if not isinstance(value, Mapping) or not all(str(key).isdigit() for key in value):
        return {}
    return {int(key): each for key, each in value.items()}
