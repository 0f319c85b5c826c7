"""The ranking of a sweep's runs: those that end early, and the best combination."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

from roleml.library.recorder.entries import RECORD, RecordReader
from roleml.library.rounds.metrics import Mode
from roleml.runs.compare.comparison import Comparison, Value, split_mode_suffix
from roleml.runs.compare.recorded_run import RecordedRun, is_test, is_validation, name_curves, read_run
from roleml.runs.reading.curves import Curves
from roleml.shared.paths import exists
from roleml.shared.suggestions import did_you_mean
from roleml.shared.usage import CommandError
from roleml.simulation.sweep.plan import PlannedRun
from roleml.simulation.sweep.search import MedianRule, require_optuna


def refuse_test_metric(metric: str | None) -> None:
    """Raise CommandError if settings would be chosen on the test data."""
    if metric is not None and is_test(metric):
        better = metric.replace("test_", "val_", 1)
        raise CommandError(f"settings selected by {metric} look better than they are; write {better}")


def best_of(comparison: Comparison, wanted: str | None) -> str | None:
    """Return a line about the best of several combinations. Raises CommandError for a wrong metric."""
    first = comparison.groups[0].runs[0]
    if len(comparison.groups) < 2 or (wanted or first.ranking_metric()) is None:
        return None
    metric, mode = _ranking_metric_and_mode(first, wanted)
    means = [(Value.of([run.result(metric) for run in each.runs]).mean, each) for each in comparison.groups]
    ranked = [each for each in means if math.isfinite(each[0])]
    if not ranked:
        return None
    choose_best = min if mode == "min" else max
    mean, group = choose_best(ranked, key=lambda each: each[0])
    line = f"best by {metric} ({mean:.4g}): " + " ".join(
        f"{name}={value}" for name, value in group.settings.items()
    )
    if is_validation(metric):
        return line
    return f"{line}; without validation data, this value is optimistic"


class EarlyEnd:
    """The early stopping of a sweep. It judges each combination of settings by the run of its first seed.

    Runs with further seeds are skipped if that run has ended early. They never end early themselves, since a
    mean of the lucky seeds would mislead.
    """

    def __init__(self, runs: Sequence[PlannedRun], after: int, metric: str | None) -> None:
        require_optuna()
        self._first = {each.label: each for each in reversed(runs)}
        self._after = after
        self._metric = metric
        self._rule: MedianRule | None = None
        self._records: dict[Path, tuple[RecordReader, Curves]] = {}

    def skips(self, run: PlannedRun) -> bool:
        """Return True if `run` is not needed, because its settings were stopped early with the first seed."""
        return self._first[run.label] is not run and self._first[run.label].ended_early

    def waits(self, run: PlannedRun, running: Sequence[PlannedRun]) -> bool:
        """Return True if `run` must not start yet, as the first seed of its settings is still running."""
        return self._first[run.label] in running

    def add_complete(self, run: PlannedRun) -> None:
        """Add a finished run to those that others must beat. Raises CommandError if it lacks the metric."""
        if self._first[run.label] is run:
            recorded = read_run(run.folder)
            if self._rule is None:
                self._metric, mode = _ranking_metric_and_mode(recorded, self._metric)
                self._rule = MedianRule(self._after, mode)
            self._rule.add_complete(run.folder, recorded.logged(self._metric or ""))

    def verdict(self, run: PlannedRun) -> str | None:
        """Read a running run's new metrics. Return the reason to stop it early, or None."""
        if self._rule is None or self._first[run.label] is not run or not exists(run.folder / RECORD):
            return None
        reader, curves = self._records.setdefault(run.folder, (RecordReader(run.folder / RECORD), Curves()))
        for entry in reader.new():
            curves.add(entry)
        curve = name_curves(curves)[0].get(self._metric or "")
        if not curve or not self._rule.is_bad(run.folder, curve):
            return None
        return f"ended early: {self._metric} was worse than the median in round {max(curve):.0f}"


def _ranking_metric_and_mode(run: RecordedRun, wanted: str | None) -> tuple[str, Mode]:
    """Return the metric that ranks runs, and "min" or "max". `wanted` may be a text like "cost:min"."""
    name, mode = split_mode_suffix(wanted) if wanted else (None, None)
    metric = run.ranking_metric(name)
    if metric is None:
        hint = did_you_mean(name or "", run.curves, list_all_up_to=20)
        raise CommandError(f"the sweep needs a 'metric' that its runs have, to rank them{hint}")
    mode = mode or run.mode_of(metric)
    if mode is None:
        raise CommandError(f"it is not known whether a low {metric} is good; write {name}:min or {name}:max")
    return metric, mode
