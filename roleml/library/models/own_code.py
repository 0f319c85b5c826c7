"""The application's own code within a model, and the variables outside of the model that this code uses.

A shortcut of a simulation compares numbers, and watches the attributes of a model. Neither shows a state that
the code keeps in a global variable, so this module reads the code for the names of such variables.
"""

from __future__ import annotations

import dis
import gc
import itertools
import random
import re
import sysconfig
from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np

__all__ = ["OwnCode", "contents_of", "referents_of"]

#: The folders of RoleML and of Python's standard library.
_LIBRARIES = (Path(__file__).parents[2], Path(sysconfig.get_path("stdlib")))
#: A summary of a collection has its length, and so many of its items.
MOST_ITEMS = 32
#: Objects that change when code takes a number from them.
_GENERATORS = (random.Random, np.random.Generator, np.random.RandomState, itertools.count)
#: The functions of torch, NumPy and `random` that draw numbers. `rand` stands for all names that begin so.
_DRAWING = re.compile(
    r"rand.*|(dropout([123]d)?|bernoulli|multinomial|normal|uniform|poisson)_?|r?sample|gumbel_softmax"
    r"|gauss|choices?|shuffle|permutation"
)
#: The names of functions that draw only the first weights, such as `__init__` and `reset_parameters`.
_INITIALISING = re.compile(r"init|reset")
#: The names of methods that torch or RoleML may call in a training.
_TRAINING = re.compile(r"forward|backward|train|step|loss|__call__")


def referents_of(holder: object) -> list[Any]:
    """Return the objects that an object holds. Global variables and attributes of classes do not count."""
    if isinstance(holder, type | ModuleType | CodeType):
        return []
    if isinstance(holder, FunctionType):
        return [holder.__closure__, holder.__defaults__, holder.__kwdefaults__, vars(holder)]
    return gc.get_referents(holder)


def contents_of(root: object) -> list[Any]:
    """Return an object and all objects that it holds, directly or not. Each is in the list once."""
    contents = [root]
    seen = {id(root)}
    for holder in contents:
        for each in referents_of(holder):
            if id(each) not in seen:
                seen.add(id(each))
                contents.append(each)
    return contents


class _Variable(NamedTuple):
    """A global variable, or an attribute of a class."""

    name: str
    namespace: Mapping[str, Any]

    @property
    def value(self) -> Any:
        return self.namespace.get(self.name)


