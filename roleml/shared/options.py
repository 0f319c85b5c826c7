"""The declaration of an option: its help text, its range, and how runs treat it.

An option is an annotated field of a dataclass:

    rounds: Annotated[int, Option("the number of rounds", group=HelpGroup.ROUNDS, minimum=1)] = 10
"""

from __future__ import annotations

import enum
import inspect
import math
import sys
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from roleml.shared.errors import option_error
from roleml.shared.signatures import annotations_of, evaluate_annotation

#: "read": the run uses their values. "grouping": they only tell which rows belong together. "described": the
#: option says how to read them, if the run does. "ignored": the run leaves them out.
ColumnUse = Literal["read", "grouping", "described", "ignored"]


class HelpGroup(enum.Enum):
    """The headings under which `--help` and the reference list the options, in this order."""

    USUAL = "common options"
    MODEL = "the model"
    ROUNDS = "the rounds"
    DIVIDING = "dividing the data among clients"
    TESTING = "evaluation and model selection"
    PRIVACY = "privacy"
    READING = "reading the data"
    TABLES = "tables"
    SERIES = "time series and anomalies"
    IMAGES = "images"
    DEVICES = "simulated devices"
    RUNNING = "running"
    OUTPUT = "output"


@dataclass(frozen=True, eq=False)
class Option:
    """The facts about an option, as in `clusters: Annotated[int, Option("their number", minimum=1)] = 2`.

    An architecture needs only the description and the range. The arguments from `group` on are for the
    options of `federated.train`. If the value is a list, the range applies to each of its numbers.
    """

    description: str
    """The help text, in lower case and without a full stop."""
    _: KW_ONLY
    minimum: float | None = None
    """The smallest valid number."""
    above: float | None = None
    """A lower bound that is not valid itself."""
    maximum: float | None = None
    """The largest valid number."""
    below: float | None = None
    """An upper bound that is not valid itself."""
    choices: tuple[str, ...] = ()
    """The valid strings. An architecture can use a `Literal` type instead."""
    advice: str | None = None
    """The words after "write" in the error for an invalid value; by default, they state the range."""

    group: HelpGroup = HelpGroup.RUNNING
    """The heading in `--help` and in the reference."""
    changes_results: bool = True
    """False if runs that differ only in this option count as equal, as with the number of workers."""
    absent_in_old_runs: bool = False
    """True if a release recorded runs without this option. Comparisons assume the default for those runs."""
    copied_to_sweeps: bool = True
    """False if a sweep over an earlier run must not copy the value from that run's recorded options."""
    for_statistics: bool = False
    """True if `federated.statistics` has this option too."""
    on_sites: bool = True
    """False if the option only describes a simulation. A run on real sites then names it in a note."""
    in_tests: Literal["used", "unused", "refused"] = "unused"
    """The treatment with `test_only`. A note names an unused option. Those `for_statistics` are used."""
    config_type: Any = None
    """The `value_types.Kind` that checks the value in a configuration, if the annotation cannot say it."""
    python_type: str | None = None
    """The source text of the type that Python calls may pass, if it is not the annotated type."""
    names_columns: ColumnUse | None = None
    """The use of the columns that the value, or its keys, name. A site's rules check these names."""

    @property
    def is_used_in_tests(self) -> bool:
        """True if a run with `test_only` uses this option."""
        return self.in_tests == "used" or self.for_statistics

    def describe_range(self) -> str:
        """Return the range in words, such as "above 0 and below 1", or "" if there is no range."""
        bounds = {
            "at least": self.minimum,
            "above": self.above,
            "at most": self.maximum,
            "below": self.below,
        }
        return " and ".join(f"{words} {bound:g}" for words, bound in bounds.items() if bound is not None)

    def is_in_range(self, number: Any) -> bool:
        """Return True if a number is within all bounds. Infinity and NaN are outside of every range."""
        if not self.describe_range():
            return True
        return bool(
            -math.inf < number < math.inf
            and (self.minimum is None or number >= self.minimum)
            and (self.above is None or number > self.above)
            and (self.maximum is None or number <= self.maximum)
            and (self.below is None or number < self.below)
        )


@dataclass(frozen=True)
class DeclaredOption:
    """A field of a class that is annotated with an `Option`."""

    name: str
    annotation: Any
    option: Option

    def error(self, value: Any) -> Exception:
        """Return the ValueError for an invalid value: "'rate' is 0; write a number above 0"."""
        advice = self.option.advice or self._describe_valid_values()
        return option_error(self.name, f"is {value!r}; write {advice}")

    def _describe_valid_values(self) -> str:
        if self.option.choices:
            return " or ".join(map(repr, self.option.choices))
        if get_origin(self.annotation) in (list, Sequence):
            return "a list"
        types = union_members(self.annotation)
        alternatives = []
        if _takes_only_whole_numbers(self.annotation):
            alternatives.append(with_range("a whole number", self.option))
        elif float in types or self.option.describe_range():
            alternatives.append(with_range("a number", self.option))
        for allowed in types:
            if get_origin(allowed) is Literal:
                alternatives.extend(map(str, get_args(allowed)))
        return " or ".join(alternatives) or f"a value of the type {inspect.formatannotation(self.annotation)}"


def with_range(noun: str, option: Option) -> str:
    """Return a noun followed by an option's range, such as "a number of at least 0"."""
    bounds = option.describe_range()
    if bounds.startswith("at "):
        return f"{noun} of {bounds}"
    return f"{noun} {bounds}".rstrip()


@lru_cache(maxsize=64)
def declared_options(cls: type) -> tuple[DeclaredOption, ...]:
    """Return the fields of a class and of its bases that are annotated with an `Option`."""
    hints = {}
    for base in reversed(cls.__mro__):
        for name, annotation in annotations_of(base).items():
            hints[name] = _evaluate_annotation(annotation, base)
    options = []
    for name, hint in hints.items():
        if get_origin(hint) is Annotated:
            annotation, *extras = get_args(hint)
            options += [DeclaredOption(name, annotation, each) for each in extras if isinstance(each, Option)]
    return tuple(options)


def union_members(annotation: Any) -> tuple[Any, ...]:
    """Return the types in a union such as `int | None`. Any other type is its own only member."""
    if get_origin(annotation) in (Union, UnionType):
        return get_args(annotation)
    return (annotation,)


def _evaluate_annotation(annotation: Any, owner: type) -> Any:
    """Evaluate an annotation of the class `owner` that is a string.

    Return None if only a type checker can evaluate it, unless it declares an option.
    """
    if not isinstance(annotation, str):
        return annotation
    module_names = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    try:
        return evaluate_annotation(annotation, {**vars(owner), **module_names})
    except NameError, AttributeError, TypeError, SyntaxError:
        # a script's class that was pickled for another process does not find the script's imports there
        is_at_home = owner.__qualname__.partition(".")[0] in module_names
        if is_at_home and "Option(" in annotation:
            raise
        return None


def _takes_only_whole_numbers(annotation: Any) -> bool:
    types = union_members(annotation)
    return int in types and float not in types
