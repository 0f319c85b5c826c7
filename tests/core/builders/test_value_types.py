"""Each type of an option: a value that it takes, one that it refuses, and the words of the refusal."""

from __future__ import annotations

import datetime
import enum
import pathlib
from collections.abc import Callable
from typing import Annotated, Any, Literal

import pytest

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import (
    Choice,
    DottedName,
    Field,
    Integer,
    Kind,
    ListOf,
    Number,
    Record,
    Text,
    kind_of,
)


class Colour(enum.Enum):
    RED = 1


def keys(names: str) -> Record:
    return Record(
        "r", "a role", {name: Field(Text(), "its use", required=name == "class") for name in names.split()}
    )


QUOTES, ENTRIES = "; put it in quotes", "; write each entry as 'key: value', without a '-' before it"
ROLE = "a role (a mapping with the keys"
CASES = [
    (bool, True, "yes", "true or false, not 'yes'"),
    (int, 0, True, "an integer, not True"),
    (int, 0, None, "an integer, not nothing"),
    (int, 0, {}, "an integer, not a mapping"),
    (int, 0, "!include a", "an integer, not '!include a'; write it without quotes"),
    (int, 0, "a" * 58, f"an integer, not '{'a' * 58}'"),
    (int, 0, "a" * 59, f"an integer, not '{'a' * 56}..."),
    (Integer(1), 1, 0, "an integer of at least 1, not 0"),
    (int | float | None, 1, True, "a number, not True"),
    (Number("a share", 0), 0, -1, "a share of at least 0, not -1"),
    (Number("a share", 0, above=True), 0.5, 0, "a share above 0, not 0"),
    (str, "", 1.5, "a text, not 1.5" + QUOTES),
    (str | Literal["a"], "b", datetime.date(2024, 1, 31), "a text, not 2024-01-31" + QUOTES),
    (
        str,
        "",
        False,
        "a text, not False; YAML reads yes, no, on and off like true and false: put it in quotes",
    ),
    (str | pathlib.Path, pathlib.Path(), [], "a path, not []"),
    (int | Literal["auto"], "AUTO", 1.5, "an integer or auto, not 1.5"),
    (
        Literal["fixed", "poisson"],
        "fixed",
        "fixt",
        "one of fixed, poisson, not 'fixt'; did you mean 'fixed'?",
    ),
    (Colour, Colour.RED, 1, "red, not 1"),
    (Choice(("a",), numbers=True), 1, True, "a, not True"),
    (Callable[[], int], len, pathlib.Path(), f"a function or its dotted name, not {pathlib.Path()!r}"),
    (DottedName(), "mlp", "xyzzy", "a dotted name such as 'package.module.Name', not 'xyzzy'"),
    (DottedName(aliases=("a",)), "xyzzy", 1, "a class or its dotted name, one of 'a', not 1"),
    (list[int | None], (None,), "a", "a list of values, not 'a'; write [a]"),
    (list[int], [1], {1}, "a list of values (each an integer), not {1}"),
    (ListOf(Text(), "names", or_single=True), "a", {}, "a list of names, not a mapping"),
    (ListOf(Text(), "names", or_single=True), {"a"}, [1], "a text, not 1" + QUOTES),
    (dict, {1: 1}, [], "a mapping of keys to values, not []" + ENTRIES),
    (dict[str, int], {"a": 1}, {1: 1}, "a text, not 1" + QUOTES),
    (dict[str, Annotated[int, Integer(1)]], {}, {"a": 0}, "an integer of at least 1, not 0"),
    (keys("class b"), {"class": "a", "b": None}, "a.B", f"{ROLE} class, b), not 'a.B'; write {{class: a.B}}"),
    (keys("class"), {"class": "a"}, {"class": None}, "a text, not nothing"),
    (keys("a b c d e"), {}, "a.B", f"{ROLE} a, b, c, d, e), not 'a.B'"),
    (keys("a b c d e f"), {}, [], f"{ROLE} a, b, c, d, ...), not []" + ENTRIES),
]


@pytest.mark.parametrize(("kind", "right", "wrong", "expected"), CASES, ids=range(len(CASES)))
def test_a_wrong_value_has_one_error_that_says_what_is_right(
    kind: Any, right: Any, wrong: Any, expected: str
) -> None:
    kind, problems = kind if isinstance(kind, Kind) else kind_of(kind), Problems()
    kind.check(right, ("key",), problems)
    assert list(problems) == []
    kind.check(wrong, ("key",), problems)
    assert [each.text for each in problems] == [f"expected {expected}"]


@pytest.mark.parametrize("annotation", [Literal[1], int | Any, "Later", object], ids=range(4))
def test_a_type_that_files_cannot_express_takes_anything(annotation: Any) -> None:
    assert kind_of(annotation).expected() == "any value"


def test_the_schema_of_a_key_has_its_limit_and_its_default() -> None:
    number = {"type": "number", "exclusiveMinimum": 0}
    assert Field(Number("", 0, above=True), "d", required=True).schema() == {**number, "description": "d"}
    found = Field(Number(), "d", default=0, ignored=True).schema()
    assert found == {"anyOf": [{"type": "number"}, {"type": "null"}], "description": "d"} | {
        "default": 0,
        "deprecated": True,
    }
    assert Field(kind_of(Any), "d").schema() == {"description": "d"}
    assert Choice(("a",), numbers=True).schema()["anyOf"][-1] == {"type": "integer"}
