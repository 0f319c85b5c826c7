"""A comparison of runs, in groups that differ only in their seeds, with means and deviations of metrics."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple, cast

from roleml.library.recorder.entries import TOTAL_SECONDS
from roleml.library.rounds.metrics import CLIENTS, MODES, Mode, mode_of, plain_name
from roleml.library.rounds.metrics import lower_is_better as is_lower_better
from roleml.runs.compare.costs import ROUNDS, SECONDS, Target, against, aligned, spent
from roleml.runs.compare.differences import differences, identity, relevant, without_seeds
from roleml.runs.compare.recorded_run import RecordedRun, is_test, is_validation
from roleml.runs.folder import CODE, CONFIG, RUN
from roleml.runs.options import IN_SWEEP, compared_options
from roleml.runs.place import AT_HUB, place_of, sites_with_other_data, with_places
from roleml.runs.privacy import MODEL_EPSILON
from roleml.runs.run import Run
from roleml.runs.user_code import module_names
from roleml.shared.intervals import ENDS, SHARES, Interval, over_seeds
from roleml.shared.suggestions import did_you_mean
from roleml.shared.units import SECOND, TimeUnit, some_of, unit_for
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml

__all__ = [
    "Comparison",
    "Group",
    "Value",
    "as_written",
    "comparable",
    "compare",
    "is_lower_better",
    "main_curves",
    "parse_target",
    "with_mode",
]

#: With more different settings, runs are called by their folders.
MOST_SETTINGS = 8
MOST_METRICS = 4


class Value(NamedTuple):
    """The mean of a metric over the runs of a group, with their standard deviation if there are several."""

    mean: float
    deviation: float | None

    @staticmethod
    def of(values: Sequence[float]) -> Value:
        if math.inf in values:  # the epsilon of a model without a guarantee
            return Value(math.inf, None)
        if not all(map(math.isfinite, values)):  # a mean of the other runs would hide that one has diverged
            return Value(math.nan, None)
        return Value(statistics.fmean(values), statistics.stdev(values) if len(values) > 1 else None)


@dataclass(frozen=True)
class Group:
    """Runs with the same configuration, except for the seeds."""

    settings: Mapping[str, str]
    runs: Sequence[RecordedRun]

    @property
    def label(self) -> str:
        """The values of the settings, with names if there are several."""
        if len(self.settings) == 1:
            return next(iter(self.settings.values()))
        return ", ".join(f"{name} {value}" for name, value in self.settings.items())

    def curve(self, metric: str, axis: str = ROUNDS) -> dict[float, Value]:
        """Return the metric by rounds, bytes or seconds, in the range that all runs cover: see `aligned`."""
        curves = [against(run, metric, axis) for run in self.runs if run.curves.get(metric)]
        return {x: Value.of(values) for x, values in aligned(curves).items()} if all(curves) else {}

    def interval(self, metric: str) -> Interval | None:
        """Return the confidence interval of a test score. None unless each run has that of its test part."""
        runs = [run for run in self.runs if run.curves.get(metric)]
        names = [metric + end for end in ("", *ENDS)]
        found = [[[math.nan, *run.curves.get(name, {}).values()][-1] for name in names] for run in runs]
        if not found or not all(math.isfinite(value) for each in found for value in each):
            return None
        low, high = over_seeds([each[0] for each in found], [(each[1], each[2]) for each in found])
        name = plain_name(metric)
        return low if name == "r2" else max(low, 0.0), min(high, 1.0) if name in (*SHARES, "r2") else high

    def final(self, metric: str, last: int = 1) -> Value | None:
        """Return the last value, or the mean of several last ones. None if no run has the metric."""
        ends = [statistics.fmean(list(curve.values())[-last:]) for curve in self._curves(metric)]
        return Value.of(ends) if ends else None

    def best(self, metric: str, mode: Mode | None = None) -> Value | None:
        """Return the best value of each run. None if no run has the metric.

        `mode` is needed if the name of the metric does not tell whether low values are better.
        """
        best = min if (mode or mode_of(metric)) == "min" else max
        found = [
            best(filter(math.isfinite, curve.values()), default=math.nan) for curve in self._curves(metric)
        ]
        return Value.of(found) if found else None

    def count(self, metric: str) -> int:
        """Return the number of runs that have a metric."""
        return len(self._curves(metric))

    def _curves(self, metric: str) -> list[Mapping[float, float]]:
        return [run.curves[metric] for run in self.runs if run.curves.get(metric)]


@dataclass(frozen=True)
class Comparison:
    """Groups of runs, the settings in which they differ, and the metrics to compare."""

    groups: Sequence[Group]
    #: the names of the columns before the metrics
    settings: Sequence[str]
    metrics: Sequence[str]
    #: the settings that differ, if they are too many for columns
    others: Sequence[str] = ()
    #: whether low or high values are better, for those metrics for which it is known
    modes: Mapping[str, Mode] = field(default_factory=dict)
    #: a line for each run that is in no group
    left_out: Sequence[str] = ()
    #: a line for each set of runs that are not the repetitions which their row takes them for
    warnings: Sequence[str] = ()
    #: the metrics to draw; by default all `metrics`
    curves: Sequence[str] = ()
    #: a second name for some settings, with the text of each group. Readers of the CSV file rely on them.
    other_names: Mapping[str, Sequence[str]] = field(default_factory=dict)
    #: the value whose cost the table shows
    target: Target | None = None
    #: True if the user has chosen the `metrics`
    chosen: bool = False

    @property
    def is_virtual(self) -> bool:
        """True if the times of all runs are simulated."""
        return all(run.is_virtual for group in self.groups for run in group.runs)

    def time_unit(self, longest_s: float) -> TimeUnit:
        """Return the unit for an axis or a column of times. Real times are always in seconds."""
        return unit_for(longest_s) if self.is_virtual else SECOND

    def title(self, metric: str) -> str:
        """Return the name of a metric, with the word `simulated` before a simulated time."""
        is_time = metric.rpartition(".")[2] in (SECONDS, TOTAL_SECONDS)
        return f"simulated {metric}" if is_time and self.is_virtual else metric


def compare(
    runs: Sequence[RecordedRun],
    metrics: Sequence[str] | None = None,
    labels: Mapping[Path, Mapping[str, str]] | None = None,
    target: float | str | None = None,
) -> Comparison:
    """Group the complete runs that differ only in their seeds, and have the same code.

    By default, the metrics are those of the role that the fewest actors have, such as a server. The name of a
    metric may end with `:min` or `:max`, which defines whether low or high values are better. `labels` has
    the columns of each run by its folder, instead of the settings that differ. `target` is a value of the
    first curve, or has a name as in `val_loss=0.3`.

    Raises:
        CommandError: no run is complete, or none has one of the `metrics`, or the target is invalid.
    """
    runs, left_out = _counting(runs, labels or {})
    if not runs and left_out:
        raise CommandError("\n  ".join(["none of these runs is complete:", *left_out]))
    runs, renamed = _with_common_names(runs)
    configs = _configs(runs) if labels is None else labels
    groups: dict[tuple[str, str | None], list[RecordedRun]] = {}
    for run in runs:
        key = str(run.folder) if configs[run.folder] is None else identity(configs[run.folder])
        groups.setdefault((key, _code(run)), []).append(run)
    firsts = [configs[each[0].folder] for each in groups.values()]
    # the settings of a sweep have their columns, even if only one combination is complete
    found = {} if None in firsts else differences([*firsts, *(labels or {}).values()])
    found = {name: texts[: len(firsts)] for name, texts in found.items()}
    if labels is None:
        found = as_written([each[0].run for each in groups.values()], found)
    # in a sweep, a setting may name a class in another module, which is not a change of the code
    known = {
        (code, module_names(own[0].folder / CODE) if labels else ())
        for (_, code), own in groups.items()
        if code
    }
    other_code = len({modules for _, modules in known}) < len(known)
    if other_code or len({key for key, _ in groups}) < len(groups):
        found["code"] = [code or "unknown" for _, code in groups]
    columns = found
    distinct = len(set(zip(*found.values(), strict=True))) == len(groups)
    if len(groups) > 1 and labels is None and (len(found) > MOST_SETTINGS or not distinct):
        columns = {"run": _names([each[0].folder for each in groups.values()])}
    compared = [
        Group({name: values[i] for name, values in columns.items()}, members)
        for i, members in enumerate(groups.values())
    ]
    others = list(found) if columns is not found else []
    given = dict(map(with_mode, metrics or ()))
    names = _metrics(runs, list(given))
    modes = {
        name: mode
        for name in names
        for mode in (*(run.mode_of(name) for run in runs), given.get(name))  # the last one counts
        if mode is not None
    }
    if any("chosen_step" in run.curves for run in runs):  # only the chosen model was tested
        modes = {name: mode for name, mode in modes.items() if not is_test(name)}
    warnings = [line for group in compared for line in _warnings(group, names)]
    warnings += [
        f"the row of {folder} has {', '.join(CLIENTS + name for name in shown)}, which its clients measured"
        for folder, own in renamed.items()
        if (shown := [name for name in names if name in own])
    ]
    warnings += _mixed_clocks(runs)
    compared = _sorted(compared)
    curves = list(dict.fromkeys(_curve_for(name, runs) for name in names)) if given else main_curves(runs)
    other_names = _other_names(compared) if labels else {}
    goal = None if target is None else _target(target, runs, [*curves, *main_curves(runs)], modes)
    result = Comparison(
        compared, list(columns), names, others, modes, left_out, warnings, curves, other_names
    )
    return replace(result, target=goal, chosen=bool(given))


def _curve_for(metric: str, runs: Sequence[RecordedRun]) -> str:
    """Return the metric to draw. A test score is a single point, so its validation curve stands for it."""
    curve = metric.replace("test_", "val_", 1)
    is_point = is_test(metric) and all(len(run.curves.get(metric, ())) < 2 for run in runs)
    known = [each for each in (curve, curve.removeprefix(CLIENTS)) if any(each in run.curves for run in runs)]
    return known[0] if is_point and known else metric


def _target(
    given: float | str, runs: Sequence[RecordedRun], curves: Sequence[str], modes: Mapping[str, Mode]
) -> Target:
    """Return the target that `0.9`, `loss=0.3` or `cost:min=5` means."""
    written, value = parse_target(given)
    name, mode = with_mode(written)
    known = [each for run in runs for each in run.curves if not is_test(each)]
    candidates = [name, f"val_{name}", name.replace(".", ".val_", 1)] if name else curves
    metric = next((each for each in candidates if each in known), None)
    if metric is None:
        hint = did_you_mean(name, dict.fromkeys(known), list_all_up_to=20)
        raise CommandError(f"the target needs a metric with a curve, and no run has one for {given!r}{hint}")
    mode = mode or modes.get(metric) or next(filter(None, (run.mode_of(metric) for run in runs)), None)
    if mode is None:
        raise CommandError(
            f"it is not known whether a low {metric} is good; write the target as {metric}:min={value:g} or "
            f"{metric}:max={value:g}"
        )
    return Target(metric, value, mode)


def parse_target(given: float | str) -> tuple[str, float]:
    """Return the metric of a target, which may be empty, and its value. Raises CommandError."""
    name, _, number = str(given).rpartition("=")
    with suppress(ValueError):
        if math.isfinite(value := float(number)):
            return name.strip(), value
    raise CommandError(f"the target is {given!r}; write a number such as 0.9, or a metric with one: loss=0.3")


def as_written(runs: Sequence[Run | None], found: dict[str, list[str]]) -> dict[str, list[str]]:
    """Return the options in which runs of the short form differ, in place of the settings that were `found`.

    The settings stay if the options cannot tell the same runs apart.
    """
    if (options := compared_options(runs)) is not None:
        written = differences(options) | {name: found[name] for name in ("after",) if name in found}
        for name in written.keys() & found.keys():  # the settings have defaults that depend on other options
            pairs = zip(written[name], found[name], strict=True)
            written[name] = [text if text != "default" or used == "none" else used for text, used in pairs]
        if len(set(zip(*written.values(), strict=True))) >= len(set(zip(*found.values(), strict=True))):
            return written
    if "clients" not in found:
        return found
    # the number of clients is also in the count of their profile, and in the template of their numbers
    templates = [f"$c[0-{int(each) - 1}]" if each.isdecimal() else None for each in found["clients"]]
    implied = (("count", found["clients"]), ("client", templates))
    return {name: texts for name, texts in found.items() if (name, texts) not in implied}


def main_curves(runs: Sequence[RecordedRun]) -> list[str]:
    """Return the metrics that have several steps, with those of validation data if there are any."""
    names = list(dict.fromkeys(name for run in runs for name in run.main if len(run.curves[name]) > 1))
    names = [
        name for name in names if name == name.removeprefix(CLIENTS) or name[len(CLIENTS) :] not in names
    ]
    names = [name for name in names if is_validation(name)] or names
    common = [name for name in names if 2 * sum(name in run.curves for run in runs) >= len(runs)]
    return (common or names)[:MOST_METRICS]


def _other_names(groups: Sequence[Group]) -> dict[str, list[str]]:
    """Return the short names of a sweep's settings, such as `lr` for `trainer.lr`, as `compare` has them."""
    own = groups[0].settings
    configs = comparable({group.runs[0].folder: group.runs[0].config for group in groups})
    found = {} if None in configs.values() else differences(list(configs.values()))
    ends = {name.rpartition(".")[2] for name in own}
    return {
        name: texts for name, texts in found.items() if name not in own and name.rpartition(".")[2] in ends
    }


