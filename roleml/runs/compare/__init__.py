"""The comparison of recorded runs, as a table and a plot."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from roleml.runs.compare.table import ComparisonTable


def compare(
    *runs: Any, metrics: Sequence[str] | None = None, last: int = 1, target: float | str | None = None
) -> ComparisonTable:
    """Return the table of `roleml compare`. Raises CommandError if there is nothing to compare.

    Args:
        runs: folders, ids, results of `federated.train` or `simulation.run`, or lists of them. By default,
            all runs in `runs/`.
        metrics: their names; by default, those of the server.
        last: the number of steps whose mean is the final value.
        target: a value of the first curve, or of another metric as in `"loss=0.3"`. The table then has the
            rounds, bytes, seconds and samples needed to reach it.
    """
    # `roleml --help` imports this package, and must not load the library
    from roleml.runs.compare.comparison import compare as grouped
    from roleml.runs.compare.recorded_run import find_runs, read_run
    from roleml.runs.compare.table import ComparisonTable

    folders = find_runs(_run_paths(runs or "runs"))
    names = [metrics] if isinstance(metrics, str) else metrics
    return ComparisonTable(grouped([read_run(folder) for folder in folders], names, target=target), last)


def _run_paths(run: Any) -> list[Path]:
    """Return the paths for an argument of `compare`: a path or id, a result object, or a list of them."""
    if isinstance(run, str | os.PathLike):
        return [Path(run)]
    if run is None:
        raise ValueError("a run was not recorded, so it cannot be compared; run it with record=FOLDER")
    for name in ("folder", "run"):
        if hasattr(run, name):
            return _run_paths(getattr(run, name))
    return [path for item in run for path in _run_paths(item)]
