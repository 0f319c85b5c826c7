"""Detection of the calls of a role, if its code contains their names as literals."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterator, Mapping
from itertools import product
from typing import NamedTuple

from roleml.core.role.base import Role
from roleml.core.role.naming import to_standardized_name

__all__ = ["calls_of", "has_computed_calls"]

_CALLS = {"call", "call_task", "call_group", "call_task_group"}
#: the functions that return members of the relationship, or of the collection, in their first argument
_MEMBERS = {
    *("members", "Relationship", "get_relationship", "get_relationship_view", "get_relationship_unsafe"),
    *("list", "sorted", "set", "frozenset", "tuple", "sample", "choice", "min", "max"),
}


def calls_of(cls: type[Role]) -> set[tuple[str, str]]:
    """Return the calls in the code of a role class and its bases, as pairs of relationship and channel.

    Names must be literals or constants, as in `self.call("server", "register")`. Targets may also be members
    of such a relationship, in a variable of the same method. Computed names are not found, and neither are
    calls without source code.
    """
    return {call for call in _all_calls(cls) if call is not None}


def has_computed_calls(cls: type[Role]) -> bool:
    """Tell whether a role class makes calls that `calls_of` cannot name."""
    return None in _all_calls(cls)


def _all_calls(cls: type[Role]) -> set[tuple[str, str] | None]:
    found: set[tuple[str, str] | None] = set()
    for each in cls.__mro__:
        if issubclass(each, Role) and each is not Role:
            try:
                tree = ast.parse(textwrap.dedent(inspect.getsource(each)))
            except (OSError, TypeError, SyntaxError):
                continue
            constants = getattr(inspect.getmodule(each), "__dict__", {})
            for method in ast.walk(tree):
                if isinstance(method, ast.FunctionDef):
                    found.update(_Method(method, cls, constants).calls())
    return found


class _Assigned(NamedTuple):
    """A value of a variable, and the part of the code in which the variable has certainly got it."""

    first: tuple[int, int]
    last: tuple[int, int]
    value: ast.expr | None


class _Method:
    """The code of a method, with the expressions that its variables get."""

    def __init__(self, tree: ast.FunctionDef, cls: type[Role], constants: Mapping[str, object]) -> None:
        self._tree, self._cls, self._constants = tree, cls, constants
        self._values: dict[str, list[_Assigned]] = {each.arg: [] for each in tree.args.args}
        blocks = (block for node in ast.walk(tree) for _, block in ast.iter_fields(node))
        for block in (each for each in blocks if isinstance(each, list)):
            for node in block:
                if isinstance(node, ast.Assign | ast.AnnAssign):
                    target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                    self._assign(target, _Assigned(_end(node), _end(block[-1]), node.value))
        for node in ast.walk(tree):
            if isinstance(node, ast.NamedExpr):
                self._assign(node.target, _Assigned(_end(node), _end(node), node.value))
            elif isinstance(node, ast.For):
                self._assign(node.target, _Assigned(_end(node.iter), _end(node), node.iter))
            elif isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp):
                for each in node.generators:
                    self._assign(each.target, _Assigned(_start(node), _end(node), each.iter))

    def _assign(self, target: ast.expr, assigned: _Assigned) -> None:
        if isinstance(target, ast.Name):
            self._values.setdefault(target.id, []).append(assigned)

    def _values_of(self, name: ast.Name, seen: frozenset[ast.expr]) -> Iterator[ast.expr]:
        """Yield what a variable may be at this place: its last values, back to one that it certainly gets."""
        for first, last, value in sorted(self._values[name.id], key=lambda each: each.first, reverse=True):
            if first <= _start(name) and value is not None and value not in seen:
                yield value
                if _start(name) <= last:
                    return

    def calls(self) -> Iterator[tuple[str, str] | None]:
        """Yield the relationship and the channel of each call, or None if they are computed."""
        for node in ast.walk(self._tree):
            if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
                continue
            if _is_self(node.func.value) and node.func.attr in _CALLS:
                given = {each.arg: each.value for each in node.keywords}
                named = (given[name] for name in ("target", "group", "channel_name") if name in given)
                target, channel, *_ = (*node.args, *named, None, None)
                pairs = list(product(self._texts(target), map(to_standardized_name, self._texts(channel))))
                yield from pairs
                if not pairs:
                    yield None

    def _texts(self, node: ast.expr | None, seen: frozenset[ast.expr] = frozenset()) -> set[str]:
        """Return the strings, or the relationships, that an expression may stand for."""
        if isinstance(node, ast.Name) and node.id in self._values:
            return {text for each in self._values_of(node, seen) for text in self._texts(each, seen | {each})}
        if isinstance(node, ast.Attribute | ast.Subscript) and not _is_self(node.value):
            return self._texts(node.value, seen) if _selects_members(node) else set()
        if isinstance(node, ast.ListComp | ast.SetComp | ast.GeneratorExp):
            return self._texts(node.elt, seen)
        if isinstance(node, ast.Call) and node.args:
            name = getattr(node.func, "id", getattr(node.func, "attr", None))
            return self._texts(node.args[0], seen) if name in _MEMBERS else set()
        value: object = None
        if isinstance(node, ast.Constant):
            value = node.value
        elif isinstance(node, ast.Name):
            value = self._constants.get(node.id)
        elif isinstance(node, ast.Attribute):
            value = getattr(self._cls, node.attr, None)
        return {value} if isinstance(value, str) else set()


def _start(node: ast.expr) -> tuple[int, int]:
    return node.lineno, node.col_offset


def _end(node: ast.expr | ast.stmt) -> tuple[int, int]:
    return node.end_lineno or 0, node.end_col_offset or 0


def _is_self(node: ast.expr) -> bool:
    return isinstance(node, ast.Name) and node.id == "self"


def _selects_members(node: ast.Attribute | ast.Subscript) -> bool:
    """Tell whether an expression is like `clients[:3]` or `Relationship("client").targets`."""
    return isinstance(node, ast.Subscript) or isinstance(node.value, ast.Call)
