"""Measure how many small wrong changes the tests notice: `make mutants ARGS="roleml/library --count 20"`.

The changes are drawn at random, and made one at a time in a copy of the project. Only the tests near a module
run: those with its name, those that import it, and the others of its folder in `tests/`. So the result is a
lower bound. Read the changes that were not noticed: each needs a test, unless it changes no behaviour.
"""

from __future__ import annotations

import argparse
import ast
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
AIM = 0.9
#: Time after which a test counts as hanging.
TIMEOUT_S = 120

SWAPS = [(ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.In, ast.NotIn), (ast.And, ast.Or),
         (ast.Add, ast.Sub), (ast.Mult, ast.Div)]  # fmt: skip
OTHER = {one: other for pair in SWAPS for one, other in (pair, reversed(pair))}


@dataclass(frozen=True)
class Mutant:
    """A wrong change: the text that replaces one node of a file."""

    file: Path
    node: ast.expr | ast.stmt
    text: str

    def __str__(self) -> str:
        return f"{self.file}:{self.node.lineno}: {ast.unparse(self.node)}  ->  {self.text}"

    def applied_to(self, source: bytes) -> bytes:
        lines, node = source.splitlines(keepends=True), self.node
        before = [*lines[: node.lineno - 1], lines[node.lineno - 1][: node.col_offset]]
        after = [lines[node.end_lineno - 1][node.end_col_offset :], *lines[node.end_lineno :]]
        return b"".join([*before, self.text.encode(), *after])


def mutants_of(file: Path, node: ast.AST, *, in_function: bool = False) -> Iterator[Mutant]:
    """Yield the changes within functions, except for those in texts and in calls of a logger."""
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Expr) and "logger." in ast.unparse(node)):
        return
    if in_function:
        match node:
            case ast.Compare(left, [operator], right) if type(operator) in OTHER:
                yield Mutant(
                    file, node, f"({ast.unparse(ast.Compare(left, [OTHER[type(operator)]()], right))})"
                )
            case ast.BinOp(left, operator, right) if type(operator) in OTHER:
                yield Mutant(file, node, f"({ast.unparse(ast.BinOp(left, OTHER[type(operator)](), right))})")
            case ast.BoolOp(operator, values):
                yield Mutant(file, node, f"({ast.unparse(ast.BoolOp(OTHER[type(operator)](), values))})")
            case ast.If(condition):
                yield Mutant(file, condition, "False")
            case (
                ast.Expr(ast.Call())
                | ast.AugAssign()
                | ast.Delete()
                | ast.Assign([ast.Attribute() | ast.Subscript()])
            ):
                yield Mutant(file, node, "pass")
    for child in ast.iter_child_nodes(node):
        yield from mutants_of(file, child, in_function=in_function or isinstance(node, ast.FunctionDef))


def nearby_tests(file: Path) -> list[str]:
    """Return the test files that may notice a change of a module, the most promising ones first."""
    folders = Path("tests", *file.parts[1:]).parents
    folder = next(ROOT / each for each in folders if (ROOT / each).is_dir())
    module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")

    def closeness(test: Path) -> int:
        beside = test.parent == folder
        imports = f"from {module} import" in test.read_text(encoding="utf-8")
        named = any(name in test.stem for name in (file.stem, file.parent.name))
        return 4 * (named and (beside or imports)) + 2 * beside + imports

    found = {test: closeness(test) for test in sorted((ROOT / "tests").rglob("test_*.py"))}
    return [str(test.relative_to(ROOT)) for test in sorted(found, key=found.get, reverse=True) if found[test]]


def run_tests(copy: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    options = ["-xq", f"--timeout={TIMEOUT_S}", "--hypothesis-profile=quick"]
    environment = os.environ | {"PYTHONPATH": str(copy)}
    return subprocess.run(
        [sys.executable, "-m", "pytest", *options, *arguments],
        cwd=copy,
        env=environment,
        capture_output=True,
        text=True,
    )


def is_noticed(mutant: Mutant, copy: Path) -> bool:
    """Return true if a test fails with the change, and passes without it."""
    file = copy / mutant.file
    source = file.read_bytes()
    for tests in nearby_tests(mutant.file):
        file.write_bytes(mutant.applied_to(source) + b"\n" * len(source))  # another size, so no old bytecode
        failed = run_tests(copy, "--cache-clear", tests).returncode != 0
        file.write_bytes(source)
        if failed and run_tests(copy, "--last-failed", tests).returncode == 0:
            return True
        if failed:
            print(f"{tests} fails without the change too", file=sys.stderr)
    return False


def main() -> int:
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument(
        "paths", nargs="*", type=Path, default=[Path("roleml")], help="files or folders to change"
    )
    parser.add_argument("--count", type=int, default=50, help="number of changes (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws other changes")
    options = parser.parse_args()
    possible = [
        mutant
        for file in sorted((ROOT / "roleml").rglob("*.py"))
        if any(file.is_relative_to(ROOT / path) for path in options.paths)
        for mutant in mutants_of(file.relative_to(ROOT), ast.parse(file.read_bytes()))
    ]
    drawn = random.Random(options.seed).sample(possible, min(options.count, len(possible)))
    if not drawn:
        parser.error("there is nothing to change; name files or folders in roleml/")
    noticed = 0
    with tempfile.TemporaryDirectory(prefix="roleml-mutants-") as folder:
        copy = Path(folder, "project")
        shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns(".venv*", ".*_cache", "__pycache__"))
        for mutant in drawn:
            found = is_noticed(mutant, copy)
            noticed += found
            print("noticed    " if found else "NOT NOTICED", mutant, flush=True)
    print(f"{noticed} of {len(drawn)} changes were noticed; {len(possible)} are possible")
    return int(noticed < AIM * len(drawn))


if __name__ == "__main__":
    sys.exit(main())
