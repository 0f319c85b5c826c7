"""Copies of the functions within a deep copy.

`copy.deepcopy` keeps each function as it is, whatever its memo says. So a lambda in the copy of a model would
call the layers of the original. This module replaces such functions after the copy is made.
"""

from __future__ import annotations

import builtins
import copy
import operator
from collections import defaultdict, deque
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from roleml.shared.referents import contents_of, referents_of

#: Python 3.15 has this type, and 3.14 does not.
_FROZEN_DICT: Any = getattr(builtins, "frozendict", ())


def deep_copy_with_closures[T](original: T, memo: dict[int, Any]) -> T:
    """Return `copy.deepcopy(original, memo)`, with functions that refer to the copy instead of the original.

    A function is copied if its closure, defaults or attributes lead to an object that was copied. Its global
    variables stay the same, and so do its other variables that do not lead to such an object.
    A function is not replaced within a cache of `functools`, a property, a weak reference or an array.
    """
    duplicate = copy.deepcopy(original, memo)
    copied_ids = {key for key, value in memo.items() if key != id(value)} - {id(memo)}
    if copied_ids.isdisjoint(map(id, contents_of(duplicate))):
        return duplicate
    holder = [duplicate]  # a tuple cannot be changed in place
    _FunctionCopier(original, copied_ids, memo).replace_within(holder)
    return holder[0]


class _FunctionCopier:
    """A pass over a deep copy that replaces the functions which still refer to the original."""

    def __init__(self, original: object, copied_ids: Collection[int], memo: dict[int, Any]) -> None:
        self._memo = memo
        #: the objects that must not be changed, by their `id`
        self._originals = {id(value): value for value in contents_of(original)}
        self._reaching_ids = _ids_that_reach(copied_ids, self._originals.values())
        #: `(value, replacement)` by the `id` of the value, which the pair keeps alive
        self._replacements: dict[int, tuple[Any, Any]] = {}

    def replace_within(self, root: object) -> None:
        """Replace the functions in all objects that are reachable from `root`, except in the original's."""
        visited = dict(self._originals)
        waiting = [root]
        while waiting:
            holder = waiting.pop()
            if id(holder) in visited or issubclass(type(holder), type | ModuleType):
                continue
            visited[id(holder)] = holder
            self._replace_items(holder)
            self._replace_slots(holder)
            waiting += referents_of(holder)
            with suppress(AttributeError):  # it has no dict of attributes
                waiting.append(object.__getattribute__(holder, "__dict__"))

    def _replace_items(self, holder: Any) -> None:
        """Replace the functions that a mutable container, a cell, a partial or a function holds directly."""
        kind = type(holder)  # `isinstance` would run the code of a lazy proxy
        if issubclass(kind, dict):
            for key, value in list(dict.items(holder)):
                if (replacement := self._replace(value)) is not value:
                    dict.__setitem__(holder, key, replacement)
            if self._replace_all(holder) is not None:
                for key in list(holder):  # all keys move, so that their order stays
                    holder[self._replace(key)] = holder.pop(key)
        elif issubclass(kind, list | deque):
            for index, item in enumerate(self._replace_all(holder) or ()):
                holder[index] = item
        elif issubclass(kind, set):
            if items := self._replace_all(holder):
                holder.clear()
                holder.update(items)
        elif issubclass(kind, partial):
            function, arguments = self._replace(holder.func), self._replace(holder.args)
            holder.__setstate__((function, arguments, holder.keywords, vars(holder)))
        elif kind is CellType:
            for value in referents_of(holder):  # a variable without a value has none
                holder.cell_contents = self._replace(value)
        elif kind is FunctionType:
            holder.__defaults__ = self._replace(holder.__defaults__)

    def _replace_slots(self, holder: object) -> None:
        """Replace the functions in an object's `__slots__`, and in fields such as `default_factory`."""
        members = (member for cls in type(holder).__mro__ for member in vars(cls).values())
        for slot in members:
            if type(slot) is MemberDescriptorType:
                with suppress(AttributeError):  # it is empty or read-only
                    value = slot.__get__(holder)
                    if (replacement := self._replace(value)) is not value:
                        slot.__set__(holder, replacement)

    def _replace(self, value: Any) -> Any:
        """Return the copy of a function, or of an immutable object that holds one. Return others as is."""
        if not issubclass(type(value), (FunctionType, MethodType, tuple, frozenset, _FROZEN_DICT)):
            return value
        if id(value) not in self._replacements:
            self._replacements[id(value)] = value, self._build_replacement(value)
        return self._replacements[id(value)][1]

    def _replace_all(self, values: Collection[Any]) -> list[Any] | None:
        """Return the replacement of each value, or None if no value changes."""
        replacements = list(map(self._replace, values))
        return None if all(map(operator.is_, values, replacements, strict=True)) else replacements

    def _build_replacement(self, value: Any) -> Any:
        """Build a function or an immutable object again if it refers to the original. Otherwise return it."""
        if isinstance(value, FunctionType):
            return self._copy_function(value) if id(value) in self._reaching_ids else value
        if isinstance(value, MethodType):
            function = self._replace(value.__func__)
            return value if function is value.__func__ else MethodType(function, value.__self__)
        items = self._replace_all(list(value.items()) if isinstance(value, _FROZEN_DICT) else value)
        if items is None:
            return value
        if isinstance(value, tuple):
            return tuple.__new__(type(value), items)  # a named tuple's constructor has other parameters
        return type(value)(items)

    def _copy_function(self, function: FunctionType) -> FunctionType:
        """Copy a function with its variables. `replace_within` later replaces the functions among these."""
        duplicate = FunctionType(
            function.__code__,
            function.__globals__,
            function.__name__,
            tuple(map(self._copy_variable, function.__defaults__ or ())) or None,
            tuple(map(self._copy_cell, function.__closure__ or ())),
            {name: self._copy_variable(value) for name, value in (function.__kwdefaults__ or {}).items()},
        )
        duplicate.__qualname__ = function.__qualname__
        vars(duplicate).update({name: self._copy_variable(value) for name, value in vars(function).items()})
        return duplicate

    def _copy_cell(self, cell: CellType) -> CellType:
        """Return the one copy of a closure's cell, so that functions go on sharing their variable."""
        if id(cell) not in self._replacements:
            self._replacements[id(cell)] = cell, CellType(*map(self._copy_variable, referents_of(cell)))
        duplicate: CellType = self._replacements[id(cell)][1]
        return duplicate

    def _copy_variable(self, value: Any) -> Any:
        """Deep-copy a function's variable if it leads to an object that was copied. Otherwise return it."""
        return copy.deepcopy(value, self._memo) if id(value) in self._reaching_ids else value


def _ids_that_reach(target_ids: Iterable[int], objects: Iterable[Any]) -> set[int]:
    """Return `target_ids`, and the `id` of each of the `objects` that refers to a target, even indirectly."""
    holder_ids = defaultdict(list)
    for holder in objects:
        for referent in referents_of(holder):
            holder_ids[id(referent)].append(id(holder))
    reaching = set(target_ids)
    waiting = list(reaching)
    while waiting:
        found = set(holder_ids[waiting.pop()]) - reaching
        reaching |= found
        waiting += found
    return reaching
