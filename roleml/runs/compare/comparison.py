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

from roleml.library.recorder.entries import NOT_SCORES, TOTAL_SECONDS
from roleml.library.rounds.metrics import (
    CLIENTS,
    MEAN_MODEL,
    MODES,
    OWN,
    Mode,
    for_model,
    mode_of,
    plain_name,
)
from roleml.library.rounds.metrics import lower_is_better as is_lower_better
from roleml.runs.compare.costs import ROUNDS, SECONDS, Target, align_curves, cumulative_cost, curve_by_cost
from roleml.runs.compare.differences import (
    canonical_json,
    differences,
    relevant_settings,
    setting_title,
    without_seeds,
)
from roleml.runs.compare.origins import origin_warnings
from roleml.runs.compare.own_models import (
    is_score,
    keeps_own_models,
    mean_model_warnings,
    names_model,
    title_with_model,
    with_scores_by_model,
)
from roleml.runs.compare.quorums import quorum_warnings
from roleml.runs.compare.recorded_run import RecordedRun, is_test, is_validation
from roleml.runs.compare.versions import align_versions
from roleml.runs.folder import CODE, CONFIG, RUN
from roleml.runs.options import IN_SWEEP, compared_options
from roleml.runs.place import AT_HUB, place_of, sites_with_other_data, with_places
from roleml.runs.privacy import MODEL_EPSILON
from roleml.runs.run import Run
from roleml.runs.settings import settings as values_in
from roleml.runs.user_code import module_names
from roleml.shared.intervals import ENDS, SHARES, Interval, over_seeds
from roleml.shared.paths import exists
from roleml.shared.suggestions import did_you_mean
from roleml.shared.units import SECOND, TimeUnit, some_of, unit_for
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml

