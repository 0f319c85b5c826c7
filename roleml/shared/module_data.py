"""The data in an imported module: its variables that another import of the same file may not restore."""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from contextlib import suppress
from logging import Logger
from pathlib import Path
from types import FunctionType, ModuleType

#: the types of values that an import makes again
_CODE = (ModuleType, type, FunctionType, Logger)


def holds_data(module: ModuleType, file: str) -> bool:
    """Return True if a module has a variable that was computed, changed or added, such as a list of results.

    Imports, classes, functions and loggers are not data. `file` must be unchanged since the import.
    """
    try:
        tree = ast.parse(Path(file).read_bytes())
    except (OSError, SyntaxError, ValueError):  # the import will raise it
        return False
    imported = {node.asname or node.name for node in ast.walk(tree) if isinstance(node, ast.alias)}
    variables = {
        name
        for name, value in vars(module).items()
        if not (name.startswith("__") or isinstance(value, _CODE))
    }
    has_other_variables = bool(variables - imported - _literals(tree.body).keys())
    return has_other_variables or _has_changed_literal(tree.body, vars(module))


def _has_changed_literal(body: Sequence[ast.stmt], values: Mapping[str, object]) -> bool:
    """Return True if a variable of a module or its classes differs from the literal in the source."""
    if any(repr(values.get(name)) != repr(literal) for name, literal in _literals(body).items()):
        return True
    classes = ((node.body, values.get(node.name)) for node in body if isinstance(node, ast.ClassDef))
    return any(_has_changed_literal(inner, vars(cls)) for inner, cls in classes if isinstance(cls, type))


def _literals(body: Sequence[ast.stmt]) -> dict[str, object]:
    """Return the variables that some statements set to literals, as in `ROUNDS = 3` or `RESULTS = []`."""
    literals = {}
    for node in body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                with suppress(ValueError, TypeError):  # it is not a literal
                    literals[name] = ast.literal_eval(value)
    return literals
