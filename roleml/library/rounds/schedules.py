"""Options whose value depends on the round."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from numbers import Real
from typing import Annotated, Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import FUNCTION, Anything, Either, Kind, ListOf, MappingOf, Number
from roleml.library.rounds.decays import DECAYS, Decay, Linear, make_decay
from roleml.shared.errors import option_error
from roleml.shared.importing import load

#: the `type` of an `OnDemand` in a configuration
ON_DEMAND = "on-demand"
_STEPS = MappingOf(Anything(), Anything(), "rounds to numbers")
#: The annotation of an option that is a number, or a `Schedule` of numbers.
ScheduledNumber = Annotated[Any, Either((Number(), ListOf(Number(), "numbers"), _STEPS, FUNCTION))]


@dataclass(frozen=True)
class NumberOrSchedule:
    """The type of an option that is a `number`, or a `Schedule`, whose values it does not check."""

    number: Kind

    def accepts(self, value: Any) -> bool:
        return self._has_form_of_schedule(value) or self.number.accepts(value)

    def expected(self) -> str:
        return f"{self.number.expected()}, or a schedule"

    def check(self, value: Any, path: tuple[Any, ...], problems: Problems) -> None:
        if not self._has_form_of_schedule(value):
            self.number.check(value, path, problems)

    def schema(self) -> dict[str, Any]:
        function = {"type": "string", "pattern": r"\.[^\d]"}
        return {"anyOf": [self.number.schema(), {"type": "array"}, {"type": "object"}, function]}

    @staticmethod
    def _has_form_of_schedule(value: Any) -> bool:
        if isinstance(value, str):
            return value in DECAYS or re.search(r"\.\D", value) is not None
        return callable(value) or isinstance(value, list | tuple | Mapping)


class Schedule:
    """The value of an option in each round, counted from 0.

    In a configuration, it is one of these:

    - `0.1`: the same value in all rounds;
    - `[0.1, 0.1, 0.05]`: a value for each round;
    - `{0: 0.1, 20: 0.01}`: 0.1 at first, and 0.01 from round 20 on;
    - `{type: cosine, options: {start: 0.1, warmup: 5, rounds: 50}}`: also `linear` and `exponential`;
    - `my_module.halving`: a function that is called with the round. To pass options, write
      `{type: my_module.cosine, options: {rounds: 50}}`, which creates such a function.
    """

    def __init__(self, value: Any, rounds: int | None = None) -> None:
        """`rounds` is the length of the run, which named schedules such as `cosine` take as their own.

        Raises:
            ValueError: a mapping has no value for round 0.
            TypeError, ValueError, ModuleNotFoundError, AttributeError: the function does not exist.
        """
        self._value = value
        #: all possible values, if they are known without calling a function
        self.values: list[Any] = list(value) if isinstance(value, list | tuple) else [value]
        self._function: Callable[[int], Any] | None = None
        if is_on_demand(value):
            value = OnDemand(**value["options"])
        #: True if the values would differ in a run with more rounds
        self.depends_on_length = False
        if _describes_object(value) and isinstance(value["type"], str) and "." not in value["type"]:
            options = value.get("options") or {}
            value = make_decay(value["type"], options, rounds)
            self.depends_on_length = isinstance(value, Linear) and options.get("rounds") is None
        #: True for a schedule such as `cosine`
        self.is_named = isinstance(value, Decay)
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


class OnDemand:
    """The user's schedule for `lr` or `epochs`, whose values are computed and checked round by round.

    `length` is the number of rounds for a named schedule, such as `cosine`.
    """

    def __init__(self, option: str, schedule: Any, length: int | None = None) -> None:
        self._option = option
        self.schedule = Schedule(schedule, length)

    def __call__(self, number: int) -> float:
        """Return the value in a round. Named schedules of epochs are rounded. Raises ValueError if wrong."""
        value = self._finite_value(number)
        if self._option == "lr":
            if value < 0:
                raise option_error("lr", f"is {value:g} in round {number}; write a rate that is not negative")
            return value
        if self.schedule.is_named:
            return max(1, round(value))
        if value < 1 or not value.is_integer():
            raise option_error("epochs", f"is {value:g} in round {number}; write an integer of at least 1")
        return int(value)

    def _finite_value(self, number: int) -> float:
        """Return the schedule's value in a round. A tensor without dimensions becomes a number."""
        try:
            value = self.schedule(number)
        except (ValueError, TypeError, ArithmeticError, LookupError) as error:
            text = f"is neither a number nor a valid schedule: {error} in round {number}"
            raise option_error(self._option, text) from error
        if getattr(value, "ndim", None) == 0:
            value = value.item()
        if isinstance(value, bool) or not isinstance(value, Real) or not math.isfinite(value):
            raise option_error(
                self._option,
                f"is {value!r} in round {number}; a schedule gives a finite number for each round, as in "
                "[3, 2, 1], {0: 3, 10: 1} or {type: cosine, options: {start: 3}}",
            )
        return float(value)


def is_on_demand(value: Any) -> bool:
    """Return True if a value of a configuration describes an `OnDemand`."""
    return _describes_object(value) and value["type"] == ON_DEMAND


def needs_function(on_demand: Mapping[str, Any]) -> bool:
    """Return True unless the configuration of an `OnDemand` has only steps, or a schedule with a name."""
    schedule = on_demand["options"]["schedule"]
    if _describes_object(schedule):
        return schedule["type"] not in list(DECAYS)
    return not _values_by_round(schedule)


def _describes_object(value: Any) -> bool:
    """Return True if an option has the form `{type: ..., options: ...}`."""
    return isinstance(value, Mapping) and "type" in value and set(value) <= {"type", "options"}


def _values_by_round(value: Any) -> dict[int, Any]:
    """Return a mapping of rounds to values, or an empty one if it is something else. JSON has string keys."""
    if not isinstance(value, Mapping) or not all(str(key).isdigit() for key in value):
        return {}
    return {int(key): each for key, each in value.items()}
