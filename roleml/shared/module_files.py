"""The files of Python's modules: where they lie, and what they import."""

from __future__ import annotations

import ast
import os
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

#: the folder of Python's own modules
_PYTHON = os.path.dirname(os.__file__) + os.sep
#: The folders of RoleML and of Python's standard library.
_LIBRARIES = (Path(__file__).parents[1], Path(sysconfig.get_path("stdlib")))
_PACKAGE_FOLDER = re.compile(r"[/\\](site|dist)-packages([/\\]|$)")


def folder_of(module: object) -> str | None:
    """Return the folder in which a module or package lies."""
    if not isinstance(module, ModuleType):
        return None
    content = ModuleType.__getattribute__(module, "__dict__")  # a lazy module would import itself on getattr
    place = next(iter(content.get("__path__") or ()), None) or content.get("__file__")
    return _real_folder(place) if isinstance(place, str) else None


@cache
def _real_folder(place: str) -> str:
    return os.path.realpath(os.path.dirname(place))


def place_of(spec: ModuleSpec) -> object:
    return spec.origin or list(spec.submodule_search_locations or ())


def same_file(file: str | None, other: str | None) -> bool:
    return os.path.realpath(file or "") == os.path.realpath(other or "")


def files_in(folder: str) -> list[str]:
    with suppress(OSError):  # Python ignores such folders, too
        return os.listdir(folder)
    return []


def has_source(package: ModuleSpec) -> bool:
    """Distinguish a package without `__init__.py` from a folder with data."""
    folders = package.submodule_search_locations or ()
    return any(file.endswith(".py") for folder in folders for file in files_in(folder))


def installed_at(top: str) -> str | None:
    """Return the place of the module if it is a part of Python, RoleML or an installed package."""
    if top in sys.builtin_module_names:
        return "built into Python"
    spec = PathFinder.find_spec(top)
    for file in (getattr(sys.modules.get(top), "__file__", None), spec.origin if spec else None):
        if file and (top == "roleml" or is_installed(file)):
            return str(file)
    return None


def is_reserved(top: str) -> bool:
    """Return True for RoleML, the running program and Python's own modules, which no sent code replaces."""
    return top in ("roleml", "__main__", "__mp_main__") or top in sys.stdlib_module_names


def is_installed(path: str) -> bool:
    """Return True for a file or folder of Python or of an installed package."""
    return path.startswith(_PYTHON) or _PACKAGE_FOLDER.search(path) is not None


@lru_cache(maxsize=1024)
def is_user_file(filename: str | None) -> bool:
    """Tell whether a source file is the user's: not from Python, RoleML or an installed package."""
    if filename is None or filename.startswith("<frozen"):
        return False
    path = Path(filename)
    if "site-packages" in path.parts or "dist-packages" in path.parts:
        return False
    return not any(map(path.is_relative_to, _LIBRARIES))


def is_hidden(name: str, module: ModuleType) -> bool:
    """Tell whether an import now finds another module with this name."""
    spec = None if "." in name else PathFinder.find_spec(name)
    found = spec.origin if spec else None
    return found is not None and not same_file(found, getattr(module, "__file__", None))


def imports_of(file: str) -> tuple[str, ...]:
    """Return the names of the modules that a file imports."""
    return _imports_in(Path(file).read_bytes())


@lru_cache(maxsize=4096)
def _imports_in(source: bytes) -> tuple[str, ...]:
    try:
        tree = ast.parse(source)
    except SyntaxError, ValueError:  # the import will raise it
        return ()
    names = []
    for node in walk_statements(tree):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.append(node.module)
    return tuple(names)


def walk_statements(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes in the order of `ast.walk`, but skip the expressions, which are most of them."""
    nodes = [tree]
    for node in nodes:
        yield node
        nodes += [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)]
