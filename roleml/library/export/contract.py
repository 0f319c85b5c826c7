"""The contract of an exported file: the facts that its caller needs, in the types of JSON."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from roleml.library.data.common.sample_values import is_array_of_values
from roleml.library.data.common.time_steps import milliseconds_of
from roleml.library.data.series.timeline import GAP_STEPS
from roleml.library.export.columns import Column, sample_shape
from roleml.library.export.graph import BATCH
from roleml.library.export.outputs import Output
from roleml.library.export.subject import Subject

#: the key of the contract among the file's metadata
METADATA_KEY = "roleml"
_FORMAT = 1
_TYPE_NAMES = {float: "double", str: "string", bool: "bool", int: "int64"}


def describe_contract(
    subject: Subject, columns: Sequence[Column], outputs: Sequence[Output]
) -> dict[str, Any]:
    """Return the contract. docs/reference/onnx.md describes its keys, which are absent without a value."""
    schema = subject.schema
    return _without_empty(
        format=_FORMAT,
        **subject.origin,
        inputs=[_describe_input(column, schema.window) for column in columns],
        outputs=[
            {
                "name": each.name,
                "role": each.role,
                "type": _TYPE_NAMES[each.dtype],
                "shape": [BATCH, *each.shape],
            }
            for each in outputs
        ],
        target=None if schema.reconstructs else schema.target,
        classes=subject.classes,
        threshold=subject.threshold,
        bad_lines="skip" if subject.preparation.options.skips_bad_lines else None,
        **(_describe_windows(subject) if schema.window else {}),
    )


def _describe_input(column: Column, window: int) -> dict[str, Any]:
    ends = [end if math.isfinite(end) else None for end in (column.low, column.high)]
    return _without_empty(
        name=column.name,
        kind=column.input.kind,
        type=_TYPE_NAMES[str if column.is_category else float],
        shape=[BATCH, *sample_shape(column, window)],
        aliases=column.aliases,
        categories=column.input.categories,
        valid=None if ends == [None, None] else ends,
        missing=column.markers,
        unit=column.unit,
        words=column.words,
    )


def _describe_windows(subject: Subject) -> dict[str, Any]:
    schema = subject.schema
    options = subject.preparation.options
    usual_steps = subject.preparation.usual_steps
    step = None if usual_steps is None else usual_steps.median
    if schema.resample is not None:
        step = (
            milliseconds_of(schema.resample) / 1000 if isinstance(schema.resample, str) else schema.resample
        )
    naming = (options.by, None if options.holds_out_clients else options.group, options.series)
    names = [name for name in naming if isinstance(name, str) and not is_array_of_values(name)]
    return {
        "window": schema.window,
        "horizon": schema.horizon or None,
        "time_column": options.time_column,
        "series_columns": [name for name in dict.fromkeys(names) if name not in ("file", "folder")],
        "step": step,
        "resample": schema.resample,
        "gap_steps": GAP_STEPS if schema.resample is None else GAP_STEPS + 1,  # so many steps may be empty
        # The mean of an unfinished step is noisy, which raises an anomaly score. A forecast gains from it.
        "whole_steps_only": True if schema.reconstructs and schema.resample is not None else None,
    }


def _without_empty(**facts: Any) -> dict[str, Any]:
    return {key: value for key, value in facts.items() if value not in (None, "", [], {})}
