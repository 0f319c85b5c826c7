"""The small wrong changes that are possible in the functions of a file."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

SWAPS = [(ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.In, ast.NotIn), (ast.And, ast.Or),
         (ast.Add, ast.Sub), (ast.Mult, ast.Div)]  # fmt: skip
OTHER = {one: other for pair in SWAPS for one, other in (pair, reversed(pair))}


@dataclass(frozen=True)
class Mutant:
    """A wrong change: the text that replaces one node of a file."""

    file: Path
    function: str
    node: ast.expr | ast.stmt
    text: str

    def __str__(self) -> str:
        return f"{self.file}:{self.node.lineno}: {self.text_before}  ->  {self.text}"

    @property
    def places(self) -> tuple[str, str, str]:
        """Names of the place, its function and its file. They stay the same when other lines change."""
        return (
            f"{self.file}:{self.function}:{self.text_before}",
            f"{self.file}:{self.function}",
            str(self.file),
        )

    @property
    def text_before(self) -> str:
        return ast.unparse(self.node)

    def applied_to(self, source: bytes) -> bytes:
        lines, node = source.splitlines(keepends=True), self.node
        before = [*lines[: node.lineno - 1], lines[node.lineno - 1][: node.col_offset]]
        after = [lines[node.end_lineno - 1][node.end_col_offset :], *lines[node.end_lineno :]]
        return b"".join([*before, self.text.encode(), *after])


def mutants_of(file: Path, node: ast.AST, scope: str = "", *, in_function: bool = False) -> Iterator[Mutant]:
    """Yield the changes within functions, except for those in texts and in calls of a logger."""
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Expr) and "logger." in ast.unparse(node)):
        return
    if in_function and (change := change_of(node)):
        yield Mutant(file, scope, *change)
    if isinstance(node, ast.ClassDef | ast.FunctionDef):
        scope += f".{node.name}"
    for child in ast.iter_child_nodes(node):
        yield from mutants_of(
            file, child, scope, in_function=in_function or isinstance(node, ast.FunctionDef)
        )


def change_of(node: ast.AST) -> tuple[ast.expr | ast.stmt, str] | None:
    """Return this node or its condition, and a wrong text for it."""
    match node:
        case ast.Compare(left, [operator], right) if type(operator) in OTHER:
            return node, f"({ast.unparse(ast.Compare(left, [OTHER[type(operator)]()], right))})"
        case ast.BinOp(left, operator, right) if type(operator) in OTHER:
            return node, f"({ast.unparse(ast.BinOp(left, OTHER[type(operator)](), right))})"
        case ast.BoolOp(operator, values):
            return node, f"({ast.unparse(ast.BoolOp(OTHER[type(operator)](), values))})"
        case ast.If(condition):
            return condition, "False"
        case (
            ast.Expr(ast.Call())
            | ast.AugAssign()
            | ast.Delete()
            | ast.Assign([ast.Attribute() | ast.Subscript()])
        ):
            return node, "pass"
    return None


def possible_in(project: Path) -> list[Mutant]:
    """Return all changes to the package of a project."""
    return [
        mutant
        for file in sorted((project / "roleml").rglob("*.py"))
        for mutant in mutants_of(file.relative_to(project), ast.parse(file.read_bytes()))
    ]
