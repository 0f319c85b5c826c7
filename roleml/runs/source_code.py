"""The imports and definitions in Python source code, read from its syntax."""

from __future__ import annotations

import ast
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from importlib.util import resolve_name

_MAIN_GUARDS = ("__name__ == '__main__'", "'__main__' == __name__")
_IMPORT_CALLS = ("import_module", "__import__")


@dataclass(frozen=True)
class Outline:
    """The names that a module imports and defines."""

    #: the full name of all that it may import, also within functions; `a.*` stands for `from a import *`
    imports: list[str] = field(default_factory=list)
    #: the classes and functions at its top level, and its variables there
    definitions: set[str] = field(default_factory=set)
    variables: set[str] = field(default_factory=set)
    #: each name that a `from` statement binds at its top level, with the full name of the original
    aliases: list[tuple[str, str]] = field(default_factory=list)
    #: the texts in `__all__`
    exports: list[str] = field(default_factory=list)


@lru_cache(maxsize=4096)  # each run of a sweep reads the same files
def outline_of(source: bytes, package: str, *, is_script: bool = False) -> Outline:
    """Return the outline of a module, whose relative imports start at `package`."""
    tree = parse(source)
    outline = Outline()
    for node in running_nodes(tree, is_script=is_script):
        if isinstance(node, ast.Import):
            outline.imports.extend(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            outline.imports.extend(original for _, original in aliases_in(node, package))
        elif isinstance(node, ast.Call) and called_name(node) in _IMPORT_CALLS:
            outline.imports.extend(_imported_by_call(node, package))
    top_level: list[ast.AST] = [tree]
    for node in top_level:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            outline.definitions.add(node.name)
        elif isinstance(node, ast.ImportFrom):
            outline.aliases.extend(aliases_in(node, package))
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            outline.variables.add(node.id)
        elif _assigns_exports(node):
            outline.exports.extend(filter(None, map(text_of, ast.walk(node))))
        else:
            top_level += _running_children(node, is_script=is_script)
    return outline


def parse(source: bytes) -> ast.Module:
    """Return the syntax tree of a module, or an empty tree if importing it is going to report an error."""
    try:
        with warnings.catch_warnings(action="ignore"):  # the import warns, too
            return ast.parse(source)
    except SyntaxError, ValueError:
        return ast.Module([], [])


def running_nodes(tree: ast.AST, *, is_script: bool) -> list[ast.AST]:
    """Return the nodes of a module that can run, parents first.

    A block for type checkers never runs. A block for `__main__` only runs if the module `is_script`.
    """
    nodes = [tree]
    for node in nodes:
        nodes += _running_children(node, is_script=is_script)
    return nodes


def aliases_in(statement: ast.ImportFrom, package: str) -> list[tuple[str, str]]:
    """Return each name that a `from` statement binds, with the full name of the original."""
    module = _absolute_name("." * statement.level + (statement.module or ""), package)
    if not module:
        return []
    return [(alias.asname or alias.name, f"{module}.{alias.name}") for alias in statement.names]


def called_name(call: ast.Call) -> str:
    """Return `b` for a call of `b` or of `a.b`, and "" for any other call."""
    if isinstance(call.func, ast.Attribute):
        return call.func.attr
    return call.func.id if isinstance(call.func, ast.Name) else ""


def text_of(node: ast.AST) -> str:
    """Return the value of a string literal, and "" for any other node."""
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _running_children(node: ast.AST, *, is_script: bool) -> Iterator[ast.AST]:
    if isinstance(node, ast.If) and _is_never_true(node.test, is_script=is_script):
        return iter(node.orelse)
    return ast.iter_child_nodes(node)


def _is_never_true(test: ast.expr, *, is_script: bool) -> bool:
    """Return True for a condition that needs a type checker, or needs a module to be the main program."""
    match test:
        case ast.Name(id="TYPE_CHECKING") | ast.Attribute(attr="TYPE_CHECKING"):
            return True
        case ast.BoolOp(op=ast.And(), values=conditions):
            return any(_is_never_true(each, is_script=is_script) for each in conditions)
        case ast.Compare(left=left, ops=[ast.Eq()], comparators=[right]) if not is_script:
            return "__main__" in (text_of(left), text_of(right)) and ast.unparse(test) in _MAIN_GUARDS
    return False


def _imported_by_call(call: ast.Call, package: str) -> list[str]:
    """Return the module of a call such as `import_module(".nets", __package__)`, unless it is computed."""
    arguments = [*call.args, *(keyword.value for keyword in call.keywords)]
    name, anchor, *_ = [*map(text_of, arguments), "", ""]
    return [_absolute_name(name, anchor or package)] if name else []


def _absolute_name(name: str, package: str) -> str:
    try:
        return resolve_name(name, package)
    except ImportError:  # the run reports it, with its line
        return ""


def _assigns_exports(node: ast.AST) -> bool:
    if isinstance(node, ast.Assign):
        target = node.targets[0]
    elif isinstance(node, ast.AugAssign | ast.AnnAssign):
        target = node.target
    else:
        return False
    return isinstance(target, ast.Name) and target.id == "__all__"
