"""The files that a method consists of. After a change in one of them, `compare.py` repeats its runs."""

from __future__ import annotations

import ast
import importlib.util
import sysconfig
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path


def source_files(modules: Iterable[str]) -> list[Path]:
    """Return the files of modules, and of their imports that are not installed. Omit RoleML and torch."""
    installed = [sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")]
    files: list[Path] = []
    pending = [(name, False) for name in sorted(modules)]
    while pending:
        name, is_import = pending.pop()
        spec = None if name.partition(".")[0] in ("roleml", "torch") else spec_of(name)
        if spec is None or not str(spec.origin).endswith(".py"):
            continue
        file = Path(str(spec.origin))
        if file in files or (is_import and any(map(file.is_relative_to, installed))):
            continue
        files.append(file)
        pending += [(imported, True) for imported in imports_of(file, spec.parent)]
    return files


def spec_of(module: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(module)
    except ImportError, ValueError:  # an optional package, or a name within a module
        return None


def imports_of(file: Path, package: str | None) -> Iterator[str]:
    """Yield the dotted names that a file imports. Some of them are not modules."""
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom) and (package or not node.level):
            module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            yield from (module, *(f"{module}.{each.name}" for each in node.names))
