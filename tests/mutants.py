"""Measure how many small wrong changes the tests notice: `make mutants ARGS="roleml/library --count 20"`.

The changes are drawn at random. In a copy of the project, all tests run once, to find those that reach each
place. Then the changes are made one at a time, and only those tests run, for a limited time. So the result is
a lower bound. Read the changes that were not noticed: each needs a test, unless it changes no behaviour.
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
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
AIM = 0.9
#: Time after which a test counts as hanging.
TIMEOUT_S = 60

#: A module of the copy, and a plugin of pytest. Programs that a test starts inherit the name of that test.
PROBE = """
import contextlib, os

seen = set()

def write(name, line):
    with contextlib.suppress(OSError), open(os.path.join({folder!r}, name), "a", encoding="utf-8") as file:
        file.write(line + "\\n")

def reach(number):
    key = number, os.environ.get("PYTEST_CURRENT_TEST", "")
    if key not in seen:
        seen.add(key)
        write(f"reached-{{number}}", key[1])

def pytest_runtest_logreport(report):
    if report.when == "call" and report.passed:
        write("passed", f"{{report.duration}} {{report.nodeid}}")
"""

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


def with_probes(source: bytes, mutants: Mapping[int, Mutant]) -> bytes:
    """Return a source that behaves as before, and reports the number of each place that it reaches."""
    insertions = []
    for number, mutant in mutants.items():
        node, call = mutant.node, f"__import__('roleml._probe')._probe.reach({number})"
        if isinstance(node, ast.stmt):
            insertions.append((node.lineno, node.col_offset, 0, f"{call}; "))
        else:
            insertions.append((node.lineno, node.col_offset, 1, f"({call} or ("))
            insertions.append((node.end_lineno, node.end_col_offset, 0, "))"))
    lines = source.splitlines(keepends=True)
    for line, column, _, text in sorted(insertions, reverse=True):
        lines[line - 1] = lines[line - 1][:column] + text.encode() + lines[line - 1][column:]
    return b"".join(lines)


def survey(copy: Path, drawn: list[Mutant], tests: list[str]) -> None:
    """Run the tests once. Write beside the copy which of them pass, and which reach each place."""
    probe = copy / "roleml" / "_probe.py"
    probe.write_text(PROBE.format(folder=str(copy.parent)), encoding="utf-8")
    sources = {mutant.file: (copy / mutant.file).read_bytes() for mutant in drawn}
    for file, source in sources.items():
        here = {number: mutant for number, mutant in enumerate(drawn) if mutant.file == file}
        (copy / file).write_bytes(with_probes(source, here))
    passes(
        copy, "-p", "roleml._probe", "-n4", "--dist=loadfile", "--no-loadscope-reorder", *tests, shown=True
    )
    probe.unlink()
    for file, source in sources.items():
        (copy / file).write_bytes(source)


def chosen_tests(file: Path, reached: list[str], passed: Mapping[str, float], seconds: float) -> list[str]:
    """Return tests that reach a place, for about this time. Quick ones with a similar path come first."""
    names = {line.rpartition(" ")[0] for line in reached}
    # the tests of a file may share a fixture, and all tests share what an import does
    files = {line.partition("::")[0] for line in reached if line.endswith("(setup)")}
    found = [name for name in passed if name in names or "" in names or name.partition("::")[0] in files]

    def cost(name: str) -> float:
        common = sum(part in name.partition("::")[0] for part in file.with_suffix("").parts[1:])
        return (passed[name] + 0.1) / 10**common

    chosen = []
    for name in sorted(found, key=cost):
        if seconds > 0:
            chosen.append(name)
            seconds -= passed[name] + 0.02
    return chosen


def passes(copy: Path, *arguments: str, shown: bool = False) -> bool:
    command = [sys.executable, "-m", "pytest", "-q", "--hypothesis-profile=quick", *arguments]
    environment = os.environ | {"PYTHONPATH": str(copy)}
    return subprocess.run(command, cwd=copy, env=environment, capture_output=not shown).returncode == 0


def is_noticed(mutant: Mutant, copy: Path, tests: list[str]) -> bool:
    """Return true if a test fails with the change, and passes without it."""
    file = copy / mutant.file
    source = file.read_bytes()
    # Most changes are noticed by the first file, and it takes time to import the others.
    first = [name for name in tests if name.partition("::")[0] == tests[0].partition("::")[0]]
    for group in filter(None, (first, sorted(set(tests) - set(first)))):
        file.write_bytes(mutant.applied_to(source) + b"\n" * len(source))  # another size, so no old bytecode
        failed = not passes(copy, "-x", f"--timeout={TIMEOUT_S}", "--cache-clear", *group)
        file.write_bytes(source)
        if failed:
            files = {name.partition("::")[0] for name in group}
            return passes(copy, "--last-failed", *files)
    return False


def lines_of(file: Path) -> list[str]:
    return file.read_text(encoding="utf-8").splitlines() if file.exists() else []


def main() -> int:
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument(
        "paths", nargs="*", type=Path, default=[Path("roleml")], help="files or folders to change"
    )
    parser.add_argument("--count", type=int, default=50, help="number of changes (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws other changes")
    parser.add_argument("--tests", nargs="+", default=[], help="files or folders of tests (default: all)")
    parser.add_argument(
        "--seconds", type=float, default=60, help="time for the tests of a change (default: %(default)s)"
    )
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
        survey(copy, drawn, options.tests)
        rows = (line.split(" ", 1) for line in lines_of(Path(folder, "passed")))
        passed = {name: float(seconds) for seconds, name in rows}
        for number, mutant in enumerate(drawn):
            reached = lines_of(Path(folder, f"reached-{number}"))
            found = is_noticed(mutant, copy, chosen_tests(mutant.file, reached, passed, options.seconds))
            noticed += found
            print("noticed    " if found else "NOT NOTICED" if reached else "NOT REACHED", mutant, flush=True)
    print(f"{noticed} of {len(drawn)} changes were noticed; {len(possible)} are possible")
    return int(noticed < AIM * len(drawn))


if __name__ == "__main__":
    sys.exit(main())
