"""The schema of a submitted training from a study of all sites: an ordinary run, within their rules."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.choices.options import STUDY
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.common.guesses import LATER_WINDOWS, guesses_for
from roleml.library.data.common.options import DIVISION, listed
from roleml.library.data.common.positive_class import with_positive_last
from roleml.library.data.common.schema import Input, Schema
from roleml.library.data.common.strings import key_of, name_of, some
from roleml.library.data.common.time_steps import canonical_step
from roleml.library.data.series.schemas import series_schema
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.outliers import has_inflated_deviation, outlier_message
from roleml.library.data.tables.valid_ranges import range_of
from roleml.runs.config_reader import find_step, steps_in
from roleml.runs.statistics.text import describe_omitted_sites
from roleml.shared.usage import CommandError

OWN_SCHEMA = "add 'schema: !include schema.json'; a site makes that file with: roleml data ITS_DATA --json"

Options = Mapping[str, Any]


def secure_sum_threshold(options: Options) -> int:
    """Return the number of sites without which the secure sums of a short form never end, or else 0."""
    step = find_step("secure-sum", steps_in(options))
    if step is None:
        return 0
    if type(step.get("threshold")) is int:
        return int(step["threshold"])
    return 2


def study_options(options: Options, min_count: int) -> dict[str, Any]:
    """Return the section `statistics` that reads the tables as a section `federated` does.

    Raises:
        CommandError: a study cannot describe the data of this training.
    """
    options = without_empty(options)
    for name in sorted(options.keys() & {"text", "files", "raw", "size", "grey"}):
        raise CommandError(
            f"a study only describes tables of numbers and categories, so {name!r} needs more; {OWN_SCHEMA}"
        )
    targets = listed(options.get("target"))
    if not targets and options.get("target") is not False:
        raise CommandError(
            f"{options.get('data')} is not on this machine. If the sites have it as a table, name its "
            f"'target', and a study of them finds the columns. For other data, {OWN_SCHEMA}"
        )
    if options.get("task") == "multilabel" and len(targets) == 1:
        raise CommandError(f"a study does not find the labels in lists; {OWN_SCHEMA}")
    unused = {*DIVISION, "updates", "epsilon", "delta", "seed", "workers", "stack", "separate_actors"}
    study = {key: value for key, value in options.items() if key in STUDY.fields.keys() - unused}
    if len(targets) > 1:  # each one is described as an input
        study = {key: value for key, value in study.items() if key not in ("target", "task", "classes")}
        if "columns" in study:
            study["columns"] = [*study["columns"], *targets]
    if "group" in options and "columns" not in options and options["group"] != options.get("by"):
        study["ignore"] = [*listed(study.get("ignore")), options["group"]]
    if options.get("horizon") and len(targets) == 1:
        study["task"] = "regression"
    if not targets:
        study = {key: value for key, value in study.items() if key not in ("target", "task")}
    if "columns" not in options and _series_columns(options):
        study["ignore"] = [*listed(study.get("ignore")), *_series_columns(options)]
    return study | exact_sum_options(options) | {"min_count": min_count}


def study_settings(options: Options) -> dict[str, Any]:
    """Return the values of `--set` for a training's study. Without labels, the sites keep their scales."""
    return (
        {"roles.server.coordinator.options.measures_numbers": False} if options.get("target") is False else {}
    )


def study_guesses(options: Options) -> list[str]:
    """Return the guesses with which a training's study leaves out the columns that are not inputs."""
    options = {"reconstruct": options.get("target") is False, **without_empty(options)}
    return [guess for guess in guesses_for(options) if guess != LATER_WINDOWS]


def _series_columns(options: Options) -> list[str]:
    """Return the columns that order series or mark anomalies, and so are not inputs by default."""
    names = ("series", "time_column", "anomalies") if options.get("window") else ("anomalies",)
    return [
        options[name] for name in names if options.get(name) and (name, options[name]) != ("series", "file")
    ]


def with_series_options(schema: Schema, options: Options) -> Schema:
    """Convert the schema of a table's rows to a schema of the run's samples: see `series_schema`."""
    window = options.get("window") or 0
    reconstructs = options.get("target") is False
    if not window and not reconstructs:
        return schema
    return series_schema(
        schema,
        window=window,
        horizon=options.get("horizon") or 0,
        reconstructs=reconstructs,
        resample=canonical_step(options.get("resample")),
    )


