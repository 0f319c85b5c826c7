"""Recorded runs to compare: their configurations and their metrics."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.library.recorder.entries import (
    CHOSEN_STEP,
    OF_THE_WORK,
    PARTICIPANTS,
    RECORD,
    Entry,
    RecordReader,
    leading_role,
)
from roleml.library.recorder.record import gaps_of
from roleml.library.rounds.metrics import MODES, OWN, Mode, for_model, mode_of
from roleml.library.rounds.stopping import Goal
from roleml.runs.compat import LossUnit
from roleml.runs.finding import find_folder, runs_in
from roleml.runs.folder import CONFIG, OUTCOME
from roleml.runs.natural_order import in_order
from roleml.runs.privacy import MODEL_EPSILON
from roleml.runs.run import Run
from roleml.runs.settings import settings
from roleml.shared.usage import CommandError

__all__ = ["CONFIG", "OUTCOME", "Curves", "RecordedRun", "find_runs", "is_test", "is_validation", "read_run"]


#: The values of a metric by step. A step without a finite value has NaN.
Curve = Mapping[float, float]


@dataclass(frozen=True)
class RecordedRun:
    """A run that was recorded to a folder."""

    folder: Path
    #: None if it was not saved
    config: Any
    #: The curves by metric. Names without a role are those of `main`.
    curves: Mapping[str, Curve]
    #: the metrics of the run as a whole: those of the role that the fewest actors have
    main: Sequence[str]
    run: Run | None = None
    #: the parts that are missing in the record
    gaps: Sequence[str] = ()
    #: the role whose metrics have names without a role, and True if its steps are rounds
    role: str = ""
    in_rounds: bool = False

    @property
    def fault(self) -> str | None:
        """The reason to exclude the run from comparisons: it is incomplete, or its log has gaps.

        Else None.
        """
        if self.run is not None and self.run.state != "complete":
            return ": ".join([self.run.state, *(self.run.reason or "").splitlines()[:1]])
        if self.gaps:
            return f"its record has gaps: {self.gaps[0]}"
        return None

    @property
    def is_virtual(self) -> bool:
        """True if the run's times are simulated."""
        return self.run is not None and self.run.is_virtual

    def ranking_metric(self, wanted: str | None = None) -> str | None:
        """Return the name of the metric to rank runs by, in its validation variant if the run has one.

        It is the `wanted` one, or else the run's option `metric`, or the first for which RoleML knows whether
        high or low is better. Return None if the run has no such metric.
        """
        if wanted:
            candidates = [wanted]
        else:
            configured = [str(each.value) for each in settings(self.config) if each.path[-1] == "metric"]
            rankable = [name for name in self.main if self.mode_of(name) and not is_test(name)]
            candidates = [*configured, *filter(is_validation, rankable), *rankable]
        for name in candidates:
            for variant in (f"val_{name}", name.replace(".", ".val_", 1), name):
                if variant in self.curves and (wanted or self.mode_of(variant)):
                    return variant
        return None

    def logged(self, metric: str) -> Curve:
        """Return a metric's values by step, as they were logged during the run, or {} if there are none.

        In `curves`, a final result with the same name may hide them, as a test loss hides the training loss.
        """
        return self.curves.get(f"{self.role}.{metric}") or self.curves.get(metric, {})

    def result(self, metric: str) -> float:
        """Return a metric's value in the run's final result, or else its last logged value, or NaN."""
        result = None if self.run is None else self.run.result
        if isinstance(result, Mapping) and isinstance(result.get(metric), int | float):
            return float(result[metric])
        return self.last_value(metric)

    def last_value(self, metric: str) -> float:
        """Return a metric's value at its last step, or NaN if the run lacks the metric."""
        values = list(self.curves.get(metric, {}).values())
        if values:
            return values[-1]
        return math.nan

    def mode_of(self, metric: str) -> Mode | None:
        """Return "min" if lower values of a metric are better, "max" if higher ones are, or None if unknown.

        The run's option `mode` decides, or else the metric's name.
        """
        for goal in _configured_goals(self.config):
            mode = goal.mode_of(metric)
            if mode:
                return mode
        return mode_of(metric)


