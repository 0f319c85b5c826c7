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
from roleml.library.rounds.metrics import MODES, Mode, mode_of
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
        """The reason why the run's numbers are not a result, or None."""
        if self.run is not None and self.run.state != "complete":
            return ": ".join([self.run.state, *(self.run.reason or "").splitlines()[:1]])
        return f"its record has gaps: {self.gaps[0]}" if self.gaps else None

    @property
    def is_virtual(self) -> bool:
        """True if the run's times are simulated."""
        return self.run is not None and self.run.is_virtual

    def ranking_metric(self, wanted: str | None = None) -> str | None:
        """Return the metric to rank runs by, measured on validation data if possible.

        It is the `wanted` one, or that of the coordinator, or the first whose direction is known.
        """
        chosen = [each.value for each in settings(self.config) if each.path[-1] == "metric"]
        usual = [name for name in self.main if self.mode_of(name) and not is_test(name)]
        for name in [wanted] if wanted else [*map(str, chosen), *filter(is_validation, usual), *usual]:
            for each in (f"val_{name}", name.replace(".", ".val_", 1), name):
                if each in self.curves and (wanted or self.mode_of(each)):
                    return each
        return None

    def logged(self, metric: str) -> Curve:
        """Return the curve that was logged under a name, even if the run's result has taken that name."""
        return self.curves.get(f"{self.role}.{metric}") or self.curves.get(metric, {})

    def result(self, metric: str) -> float:
        """Return a metric of the model that the run has chosen, or else its last value, or NaN."""
        result = None if self.run is None else self.run.result
        if isinstance(result, Mapping) and isinstance(result.get(metric), int | float):
            return float(result[metric])
        return [math.nan, *self.curves.get(metric, {}).values()][-1]

    def mode_of(self, metric: str) -> Mode | None:
        """Return the direction of a metric, by the option `mode` of the run or by its name."""
        return next(filter(None, (goal.mode_of(metric) for goal in _goals(self.config))), mode_of(metric))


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
    found: dict[Path, Path] = {}
    for path in map(find_folder, paths):
        for name in in_order(str(run.folder) for run in runs_in(path)) if path.is_dir() else ():
            found.setdefault(Path(name).resolve(), Path(name))
    if not found:
        raise CommandError(f"no run has a {RECORD} there; 'roleml simulate' records runs")
    return list(found.values())


def read_run(folder: Path) -> RecordedRun:
    """Read the description and the record of a run. Raises CommandError if a file is damaged."""
    run, sums = Run.read(folder), Curves()
    unit = LossUnit(run)
    try:
        for entry in RecordReader(folder / RECORD).new() if (folder / RECORD).exists() else ():
            sums.add(unit.converted_entry(entry))
    except (OSError, ValueError) as error:
        raise CommandError(str(error), of=error) from error
    curves, main = sums.means()
    run = unit.converted(run)
    role, result = sums.role, run.result if isinstance(run.result, Mapping) else {}
    returned = {
        name: float(value) if name == MODEL_EPSILON else _mean([float(value)])
        for name, value in result.items()
        if isinstance(value, float) or value in ("nan", "inf", "-inf")
    }
    # other numbers under the name of a result, such as the training loss beside the loss of a test
    others = [name for name in main if name in returned and not _has_value(curves[name], returned[name])]
    new = [name for name in returned if name not in curves or name in others]
    curves |= {name: {0: returned[name]} for name in new}
    logged = [f"{role}.{name}" if name in others else name for name in main]
    main = [*new, *logged] if others else [*logged, *new]
    return RecordedRun(folder, run.settings, curves, main, run, gaps_of(folder), role, sums.in_rounds)


def _has_value(curve: Curve, value: float) -> bool:
    return any(
        math.isclose(each, value) or (math.isnan(each) and math.isnan(value)) for each in curve.values()
    )


