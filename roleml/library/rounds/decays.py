"""The schedules that have a name, such as `cosine`. Each is a function of the round, counted from 0."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import Record, without_empty
from roleml.shared.options import Option
from roleml.shared.suggestions import did_you_mean


@dataclass(frozen=True, kw_only=True)
class Decay(ABC):
    """A value that rises in equal steps to `start` during a warm-up, and then moves towards `end`."""

    start: Annotated[float, Option("the value in the first round after the warm-up", above=0)]
    end: Annotated[float, Option("the value that the decay approaches", minimum=0)] = 0.0
    warmup: Annotated[int, Option("the number of rounds before the decay", minimum=0)] = 0

    def __call__(self, number: int) -> float:
        """Return the value in a round."""
        if number < self.warmup:
            return self.start * (number + 1) / (self.warmup + 1)
        return self.end + (self.start - self.end) * self.remaining_share(number - self.warmup)

    @abstractmethod
    def remaining_share(self, elapsed: int) -> float:
        """Return the share of `start - end` that is left `elapsed` rounds after the warm-up."""


@dataclass(frozen=True, kw_only=True)
class Linear(Decay):
    """A decay in equal steps."""

    rounds: Annotated[int, Option("the number of rounds after which the value is 'end'", minimum=1)]

    def __post_init__(self) -> None:
        if self.warmup >= self.rounds:
            raise ValueError(f"a 'warmup' of {self.warmup} leaves none of {self.rounds} rounds; shorten it")

    def remaining_share(self, elapsed: int) -> float:
        return max(0.0, 1 - elapsed / (self.rounds - self.warmup))


class Cosine(Linear):
    """A decay along half a cosine wave, like torch's `CosineAnnealingLR`."""

    def remaining_share(self, elapsed: int) -> float:
        return (1 - math.cos(math.pi * super().remaining_share(elapsed))) / 2


@dataclass(frozen=True, kw_only=True)
class Exponential(Decay):
    """A decay by a constant factor, like torch's `StepLR`."""

    factor: Annotated[float, Option("the factor of each step", above=0, maximum=1)]
    every: Annotated[int, Option("the number of rounds between two steps", minimum=1)] = 1

    def remaining_share(self, elapsed: int) -> float:
        return self.factor ** (elapsed // self.every)


DECAYS: dict[str, type[Decay]] = {"cosine": Cosine, "linear": Linear, "exponential": Exponential}


def make_decay(name: str, options: Any, rounds: int | None) -> Decay:
    """Build a named schedule. `rounds` is the length of the run, if it is known.

    Raises:
        ValueError, ConfigError: the name is unknown, or an option is wrong or missing.
    """
    if name not in DECAYS:
        raise ValueError(f"there is no schedule {name!r}{did_you_mean(name, DECAYS)}")
    record = Record.of(DECAYS[name], name, f"the schedule {name}")
    problems = Problems()
    record.check(options, ("options",), problems)
    problems.raise_if_any()
    given: Mapping[str, Any] = without_empty(options)
    if "rounds" in record.fields:
        given = {"rounds": rounds, **given}
    for key, field in record.fields.items():
        if field.default is None and given.get(key) is None:
            raise ValueError(
                f"{name} needs {field.description}; write {{type: {name}, options: {{{key}: ...}}}}"
            )
    return DECAYS[name](**given)
