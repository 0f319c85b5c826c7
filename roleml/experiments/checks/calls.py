"""Static analysis of a role's source code, to find which channels of which other roles it calls."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from typing import NamedTuple

from roleml.core.actor.senders.declaration import declared_senders
from roleml.core.actor.senders.latest_value import LatestValue
from roleml.core.role.base import Role
from roleml.core.role.naming import to_standardized_name

_CALL_METHODS = {"call", "call_task", "call_group", "call_task_group"}
#: the functions that return members of the relationship, or of the collection, in their first argument
_MEMBER_FUNCTIONS = {
    *("members", "Relationship", "get_relationship", "get_relationship_view", "get_relationship_unsafe"),
    *("list", "sorted", "set", "frozenset", "tuple", "sample", "choice", "min", "max"),
}


def calls_of(cls: type[Role]) -> set[tuple[str, str]]:
    """Return `(relationship, channel)` for each remote call in the source of a role class and its bases.

    Names must be literals or constants, as in `self.call("server", "register")`. Targets may also be members
    of such a relationship, in a variable of the same method. Computed names are not found, and neither are
    calls without source code. A class can list such pairs in its attribute `indirect_calls`.
    """
    found = {call for call in _all_calls(cls) if call is not None}
    return found.union(getattr(cls, "indirect_calls", ()), _declared_calls(cls))


def _declared_calls(cls: type[Role]) -> Iterator[tuple[str, str]]:
    """Yield the calls of a role's `LatestValue` and `WorkerPool` declarations. A pool has no one channel."""
    for attribute, declaration in declared_senders(cls).items():
        channel = declaration.channel_name if isinstance(declaration, LatestValue) else f"jobs of {attribute}"
        yield declaration.relationship, channel


def calls_without_wait(cls: type[Role]) -> set[tuple[str, str]]:
    """Return those of `calls_of` that fail before their callee's start, and are not the library's own."""
    return {
        call for call in _calls_in(_own_bases(cls), cls, _CALL_METHODS - {"call_task"}) if call is not None
    }


def own_calls_of(cls: type[Role]) -> set[tuple[str, str]]:
    """Return those of `calls_of` that are in the source of the role's author."""
    return {call for call in _calls_in(_own_bases(cls), cls, _CALL_METHODS) if call is not None}


def _own_bases(cls: type[Role]) -> list[type]:
    return [base for base in cls.__mro__ if not base.__module__.startswith("roleml.")]


def has_computed_calls(cls: type[Role]) -> bool:
    """Return True if a role class makes a remote call whose target or channel is only known at run time."""
    return None in _all_calls(cls)


def _all_calls(cls: type[Role]) -> set[tuple[str, str] | None]:
    """Return `(relationship, channel)` for the remote calls in a role's source, and None for unclear ones."""
    return _calls_in(cls.__mro__, cls, _CALL_METHODS)


def _calls_in(bases: Iterable[type], cls: type[Role], verbs: set[str]) -> set[tuple[str, str] | None]:
    """Return the calls by methods such as "call_task" in the source of some bases of a role class."""
    calls: set[tuple[str, str] | None] = set()
    for base in bases:
        if issubclass(base, Role) and base is not Role:
            try:
                tree = ast.parse(textwrap.dedent(inspect.getsource(base)))
            except OSError, TypeError, SyntaxError:
                continue
            constants = getattr(inspect.getmodule(base), "__dict__", {})
            for method in ast.walk(tree):
                if isinstance(method, ast.FunctionDef):
                    calls.update(_MethodAnalysis(method, cls, constants).calls(verbs))
    return calls


class _Assignment(NamedTuple):
    """A value of a variable, and the range of (line, column) in which it has certainly been assigned."""

    first: tuple[int, int]
    last: tuple[int, int]
    value: ast.expr | None


