"""The library's architectures and a user's declare their options in the same way."""

from __future__ import annotations

import inspect
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Literal

import pytest

from roleml.library.architectures import ARCHITECTURES, Architecture, Option, Setup, make_architecture
from roleml.shared.options import declared_options

if TYPE_CHECKING:
    from decimal import Decimal


@dataclass(frozen=True)
class Own(Architecture):
    clusters: Annotated[int, Option("the number of models", minimum=1, maximum=20)] = 2
    share: Annotated[float | Literal["auto"] | None, Option("a share", above=0, below=1)] = None
    sizes: Annotated[Sequence[int], Option("the size of each cluster", minimum=2)] = ()
    undeclared: Decimal | None = None

    def build(self, setup: Setup) -> dict[str, Any]:
        return {}


@pytest.mark.parametrize("cls", ARCHITECTURES.values())
def test_each_option_of_the_library_is_declared(cls: type) -> None:
    assert [declared.name for declared in declared_options(cls)] == list(inspect.signature(cls).parameters)


@pytest.mark.parametrize(
    "options",
    [
        {"clusters": 1},
        {"clusters": 20},
        {"share": 0.5},
        {"share": "auto"},
        {"sizes": [2]},
        {"undeclared": -1},
    ],
)
def test_values_in_the_range_are_accepted(options: dict[str, Any]) -> None:
    assert vars(Own(**options)) == vars(Own()) | options


@pytest.mark.parametrize(
    ("architecture", "option", "values", "advice"),
    [
        (Own, "clusters", [0, 21, 1.5, True, None, "2", [2]], "a whole number of at least 1 and at most 20"),
        (Own, "share", [0, 1, math.nan, "all"], "a number above 0 and below 1 or auto"),
        (Own, "sizes", [2, "22"], "a list"),
        ("hierarchy", "aggregators", [0, "two", 2.0], "a whole number of at least 1"),
        ("hierarchy", "steps", [0, None], "a whole number of at least 1"),
        ("async", "rate", [0, math.inf, None], "a number above 0"),
        ("async", "staleness_power", [-1], "a number of at least 0"),
        ("async", "next_model", ["never"], "at-once or after-step"),
        ("gossip", "degree", [1], "a whole number of at least 2"),
    ],
)
def test_other_values_are_refused(architecture: Any, option: str, values: list[Any], advice: str) -> None:
    for value in values:
        with pytest.raises(ValueError, match=re.escape(f"{option!r} is {value!r}; write {advice}") + "$"):
            make_architecture({"type": architecture, "options": {option: value}})


def test_the_range_applies_to_each_number_of_a_list() -> None:
    with pytest.raises(ValueError, match="'sizes' is 1; write a whole number of at least 2"):
        Own(sizes=[3, 1])
