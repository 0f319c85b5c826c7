"""Print the public names of a checkout, with their arguments.

Use: `python list_names.py CHECKOUT > names/VERSION.txt`.

The files are only parsed, so no version needs to be installed.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

#: the packages whose names the manual documents for applications
PUBLIC = (
    "essentials",
    "federated",
    "kits",
    "library",
    "simulation",
    "core/actor/actor",
    "core/context",
    "core/role",
    "core/status",
    "core/actor/checkpoints",
    "core/actor/group/makers",
    "core/actor/group/util",
    "core/actor/promise",
    "core/builders",
    "core/logs",
    "extensions",
    "messaging/exceptions",
    "messaging/transport",
    "scripts",
    "shared/collections",
    "shared/errors",
    "shared/executors",
)

Function = ast.FunctionDef | ast.AsyncFunctionDef


def names_of(checkout: Path) -> Iterator[str]:
    """Yield a line for each name, such as `roleml.core.role.base:Role.call target channel_name * timeout`.

    The arguments after `*` are keyword-only. The fields of a dataclass are the arguments of the class.
    """
    for file in sorted((checkout / "roleml").rglob("*.py")):
        path = file.relative_to(checkout / "roleml").with_suffix("")
        parts = path.parts[:-1] if path.name == "__init__" else path.parts
        if not path.as_posix().startswith(PUBLIC) or any(part.startswith("_") for part in parts):
            continue
        tree = ast.parse(file.read_text(encoding="utf-8"))
        defined = {node.name: node for node in tree.body if isinstance(node, Function | ast.ClassDef)}
        module = ".".join(("roleml", *parts))
        for name in sorted(_exported(tree)):
            yield from _lines(module, defined[name]) if name in defined else [f"{module}:{name}"]


def _exported(tree: ast.Module) -> set[str]:
    for node in tree.body:
        if isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "__all__":
            return {each.value for each in ast.walk(node.value) if isinstance(each, ast.Constant)}
    return set()


def _lines(module: str, node: Function | ast.ClassDef) -> Iterator[str]:
    if isinstance(node, Function):
        yield " ".join([f"{module}:{node.name}", *_arguments(node)])
        return
    yield " ".join([f"{module}:{node.name}", *_fields(node)])
    for member in node.body:
        if isinstance(member, Function) and (member.name == "__init__" or not member.name.startswith("_")):
            static = "staticmethod" in map(ast.unparse, member.decorator_list)
            yield " ".join([f"{module}:{node.name}.{member.name}", *_arguments(member)[not static :]])


def _fields(node: ast.ClassDef) -> list[str]:
    """Return the arguments of a named tuple, or of a dataclass that inherits none."""
    decorators, bases = " ".join(map(ast.unparse, node.decorator_list)), list(map(ast.unparse, node.bases))
    is_dataclass = re.search(r"\bdataclass\b", decorators) and "init=False" not in decorators
    if bases != ["NamedTuple"] and (bases or not is_dataclass):
        return []
    fields = [each for each in node.body if isinstance(each, ast.AnnAssign)]
    names = [
        "*" if "KW_ONLY" in ast.unparse(each) else ast.unparse(each.target)
        for each in fields
        if not re.search("ClassVar|init=False", ast.unparse(each))
    ]
    return ["*", *names] if "kw_only=True" in decorators else names


def _arguments(node: Function) -> list[str]:
    """Return the names of the arguments. An argument whose name does not matter is `_`."""
    unnamed = ["_" for _ in node.args.posonlyargs]
    named = ["_" if each.arg.startswith("_") else each.arg for each in node.args.args]
    keywords = [each.arg for each in node.args.kwonlyargs if not each.arg.startswith("_")]
    return [*unnamed, *named, *(["*", *keywords] if keywords else [])]


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in names_of(Path(sys.argv[1])))
