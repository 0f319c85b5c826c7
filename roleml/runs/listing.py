"""A list of runs for people: state, rounds, best metric, and the settings that differ."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from roleml.runs.compare.comparison import Group, columns_as_options, comparable_configs
from roleml.runs.compare.differences import MISSING, differences, setting_title
from roleml.runs.compare.recorded_run import RecordedRun, read_run, to_recorded_run
from roleml.runs.compare.table import align_columns
from roleml.runs.compare.versions import align_versions
from roleml.runs.finding import shown_path
from roleml.runs.place import with_places
from roleml.runs.reading.reader import Run as StoredRun
from roleml.runs.reading.scores import HIDDEN, is_hidden
from roleml.runs.run import Run, may_have_old_losses
from roleml.runs.score_cache import Part, read_cache, write_cache
from roleml.shared.paths import exists
from roleml.shared.printable import LONGEST_NAME, LONGEST_TITLE, printable, shortened
from roleml.shared.usage import CommandError

MOST_SETTINGS = 6


def table(runs: Sequence[Run]) -> str:
    """Return the table of `roleml runs`, with a line for each run, and the reasons of failures below it."""
    settings_title, *settings = _difference_column(runs)
    rows = [["id", "folder", "state", "rounds", "best score", settings_title]]
    times = ["simulated time"]
    for run, differs in zip(runs, settings, strict=True):
        rounds, best, simulated = read_cache(run, Part.LIST_CELLS) or _read_progress_cells(run)
        if exists(run.folder / "statistics.json"):
            rounds, best = "", "(a statistics run)"
        rows.append([run.id, str(shown_path(run.folder)), run.state, rounds, best, differs])
        times.append(simulated if run.is_virtual else "")
    if any(run.is_virtual for run in runs):
        for row, cell in zip(rows, times, strict=True):
            row.insert(-2, cell)
    reasons = [printable(f"{run.id}: {shortened(run.reason.splitlines()[0])}") for run in runs if run.reason]
    lines = align_columns([[printable(cell) for cell in row] for row in rows])
    if reasons:
        return "\n".join([lines, "", *reasons])
    return lines


def cache_scores(stored: StoredRun) -> None:
    """Store what lists and comparisons need of an ended run. If that fails, they only take longer.

    This does nothing unless the run comes from a `Reader` that `keeps_steps`.
    """
    run = stored.description
    if run is None or not stored.stamp:
        return
    if run.state == "running" or may_have_old_losses(run):  # each reader converts such losses
        return
    with suppress(OSError, OverflowError):  # a result may be an int beyond all floats
        recorded = to_recorded_run(stored)
        parts = {Part.LIST_CELLS: _progress_cells(recorded), Part.CURVES: recorded.to_plain()}
        write_cache(run, stored.stamp, parts)


def _read_progress_cells(run: Run) -> tuple[str, str, str]:
    try:
        recorded = read_run(run.folder)
    except CommandError:
        return "", "the record cannot be read", "unknown"
    return _progress_cells(recorded)


def _progress_cells(recorded: RecordedRun) -> tuple[str, str, str]:
    """Return three table cells for a run: the rounds done, its best score, and its simulated time."""
    steps = [step for name in recorded.main for step in recorded.curves[name]]
    metric = recorded.ranking_metric()
    best = ""
    if metric is not None:
        value = Group({}, [recorded]).best(metric, recorded.mode_of(metric))
        if value is not None:
            title = shortened(metric, LONGEST_TITLE)
            best = f"{title} {value.mean:.4g}"
            if is_hidden(metric, value.mean, recorded.caveats):
                best = f"{title} {HIDDEN}"
    if recorded.gaps:
        best += " (the record has gaps)"
    return f"{max(steps, default=0):.0f}", best, recorded.simulated


def _provenance(run: Run) -> dict[str, object]:
    """Return what tells runs with equal settings apart: the seed, the code's hash and the initial model."""
    start = run.details.get("starts_from", MISSING)
    return {"seed": run.seed, "code": run.code_hash, "starts_from": start}


def _difference_column(runs: Sequence[Run]) -> list[str]:
    """Return a title, and a text such as "lr=0.1 seed=2" for each run, with the settings that differ.

    If many settings differ, each text has only the values that are not the most common ones.
    """
    with_settings = {i: run for i, run in enumerate(runs) if run.settings is not None}
    configs = comparable_configs({run.folder: run.settings for run in with_settings.values()})
    aligned = align_versions(list(with_settings.values()), list(configs.values()))
    columns = differences(with_places(list(with_settings.values()), aligned))
    columns = columns_as_options(list(with_settings.values()), columns)
    columns |= differences([_provenance(run) for run in with_settings.values()])
    most_common = {}
    if len(columns) > MOST_SETTINGS:
        most_common = {name: Counter(values).most_common(1)[0][0] for name, values in columns.items()}
    texts = [""] * len(runs)
    for position, run_index in enumerate(with_settings):
        words = []
        for name, values in columns.items():
            if values[position] not in (most_common.get(name), "default"):
                words.append(shortened(f"{setting_title(name)}={values[position]}", LONGEST_NAME))
        if len(words) > MOST_SETTINGS:
            words[MOST_SETTINGS:] = [f"and {len(words) - MOST_SETTINGS} more"]
        texts[run_index] = " ".join(words)
    if not any(texts):
        return ["", *texts]
    return ["settings that differ from most runs" if most_common else "settings that differ", *texts]