def _with_common_names(runs: Sequence[RecordedRun]) -> tuple[list[RecordedRun], dict[Path, list[str]]]:
    """Let `clients.accuracy` stand for the `accuracy` of other runs, in a run that only its clients test.

    Return all runs, and the new names of each.
    """
    usual, found, renamed = {name for run in runs for name in run.main}, [], {}
    for run in runs:
        own = {CLIENTS + name: name for name in usual - run.curves.keys() if CLIENTS + name in run.main}
        curves = dict(run.curves)
        for (old, new), role, end in product(own.items(), ("", f"{run.role}."), ("", *ENDS)):
            if role + old + end in run.curves:
                curves[role + new + end] = run.curves[role + old + end]
        found.append(replace(run, curves=curves, main=[own.get(name, name) for name in run.main]))
        renamed[run.folder] = list(own.values())
    return found, renamed


def _warnings(group: Group, metrics: Sequence[str]) -> Iterator[str]:
    """Yield a line if the deviation of a group is not that of its seeds."""
    described = [each.run for each in group.runs if each.run is not None]
    if len({identity(run.details.get(AT_HUB, {}).get("devices")) for run in described}) > 1:
        yield f"the runs {', '.join(run.id for run in described)} are in one mean, but had different devices"
    if sites := sites_with_other_data(described):
        named = ", ".join(run.id for run in described)
        yield f"the runs {named} are in one mean, but had different data at {', '.join(sites)}"
    by_seed: dict[str, list[str]] = {}
    for each in group.runs:
        if each.run is not None and each.run.seed is not None:
            by_seed.setdefault(identity([relevant(each.config), each.run.seed]), []).append(each.run.id)
    for ids in by_seed.values():
        if len(ids) > 1:
            yield (
                f"the runs {', '.join(ids)} have the same settings, code and seed, and other numbers. They "
                "are in one mean: check whether their data or packages differ"
            )
    numbers = {identity([run.curves.get(name) for name in metrics]) for run in group.runs}
    # with the virtual clock, the seed decides the order of events, which should not change the numbers
    if len(by_seed) > 1 and len(numbers) == 1 and not group.runs[0].is_virtual:
        ids = [each for same in by_seed.values() for each in same]
        yield f"the runs {', '.join(ids)} have other seeds, and the same numbers: their seed has no effect"


