"""The differences from the last release that are corrections, and the rules for accepting one.

If a released value was wrong, write a test that shows this, and add an entry to `ACCEPTED`.

- Name the test without its parameters. An entry fails if its test is missing, or if a pattern matches no
  difference in one of its runs.
- Wildcards do not cover `error` or `refusal`.
- A run that raises with the current code fails, unless `REFUSALS` in `recorded_runs.py` lists its message.
- The last release fails on a run with a new option. Accept that run's `error`, and name the option's test.
"""

from __future__ import annotations

import ast
import fnmatch
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from records import ERROR, REFUSAL, RUN, Differences, format_differences

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Accepted:
    """Values of some runs that differ from the last release, because they were wrong there."""

    #: the full names of the runs
    runs: Sequence[str]
    #: Patterns of paths, such as "result/test_r2*". Each pattern must match a difference in each run.
    values: Sequence[str]
    #: the test that shows that the old values were wrong, as in "tests/test_file.py::test_function"
    test: str


#: A new release empties this list.
ACCEPTED: list[Accepted] = [
    Accepted(
        runs=["trees/histograms", "trees/bagging", "trees/regression", "trees/secure-sum", "resumed/trees"],
        values=["model.json/learner/gradient_booster/model/cats/enc/*", "model.json/version/1"],
        test="tests/library/analytics/test_xgboost.py::test_the_file_names_categories_as_xgboost_does",
    ),
]


def report_unaccepted(
    differences: Differences, compared_runs: Collection[str], accepted: Sequence[Accepted]
) -> list[str]:
    """Return lines about the differences that no entry accepts, and the entries that match no difference."""
    remaining = {run: dict(changes) for run, changes in differences.items()}
    patterns = [(run, pattern) for entry in accepted for run in entry.runs for pattern in entry.values]
    stale = []
    for run, pattern in patterns:
        paths = [path for path in differences.get(run, {}) if is_accepted_by(path, pattern)]
        for path in paths:
            remaining[run].pop(path, None)
        if run in compared_runs and not paths:
            stale.append(f"{pattern!r} accepts no difference of {run}; remove it from ACCEPTED")
    return format_differences({run: changes for run, changes in remaining.items() if changes}) + stale


def is_accepted_by(path: str, pattern: str) -> bool:
    """Return True if a pattern accepts a difference. No wildcard accepts a failure."""
    if path in (ERROR, REFUSAL):
        return path == pattern
    return path != RUN and fnmatch.fnmatchcase(path, pattern)


def report_invalid_entries(accepted: Sequence[Accepted], all_runs: Collection[str]) -> list[str]:
    """Return a line for each entry that is empty, and for each run or test that does not exist."""
    lines = []
    for entry in accepted:
        if not entry.runs or not entry.values:
            lines.append(f"the entry with {entry.test} needs both runs and values")
        lines += [f"there is no run {run}" for run in entry.runs if run not in all_runs]
        if not is_existing_test(entry.test):
            lines.append(f"there is no test {entry.test}")
    return lines


def is_existing_test(test: str) -> bool:
    """Return True if an id of pytest, without parameters, names a test function or method."""
    file, *names = test.split("::")
    path = ROOT / file
    if not (path.match("test_*.py") and path.is_file()):
        return False
    scope = ast.parse(path.read_text(encoding="utf-8"))
    for name in names:
        defined = {node.name: node for node in scope.body if isinstance(node, ast.ClassDef | ast.FunctionDef)}
        if name not in defined:
            return False
        scope = defined[name]
    return isinstance(scope, ast.FunctionDef) and scope.name.startswith("test_")