class _MethodAnalysis:
    """The syntax tree of a role's method, with the assignments to each of its variables."""

    def __init__(self, tree: ast.FunctionDef, cls: type[Role], constants: Mapping[str, object]) -> None:
        """Collect the assignments in a method of the role `cls`. `constants` are its module's globals."""
        self._tree = tree
        self._cls = cls
        self._constants = constants
        self._values: dict[str, list[_Assignment]] = {each.arg: [] for each in tree.args.args}
        blocks = (block for node in ast.walk(tree) for _, block in ast.iter_fields(node))
        for block in (each for each in blocks if isinstance(each, list)):
            for node in block:
                if isinstance(node, ast.Assign | ast.AnnAssign):
                    if isinstance(node, ast.Assign):
                        target = node.targets[0]
                    else:
                        target = node.target
                    self._record_assignment(target, _Assignment(_end(node), _end(block[-1]), node.value))
        for node in ast.walk(tree):
            if isinstance(node, ast.NamedExpr):
                self._record_assignment(node.target, _Assignment(_end(node), _end(node), node.value))
            elif isinstance(node, ast.For):
                self._record_assignment(node.target, _Assignment(_end(node.iter), _end(node), node.iter))
            elif isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp):
                for each in node.generators:
                    self._record_assignment(each.target, _Assignment(_start(node), _end(node), each.iter))

    def _record_assignment(self, target: ast.expr, assigned: _Assignment) -> None:
        """Remember an assignment, if its target is a plain variable."""
        if isinstance(target, ast.Name):
            self._values.setdefault(target.id, []).append(assigned)

    def _possible_values(self, name: ast.Name, seen: frozenset[ast.expr]) -> Iterator[ast.expr]:
        """Yield the expressions that a variable may hold where `name` reads it, latest assignment first.

        This stops at an assignment that has certainly happened. Expressions in `seen` are skipped.
        """
        for first, last, value in sorted(
            self._values[name.id], key=lambda assignment: assignment.first, reverse=True
        ):
            if first <= _start(name) and value is not None and value not in seen:
                yield value
                if _start(name) <= last:
                    return

    def calls(self, verbs: set[str]) -> Iterator[tuple[str, str] | None]:
        """Yield `(relationship, channel)` for each `self.call(...)` or the like, or None if it is unclear."""
        for node in ast.walk(self._tree):
            if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
                continue
            if _is_self(node.func.value) and node.func.attr in verbs:
                keywords = {keyword.arg: keyword.value for keyword in node.keywords}
                named = (keywords[name] for name in ("target", "group", "channel_name") if name in keywords)
                target, channel, *_ = (*node.args, *named, None, None)
                pairs = list(
                    product(
                        self._possible_names(target), map(to_standardized_name, self._possible_names(channel))
                    )
                )
                yield from pairs
                if not pairs:
                    yield None

    def _possible_names(self, node: ast.expr | None, seen: frozenset[ast.expr] = frozenset()) -> set[str]:
        """Return the relationship or channel names that an expression may stand for, or none if unknown.

        For example, both `"client"` and `self.members("client")[:3]` give `{"client"}`. `seen` has the
        expressions that are being resolved, which prevents endless recursion.
        """
        if isinstance(node, ast.Name) and node.id in self._values:
            return {
                text
                for source in self._possible_values(node, seen)
                for text in self._possible_names(source, seen | {source})
            }
        if isinstance(node, ast.Attribute | ast.Subscript) and not _is_self(node.value):
            if _selects_members(node):
                return self._possible_names(node.value, seen)
            return set()
        if isinstance(node, ast.ListComp | ast.SetComp | ast.GeneratorExp):
            return self._possible_names(node.elt, seen)
        if isinstance(node, ast.Call) and node.args:
            name = getattr(node.func, "id", getattr(node.func, "attr", None))
            if name in _MEMBER_FUNCTIONS:
                return self._possible_names(node.args[0], seen)
            return set()
        value: object = None
        if isinstance(node, ast.Constant):
            value = node.value
        elif isinstance(node, ast.Name):
            value = self._constants.get(node.id)
        elif isinstance(node, ast.Attribute):
            value = getattr(self._cls, node.attr, None)
        if isinstance(value, str):
            return {value}
        return set()


def _start(node: ast.expr) -> tuple[int, int]:
    """Return the line and column at which a syntax node starts."""
    return node.lineno, node.col_offset


def _end(node: ast.expr | ast.stmt) -> tuple[int, int]:
    """Return the line and column at which a syntax node ends."""
    return node.end_lineno or 0, node.end_col_offset or 0


def _is_self(node: ast.expr) -> bool:
    """Return True if the expression is the name `self`."""
    return isinstance(node, ast.Name) and node.id == "self"


def _selects_members(node: ast.Attribute | ast.Subscript) -> bool:
    """Return True if an expression may pick members: `clients[:3]` or `Relationship("client").targets`."""
    return isinstance(node, ast.Subscript) or isinstance(node.value, ast.Call)