def _mixed_clocks(runs: Sequence[RecordedRun]) -> Iterator[str]:
    """Yield a line if the runs have both real and simulated times."""
    timed = [run for run in runs if spent(run, SECONDS)]
    virtual = [run.folder.name for run in timed if run.is_virtual]
    if 0 < len(virtual) < len(timed):
        yield (
            f"the seconds of {some_of(virtual)} are simulated, and those of the other runs are real; "
            "only real seconds include the computing time of the machine"
        )


def _counting(runs: Sequence[RecordedRun], labels: Mapping[Path, Any]) -> tuple[list[RecordedRun], list[str]]:
    """Return the runs that count, and a line about each other one. An exact repetition adds no evidence."""
    counting: dict[str, RecordedRun] = {}
    left_out = []
    for run in runs:
        key = str(run.folder)
        if run.run is not None and run.run.seed is not None:
            curves = [run.curves[name] for name in run.main]
            origin = [_code(run), run.run.seed, place_of(run.run)]
            key = identity([relevant(run.config), labels.get(run.folder), *origin, curves])
        if run.fault is not None:
            left_out.append(f"{run.folder} ({run.fault})")
        elif counting.setdefault(key, run) is not run:
            left_out.append(f"{run.folder} (the same settings, seed and numbers as {counting[key].folder})")
    return list(counting.values()), left_out