def exact_sum_options(options: Options) -> dict[str, Any]:
    """Return the option `updates` that gives a study or survey the secure sum of a training, or `{}`."""
    secure = find_step("secure-sum", steps_in(options))
    if secure is None:
        return {}
    kept = {key: value for key, value in secure.items() if key not in ("bits", "limit")}
    return {"updates": [{"secure-sum": kept} if kept else "secure-sum"]}


def schema_from_study(study: Mapping[str, Any], options: Options, notes: ShownNotes) -> dict[str, Any]:
    """Return the option `schema` for a section `federated`, from the content of `statistics.json`.

    `notes` gets the caveats and warnings about the columns, categories and classes that the schema lacks.

    Raises:
        CommandError: the study lacks a column or the classes, or a column has outliers.
    """
    options = without_empty(options)
    for omitted in describe_omitted_sites(study):
        notes.say(f"warning: the study ignores {omitted}; a site that lacks a usable input cannot train")
    described = study["columns"] | study.get("unmeasured", {})
    columns = {key_of(name): {**column, "name": name} for name, column in described.items()}
    has_labels = options.get("target") is not False

    def columns_named_in(option: str) -> list[Any]:
        """Return the study's descriptions of the columns that an option names."""
        for name in (name for name in listed(options.get(option)) if key_of(name) not in columns):
            raise CommandError(
                f"{option!r} names {name!r}, which no site has shown; they have {some(described)}"
            )
        return [columns[key_of(name)] for name in listed(options.get(option))]

    targets = columns_named_in("target")
    if not targets and has_labels:
        raise CommandError(f"name the 'target'; the study has {some(study['columns'])}")
    others = [*(each["name"] for each in targets), *listed(options.get("ignore"))]
    if "columns" not in options:
        others += [*listed(options.get("by")), *listed(options.get("group")), *_series_columns(options)]
        others += _dates_without_use(described, options)
    left_out = set(map(key_of, others))
    types = {key_of(name): kind for name, kind in options.get("types", {}).items()}
    inputs = []
    missing_by_sites: dict[tuple[str, ...], list[str]] = {}
    for column in columns_named_in("columns") or columns.values():
        key = key_of(column["name"])
        if key in left_out:
            continue
        if column["lacking"] and "columns" not in options:
            missing_by_sites.setdefault(tuple(column["lacking"]), []).append(column["name"])
            continue
        found: Input | None = Input(column["name"], column["kind"])
        if has_labels or column["kind"] == "category":
            found = _column_as_input(column, types.get(key), study["min_count"], notes)
        if found is not None:
            inputs.append(found)
    for sites, names in missing_by_sites.items():
        notes.add_caveat(Caveat(CaveatKind.COLUMNS_LEFT_OUT, tuple(names), sites))
    if missing_by_sites:
        notes.say("if a column has another name there, use 'rename'; if it is empty, list it in 'columns'")
    if options.get("horizon"):  # the past of the targets is an input too
        options = {**options, "task": "regression"}
        inputs += map(_forecast_target, targets)
    if not inputs:
        raise CommandError(f"the study has no column from which to predict; check 'columns', or {OWN_SCHEMA}")
    _refuse_outliers([*(columns[key_of(each.name)] for each in inputs), *targets], options)
    if not has_labels:
        return with_series_options(Schema("regression", inputs=inputs), options).to_dict()
    of_rows = Schema(
        shape=(sum(each.width for each in inputs),),
        target=[each["name"] for each in targets],
        inputs=inputs,
        samples=targets[0]["all"].get("count", 0),
        **_target_fields(targets, options, study["min_count"], notes),
    )
    return with_series_options(of_rows, options).to_dict()


def _refuse_outliers(columns: list[Options], options: Options) -> None:
    """Raise CommandError if a few values have set a scale. Only the published totals of all sites count."""
    names = [
        column["name"]
        for column in columns
        if column["kind"] == "number"
        and range_of(column["name"], options.get("valid")) is None
        and has_inflated_deviation(column.get("all", {}))
    ]
    if names:
        raise CommandError(outlier_message(sorted(set(names))))


def _dates_without_use(columns: Options, options: Options) -> list[str]:
    """Return the columns of dates that are not inputs: the time of a series, or all without labels."""
    dates = [name for name, column in columns.items() if column["kind"] == "date"]
    is_time_unnamed = options.get("window") and not options.get("time_column")
    if is_time_unnamed and len(dates) > 1:
        raise CommandError(f"'time_column' is missing; choose the one that orders the rows: {some(dates)}")
    return dates if is_time_unnamed or options.get("target") is False else []