def is_validation(metric: str) -> bool:
    """Tell by its name whether a metric was measured on validation data."""
    return ".val_" in f".{metric}"


def is_test(metric: str) -> bool:
    """Tell by its name whether a metric was measured on test data."""
    return ".test_" in f".{metric}"


def find_runs(paths: Iterable[Path]) -> list[Path]:
    """Return the folders of the runs in and below these folders, or with these ids. Files are ignored.

    Raises:
        CommandError: a folder does not exist, or there is no run at all.
    """
    folders: dict[Path, Path] = {}
    for path in map(find_folder, paths):
        if not path.is_dir():
            continue
        for name in in_order(str(run.folder) for run in runs_in(path)):
            folders.setdefault(Path(name).resolve(), Path(name))
    if not folders:
        raise CommandError(f"no run has a {RECORD} there; 'roleml simulate' records runs")
    return list(folders.values())


def read_run(folder: Path) -> RecordedRun:
    """Read a run's metadata and metric curves from its folder. Raises CommandError if a file is damaged."""
    run = Run.read(folder)
    collector = Curves()
    unit = LossUnit(run)
    try:
        if (folder / RECORD).exists():
            for entry in RecordReader(folder / RECORD).new():
                collector.add(unit.converted_entry(entry))
    except (OSError, ValueError) as error:
        raise CommandError(str(error), of=error) from error
    curves, main = collector.means()
    run = unit.converted(run)
    role = collector.role
    result = run.result if isinstance(run.result, Mapping) else {}
    returned = {
        name: float(value) if name == MODEL_EPSILON else _finite_mean([float(value)])
        for name, value in result.items()
        if isinstance(value, float) or value in ("nan", "inf", "-inf")
    }
    # other numbers under the name of a result, such as the training loss beside the loss of a test
    shadowed = [
        name for name in main if name in returned and not _curve_contains(curves[name], returned[name])
    ]
    only_in_result = [name for name in returned if name not in curves or name in shadowed]
    curves |= {name: {0: returned[name]} for name in only_in_result}
    logged = [f"{role}.{name}" if name in shadowed else name for name in main]
    if shadowed:
        main = [*only_in_result, *logged]
    else:
        main = [*logged, *only_in_result]
    return RecordedRun(folder, run.settings, curves, main, run, gaps_of(folder), role, collector.in_rounds)


def _curve_contains(curve: Curve, value: float) -> bool:
    """Return True if a curve has this value at some step, up to rounding. NaN matches NaN."""
    return any(
        math.isclose(point, value) or (math.isnan(point) and math.isnan(value)) for point in curve.values()
    )


