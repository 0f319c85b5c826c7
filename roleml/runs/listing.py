"""A list of runs for people: state, rounds, best metric, and the settings that differ."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from roleml.runs.compare.comparison import Group, as_written, comparable
from roleml.runs.compare.differences import MISSING, differences
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.compare.table import aligned
from roleml.runs.finding import shown_path
from roleml.runs.place import with_places
from roleml.runs.report.data import Reader
from roleml.runs.run import Run
from roleml.shared.printable import printable
from roleml.shared.usage import CommandError

__all__ = ["table"]

MOST_SETTINGS = 6


def table(runs: Sequence[Run]) -> str:
    """Return a line for each run. The reasons of failures and interruptions follow."""
    rows = [["id", "folder", "state", "rounds", "best", "differs"]]
    for run, differs in zip(runs, _differences(runs), strict=True):
        rows.append([run.id, str(shown_path(run.folder)), run.state, *_progress(run), differs])
    if any(run.is_virtual for run in runs):
        for row, cell in zip(rows, ["simulated", *map(_simulated, runs)], strict=True):
            row.insert(-2, cell)
    reasons = [printable(f"{run.id}: {run.reason.splitlines()[0]}") for run in runs if run.reason]
    lines = aligned([[printable(cell) for cell in row] for row in rows])
    return "\n".join([lines, "", *reasons]) if reasons else lines


def _progress(run: Run) -> tuple[str, str]:
    try:
        recorded = read_run(run.folder)
    except CommandError:
        return "", "the record cannot be read"
    steps = [step for name in recorded.main for step in recorded.curves[name]]
    metric, best = recorded.ranking_metric(), ""
    if metric is not None and (value := Group({}, [recorded]).best(metric, recorded.mode_of(metric))):
        best = f"{metric} {value.mean:.4g}"
    return f"{max(steps, default=0):.0f}", f"{best} (the record has gaps)" if recorded.gaps else best


def _simulated(run: Run) -> str:
    """Return the time that the virtual clock of a run has reached."""
    if not run.is_virtual:
        return ""
    try:
        return Reader(run.folder).read().simulated
    except (OSError, ValueError):
        return "unknown"


def _origin(run: Run) -> dict[str, object]:
    start = run.details.get("starts_from", MISSING)
    return {"seed": run.seed, "code": run.code_hash, "starts_from": start}


def _differences(runs: Sequence[Run]) -> list[str]:
    """Return for each run the settings that differ. If there are many, only its unusual ones."""
    known = {i: run for i, run in enumerate(runs) if run.settings is not None}
    configs = comparable({run.folder: run.settings for run in known.values()})
    found = differences(with_places(list(known.values()), list(configs.values())))
    found = as_written(list(known.values()), found)
    found |= differences([_origin(run) for run in known.values()])
    many = len(found) > MOST_SETTINGS
    usual = {name: Counter(values).most_common(1)[0][0] if many else None for name, values in found.items()}
    texts = [""] * len(runs)
    for position, i in enumerate(known):
        own = [
            f"{name}={each[position]}"
            for name, each in found.items()
            if each[position] not in (usual[name], "default")
        ]
        more = [f"and {len(own) - MOST_SETTINGS} more"] if len(own) > MOST_SETTINGS else []
        texts[i] = " ".join([*own[:MOST_SETTINGS], *more])
    return texts