__all__ = [
    "Comparison",
    "Group",
    "Value",
    "columns_as_options",
    "comparable_configs",
    "compare",
    "is_lower_better",
    "main_curves",
    "parse_target",
    "split_mode_suffix",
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
        """Compute the mean and standard deviation. If any value is not finite, neither is the mean."""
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
        """The group's name in a legend: "0.1" if one setting differs, or "lr 0.1, epochs 2" if several do."""
        if len(self.settings) == 1:
            return next(iter(self.settings.values()))
        return ", ".join(f"{setting_title(name)} {value}" for name, value in self.settings.items())

    def curve(self, metric: str, axis: str = ROUNDS) -> dict[float, Value]:
        """Return a metric's mean and deviation over the runs, by "rounds", "bytes" or "seconds" (`axis`).

        The curve has only the range that all runs cover. It is empty if a run has not recorded that axis.
        """
        curves = [curve_by_cost(run, metric, axis) for run in self.runs if run.curves.get(metric)]
        if all(curves):
            return {x: Value.of(values) for x, values in align_curves(curves).items()}
        return {}

    def interval(self, metric: str) -> Interval | None:
        """Return the 95% confidence interval of a test score's mean over the runs.

        Return None unless each run with this score has recorded an interval for its own test data.
        """
        runs = [run for run in self.runs if run.curves.get(metric)]
        scores = [run.last_value(metric) for run in runs]
        lows = [run.last_value(metric + ENDS[0]) for run in runs]
        highs = [run.last_value(metric + ENDS[1]) for run in runs]
        if not runs or not all(map(math.isfinite, [*scores, *lows, *highs])):
            return None
        low, high = over_seeds(scores, list(zip(lows, highs, strict=True)))
        name = plain_name(metric).removeprefix(OWN).removeprefix(MEAN_MODEL)
        if name != "r2":
            low = max(low, 0.0)
        if name in (*SHARES, "r2"):
            high = min(high, 1.0)
        return low, high

    def final(self, metric: str, last: int = 1) -> Value | None:
        """Return the mean and deviation of the runs' final values, or None if no run has the metric.

        A run's final value is the mean of its `last` steps.
        """
        finals = [statistics.fmean(list(curve.values())[-last:]) for curve in self._curves(metric)]
        if finals:
            return Value.of(finals)
        return None

    def best(self, metric: str, mode: Mode | None = None) -> Value | None:
        """Return the mean and deviation of the runs' best values, or None if no run has the metric.

        `mode` is needed if the name of the metric does not tell whether low values are better.
        """
        best = min if (mode or mode_of(metric)) == "min" else max
        best_values = [
            best(filter(math.isfinite, curve.values()), default=math.nan) for curve in self._curves(metric)
        ]
        if best_values:
            return Value.of(best_values)
        return None

    def count(self, metric: str) -> int:
        """Return the number of runs that have a metric."""
        return len(self._curves(metric))

    def _curves(self, metric: str) -> list[Mapping[float, float]]:
        """Return a metric's values by step, for each run of the group that has the metric."""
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
    #: True if the clients of some runs keep their own models, which are then shown beside the mean model
    has_own_models: bool = False

    def by_model(self, metrics: Sequence[str]) -> list[str]:
        """Return the metrics to show instead: the scores of the clients' models, and one of the mean model.

        They stay as they are if the user has chosen them, or if no clients keep their own models.
        """
        if not self.has_own_models:
            return list(metrics)
        shown = []
        for metric in metrics:
            if names_model(metric):
                continue
            if not is_score(metric):
                shown.append(metric)
            elif metric == metrics[0]:
                shown += [for_model(metric, OWN), for_model(metric, MEAN_MODEL)]
            else:
                shown.append(for_model(metric, OWN))
        return [name for name in dict.fromkeys(shown) if any(group.count(name) for group in self.groups)]

    @property
    def is_virtual(self) -> bool:
        """True if the times of all runs are simulated."""
        return all(run.is_virtual for group in self.groups for run in group.runs)

    def time_unit(self, longest_s: float) -> TimeUnit:
        """Choose the unit for showing times of up to `longest_s` seconds, such as hours for simulated ones.

        Real times are always shown in seconds.
        """
        if self.is_virtual:
            return unit_for(longest_s)
        return SECOND

    def title(self, metric: str) -> str:
        """Return the name of a metric, and say if it is a simulated time, or whose model it scores."""
        if self.has_own_models and names_model(metric):
            return title_with_model(metric)
        is_time = metric.rpartition(".")[2] in (SECONDS, TOTAL_SECONDS)
        if is_time and self.is_virtual:
            return f"simulated {metric}"
        return metric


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
    runs, left_out = _select_usable_runs(runs, labels or {})
    if not runs and left_out:
        raise CommandError("\n  ".join(["none of these runs is complete:", *left_out]))
    has_own_models = any(map(keeps_own_models, runs))
    if has_own_models or any(map(names_model, [*(metrics or ()), str(target)])):
        runs = with_scores_by_model(runs)
    runs, renamed = _alias_client_metrics(runs)
    groups, setting_names, hidden_settings = _group_runs(runs, labels)
    requested = dict(map(split_mode_suffix, metrics or ()))
    names = _choose_metrics(runs, list(requested))
    modes = _metric_modes(runs, names, requested)

    warnings = [line for group in groups for line in _repetition_warnings(group, names)]
    for folder, aliases in renamed.items():
        client_metrics = ", ".join(CLIENTS + name for name in names if name in aliases)
        if client_metrics:
            warnings.append(f"the row of {folder} has {client_metrics}, as measured by its clients")
    warnings += _mixed_clock_warnings(runs)
    warnings += origin_warnings([each.run for each in runs if each.run is not None])
    warnings += quorum_warnings(runs)
    warnings += _caveat_warnings(runs)

    groups = _sort_groups(groups)
    curves = main_curves(runs)
    if requested:
        curves = list(dict.fromkeys(_metric_to_plot(name, runs) for name in names))
    other_names = _short_setting_columns(groups) if labels else {}
    resolved_target = None
    if target is not None:
        resolved_target = _resolve_target(target, runs, [*curves, *main_curves(runs)], modes)
        if has_own_models and not requested:
            warnings += mean_model_warnings(runs, resolved_target.metric)
    return Comparison(
        groups=groups,
        settings=setting_names,
        metrics=names,
        others=hidden_settings,
        modes=modes,
        left_out=left_out,
        warnings=warnings,
        curves=curves,
        other_names=other_names,
        target=resolved_target,
        chosen=bool(requested),
        has_own_models=has_own_models and not requested,
    )


def _group_runs(
    runs: Sequence[RecordedRun], labels: Mapping[Path, Mapping[str, str]] | None
) -> tuple[list[Group], list[str], list[str]]:
    """Group runs with equal settings and code, and label each group with the settings that differ.

    Return the groups, the names of the label columns, and the differing settings that have no column. If the
    settings are too many, or do not tell the groups apart, the only column is the run's folder.

    Args:
        labels: a sweep's settings for each run folder, to group by instead of the whole configuration.
    """
    configs = _grouping_configs(runs) if labels is None else labels
    members: dict[tuple[str, str | None], list[RecordedRun]] = {}
    for run in runs:
        config = configs[run.folder]
        key = str(run.folder) if config is None else canonical_json(config)
        members.setdefault((key, _code_hash(run)), []).append(run)
    first_runs = [group_runs[0] for group_runs in members.values()]
    group_configs = [configs[run.folder] for run in first_runs]

    columns = {}
    if None not in group_configs:
        # the settings of a sweep have their columns, even if only one combination is complete
        all_columns = differences([*group_configs, *(labels or {}).values()])
        columns = {name: texts[: len(members)] for name, texts in all_columns.items()}
    if labels is None:
        columns = columns_as_options([run.run for run in first_runs], columns)
    some_differ_only_in_code = len({key for key, _ in members}) < len(members)
    if _code_differs(first_runs, in_sweep=bool(labels)) or some_differ_only_in_code:
        columns["code"] = [code or "unknown" for _, code in members]

    hidden_settings = []
    are_usable = len(columns) <= MOST_SETTINGS and _count_distinct_rows(columns) == len(members)
    if len(members) > 1 and labels is None and not are_usable:
        hidden_settings = list(columns)
        columns = {"run": _folder_labels([run.folder for run in first_runs])}
    groups = []
    for row, group_runs in enumerate(members.values()):
        groups.append(Group({name: texts[row] for name, texts in columns.items()}, group_runs))
    return groups, list(columns), hidden_settings


def _code_differs(runs: Sequence[RecordedRun], *, in_sweep: bool) -> bool:
    """Return True if the runs had different versions of the user's code.

    In a sweep, only runs with the same files are compared: a setting may name a class in another module.
    """
    hashes_by_files: dict[tuple[str, ...], set[str]] = {}
    for run in runs:
        code_hash = _code_hash(run)
        if code_hash:
            files = module_names(run.folder / CODE) if in_sweep else ()
            hashes_by_files.setdefault(files, set()).add(code_hash)
    return any(len(hashes) > 1 for hashes in hashes_by_files.values())


def _count_distinct_rows(columns: Mapping[str, Sequence[str]]) -> int:
    """Return the number of different rows in a table that is given as columns."""
    return len(set(zip(*columns.values(), strict=True)))


def _metric_modes(
    runs: Sequence[RecordedRun], metrics: Sequence[str], requested: Mapping[str, Mode | None]
) -> dict[str, Mode]:
    """Return "min" or "max" for each metric that has a best value. The user's `requested` modes win."""
    only_chosen_model_was_tested = any("chosen_step" in run.curves for run in runs)
    modes = {}
    for metric in metrics:
        if only_chosen_model_was_tested and is_test(metric):
            continue
        for mode in (*(run.mode_of(metric) for run in runs), requested.get(metric)):  # the last one counts
            if mode is not None:
                modes[metric] = mode
    return modes


def _metric_to_plot(metric: str, runs: Sequence[RecordedRun]) -> str:
    """Return the metric to plot: `val_x` if `test_x` is a single point, or else itself."""
    curve = metric.replace("test_", "val_", 1)
    is_point = is_test(metric) and all(len(run.curves.get(metric, ())) < 2 for run in runs)
    known = [name for name in (curve, curve.removeprefix(CLIENTS)) if any(name in run.curves for run in runs)]
    if is_point and known:
        return known[0]
    return metric


def _resolve_target(
    target: float | str, runs: Sequence[RecordedRun], curves: Sequence[str], modes: Mapping[str, Mode]
) -> Target:
    """Turn a user's target, such as `0.9`, `loss=0.3` or `cost:min=5`, into a metric, value and direction.

    A bare number refers to the first of the metrics `curves`. `modes` has the known directions. Raises
    CommandError if no run has the metric, or its direction is unknown.
    """
    written, value = parse_target(target)
    name, mode = split_mode_suffix(written)
    known = [each for run in runs for each in run.curves if not is_test(each)]
    if name:
        candidates = [name, f"val_{name}", name.replace(".", ".val_", 1)]
    else:
        candidates = list(curves)
    metric = next((each for each in candidates if each in known), None)
    if metric is None:
        hint = did_you_mean(name, dict.fromkeys(known), list_all_up_to=20)
        raise CommandError(f"the target needs a metric with a curve, and no run has one for {target!r}{hint}")
    mode = mode or modes.get(metric) or next(filter(None, (run.mode_of(metric) for run in runs)), None)
    if mode is None:
        raise CommandError(
            f"it is not known whether a low {metric} is good; write the target as {metric}:min={value:g} or "
            f"{metric}:max={value:g}"
        )
    return Target(metric, value, mode)


def parse_target(target: float | str) -> tuple[str, float]:
    """Split a target such as "loss=0.3" into metric and value. A bare number has the metric "".

    Raises CommandError if the value is not a finite number.
    """
    name, _, number = str(target).rpartition("=")
    with suppress(ValueError):
        value = float(number)
        if math.isfinite(value):
            return name.strip(), value
    raise CommandError(
        f"the target is {target!r}; write a number such as 0.9, or a metric with one: loss=0.3"
    )


def columns_as_options(runs: Sequence[Run | None], columns: dict[str, list[str]]) -> dict[str, list[str]]:
    """Rewrite the table columns of differing settings in terms of the options that users passed to `train`.

    `columns` has, by name, each run's value in its generated configuration. They are kept, without duplicates
    of `clients`, if a run has no such options, or if the options tell fewer runs apart.
    """
    options = compared_options(runs)
    if options is not None:
        written = differences(options) | {name: columns[name] for name in ("after",) if name in columns}
        for name in (
            written.keys() & columns.keys()
        ):  # the settings have defaults that depend on other options
            pairs = zip(written[name], columns[name], strict=True)
            written[name] = [text if text != "default" or used == "none" else used for text, used in pairs]
        if _count_distinct_rows(written) >= _count_distinct_rows(columns):
            return written
    if "clients" not in columns:
        return columns
    # the number of clients is also in the count of their profile, and in the template of their numbers
    templates = [f"$c[0-{int(each) - 1}]" if each.isdecimal() else None for each in columns["clients"]]
    implied = (("count", columns["clients"]), ("client", templates))
    return {name: texts for name, texts in columns.items() if (name, texts) not in implied}


def main_curves(runs: Sequence[RecordedRun]) -> list[str]:
    """Choose up to four metrics to plot by default, among those that were logged at several steps.

    Validation metrics are preferred, and so are those that at least half of the runs have.
    """
    names = list(dict.fromkeys(name for run in runs for name in run.main if len(run.curves[name]) > 1))
    names = [name for name in names if name not in NOT_SCORES]
    names = [
        name for name in names if name == name.removeprefix(CLIENTS) or name[len(CLIENTS) :] not in names
    ]
    names = [name for name in names if is_validation(name)] or names
    common = [name for name in names if 2 * sum(name in run.curves for run in runs) >= len(runs)]
    return (common or names)[:MOST_METRICS]


def _short_setting_columns(groups: Sequence[Group]) -> dict[str, list[str]]:
    """Return extra CSV columns that repeat a sweep's settings under short names: `lr` for `trainer.lr`.

    These are the names that `roleml compare` gives the same settings.
    """
    swept = groups[0].settings
    configs = comparable_configs({group.runs[0].folder: group.runs[0].config for group in groups})
    if None in configs.values():
        columns = {}
    else:
        columns = differences(list(configs.values()))
    last_keys = {name.rpartition(".")[2] for name in swept}
    return {
        name: texts
        for name, texts in columns.items()
        if name not in swept and name.rpartition(".")[2] in last_keys
    }


def _alias_client_metrics(runs: Sequence[RecordedRun]) -> tuple[list[RecordedRun], dict[Path, list[str]]]:
    """Copy `clients.accuracy` to `accuracy`, and the like, in runs that only the clients have evaluated.

    They then share a column with the runs that a server has evaluated. Return all runs, and the added metric
    names by run folder.
    """
    all_metrics = {name for run in runs for name in run.main}
    updated = []
    renamed = {}
    for run in runs:
        aliases = {
            CLIENTS + name: name for name in all_metrics - run.curves.keys() if CLIENTS + name in run.main
        }
        curves = dict(run.curves)
        for (old, new), role, suffix in product(aliases.items(), ("", f"{run.role}."), ("", *ENDS)):
            if role + old + suffix in run.curves:
                curves[role + new + suffix] = run.curves[role + old + suffix]
        updated.append(replace(run, curves=curves, main=[aliases.get(name, name) for name in run.main]))
        renamed[run.folder] = list(aliases.values())
    return updated, renamed


def _repetition_warnings(group: Group, metrics: Sequence[str]) -> Iterator[str]:
    """Yield warnings if the runs averaged in a group are not true repetitions with different seeds.

    They may have had different sites or data, or the same seed, or identical `metrics` despite different
    seeds.
    """
    runs = [each.run for each in group.runs if each.run is not None]
    if len({canonical_json(run.details.get(AT_HUB, {}).get("devices")) for run in runs}) > 1:
        yield f"the runs {', '.join(run.id for run in runs)} are averaged together, but had different sites"
    sites = sites_with_other_data(runs)
    if sites:
        folders = "; ".join(str(each.folder) for each in group.runs)
        yield f"the runs in {folders} are averaged together, but had different data at {', '.join(sites)}"
    by_seed: dict[str, list[str]] = {}
    for each in group.runs:
        if each.run is not None and each.run.seed is not None:
            by_seed.setdefault(canonical_json([_seeds_in(each.config), each.run.seed]), []).append(
                each.run.id
            )
    for ids in by_seed.values():
        if len(ids) > 1:
            yield (
                f"the runs {', '.join(ids)} have the same settings, code and seed, but different results. "
                "They are averaged together: check whether their data or packages differ"
            )
    numbers = {canonical_json([run.curves.get(name) for name in metrics]) for run in group.runs}
    # with the virtual clock, the seed decides the order of events, which should not change the numbers
    if len(by_seed) > 1 and len(numbers) == 1 and not group.runs[0].is_virtual:
        ids = [each for same in by_seed.values() for each in same]
        yield (
            f"the runs {', '.join(ids)} have different seeds, but the same results: their seed has no effect"
        )


def _caveat_warnings(runs: Sequence[RecordedRun]) -> Iterator[str]:
    """Yield a warning for each caveat, with the runs that have it."""
    for caveat in dict.fromkeys(caveat for run in runs for caveat in run.caveats):
        yield f"in {some_of([run.folder.name for run in runs if caveat in run.caveats])}, {caveat}"


def _mixed_clock_warnings(runs: Sequence[RecordedRun]) -> Iterator[str]:
    """Yield a warning if some runs have real times and others have simulated ones."""
    timed = [run for run in runs if cumulative_cost(run, SECONDS)]
    virtual = [run.folder.name for run in timed if run.is_virtual]
    if 0 < len(virtual) < len(timed):
        noun = "runs" if len(virtual) > 1 else "run"
        yield (
            f"times are simulated in the {noun} {some_of(list(map(repr, virtual)))}, and real in the others; "
            "only real times include this machine's computing time"
        )


def _select_usable_runs(
    runs: Sequence[RecordedRun], labels: Mapping[Path, Any]
) -> tuple[list[RecordedRun], list[str]]:
    """Drop incomplete runs and exact duplicates. Return the other runs, and a reason for each dropped one.

    `labels` has a sweep's settings by run folder. Runs with different labels are never duplicates.
    """
    usable: dict[str, RecordedRun] = {}
    left_out = []
    configs = _grouping_configs([run for run in runs if run.run is not None and run.fault is None])
    for run in runs:
        key = str(run.folder)
        if run.run is not None and run.run.seed is not None and run.fault is None:
            curves = [run.curves[name] for name in run.main]
            origin = [_code_hash(run), run.run.seed, _seeds_in(run.config), place_of(run.run)]
            key = canonical_json([configs[run.folder], labels.get(run.folder), *origin, curves])
        if run.fault is not None:
            left_out.append(f"{run.folder} ({run.fault})")
        elif usable.setdefault(key, run) is not run:
            left_out.append(f"{run.folder} (the same settings, seed and results as {usable[key].folder})")
    return list(usable.values()), left_out


def _seeds_in(config: Any) -> dict[str, Any]:
    """Return the value of each key `seed` in a configuration, by its dotted path."""
    return {".".join(each.names): each.value for each in values_in(config) if each.names[-1] == "seed"}


def _grouping_configs(runs: Sequence[RecordedRun]) -> dict[Path, Any]:
    """Return, by run folder, a normalised configuration that is equal for repetitions of one experiment."""
    configs = comparable_configs({run.folder: run.config for run in runs})
    described = {run.folder: run.run for run in runs if run.run is not None and run.config is not None}
    aligned = align_versions(list(described.values()), [configs[folder] for folder in described])
    configs.update(zip(described, aligned, strict=True))
    for run in runs:
        config = configs[run.folder]
        if isinstance(config, Mapping) and run.run is not None:
            configs[run.folder] = {**config, "after": run.run.details.get("after")}
    placed = with_places([run.run for run in runs], [configs[run.folder] for run in runs])
    return {run.folder: config for run, config in zip(runs, placed, strict=True)}


def comparable_configs(configs: Mapping[Path, Any]) -> dict[Path, Any]:
    """Strip the seeds, and the keys that cannot change results, from configurations given by run folder.

    Earlier versions saved no defaults. If one run is that old, each run's `config.yaml` is used instead.
    """
    without_defaults = any(not exists(folder / RUN) for folder in configs)
    to_compare = dict(configs)
    for folder in configs:
        if without_defaults and exists(folder / CONFIG):
            with reading(folder / CONFIG):
                to_compare[folder] = load_yaml(folder / CONFIG)
    return {folder: without_seeds(relevant_settings(config), folder) for folder, config in to_compare.items()}


def _code_hash(run: RecordedRun) -> str | None:
    """Return the hash of the user's code in a run, or None if it is unknown."""
    if run.run is None:
        return None
    return run.run.code_hash


def split_mode_suffix(metric: str) -> tuple[str, Mode | None]:
    """Split `perplexity:min` into the metric's name and "min" or "max".

    Without a suffix, the mode is None.
    """
    for mode in MODES:
        if metric.endswith(f":{mode}"):
            return metric.removesuffix(f":{mode}"), mode
    return metric, None


def _choose_metrics(runs: Sequence[RecordedRun], wanted: Sequence[str] | None) -> list[str]:
    """Return the metrics for the table: the `wanted` ones, or the first four and the privacy budget.

    Raises CommandError if no run has one of the wanted metrics.
    """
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


def _folder_labels(folders: Sequence[Path]) -> list[str]:
    """Return the last name of each folder, or the whole paths if those names are not unique."""
    names = [folder.name for folder in folders]
    if len(set(names)) == len(names):
        return names
    return [str(folder) for folder in folders]


def _sort_groups(groups: list[Group]) -> list[Group]:
    """Sort table rows by their settings if all are numbers, or else by their position in a sweep, if any."""
    try:
        return sorted(groups, key=lambda group: [float(value) for value in group.settings.values()])
    except ValueError:
        positions = [group.runs[0].run and group.runs[0].run.details.get(IN_SWEEP) for group in groups]
        if None in positions:
            return groups
        return [
            groups[index]
            for index in sorted(range(len(groups)), key=lambda index: cast("int", positions[index]))
        ]