class OwnCode:
    """The functions that an object can run, except for those of Python, RoleML and installed packages.

    These are the methods and functions that the object holds, and all that they name in turn.
    """

    def __init__(self, root: object) -> None:
        #: how often the code reads each global name, and each name of an attribute
        self._globals: Counter[str] = Counter()
        self._attributes: Counter[str] = Counter()
        self._variables: dict[tuple[int, str], _Variable] = {}
        self._visited: set[int] = set()
        self._codes: list[CodeType] = []
        self._codes_of_methods: set[CodeType] = set()
        for each in contents_of(root):
            self._visit(each)

    def uses_identities(self) -> bool:
        """Tell whether the code may recognise an object again without holding a reference to it."""
        if self._globals["id"] or self._globals["hash"] or self._attributes["data_ptr"]:
            return True
        return any(isinstance(each.value, WeakKeyDictionary) for each in self._variables.values())

    def may_draw_numbers(self, layer_names: Collection[str]) -> bool:
        """Tell whether the code names a function that draws random numbers, or sets the `p` of a dropout.

        Only code that a training may run counts. The `layer_names` do not, as in `self.dropout`.
        """
        for code in filter(self._may_run_in_training, self._codes):
            global_names, attribute_names = _names_read(code)
            names = {*global_names, *attribute_names}.difference(layer_names)
            if any(map(_DRAWING.fullmatch, names)):
                return True
            if any(each.opname == "STORE_ATTR" and each.argval == "p" for each in _instructions(code)):
                return True
        return False

    def outside_state(self) -> list[tuple[str, Any]]:
        """Return the name and a summary of each variable whose value can affect what the code computes.

        Code that names a variable only once can change it or use it, but not both. So a list of log entries
        or a count of calls is left out. Only a generator changes by being used.
        """
        state = []
        for variable in self._variables.values():
            uses = self._globals[variable.name] + self._attributes[variable.name]
            if uses > 1 or (uses == 1 and isinstance(variable.value, _GENERATORS)):
                state.append((variable.name, _summary(variable.value, depth=3)))
        return state

    def _may_run_in_training(self, code: CodeType) -> bool:
        """Return False for code that sets the first weights, and for an unused method such as `generate`."""
        name = code.co_name
        if _INITIALISING.search(name):
            return False
        return code not in self._codes_of_methods or bool(self._attributes[name] or _TRAINING.search(name))

    def _visit(self, value: Any) -> None:
        if not isinstance(value, type | FunctionType):
            value = type(value)
        if id(value) in self._visited:
            return
        self._visited.add(id(value))
        if isinstance(value, type):
            self._visit_class(value)
        elif _is_own_file(value.__code__.co_filename):
            self._visit_function(value)
        elif hasattr(value, "__wrapped__"):  # such as a function with the decorator `torch.no_grad()`
            self._visit(value.__wrapped__)

    def _visit_class(self, cls: type) -> None:
        for base in cls.__mro__[1:]:
            self._visit(base)
        methods = _own_methods(cls)
        for method in methods:
            self._codes_of_methods.add(method.__code__)
            self._visit(method)
        if methods:
            for name in vars(cls):
                self._add_variable(id(cls), _Variable(name, vars(cls)))

    def _visit_function(self, function: FunctionType) -> None:
        self._codes.append(function.__code__)
        global_names, attribute_names = _names_read(function.__code__)
        self._globals.update(global_names)
        self._attributes.update(attribute_names)
        namespace = function.__globals__
        for name in namespace.keys() & global_names:
            value = namespace[name]
            if not isinstance(value, ModuleType):
                self._add_variable(id(namespace), _Variable(name, namespace))
            elif _is_own_file(vars(value).get("__file__")):
                for attribute in vars(value).keys() & attribute_names:
                    self._add_variable(id(vars(value)), _Variable(attribute, vars(value)))

    def _add_variable(self, owner: int, variable: _Variable) -> None:
        if not isinstance(variable.value, type | FunctionType):
            self._variables[owner, variable.name] = variable
        self._visit(variable.value)


@lru_cache(maxsize=1024)
def _is_own_file(filename: str | None) -> bool:
    if filename is None or filename.startswith("<frozen"):
        return False
    path = Path(filename)
    if "site-packages" in path.parts or "dist-packages" in path.parts:
        return False
    return not any(map(path.is_relative_to, _LIBRARIES))


@lru_cache(maxsize=256)  # thousands of simulated clients have models of the same classes
def _own_methods(cls: type) -> list[FunctionType]:
    """Return the application's functions in the body of a class, without their decorators."""
    methods = []
    for member in vars(cls).values():
        if isinstance(member, staticmethod | classmethod):
            member = member.__func__
        elif isinstance(member, property):
            member = member.fget
        while isinstance(member, FunctionType):
            if _is_own_file(member.__code__.co_filename):
                methods.append(member)
            member = getattr(member, "__wrapped__", None)
    return methods


@lru_cache(maxsize=1024)
def _names_read(code: CodeType) -> tuple[list[str], list[str]]:
    """Return the global names and the attributes that some code reads, once for each place."""
    global_names = []
    attribute_names = []
    for instruction in _instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            global_names.append(instruction.argval)
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            attribute_names.append(instruction.argval)
    return global_names, attribute_names


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions of a function, and of the functions within it."""
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


def _summary(value: Any, depth: int) -> Any:
    """Return a small value that changes if a counter, a generator or a collection within a value does."""
    if isinstance(value, int | float | str | itertools.count):
        return repr(value)
    if isinstance(value, random.Random) and not isinstance(value, random.SystemRandom):
        return value.getstate()
    if isinstance(value, np.random.Generator):
        return repr(value.bit_generator.state)
    if isinstance(value, np.random.RandomState):
        return repr(value.get_state())
    if getattr(value, "shape", None) in ((), (1,)):  # a number of NumPy or torch
        return repr(value)
    if depth == 0:
        return None
    if isinstance(value, dict):
        items: Any = value.values()
    elif isinstance(value, list | tuple | set | deque):
        items = value
    else:
        items = getattr(value, "__dict__", {}).values()
    first_items = list(itertools.islice(items, MOST_ITEMS))
    return len(items), [_summary(each, depth - 1) for each in first_items]
