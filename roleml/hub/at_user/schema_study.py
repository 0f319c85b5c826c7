"""The schema of a submitted training from a study of all devices: an ordinary run, within their rules."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.options import STUDY
from roleml.library.data.options import DIVISION, listed
from roleml.library.data.schema import Input, Schema
from roleml.library.data.strings import key_of, name_of, some
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

OWN_SCHEMA = "add 'schema: !include schema.json'; a device makes that file with: roleml data ITS_DATA --json"

Options = Mapping[str, Any]


def has_noise(options: Options) -> bool:
    """Tell whether a section `federated` asks for differential privacy, which an exact study lacks."""
    return options.get("epsilon") is not None or "noise" in _steps(options)


def secure_sum_threshold(options: Options) -> int:
    """Return the number of devices without which the secure sums of a short form never end, or else 0."""
    step = _steps(options).get("secure-sum")
    return 0 if step is None else step["threshold"] if type(step.get("threshold")) is int else 2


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
    if not (targets := listed(options.get("target"))):
        raise CommandError(
            f"{options.get('data')} is not on this machine. If the devices have it as a table, name its "
            f"'target', and a study of them finds the columns. For other data, {OWN_SCHEMA}"
        )
    if options.get("task") == "multilabel" and len(targets) == 1:
        raise CommandError(f"a study does not find the labels in lists; {OWN_SCHEMA}")
    unused = {*DIVISION, "updates", "epsilon", "delta", "seed", "workers", "stack", "separate_actors"}
    study = {key: value for key, value in options.items() if key in STUDY.fields.keys() - unused}
    if len(targets) > 1:  # each one is described as an input
        study = {key: value for key, value in study.items() if key not in ("target", "task", "classes")}
        study |= {"columns": [*study["columns"], *targets]} if "columns" in study else {}
    if "group" in options and "columns" not in options and options["group"] != options.get("by"):
        study["ignore"] = [*listed(study.get("ignore")), options["group"]]
    secure = _steps(options).get("secure-sum")
    if secure is not None:
        kept = {key: value for key, value in secure.items() if key not in ("bits", "limit")}
        study["updates"] = [{"secure-sum": kept} if kept else "secure-sum"]
    return study | {"min_count": min_count}


def schema_from_study(study: Mapping[str, Any], options: Options) -> dict[str, Any]:
    """Return the option `schema` for a section `federated`, from the content of `statistics.json`.

    Raises:
        CommandError: the study lacks a column or the classes.
    """
    options = without_empty(options)
    columns = {key_of(name): {**column, "name": name} for name, column in study["columns"].items()}

    def find(option: str) -> list[Any]:
        for name in (name for name in listed(options.get(option)) if key_of(name) not in columns):
            raise CommandError(
                f"{option!r} names {name!r}, which no device has shown; they have {some(study['columns'])}"
            )
        return [columns[key_of(name)] for name in listed(options.get(option))]

    if not (targets := find("target")):
        raise CommandError(f"name the 'target'; the study has {some(study['columns'])}")
    others = [*(each["name"] for each in targets), *listed(options.get("ignore"))]
    others += [] if "columns" in options else [*listed(options.get("by")), *listed(options.get("group"))]
    left_out = set(map(key_of, others))
    types = {key_of(name): kind for name, kind in options.get("types", {}).items()}
    inputs = []
    for column in find("columns") or columns.values():
        if (key := key_of(column["name"])) not in left_out:
            found = _input(column, types.get(key), study["min_count"], is_named="columns" in options)
            inputs += [found] if found else []
    if not inputs:
        raise CommandError(f"the study has no column from which to predict; check 'columns', or {OWN_SCHEMA}")
    return Schema(
        shape=(sum(each.width for each in inputs),),
        target=[each["name"] for each in targets],
        inputs=inputs,
        samples=targets[0]["all"].get("count", 0),
        **_task(targets, options, study["min_count"]),
    ).to_dict()


def _steps(options: Options) -> dict[str, Mapping[str, Any]]:
    """Return the options of each step in `updates`, by its name."""
    steps = (each if isinstance(each, Mapping) else {each: None} for each in listed(options.get("updates")))
    return {
        str(name): own if isinstance(own, Mapping) else {} for step in steps for name, own in step.items()
    }


def _input(column: Options, given: Any, min_count: int, *, is_named: bool) -> Input | None:
    """Return a column as an input, or warn that it is not used."""
    name, count = column["name"], column["all"].get("count", 0)
    if column["lacking"] and not is_named:
        reason = (
            f"it has no values at {some(column['lacking'])}; if it is only empty there, list it in 'columns'"
        )
    elif column["kind"] != "category":
        if count:
            mean, std = _scale(column)
            return Input(name, column["kind"], count=count, mean=mean, std=std)
        reason = f"it has fewer than {min_count} values"
    elif categories := list(map(name_of, given)) if isinstance(given, list) else sorted(column["categories"]):
        if not isinstance(given, list) and _has_unnamed(column):
            logger.warning("rare categories of %r count as missing; to keep them, list all in 'types'", name)
        return Input(name, "category", categories)
    else:
        reason = f"no category has {min_count} rows"
    logger.warning("the column %r is not used: %s", name, reason)
    return None


def _task(targets: list[Any], options: Options, min_count: int) -> dict[str, Any]:
    """Return the fields of `Schema` that describe the targets."""
    first, task = targets[0], options.get("task")
    if len(targets) == 1 and first["kind"] == "category":
        classes = sorted(first["categories"])
        if all(each.removeprefix("-").isdecimal() for each in classes):
            classes.sort(key=int)
        if "classes" in options:
            classes = list(map(name_of, options["classes"]))
        elif len(classes) < 2:
            raise CommandError(
                f"fewer than two classes of {first['name']!r} have {min_count} rows; set 'classes'"
            )
        elif _has_unnamed(first):
            logger.warning("%r may have rare classes besides %s; set 'classes'", first["name"], some(classes))
        return {"task": "classification", "classes": classes}
    if len(targets) > 1 and task is None:
        raise CommandError(
            "a study cannot tell what several targets mean; write 'task: regression' or multilabel"
        )
    if len(targets) > 1 and task != "regression":
        return {"task": task, "classes": [each["name"] for each in targets]}
    for each in (each for each in targets if each["kind"] == "category" or not each["all"].get("count")):
        raise CommandError(f"the study has no numbers of {each['name']!r}; check 'target' and 'task'")
    means, deviations = zip(*map(_scale, targets), strict=True)
    return {"task": "regression", "target_mean": list(means), "target_std": list(deviations)}


def _has_unnamed(column: Options) -> bool:
    """Tell whether rows may be in categories that the study has not named."""
    return bool(column["all"].get("counts", [0])[-1] != 0)


def _scale(column: Options) -> tuple[float, float]:
    """Return the mean and the deviation of all rows. If they are hidden, estimate them from the histogram."""
    figures = column["all"]
    if "mean" in figures:
        return figures["mean"], figures.get("std", 0.0) * (1 - 1 / figures["count"]) ** 0.5
    edges, counts = column["edges"], [1 if each is None else each for each in figures["counts"]]
    is_discrete = column.get("whole") and edges[1] - edges[0] <= 1
    values = [low if is_discrete else (low + high) / 2 for low, high in pairwise(edges)]
    shares = [(value, count / sum(counts)) for value, count in zip(values, counts, strict=True)]
    mean = sum(value * share for value, share in shares)
    return mean, sum((value - mean) ** 2 * share for value, share in shares) ** 0.5