def _configs(runs: Sequence[RecordedRun]) -> dict[Path, Any]:
    """Return the settings to group by."""
    configs = comparable({run.folder: run.config for run in runs})
    for run in runs:
        if isinstance(config := configs[run.folder], Mapping) and run.run is not None:
            configs[run.folder] = {**config, "after": run.run.details.get("after")}
    placed = with_places([run.run for run in runs], [configs[run.folder] for run in runs])
    return {run.folder: config for run, config in zip(runs, placed, strict=True)}


def comparable(configs: Mapping[Path, Any]) -> dict[Path, Any]:
    """Return the settings that count, by the folders of runs.

    Earlier versions saved no defaults. With one of their runs, all settings are taken as they were written.
    """
    without_defaults = any(not (folder / RUN).exists() for folder in configs)
    found = dict(configs)
    for folder in configs:
        if without_defaults and (folder / CONFIG).exists():
            with reading(folder / CONFIG):
                found[folder] = load_yaml(folder / CONFIG)
    return {folder: without_seeds(relevant(config), folder) for folder, config in found.items()}


def _code(run: RecordedRun) -> str | None:
    return None if run.run is None else run.run.code_hash


def with_mode(metric: str) -> tuple[str, Mode | None]:
    """Split `perplexity:min` into the name of the metric and its direction."""
    for mode in MODES:
        if metric.endswith(f":{mode}"):
            return metric.removesuffix(f":{mode}"), mode
    return metric, None


