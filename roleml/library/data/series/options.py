"""The combinations of options that windows and reconstruction cannot honour."""

from __future__ import annotations

from roleml.library.data.common.options import DataOptions, listed
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import key_of
from roleml.shared.errors import option_error

#: the options that decide which windows a table has
WINDOW_OPTIONS = ("window", "horizon", "stride", "series", "resample", "latest")
#: the options for learning without labels
_ANOMALY_OPTIONS = (
    "reconstruct",
    "anomalies",
    "anomaly_quantile",
    "threshold_without_anomalies",
    "calibrate",
)
SERIES_OPTIONS = frozenset((*WINDOW_OPTIONS, *_ANOMALY_OPTIONS))


def check_series_options(options: DataOptions) -> None:
    """Raise ValueError if an option for windows or anomalies lacks another one, or contradicts it."""
    for name in WINDOW_OPTIONS:
        if getattr(options, name) is not None and not options.window:
            raise option_error(name, "needs windows; add 'window' with the number of rows that a model gets")
    for name in _ANOMALY_OPTIONS:
        if getattr(options, name) and options.target is not False:
            raise option_error(name, "is for learning without labels; write 'target: false', or remove it")
        if getattr(options, name) and options.reconstruct is False:
            raise option_error(name, "has no effect with 'reconstruct: false'; remove one of them")
    if options.threshold_without_anomalies and not options.anomalies:
        raise option_error(
            "threshold_without_anomalies", "needs a column that marks known anomalies; name it as 'anomalies'"
        )
    if options.window:
        _check_windows(options)
    if options.calibrate not in (None, "client"):
        _check_calibration_of_series(options)
    if options.reconstructs:
        _refuse(options, ("task", "classes"), "without labels", unless="regression")
    if options.window or options.reconstructs:
        reason = "on windows" if options.window else "on a reconstruction"
        _refuse(options, ("augment", "transforms", "raw", "text", "files", "ignore_index"), reason)
    if options.anomalies and key_of(options.anomalies) in map(key_of, listed(options.columns)):
        raise option_error("anomalies", "is never an input; remove it from 'columns'")


def _check_windows(options: DataOptions) -> None:
    for way in options.ways:
        if way != "by":
            raise option_error(
                way, "divides single samples, and windows overlap; use only 'clients' or 'by' with 'window'"
            )
    if options.horizon and options.target is False:
        raise option_error("horizon", "needs a column to forecast; name it as 'target'")
    if options.horizon:
        _refuse(options, ("task", "classes"), "on a forecast, which is a regression", unless="regression")


def _check_calibration_of_series(options: DataOptions) -> None:
    if options.calibrate != "series":
        raise option_error("calibrate", f"is {options.calibrate!r}; write 'client' or 'series'")
    if options.group is not None:
        raise option_error(
            "calibrate",
            "needs training rows of each series, and 'group' holds out whole ones; name that column as "
            "'series' instead",
        )
    if options.series is None:
        raise option_error("calibrate", "needs the column that names each row's series; name it as 'series'")


def _refuse(options: DataOptions, names: tuple[str, ...], reason: str, unless: str | None = None) -> None:
    for name in names:
        if getattr(options, name) not in (None, False, unless):
            raise option_error(name, f"has no effect {reason}; remove it")


def check_schema(schema: Schema, options: DataOptions) -> None:
    """Raise ValueError unless a given schema describes the samples that these options make."""
    for name in ("window", "horizon", "resample"):
        stated = getattr(schema, name) or 0
        if stated != (getattr(options, name) or 0):
            has = f"is for '{name}: {stated}'" if stated else f"was made without {name!r}"
            raise option_error("schema", f"{has}; use the same {name!r} for the schema and the run")
    if schema.reconstructs != options.reconstructs:
        advice = "write 'target: false'" if schema.reconstructs else "make it with 'reconstruct: true'"
        raise option_error("schema", f"does not fit the run's 'target'; {advice}")
    inputs = [key_of(column.name) for column in schema.inputs]
    if options.anomalies and key_of(options.anomalies) in inputs:
        raise option_error("anomalies", "is never an input; remove it from the inputs of 'schema'")
    targets = list(map(key_of, schema.target))
    if schema.horizon and inputs[-len(targets) :] != targets:
        raise option_error("schema", "must have the targets of a forecast as its last inputs")
    if schema.window and not schema.horizon and not set(targets).isdisjoint(inputs):
        raise option_error("schema", "has the target as an input, which needs 'horizon'")
