"""The schema of windows or of a reconstruction, given the schema of a table's rows."""

from __future__ import annotations

import math
from dataclasses import replace

from roleml.library.data.common.schema import Schema


def series_schema(
    of_rows: Schema, *, window: int, horizon: int, reconstructs: bool, resample: str | float | None
) -> Schema:
    """Return the schema of a model's samples. `window` and `horizon` are 0 if the run has none.

    For a forecast, the targets must be the last inputs of `of_rows`. Each step gets their scales.
    A reconstruction has no scales, since each client keeps its own.
    """
    width = sum(column.width for column in of_rows.inputs)
    shape = (window, width) if window else (width,)
    schema = replace(of_rows, shape=shape, window=window, horizon=horizon, resample=resample)
    if horizon:
        targets = schema.inputs[-len(schema.target) :]
        means = [column.mean for column in targets] * horizon
        deviations = [column.std for column in targets] * horizon
        return replace(schema, task="regression", classes=[], target_mean=means, target_std=deviations)
    if not reconstructs:
        return schema
    size = math.prod(shape)
    return replace(
        schema,
        task="regression",
        classes=[],
        target=[],
        inputs=[replace(column, count=0, mean=0.0, std=1.0) for column in schema.inputs],
        target_mean=[0.0] * size,
        target_std=[1.0] * size,
        reconstructs=True,
    )


def why_records_are_exposed(schema: Schema) -> str | None:
    """Return the reason why record-level DP would state a false epsilon for these samples, if it would."""
    if schema.window:
        return "record-level DP protects one sample, but a row is in many windows"
    if schema.reconstructs:
        return "record-level DP cannot protect a client's local scaling, which depends on each of its rows"
    return None
