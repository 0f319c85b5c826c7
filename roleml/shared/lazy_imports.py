"""The lazy imports of Python 3.15 (PEP 810), for code that reads the global variables of a function.

Until its first use, such a variable holds a placeholder. Python replaces it when the function reads the
variable, but not when other code reads `__globals__`.
"""

from __future__ import annotations

import dis
import importlib
import sys
import types
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType
from typing import Any

#: The type of the placeholders, or None on Python 3.14.
LAZY_IMPORT: Any = getattr(types, "LazyImportType", None)


def import_modules_of(function: FunctionType) -> list[ModuleType]:
    """Carry out the lazy imports that a function uses. Return the modules that it names, such as `a.b`.

    An import that raises ImportError stays lazy, since the function may never reach it.
    """
    global_names, attribute_names = names_read(function.__code__)
    values = [_imported_value(function.__globals__, name) for name in global_names]
    modules: list[ModuleType] = []
    for value in values:
        if issubclass(type(value), ModuleType) and value not in modules:
            modules.append(value)
            namespace = ModuleType.__getattribute__(value, "__dict__")  # `vars` would load a `LazyLoader`'s
            values += [_imported_value(namespace, name) for name in attribute_names]
    return modules


@lru_cache(maxsize=1024)
def names_read(code: CodeType) -> tuple[list[str], list[str]]:
    """Return `(global names, attribute names)` that code or its inner functions read, once for each use."""
    global_names, attribute_names = [], []
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, CodeType):
            inner_globals, inner_attributes = names_read(instruction.argval)
            global_names += inner_globals
            attribute_names += inner_attributes
        elif instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            global_names.append(instruction.argval)
        elif instruction.opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR"):
            attribute_names.append(instruction.argval)
    return global_names, attribute_names


def _imported_value(namespace: dict[str, Any], name: str) -> Any:
    """Return a module's variable, or None. Import it first if it is lazy, or a submodule that is."""
    with suppress(ImportError):
        if type(namespace.get(name)) is LAZY_IMPORT:
            namespace[name] = namespace[name].resolve()
        elif name not in namespace:
            submodule = f"{namespace.get('__name__')}.{name}"
            if submodule in getattr(sys, "lazy_modules", ()):  # `lazy import a.b` leaves `b` out of `a`
                importlib.import_module(submodule)
    return namespace.get(name)