def _metrics(runs: Sequence[RecordedRun], wanted: Sequence[str] | None) -> list[str]:
    known = dict.fromkeys(name for run in runs for name in run.curves)
    for name in wanted or ():
        if name not in known:
            raise CommandError(
                f"no run has the metric {name!r}{did_you_mean(name, known, list_all_up_to=20)}"
            )
    if wanted:
        return list(wanted)
    main = list(dict.fromkeys(name for run in runs for name in run.main))
    # without its cost in privacy, a result cannot be compared
    costs = [name for name in ("epsilon", MODEL_EPSILON) if name in main[MOST_METRICS:]]
    return [*main[:MOST_METRICS], *costs]


def _names(folders: Sequence[Path]) -> list[str]:
    """Return the names of folders, with their parents if they are not unique."""
    names = [folder.name for folder in folders]
    return names if len(set(names)) == len(names) else [str(folder) for folder in folders]


def _sorted(groups: list[Group]) -> list[Group]:
    """Sort by the settings if all of their values are numbers. Otherwise, keep the order of a sweep."""
    try:
        return sorted(groups, key=lambda group: [float(value) for value in group.settings.values()])
    except ValueError:
        places = [group.runs[0].run and group.runs[0].run.details.get(IN_SWEEP) for group in groups]
        if None in places:
            return groups
        return [groups[at] for at in sorted(range(len(groups)), key=lambda at: cast("int", places[at]))]
