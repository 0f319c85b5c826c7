"""The options of statistics."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated

from roleml.shared.errors import option_error

__all__ = ["StatisticsOptions"]


@dataclass(frozen=True, kw_only=True)
class StatisticsOptions:
    """The figures to calculate, and their protection. Raises ValueError for an invalid option."""

    min_count: Annotated[int, "groups with fewer rows are hidden"] = 5
    bins: Annotated[int, "the approximate number of bins in a histogram"] = 12
    quantiles: Annotated[Sequence[float], "the quantiles of each column"] = (0.05, 0.25, 0.5, 0.75, 0.95)
    ranges: Annotated[
        Mapping[str, Sequence[float]] | None,
        "the ranges of histograms, such as {age: [0, 100]}; others are found from counts",
    ] = None
    epsilon: Annotated[float | None, "the privacy budget of a row, which adds noise to all figures"] = None
    delta: Annotated[float, "the probability with which the guarantee of epsilon may fail"] = 1e-5

    def __post_init__(self) -> None:
        for name, valid, expected in (
            ("min_count", self.min_count >= 1, "at least 1"),
            ("bins", 1 <= self.bins <= 1000, "a number from 1 to 1000"),
            ("quantiles", all(0 < each < 1 for each in self.quantiles), "numbers above 0 and below 1"),
            ("epsilon", self.epsilon is None or 0 < self.epsilon < math.inf, "a number above 0"),
            ("delta", 0 < self.delta < 1, "a number above 0 and below 1"),
        ):
            if not valid:
                raise option_error(name, f"is {getattr(self, name)}; write {expected}")
        for name, given in (self.ranges or {}).items():
            if len(given) != 2 or not -math.inf < given[0] < given[1] < math.inf:
                raise option_error("ranges", f"has {list(given)} for {name!r}; write [low, high]")
