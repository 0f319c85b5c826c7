"""Recorded runs to compare: their configurations and their metrics."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any

from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.recorder.entries import (
    CHOSEN_STEP,
    OF_THE_WORK,
    RECORD,
)
from roleml.library.recorder.record import gaps_of
from roleml.library.rounds.metrics import MODES, OWN, Mode, for_model, mode_of
from roleml.library.rounds.results.stopping import Goal
from roleml.runs.finding import find_folder, runs_in
from roleml.runs.folder import CONFIG, OUTCOME, SCORE_CACHE
from roleml.runs.natural_order import in_order
from roleml.runs.privacy import MODEL_EPSILON
from roleml.runs.reading.curves import Curves
from roleml.runs.reading.reader import Reader
from roleml.runs.reading.reader import Run as StoredRun
from roleml.runs.reading.scores import is_series_entry
from roleml.runs.run import Run
from roleml.runs.score_cache import Part, read_cache
from roleml.runs.settings import settings
from roleml.shared.paths import exists, is_dir
from roleml.shared.printable import LONGEST_NAME
from roleml.shared.usage import CommandError

__all__ = ["CONFIG", "OUTCOME", "RecordedRun", "find_runs", "is_test", "is_validation", "read_run"]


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
    caveats: Sequence[Caveat] = ()
    #: the duration as text, if the run has the virtual clock
    simulated: str = ""
    #: True if the record says that the clients have personal models
    has_personal_models: bool = False

    def to_plain(self) -> dict[str, Any]:
        """Return the fields that `run` does not have, with only the types of JSON."""
        plain = {name: value for name, value in vars(self).items() if name not in ("folder", "config", "run")}
        distinct = {id(curve): curve for curve in self.curves.values()}  # most curves have two names
        places = {key: at for at, key in enumerate(distinct)}
        return plain | {
            "points": [(list(curve), list(curve.values())) for curve in distinct.values()],
            "curves": {name: places[id(curve)] for name, curve in self.curves.items()},
            "caveats": list(map(astuple, self.caveats)),
        }

    @staticmethod
    def of_plain(run: Run, plain: Mapping[str, Any]) -> RecordedRun:
        """Return the run for which `to_plain` has given `plain`."""
        fields = dict(plain)
        distinct = [dict(zip(steps, values, strict=True)) for steps, values in fields.pop("points")]
        fields["curves"] = {name: distinct[at] for name, at in plain["curves"].items()}
        fields["caveats"] = [
            Caveat(CaveatKind(kind), tuple(names), tuple(sites), may_be_forgotten)
            for kind, names, sites, may_be_forgotten in plain["caveats"]
        ]
        return RecordedRun(run.folder, run.settings, run=run, **fields)

    @property
    def fault(self) -> str | None:
        """The reason to exclude the run from comparisons: it is incomplete, or its log has gaps.

        Else None.
        """
        if self.run is not None and self.run.state != "complete":
            reason = (self.run.reason or "").removeprefix(f"{self.run.state}: ")  # as a hub writes it
            return ": ".join([self.run.state, *reason.splitlines()[:1]])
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
        if not is_dir(path):
            continue
        for name in in_order(str(run.folder) for run in runs_in(path)):
            folders.setdefault(Path(name).resolve(), Path(name))
    if not folders:
        raise CommandError(f"no run has a {RECORD} there; 'roleml simulate' records runs")
    return list(folders.values())


def read_run(folder: Path) -> RecordedRun:
    """Read a run's metadata and metric curves from its folder. Raises CommandError if a file is damaged."""
    with suppress(OSError):  # the reader explains it
        if exists(folder / SCORE_CACHE):
            run = Run.read(folder)
            if (plain := read_cache(run, Part.CURVES)) is not None:
                return RecordedRun.of_plain(run, plain)
    try:
        stored = Reader(folder, for_comparison=True).read()
    except (OSError, ValueError) as error:
        raise CommandError(str(error), of=error) from error
    return to_recorded_run(stored)


def to_recorded_run(stored: StoredRun) -> RecordedRun:
    """Return what a comparison needs of a run that was read with its description and each step."""
    run = stored.description
    collector = stored.digest.exact_curves
    assert run is not None
    assert collector is not None
    role = collector.role
    curves, main = name_curves(collector)
    result = run.result if isinstance(run.result, Mapping) else {}
    if run.result_role:  # the integers of other results are rounds and counts of clients, not metrics
        result = {name: float(value) if type(value) is int else value for name, value in result.items()}
    returned = {
        name: float(value) if name == MODEL_EPSILON or math.isfinite(float(value)) else math.nan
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
    return RecordedRun(
        stored.folder,
        run.settings,
        curves,
        main,
        run,
        gaps_of(stored.folder),  # without those of the notes and the account, which only a report needs
        role,
        collector.in_rounds,
        stored.caveats,
        stored.simulated if stored.is_virtual else "",
        stored.digest.personal_round is not None,
    )


def _curve_contains(curve: Curve, value: float) -> bool:
    """Return True if a curve has this value at some step, up to rounding. NaN matches NaN."""
    return any(
        math.isclose(point, value) or (math.isnan(point) and math.isnan(value)) for point in curve.values()
    )


def name_curves(collector: Curves) -> tuple[dict[str, Curve], list[str]]:
    """Return the collected curves by name, and the metrics to show, test scores first.

    A curve's name is `role.metric`. The curves of the leading role also have the name `metric`.
    """
    means = collector.means()
    leading = collector.role
    curves = {f"{role}.{name}": curve for (role, name), curve in means.items()}
    main = [name for role, name in means if role == leading]
    curves |= {name: curves[f"{leading}.{name}"] for name in main}
    names = set(main)
    shown = [name for name in main if name not in (*OF_THE_WORK, CHOSEN_STEP) and not _is_detail(name, names)]
    # the curves of the clients' own models rank no runs, and have no column of their own
    of_own_models = {for_model(name, OWN) for name in main}
    shown = [name for name in shown if is_test(name) or name not in of_own_models]
    return curves, sorted(shown, key=lambda name: (not name.startswith("test_"), not is_test(name)))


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


def _is_detail(name: str, names: set[str]) -> bool:
    """Return True if a metric's name extends one of `names`, as `accuracy.worst` extends `accuracy`.

    A forecast's baselines and a flagged share rank no runs either.
    """
    prefixes = (name[:end] for end, character in enumerate(name[:LONGEST_NAME]) if character == ".")
    return is_series_entry(name) or not names.isdisjoint(prefixes)
