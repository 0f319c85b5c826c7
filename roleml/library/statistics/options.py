"""The options of statistics."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated

from roleml.core.builders.option_values import check_range
from roleml.shared.errors import option_error
from roleml.shared.options import HelpGroup, Option, declared_options


@dataclass(frozen=True, kw_only=True)
class StatisticsOptions:
    """The figures to calculate, and their protection. Raises ValueError for an invalid option."""

    min_count: Annotated[
        int,
        Option("groups with fewer rows are hidden", group=HelpGroup.PRIVACY, minimum=1, advice="at least 1"),
    ] = 5
    bins: Annotated[
        int,
        Option(
            "the approximate number of bins in a histogram",
            group=HelpGroup.USUAL,
            minimum=1,
            maximum=1000,
            advice="a number from 1 to 1000",
        ),
    ] = 12
    quantiles: Annotated[
        Sequence[float],
        Option(
            "the quantiles of each column",
            group=HelpGroup.USUAL,
            above=0,
            below=1,
            advice="numbers above 0 and below 1",
        ),
    ] = (0.05, 0.25, 0.5, 0.75, 0.95)
    ranges: Annotated[
        Mapping[str, Sequence[float]] | None,
        Option(
            "the ranges of histograms by column, such as {age: [0, 100]}; others are found from counts",
            group=HelpGroup.USUAL,
        ),
    ] = None
    epsilon: Annotated[
        float | None,
        Option(
            "the privacy budget for record-level DP, which adds noise to all figures",
            group=HelpGroup.PRIVACY,
            above=0,
        ),
    ] = None
    delta: Annotated[
        float,
        Option(
            "the probability with which the guarantee of epsilon may fail",
            group=HelpGroup.PRIVACY,
            above=0,
            below=1,
        ),
    ] = 1e-5

    def __post_init__(self) -> None:
        for declared in declared_options(StatisticsOptions):
            if declared.annotation is int:  # a role's options may have a count such as 5.0
                declared = replace(declared, annotation=float)
            check_range(declared, getattr(self, declared.name))
        for name, given in (self.ranges or {}).items():
            if len(given) != 2 or not -math.inf < given[0] < given[1] < math.inf:
                raise option_error("ranges", f"has {list(given)} for {name!r}; write [low, high]")