class Curves:
    """A collector of logged metrics, which averages each role's values at each step over its actors.

    If an actor goes back to an earlier step, as after a restart or a second command, its new values replace
    those from that step on. A mean of both would belong to no model.
    """

    def __init__(self) -> None:
        """Start without any metrics. `add` collects the entries of a run's metrics log."""
        #: by role and metric, actor, and step; the steps ascend
        self._values: dict[tuple[str, str], dict[str, dict[float, list[float]]]] = {}
        #: the names in the last test of a chosen model, by its source
        self._tested: dict[tuple[str, str], list[str]] = {}
        self._actors: dict[str, dict[str, int]] = {}
        self._in_rounds: set[str] = set()

    @property
    def role(self) -> str:
        """The name of the role whose metrics represent the whole run, usually the coordinator."""
        return leading_role(self._actors, self._in_rounds)

    @property
    def in_rounds(self) -> bool:
        """True if the steps of the run's main metrics are federated rounds, which log their participants."""
        return self.role in self._in_rounds

    def add(self, entry: Entry) -> None:
        """Collect the numbers in an entry of the metrics log. Without a step, its position is the step."""
        actor, role = entry.source
        entry_counts = self._actors.setdefault(role, {})
        entry_counts[actor] = entry_counts.get(actor, 0) + 1
        if PARTICIPANTS in entry.values:
            self._in_rounds.add(role)
        if entry.step_number is None:
            step = float(entry_counts[actor])
        else:
            step = entry.step_number
        if entry.begins_rounds:
            self._discard_superseded(actor, role, step)
        if CHOSEN_STEP in entry.values:
            self._tested[actor, role] = list(entry.values)
        for name, value in entry.numbers():
            steps = self._values.setdefault((role, name), {}).setdefault(actor, {})
            if _drop_after(steps, step):
                steps.pop(step, None)
            steps.setdefault(step, []).append(value)

    def _discard_superseded(self, actor: str, role: str, step: float) -> None:
        """Forget what an actor's role logged after `step`, and its final test, when rounds restart."""
        tested = self._tested.pop((actor, role), ())
        for (owner, name), actors in self._values.items():
            if owner == role and actor in actors:
                _drop_after(actors[actor], -math.inf if name in tested else step)

    def _mean_curves(self) -> dict[tuple[str, str], Curve]:
        """Return the curve of each (role, metric), with the values at each step averaged over the actors."""
        means: dict[tuple[str, str], Curve] = {}
        for key, actors in self._values.items():
            values: dict[float, list[float]] = {}
            for steps in actors.values():
                for step, actor_values in steps.items():
                    values.setdefault(step, []).extend(actor_values)
            if values:
                means[key] = {step: _finite_mean(values[step]) for step in sorted(values)}
        return means

    def steps(self) -> Iterator[tuple[str, float, dict[str, float]]]:
        """Yield (role, step, metrics) in sorted order, with each metric averaged over the role's actors."""
        rows: dict[tuple[str, float], dict[str, float]] = {}
        for (role, name), curve in self._mean_curves().items():
            for step, mean in curve.items():
                rows.setdefault((role, step), {})[name] = mean
        return ((role, step, rows[role, step]) for role, step in sorted(rows))

    def means(self) -> tuple[dict[str, Curve], list[str]]:
        """Return all curves averaged over actors, and the metrics to show, test scores first.

        A curve's key is `role.metric`. The main role's curves, usually the coordinator's, also have the key
        `metric`.
        """
        means = self._mean_curves()
        curves = {f"{role}.{name}": curve for (role, name), curve in means.items()}
        leading = self.role
        main = [name for role, name in means if role == leading]
        curves |= {name: curves[f"{leading}.{name}"] for name in main}
        shown = [
            name for name in main if name not in (*OF_THE_WORK, CHOSEN_STEP) and not _is_detail(name, main)
        ]
        # the curves of the clients' own models rank no runs, and have no column of their own
        shown = [name for name in shown if is_test(name) or not _is_own_curve(name, main)]
        return curves, sorted(shown, key=lambda name: (not name.startswith("test_"), not is_test(name)))


def _drop_after(steps: dict[float, Any], step: float) -> bool:
    """Remove the entries after `step` from a dict with ascending keys.

    Return True if any existed.
    """
    before = len(steps)
    while steps and next(reversed(steps)) > step:
        steps.popitem()
    return len(steps) < before


def _finite_mean(values: Iterable[float]) -> float:
    """Return the mean of the values that are finite, or NaN."""
    finite = [value for value in values if math.isfinite(value)]
    if finite:
        return sum(finite) / len(finite)
    return math.nan


def _configured_goals(config: Any) -> Iterator[Goal]:
    """Yield a `Goal` for each mapping in a nested configuration with a `metric` and a `mode`, min or max."""
    if isinstance(config, Mapping):
        metric = config.get("metric")
        mode = config.get("mode")
        if isinstance(metric, str) and mode in MODES:
            yield Goal(metric, mode=mode)
        config = list(config.values())
    if isinstance(config, list):
        for child in config:
            yield from _configured_goals(child)


def _is_own_curve(name: str, names: Iterable[str]) -> bool:
    """Return True if a metric repeats one of `names` for the own models, as `val_own_loss` does."""
    return any(name == for_model(other, OWN) for other in names)


def _is_detail(name: str, names: Iterable[str]) -> bool:
    """Return True if a metric's name extends one of `names`, as `accuracy.worst` extends `accuracy`."""
    return any(name.startswith(f"{other}.") for other in names)