def _forecast_target(column: Options) -> Input:
    """Convert a target in a study to an input. Raise CommandError unless the study has its numbers."""
    if column["kind"] != "number" or not column["all"].get("count"):
        raise CommandError(
            f"'horizon' needs numbers to forecast, and the study has none of {column['name']!r}"
        )
    mean, std = _mean_and_deviation(column)
    return Input(column["name"], "number", count=column["all"]["count"], mean=mean, std=std)


def _column_as_input(column: Options, given: Any, min_count: int, notes: ShownNotes) -> Input | None:
    """Convert a column of a study to an input of the model. Warn and return None if it cannot be one.

    `given` is the column's entry in the option `types`.
    """
    name = column["name"]
    count = column["all"].get("count", 0)
    if isinstance(given, list):
        categories = list(map(name_of, given))
    else:
        categories = sorted(column.get("categories") or ())
    if column["kind"] != "category":
        if count:
            mean, std = _mean_and_deviation(column)
            return Input(name, column["kind"], count=count, mean=mean, std=std)
        reason = f"it has fewer than {min_count} values"
    elif categories:
        if not isinstance(given, list) and _has_hidden_categories(column):
            notes.say(
                f"warning: rare categories of {name!r} count as missing; to keep them, list all in 'types'"
            )
        return Input(name, "category", categories)
    else:
        reason = f"no category has {min_count} rows"
    notes.say(f"warning: the column {name!r} is not used: {reason}")
    return None


def _target_fields(targets: list[Any], options: Options, min_count: int, notes: ShownNotes) -> dict[str, Any]:
    """Return the fields of `Schema` that describe the targets."""
    first = targets[0]
    task = options.get("task")
    if len(targets) == 1 and first["kind"] == "category":
        classes = sorted(first["categories"])
        if all(each.removeprefix("-").isdecimal() for each in classes):
            classes.sort(key=int)
        counts = dict(zip(first["categories"], first["all"].get("counts", ()), strict=False))
        hidden_rows = first["all"].get("count", 0) - sum(filter(None, counts.values()))
        classes = with_positive_last(classes, [counts.get(name) or hidden_rows for name in classes])
        if "classes" in options:
            classes = list(map(name_of, options["classes"]))
        elif len(classes) < 2:
            raise CommandError(
                f"fewer than two classes of {first['name']!r} have {min_count} rows; set 'classes', "
                "or write 'task: regression' if it is a quantity"
            )
        elif _has_hidden_categories(first):
            notes.say(
                f"warning: {first['name']!r} may have rare classes besides {some(classes)}; set 'classes'"
            )
        return {"task": "classification", "classes": classes, "class_counts": _in_order(counts, classes)}
    if len(targets) > 1 and task is None:
        raise CommandError(
            "a study cannot tell what several targets mean; write 'task: regression' or multilabel"
        )
    if len(targets) > 1 and task != "regression":
        return {"task": task, "classes": [each["name"] for each in targets]}
    for each in (each for each in targets if each["kind"] == "category" or not each["all"].get("count")):
        raise CommandError(f"the study has no numbers of {each['name']!r}; check 'target' and 'task'")
    means, deviations = zip(*map(_mean_and_deviation, targets), strict=True)
    return {"task": "regression", "target_mean": list(means), "target_std": list(deviations)}


def _in_order(counts: Mapping[str, int | None], classes: list[str]) -> tuple[int, ...]:
    """Return a study's count of each class, or `()` if it does not show them all."""
    found = dict(zip(positions(list(counts), classes).tolist(), counts.values(), strict=True))
    ordered = tuple(round(found.get(place) or 0) for place in range(len(classes)))
    return ordered if all(count > 0 for count in ordered) else ()


def _has_hidden_categories(column: Options) -> bool:
    """Tell whether rows may be in categories that the study has not named."""
    return bool(column["all"].get("counts", [0])[-1] != 0)


def _mean_and_deviation(column: Options) -> tuple[float, float]:
    """Return the mean and the deviation of all rows. If they are hidden, estimate them from the histogram."""
    figures = column["all"]
    if "mean" in figures:
        return figures["mean"], figures.get("std", 0.0) * (1 - 1 / figures["count"]) ** 0.5
    edges = column["edges"]
    counts = [1 if each is None else each for each in figures["counts"]]
    is_discrete = column.get("whole") and edges[1] - edges[0] <= 1
    values = [low if is_discrete else (low + high) / 2 for low, high in pairwise(edges)]
    shares = [(value, count / sum(counts)) for value, count in zip(values, counts, strict=True)]
    mean = sum(value * share for value, share in shares)
    return mean, sum((value - mean) ** 2 * share for value, share in shares) ** 0.5
