"""The imports of RoleML's source files, read without running them."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from roleml.shared.module_files import walk_statements

ROOT = Path(__file__).resolve().parent.parent


@cache
def source_files() -> list[Path]:
    return sorted((ROOT / "roleml").rglob("*.py"))


@cache
def _source_file_set() -> frozenset[Path]:
    return frozenset(source_files())


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def is_type_checking(node: ast.If) -> bool:
    test = node.test
    return (isinstance(test, ast.Name) and test.id == "TYPE_CHECKING") or (
        isinstance(test, ast.Attribute) and test.attr == "TYPE_CHECKING"
    )


def runtime_nodes(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield all statements except those for type checkers only. Those inside functions are included."""
    for child in ast.iter_child_nodes(tree):
        if isinstance(child, ast.expr):
            continue
        if isinstance(child, ast.If) and is_type_checking(child):
            for other in child.orelse:
                yield other
                yield from runtime_nodes(other)
            continue
        yield child
        yield from runtime_nodes(child)


@cache
def imported_modules(path: Path, *, for_types: bool = False) -> list[tuple[int, str]]:
    """Return the line and the full dotted name of each import. `from a import b` counts as `a.b`."""
    return list(find_imports(path, for_types))


def find_imports(path: Path, for_types: bool) -> Iterator[tuple[int, str]]:
    package = module_name(path).split(".")
    if path.name != "__init__.py":
        package = package[:-1]
    walk = walk_statements if for_types else runtime_nodes
    for node in walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                parents = package[: len(package) - node.level + 1]
                base = ".".join([*parents, base] if base else parents)
            for alias in node.names:
                yield node.lineno, f"{base}.{alias.name}"


@cache
def file_of(name: str) -> Path:
    """Return the file of a module of RoleML, or of a name in such a module."""
    path = ROOT.joinpath(*name.split("."))
    for file in (path / "__init__.py", path.with_suffix(".py")):
        if file in _source_file_set():
            return file
    return file_of(name.rpartition(".")[0])