class Curves:
    """The values of each role, metric and step, over all actors.

    If an actor goes back to an earlier step, as after a restart or a second command, its new values replace
    those from that step on. A mean of both would belong to no model.
    """

    def __init__(self) -> None:
        #: by role and metric, actor, and step; the steps ascend
        self._values: dict[tuple[str, str], dict[str, dict[float, list[float]]]] = {}
        #: the names in the last test of a chosen model, by its source
        self._tested: dict[tuple[str, str], list[str]] = {}
        self._actors: dict[str, dict[str, int]] = {}
        self._in_rounds: set[str] = set()

    @property
    def role(self) -> str:
        """The role whose metrics are those of the run."""
        return leading_role(self._actors, self._in_rounds)

    @property
    def in_rounds(self) -> bool:
        return self.role in self._in_rounds

    def add(self, entry: Entry) -> None:
        """Add the numbers of an entry. Entries without a step are counted for each actor."""
        actor, role = entry.source
        logged = self._actors.setdefault(role, {})
        logged[actor] = logged.get(actor, 0) + 1
        if PARTICIPANTS in entry.values:
            self._in_rounds.add(role)
        step = float(logged[actor]) if entry.step_number is None else entry.step_number
        if entry.begins_rounds:
            self._begin(actor, role, step)
        if CHOSEN_STEP in entry.values:
            self._tested[actor, role] = list(entry.values)
        for name, value in entry.numbers():
            steps = self._values.setdefault((role, name), {}).setdefault(actor, {})
            if _drop_after(steps, step):
                steps.pop(step, None)
            steps.setdefault(step, []).append(value)

    def _begin(self, actor: str, role: str, step: float) -> None:
        tested = self._tested.pop((actor, role), ())
        for (owner, name), actors in self._values.items():
            if owner == role and actor in actors:
                _drop_after(actors[actor], -math.inf if name in tested else step)

    def _means(self) -> dict[tuple[str, str], Curve]:
        means: dict[tuple[str, str], Curve] = {}
        for key, actors in self._values.items():
            values: dict[float, list[float]] = {}
            for steps in actors.values():
                for step, own in steps.items():
                    values.setdefault(step, []).extend(own)
            if values:
                means[key] = {step: _mean(values[step]) for step in sorted(values)}
        return means

    def steps(self) -> Iterator[tuple[str, float, dict[str, float]]]:
        """Yield each role and step, with the means of its metrics."""
        rows: dict[tuple[str, float], dict[str, float]] = {}
        for (role, name), curve in self._means().items():
            for step, mean in curve.items():
                rows.setdefault((role, step), {})[name] = mean
        return ((role, step, rows[role, step]) for role, step in sorted(rows))

    def means(self) -> tuple[dict[str, Curve], list[str]]:
        """Return the curve of each metric, and the names of the main metrics, those of the test first."""
        means = self._means()
        curves = {f"{role}.{name}": curve for (role, name), curve in means.items()}
        leading = self.role
        main = [name for role, name in means if role == leading]
        curves |= {name: curves[f"{leading}.{name}"] for name in main}
        shown = [
            name for name in main if name not in (*OF_THE_WORK, CHOSEN_STEP) and not _is_detail(name, main)
        ]
        return curves, sorted(shown, key=lambda name: (not name.startswith("test_"), not is_test(name)))


def _drop_after(steps: dict[float, Any], step: float) -> bool:
    """Remove the steps after this one, and tell whether there were any."""
    before = len(steps)
    while steps and next(reversed(steps)) > step:
        steps.popitem()
    return len(steps) < before


def _mean(values: Iterable[float]) -> float:
    """Return the mean of the values that are finite, or NaN."""
    finite = [value for value in values if math.isfinite(value)]
    return sum(finite) / len(finite) if finite else math.nan


def _goals(config: Any) -> Iterator[Goal]:
    """Yield the goals in a configuration that define the direction of their metric."""
    if isinstance(config, Mapping):
        metric, mode = config.get("metric"), config.get("mode")
        if isinstance(metric, str) and mode in MODES:
            yield Goal(metric, mode=mode)
        config = list(config.values())
    for each in config if isinstance(config, list) else ():
        yield from _goals(each)


def _is_detail(name: str, names: Iterable[str]) -> bool:
    """Tell whether a metric belongs to another one, such as `accuracy.worst` to `accuracy`."""
    return any(name.startswith(f"{other}.") for other in names)
