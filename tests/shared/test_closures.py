"""The functions in a deep copy refer to the copy, wherever they are held."""

from __future__ import annotations

import builtins
import threading
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial, wraps
from types import MethodType, SimpleNamespace
from typing import Any, NamedTuple

import pytest

from roleml.shared.closures import deep_copy_with_closures

Function = Callable[..., Any]


class Pair(NamedTuple):
    name: str
    function: Function


@dataclass(frozen=True, slots=True)
class Slotted:
    function: Function


class Rebuilding:
    """An object whose copy gets new containers, which the memo of `deepcopy` does not list."""

    def __init__(self, function: Function) -> None:
        self.__setstate__(function)

    def __getstate__(self) -> Function:
        return self.function

    def __setstate__(self, function: Function) -> None:
        self.function = function
        self.steps = [lambda: function()]


def with_attribute(function: Function) -> Function:
    def holder() -> None: ...

    vars(holder)["inner"] = function
    return holder


#: For each place: a function that puts a function there, and one that calls the function from there.
PLACES: dict[str, tuple[Function, Function]] = {
    "attribute": (lambda f: f, lambda held: held()),
    "list": (lambda f: [1, [f]], lambda held: held[1][0]()),
    "tuple": (lambda f: (1, (f,)), lambda held: held[1][0]()),
    "named tuple": (lambda f: Pair("a", f), lambda held: held.function()),
    "dict": (lambda f: {"a": f}, lambda held: held["a"]()),
    "key": (lambda f: OrderedDict({f: 1, "last": 2}), lambda held: next(iter(held))()),
    "set": (lambda f: {f}, lambda held: next(iter(held))()),
    "frozenset": (lambda f: frozenset({f}), lambda held: next(iter(held))()),
    "frozendict": (lambda f: getattr(builtins, "frozendict", dict)(a=f), lambda held: held["a"]()),
    "deque": (lambda f: deque([f], 3), lambda held: held[0]()),
    "factory": (defaultdict, lambda held: held.default_factory()),
    "partial": (partial, lambda held: held()),
    "argument of a partial": (lambda f: partial(lambda g: g(), f), lambda held: held()),
    "keyword of a partial": (lambda f: partial(lambda g: g(), g=f), lambda held: held()),
    "default": (lambda f: lambda g=f: g(), lambda held: held()),
    "keyword default": (lambda f: lambda *, g=f: g(), lambda held: held()),
    "closure": (lambda f: lambda: f(), lambda held: held()),
    "decorator": (lambda f: wraps(f)(lambda: f()), lambda held: held.__wrapped__()),
    "attribute of a function": (with_attribute, lambda held: held.inner()),
    "method": (lambda f: MethodType(lambda _: f(), "self"), lambda held: held()),
    "object": (lambda f: SimpleNamespace(function=f), lambda held: held.function()),
    "slot": (Slotted, lambda held: held.function()),
    "own state": (Rebuilding, lambda held: held.steps[0]()),
}


class Model:
    def __init__(self) -> None:
        self.weights = [1]
        self.held: Any = None


@pytest.mark.parametrize("outer", PLACES)
def test_a_function_refers_to_the_copy_in_any_place_within_any_other(outer: str) -> None:
    put_outer, call_outer = PLACES[outer]
    for inner, (put_inner, call_inner) in PLACES.items():

        def build(put: Function = put_inner, call: Function = call_inner) -> Model:
            model = Model()
            held = put(lambda: model.weights)
            model.held = put_outer(lambda: call(held))
            return model

        model = build()
        duplicate = deep_copy_with_closures(model, {})
        second = deep_copy_with_closures(duplicate, {})
        for each in (model, duplicate, second):
            assert call_outer(each.held) is each.weights, inner


def test_a_function_beside_the_model_in_a_tuple_refers_to_the_copy() -> None:
    model = Model()
    duplicate, loss = deep_copy_with_closures((model, lambda: model), {})
    assert loss() is duplicate is not model


def test_functions_and_variables_that_do_not_lead_to_the_original_stay() -> None:
    model, lock, log = Model(), threading.Lock(), ["shared"]
    model.held = [lambda: log, lambda: (model, lock, log)]
    duplicate = deep_copy_with_closures(model, {})
    assert duplicate.held[0] is model.held[0]
    assert list(map(id, duplicate.held[1]())) == [id(duplicate), id(lock), id(log)]


def test_a_function_over_an_object_that_the_memo_shares_stays() -> None:
    model = Model()
    weights = model.weights
    model.held = lambda: weights
    assert deep_copy_with_closures(model, {id(weights): weights}).held is model.held


def test_the_copies_of_two_functions_share_a_variable_of_their_own() -> None:
    model, calls = Model(), 0

    def count() -> tuple[Model, int]:
        nonlocal calls
        calls += 1
        return model, calls

    model.held = [count, count, lambda: (model, calls, later)]
    duplicate = deep_copy_with_closures(model, {})
    later = "assigned after the copy"
    assert duplicate.held[0] is duplicate.held[1]
    assert duplicate.held[0]() == (duplicate, 1)
    assert duplicate.held[2].__closure__[0].cell_contents == 1
    assert model.held[2]() == (model, 0, later)
