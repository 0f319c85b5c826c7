"""The differences in what runs have run on, which their settings do not show: packages, commit and files."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from roleml.runs.input_files import INPUT_CHECKSUMS
from roleml.runs.place import AT_HUB, MACHINE_VERSIONS
from roleml.runs.run import Run
from roleml.shared.collections.nested import mapping_at
from roleml.shared.units import some_of

_COMMIT_DIGITS = 8
#: The ids of the runs that have each value.
_RunsByValue = dict[str, list[str]]


def origin_warnings(runs: Sequence[Run]) -> Iterator[str]:
    """Yield a warning for each package, commit and input file in which runs differ.

    A package counts only between the runs that have imported it on the same machine.
    """
    versions: dict[tuple[str, str], _RunsByValue] = {}
    checksums: dict[str, _RunsByValue] = {}
    commits: _RunsByValue = {}
    for run in runs:
        for machine in mapping_at(run.details, MACHINE_VERSIONS):
            for package, version in mapping_at(run.details, MACHINE_VERSIONS, machine).items():
                versions.setdefault((package, machine), {}).setdefault(version, []).append(run.id)
        for path, checksum in mapping_at(run.details, INPUT_CHECKSUMS).items():
            checksums.setdefault(path, {}).setdefault(checksum, []).append(run.id)
        if AT_HUB in run.details and run.code.get("commit"):
            commits.setdefault(run.code["commit"][:_COMMIT_DIGITS], []).append(run.id)

    machines_by_difference: dict[tuple[str, str], list[str]] = {}
    for (package, machine), values in sorted(versions.items()):
        if len(values) > 1:
            machines_by_difference.setdefault((package, _describe(values)), []).append(machine)
    for (package, difference), machines in machines_by_difference.items():
        name = "RoleML's build" if package == "build" else package
        yield f"the runs had different versions of {name} at {some_of(machines)}: {difference}"
    if len(commits) > 1:
        yield f"the runs come from different commits: {_describe(commits)}"
    for path, values in checksums.items():
        if len(values) > 1:
            yield f"the runs had different data in {path}: the checksum {_describe(values)}"


def _describe(values: Mapping[str, list[str]]) -> str:
    return "; ".join(f"{value} in {some_of(ids)}" for value, ids in values.items())
