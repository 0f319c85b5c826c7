"""The options of a sweep, and its file."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any

from roleml.core.builders.errors import ConfigError, Problems
from roleml.core.builders.value_types import Anything, Field, Integer, MappingOf, Record, Text, without_empty
from roleml.runs.finding import find_folder
from roleml.shared.paths import is_dir
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml_with_marks


@dataclass(frozen=True)
class SweepOptions:
    """The section `sweep` of a file."""

    config: Annotated[str, "the configuration of the experiment, relative to this file"] = "config.yaml"
    settings: Annotated[
        Mapping[str, Any],
        Field(
            MappingOf(Text("the name of a setting"), Anything(), "settings to their values"),
            "for each setting, a list of values, or a range such as {low: 0.01, high: 1, log: true}",
        ),
    ] = field(default_factory=dict)
    trials: Annotated[
        int | None, Field(Integer(1), "the number of random combinations; without this key, all are run")
    ] = None
    seeds: Annotated[int, Field(Integer(1), "the number of runs with each combination")] = 1
    metric: Annotated[
        str | None,
        Field(Text("a metric"), "the metric that ranks the runs, such as loss or cost:min"),
    ] = None
    end_bad_after: Annotated[
        int | None,
        Field(Integer(1), "from this round on, end runs that are worse than the median of the complete ones"),
    ] = None


SWEEP = Record.of(SweepOptions, "sweep", "a sweep")
_FILE = Record("sweep_file", "the file of a sweep", {"sweep": Field(SWEEP, "the sweep")})


def find_config(name: str) -> Path:
    """Return the path of a file, or the folder of a run by its name, its id, or `last`."""
    with suppress(CommandError):  # reading the path reports that it does not exist
        if name.lower().endswith((".yaml", ".yml")):
            return Path(name)
        return find_folder(name)
    return Path(name)


def read_sweep(path: Path) -> SweepOptions:
    """Read the file of a sweep. Any other file, or a run, is the configuration of a sweep without settings.

    Raises:
        CommandError: the file cannot be read, or has errors.
    """
    if is_dir(path):
        return SweepOptions(str(path))
    with reading(path):
        content, marks = load_yaml_with_marks(path)
    if not isinstance(content, Mapping) or "sweep" not in content:
        return SweepOptions(str(path))
    problems = Problems(marks)
    try:
        _FILE.check(content, (), problems)
        problems.raise_if_any()
        options = SweepOptions(**without_empty(content["sweep"] or {}))
        for name, values in options.settings.items():
            text = _error_in_values(values, random=options.trials is not None)
            if text:
                problems.add(("sweep", "settings", name), text)
        problems.raise_if_any()
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    listed = {
        name: each if isinstance(each, list | Mapping) else [each] for name, each in options.settings.items()
    }
    return replace(options, config=str(path.parent / options.config), settings=listed)


def _error_in_values(values: Any, *, random: bool) -> str | None:
    """Return the error message for a setting's list or range, or None. A range needs a `random` search."""
    if not isinstance(values, Mapping):
        if values == []:
            return "the list is empty; write at least one value"
        return None
    bounds = [values.get("low"), values.get("high")]
    if not values.keys() <= {"low", "high", "log"} or not all(type(each) in (int, float) for each in bounds):
        return "expected a list of values, or a range such as {low: 0.01, high: 1, log: true}"
    if not values["low"] < values["high"]:
        return "'low' must be below 'high'"
    if values.get("log") and values["low"] <= 0:
        return "with 'log', 'low' must be above 0"
    if random:
        return None
    return "a range needs a random search; add its number of runs, as in 'trials: 20'"
