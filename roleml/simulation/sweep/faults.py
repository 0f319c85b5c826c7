"""The failed runs of a sweep with the virtual clock, by their errors, with the commands that repeat them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from roleml.runs.folder import CONFIG, LOG, holds_run
from roleml.runs.run import Run
from roleml.shared.printable import printable
from roleml.shared.units import counted
from roleml.simulation.sweep.plan import PlannedRun
from roleml.simulation.sweep.pool import reason

#: The file in the folder of a sweep that has the `complete_list`.
FAILED = "failed.txt"
#: The limits of the `short_list`: its faults, and the lines, commands and seeds of each.
MOST_FAULTS, MOST_LINES, MOST_COMMANDS, MOST_SEEDS = 5, 20, 3, 20

#: The parts of a message that differ between runs with one fault: actors, ids, numbers and units of time.
_VARYING = re.compile(r"[\w.-]+/|\b[0-9a-f]{8,}\b|-?\d[\d.,]*( (s|min|h|d)\b)?")
_PLACE = re.compile(r"^\s*(.+, line \d+)", re.MULTILINE)


@dataclass
class Fault:
    """Runs that have failed in the same way, and the error of the first one."""

    error: str
    runs: list[PlannedRun] = field(default_factory=list)


def faults_of(failed: Iterable[PlannedRun]) -> list[Fault]:
    """Group runs by their messages and the lines of the application. The most frequent fault is first."""
    found: dict[object, Fault] = {}
    for run in failed:
        error = _error(run.folder)
        kind = _VARYING.sub("#", error.partition("\n")[0]), frozenset(_PLACE.findall(error))
        found.setdefault(kind, Fault(error)).runs.append(run)
    return sorted(found.values(), key=lambda fault: -len(fault.runs))


def complete_list(faults: Sequence[Fault]) -> str:
    """Return each error, with a command for each of its runs."""
    return "\n".join(
        _section(each, each.error.splitlines(), list(map(_command, each.runs))) for each in faults
    )


def short_list(faults: Sequence[Fault]) -> str:
    """Work like `complete_list`, but shorten what is too long for a terminal."""
    sections = []
    for fault in faults[:MOST_FAULTS]:
        commands = list(map(_command, fault.runs[:MOST_COMMANDS]))
        if others := fault.runs[MOST_COMMANDS:]:
            seeds = list(
                dict.fromkeys(str(Run.read(each.folder).seed) for each in others if holds_run(each.folder))
            )
            named = f", with the seeds {', '.join(_first(seeds, MOST_SEEDS))}" if seeds else ""
            commands.append(f"and {len(others)} more{named}")
        sections.append(_section(fault, _first(fault.error.splitlines(), MOST_LINES), commands))
    if rare := faults[MOST_FAULTS:]:
        sections.append(f"and {counted(len(rare), 'other error')}\n")
    return "\n".join(sections)


def _first(items: list[str], most: int) -> list[str]:
    return items if len(items) <= most else [*items[:most], "..."]


def _section(fault: Fault, error: Sequence[str], commands: Sequence[str]) -> str:
    lines = [
        f"{counted(len(fault.runs), 'run')} failed like {fault.runs[0].folder.name}:",
        *(f"    {line}" for line in error),
        "  to repeat:",
        *(f"    {line}" for line in commands),
    ]
    return "".join(f"{printable(line)}\n" for line in lines)


def _command(run: PlannedRun) -> str:
    return shlex.join(["roleml", "simulate", str(run.folder / CONFIG)])


def _error(folder: Path) -> str:
    """Return the saved reason of a failure. A run that could not begin or was killed has only its output."""
    run = Run.read(folder) if holds_run(folder) else None
    if run is not None and run.state == "failed" and run.reason:
        return run.reason
    return "\n".join(reason(folder / LOG)) or "its process has ended without any output"
