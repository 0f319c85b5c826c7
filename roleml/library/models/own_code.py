"""The application's own code within a model, and the variables outside of the model that this code uses.

A shortcut of a simulation compares numbers, and watches the attributes of a model. Neither shows a state that
the code keeps in a global variable, so this module reads the code for the names of such variables.
"""

from __future__ import annotations

import dis
import itertools
import random
import re
from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np

from roleml.shared.collections.frozen import DICT_TYPES
from roleml.shared.lazy_imports import import_modules_of, names_read
from roleml.shared.module_files import is_user_file
from roleml.shared.referents import contents_of
from roleml.shared.signatures import evaluates_annotations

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


class _Variable(NamedTuple):
    """A global variable, or an attribute of a class."""

    name: str
    namespace: Mapping[str, Any]

    @property
    def value(self) -> Any:
        """The variable's current value, or None if it has been deleted."""
        return self.namespace.get(self.name)


class OwnCode:
    """The functions that an object can run, except for those of Python, RoleML and installed packages.

    These are the methods and functions that the object holds, and all that they name in turn.
    """

    def __init__(self, root: object) -> None:
        """Collect the user-written functions that are reachable from `root`, and the globals they read."""
        #: how often the code reads each global name, and each name of an attribute
        self._globals: Counter[str] = Counter()
        self._attributes: Counter[str] = Counter()
        self._variables: dict[tuple[int, str], _Variable] = {}
        self._visited: set[int] = set()
        self._codes: list[CodeType] = []
        self._codes_of_methods: set[CodeType] = set()
        for value in contents_of(root):
            self._visit(value)

    def uses_identities(self) -> bool:
        """Tell whether the user's code uses `id`, `hash`, `data_ptr` or a `WeakKeyDictionary`.

        With these, it could keep a state for a model without holding a reference to that model.
        """
        if self._globals["id"] or self._globals["hash"] or self._attributes["data_ptr"]:
            return True
        return any(isinstance(variable.value, WeakKeyDictionary) for variable in self._variables.values())

    def names_class_ending(self, ending: str) -> bool:
        """Tell whether the code reads a name with this ending, as `Seq2SeqTrainer` has "Trainer"."""
        return any(
            name.endswith(ending) for code in self._codes for name in (*code.co_names, *code.co_freevars)
        )

    def may_read_attribute(self, name: str) -> bool:
        """Return True if the code reads an attribute of this name, or if none was found, as in a package."""
        return not self._codes or bool(self._attributes[name] or self._globals["getattr"])

    def may_draw_numbers(self, layer_names: Collection[str]) -> bool:
        """Guess from its bytecode whether the user's training code draws random numbers.

        That is so if it names a function such as `randn` or `dropout`, or assigns a dropout's `p`. The
        `layer_names` of the model are not taken for such functions, as in `self.dropout`.
        """
        for code in filter(self._may_run_in_training, self._codes):
            global_names, attribute_names = names_read(code)
            names = {*global_names, *attribute_names}.difference(layer_names)
            if any(map(_DRAWING.fullmatch, names)):
                return True
            if any(
                instruction.opname == "STORE_ATTR" and instruction.argval == "p"
                for instruction in _instructions(code)
            ):
                return True
        return False

    def outside_state(self) -> list[tuple[str, Any]]:
        """Return `(name, snapshot of the value)` for the globals and class attributes in the user's code.

        Comparing two results shows whether a training step has changed a state outside of the model.

        Code that names a variable only once can change it or use it, but not both. So a list of log entries
        or a count of calls is left out. Only a generator changes by being used.
        """
        state = []
        for variable in self._variables.values():
            uses = self._globals[variable.name] + self._attributes[variable.name]
            if uses > 1 or (uses == 1 and isinstance(variable.value, _GENERATORS)):
                state.append((variable.name, _snapshot(variable.value, depth=3)))
        return state

    def _may_run_in_training(self, code: CodeType) -> bool:
        """Guess from a function's name whether a training may call it.

        Initialisers such as `reset_parameters` do not count, nor do unused methods such as `generate`.
        """
        name = code.co_name
        if _INITIALISING.search(name):
            return False
        return code not in self._codes_of_methods or bool(self._attributes[name] or _TRAINING.search(name))

    def _visit(self, value: Any) -> None:
        """Scan a function, a class or an object's class for user-written code, unless already scanned."""
        if not isinstance(value, type | FunctionType):
            value = type(value)
        if id(value) in self._visited or evaluates_annotations(value):
            return
        self._visited.add(id(value))
        if isinstance(value, type):
            self._visit_class(value)
        elif is_user_file(value.__code__.co_filename):
            self._visit_function(value)
        elif hasattr(value, "__wrapped__"):  # such as a function with the decorator `torch.no_grad()`
            self._visit(value.__wrapped__)

    def _visit_class(self, cls: type) -> None:
        """Scan the user-written methods of a class and its bases, and record the class attributes."""
        for base in cls.__mro__[1:]:
            self._visit(base)
        methods = _user_methods(cls)
        for method in methods:
            self._codes_of_methods.add(method.__code__)
            self._visit(method)
        if methods:
            for name in vars(cls):
                self._add_variable(id(cls), _Variable(name, vars(cls)))

    def _visit_function(self, function: FunctionType) -> None:
        """Record the global variables and attribute names that a function reads, and scan their values."""
        self._codes.append(function.__code__)
        modules = import_modules_of(function)
        global_names, attribute_names = names_read(function.__code__)
        self._globals.update(global_names)
        self._attributes.update(attribute_names)
        namespace = function.__globals__
        for name in namespace.keys() & global_names:
            if not isinstance(namespace[name], ModuleType):
                self._add_variable(id(namespace), _Variable(name, namespace))
        for variables in map(vars, modules):
            if is_user_file(variables.get("__file__")):
                for attribute in variables.keys() & attribute_names:
                    self._add_variable(id(variables), _Variable(attribute, variables))

    def _add_variable(self, owner: int, variable: _Variable) -> None:
        """Record a global variable or class attribute, and scan its value for further user-written code.

        `owner` is the `id` of the namespace or class that has the variable.
        """
        if not isinstance(variable.value, type | FunctionType):
            self._variables[owner, variable.name] = variable
        self._visit(variable.value)


@lru_cache(maxsize=256)  # thousands of simulated clients have models of the same classes
def _user_methods(cls: type) -> list[FunctionType]:
    """Return the user-written methods and property getters of a class, without inherited ones."""
    methods = []
    for member in vars(cls).values():
        if isinstance(member, staticmethod | classmethod):
            member = member.__func__
        elif isinstance(member, property):
            member = member.fget
        while isinstance(member, FunctionType) and not evaluates_annotations(member):
            if is_user_file(member.__code__.co_filename):
                methods.append(member)
            member = getattr(member, "__wrapped__", None)
    return methods


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the bytecode instructions of a function, and of the functions nested in it."""
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


def _snapshot(value: Any, depth: int) -> Any:
    """Return a small snapshot of a value, which can be compared later to detect a change.

    It covers numbers, strings and random generators, also in containers nested up to `depth` levels.
    """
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
    if isinstance(value, DICT_TYPES):
        items: Any = value.values()
    elif isinstance(value, list | tuple | set | deque):
        items = value
    else:
        items = getattr(value, "__dict__", {}).values()
    first_items = list(itertools.islice(items, MOST_ITEMS))
    return len(items), [_snapshot(item, depth - 1) for item in first_items]
