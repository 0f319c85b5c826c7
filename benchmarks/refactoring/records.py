"""The form of a record, and the differences between two records."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

#: the values of one run by their paths, as in {"rounds/0/val_loss": "1.25"}
Values = dict[str, str]
#: the values of each run by its name
Record = dict[str, Values]
#: the change of each value that differs, as in "1.25 -> 1.5", by the name of its run and its path
Differences = dict[str, dict[str, str]]

#: A run that has raised has only one of these paths. An error is a refusal if `REFUSALS` expects it.
ERROR = "error"
REFUSAL = "refusal"
#: the start of the path of each feature that hubs and sites must have for a run
#: the path of the difference of a run that cannot be compared
RUN = "run"
DIFFERENCES_SHOWN_PER_RUN = 5


def flatten(value: Any, path: str) -> Values:
    """Return the numbers and strings within nested dicts and lists, by their paths.

    Each value becomes its `repr`, which differs for any two floats, and is equal for two NaNs.
    """
    if isinstance(value, Mapping) and value:
        children = value.items()
    elif isinstance(value, list | tuple) and value:
        children = enumerate(value)
    else:
        return {path: repr(value)}
    values: Values = {}
    for key, child in children:
        values |= flatten(child, f"{path}/{key}")
    return values


def find_differences(before: Record, after: Record) -> Differences:
    """Return the differences of all runs that have any. An error in both records counts as a difference."""
    differences = {}
    for name in before | after:
        if name not in after:
            differences[name] = {RUN: "only the first record has it"}
        elif name not in before:
            differences[name] = {RUN: "only the second record has it"}
        elif ERROR in before[name] and ERROR in after[name]:
            differences[name] = {RUN: f"it fails in both records, in the second with {after[name][ERROR]}"}
        elif ERROR in after[name]:
            differences[name] = {RUN: f"it fails in the second record, with {after[name][ERROR]}"}
        elif before[name] != after[name]:
            differences[name] = describe_changed_values(before[name], after[name])
    return differences


def describe_changed_values(before: Values, after: Values) -> dict[str, str]:
    """Return each change by its path. If a run has raised, the values that it lacks are left out."""
    paths = list(before | after)
    failures = [path for path in paths if path in (ERROR, REFUSAL)]
    return {
        path: f"{before.get(path, 'absent')} -> {after.get(path, 'absent')}"
        for path in failures or paths
        if before.get(path) != after.get(path)
    }


def format_differences(differences: Differences, *, shows_all: bool = False) -> list[str]:
    """Return lines with the name of each run, its first differences, and where the others are."""
    lines = []
    for name, changes in differences.items():
        paths = list(changes)
        shown = len(paths) if shows_all else DIFFERENCES_SHOWN_PER_RUN
        lines.append(name)
        lines += [f"  {path}: {changes[path]}" for path in paths[:shown]]
        if others := paths[shown:]:
            sections = dict.fromkeys(path.partition("/")[0] for path in others)
            lines.append(f"  and {len(others)} more, in {', '.join(sections)}")
    return lines
