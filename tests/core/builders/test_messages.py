"""The exact words and schemas with which values of a configuration are judged."""

from __future__ import annotations

import datetime
import enum
import pathlib
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Literal

import pytest

from roleml.core.builders.arguments import check_arguments
from roleml.core.builders.errors import ConfigError, Problem, Problems, dotted, placed
from roleml.core.builders.resolve import MISSING, resolve
from roleml.core.builders.value_types import (
    FUNCTION,
    Anything,
    Choice,
    DottedName,
    Field,
    Integer,
    Kind,
    ListOf,
    MappingOf,
    Number,
    Record,
    Text,
    kind_of,
    shown,
)
from roleml.shared.named import UNSAVED


class Side(enum.Enum):
    LEFT = 1
    RIGHT = 2


def record(keys: Sequence[str], **about: Any) -> Record:
    return Record("thing", "a thing", {key: Field(Integer(), "why", **about) for key in keys})


def errors(kind: Kind, value: Any) -> list[str]:
    problems = Problems()
    kind.check(value, ("k",), problems)
    return [str(each) for each in problems]


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (Integer(1), [1, 2], [0, True, 1.0]),
        (Number("n", 1), [1, 1.5], [0.5, True, "1"]),
        (Number("n", 1, above=True), [1.5], [1]),
        (Choice(("a",)), ["A"], ["b", 1]),
        (Choice(("a",), numbers=True), ["a", 1], [True, 1.5]),
        (kind_of(Side), ["left", Side.RIGHT], ["up", 1]),
        (DottedName(), ["a.b", "mlp", dict], ["a", 1, None, {}, []]),
        (DottedName(aliases=("a",)), ["b"], [1]),
        (FUNCTION, [print], [object()]),
        (ListOf(Text(), "texts"), [["a"], ()], ["a", b"a", {"a"}, [1]]),
        (ListOf(Text(), "texts", or_single=True), ["a", {"a"}], [1, {"a": 1}, {1}]),
        (ListOf(Choice(("a",)), "choices", or_single=True), ["a"], ["b"]),
        (MappingOf(Text(), Integer(), "x"), [{"a": 1}], [{1: 1}, {"a": "b"}, []]),
        (record("a"), [{}, {"a": None}], [{"b": 1}, {"a": "b"}, 1]),
        (record("a", required=True), [{"a": 1}], [{}, {"a": None}]),
        (kind_of(list[int | None]), [[None]], [1]),
        (kind_of(int | list[str]), [1, ["a"]], [[1], "a"]),
    ],
)
def test_a_good_value_has_no_error_and_a_bad_one_has_one(kind: Kind, good: list[Any], bad: list[Any]) -> None:
    assert [len(errors(kind, value)) for value in good + bad] == [0] * len(good) + [1] * len(bad)


@pytest.mark.parametrize(
    ("kind", "value", "end"),
    [
        (Text(), True, "like true and false: put it in quotes"),
        (Text(), 1.5, "not 1.5; put it in quotes"),
        (Text(), datetime.date(2020, 1, 2), "not 2020-01-02; put it in quotes"),
        (Text(), None, "not nothing"),
        (Text(), {}, "not a mapping"),
        (Integer(), "a=b", "not 'a=b'"),
        (ListOf(Text(), "x"), "a", "; write [a]"),
        (ListOf(Text(), "x"), "!include a", "; write it without quotes"),
        (MappingOf(Text(), Text(), "x"), "!include a", "; write it without quotes"),
        (MappingOf(Text(), Text(), "x"), [], "without a '-' before it"),
        (record("a"), "!include a", "; write it without quotes"),
        (record("a"), [], "without a '-' before it"),
        (record("a"), "a.B", "not 'a.B'"),
        (record(["class"]), "B", "not 'B'"),
        (record(["class"]), "a.B", "; write {class: a.B}"),
        (record("abcde"), 1, "the keys a, b, c, d, e), not 1"),
        (record("abcdef"), 1, "the keys a, b, c, d, ...), not 1"),
    ],
)
def test_an_error_ends_with_the_correction_that_fits(kind: Kind, value: Any, end: str) -> None:
    (error,) = errors(kind, value)
    assert error.endswith(end)


def test_a_value_is_cut_after_sixty_characters() -> None:
    assert (shown(10**59), shown(10**60)) == (str(10**59), f"{10**56}...")


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (int | float | None, "a number"),
        (str | pathlib.Path, "a path"),
        (Literal["a"] | str, "a text"),
        (int | bytes, "any value"),
        (bool | int, "true or false or an integer"),
        (Literal["a"], "a"),
        (Literal["a", "b"], "one of a, b"),
        (Literal["a", 1], "any value"),
        (list, "a list of values"),
        (Sequence[int], "a list of values (each an integer)"),
        (dict, "a mapping of keys to values"),
        (Mapping[str, bool], "a mapping of keys to values (each true or false)"),
        (Callable[[], int], "a function or its dotted name"),
        (Annotated[int, "a note"], "an integer"),
        (Annotated[int, Number("a size", 0, above=True)], "a size above 0"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_an_annotation_is_described_by_its_widest_types(annotation: Any, expected: str) -> None:
    assert kind_of(annotation).expected() == expected


@pytest.mark.parametrize(
    ("field", "schema"),
    [
        (Field(Number(), "d", required=True), {"type": "number"}),
        (Field(Number("n", 1, above=True), "d", required=True), {"type": "number", "exclusiveMinimum": 1}),
        (Field(Integer(), "d", 0), {"anyOf": [{"type": "integer"}, {"type": "null"}], "default": 0}),
        (Field(Anything(), "d", ignored=True), {"deprecated": True}),
    ],
)
def test_the_schema_of_a_key_says_only_what_applies(field: Field, schema: dict[str, Any]) -> None:
    assert field.schema() == {**schema, "description": "d"}


def test_a_path_has_positions_in_brackets_and_classes_by_name() -> None:
    assert dotted(("a", 2, True, Side, None)) == "a[2].True.Side.None"


def test_only_errors_of_other_code_get_the_place_of_their_configuration() -> None:
    own, other = ConfigError(Problem((), "text", ConfigError)), KeyError()
    for error in (own, other):
        with pytest.raises(type(error)), placed(("a", "b"), None):
            raise error
    assert (len(own.__notes__), vars(other)["__notes__"]) == (1, ["configured at a.b"])


def test_a_function_that_takes_any_arguments_still_needs_its_own() -> None:
    def function(first: int, /, a: int, *, b: int, c: int = 0, **others: int) -> None: ...

    problems = Problems()
    check_arguments(function, {"a": 1, "z": 1}, ("args",), problems, of="f", needed_at=("f",))
    assert [str(each) for each in problems] == ["f: f needs the argument 'b'"]


def test_the_name_of_an_object_that_was_not_saved_is_a_problem_of_the_configuration() -> None:
    problems = Problems()
    assert resolve(f"{UNSAVED}Local", ("k",), problems) is MISSING
    (problem,) = problems
    assert (problem.kind, "was an object of a Python program" in problem.text) == (ConfigError, True)
