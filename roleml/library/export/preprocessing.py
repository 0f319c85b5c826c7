"""The nodes that turn raw columns into a model's inputs, as `Encoder` and `WindowEncoder` do for `predict`.

All columns stand in one matrix of doubles, with a code for each category. So the number of nodes hardly grows
with the columns.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import numpy as np

from roleml.library.export.columns import UNKNOWN_CATEGORY, Column, sample_shape
from roleml.library.export.graph import BATCH, Graph

_LARGEST = float(np.finfo(float).max)


def add_preprocessing(graph: Graph, columns: Sequence[Column], window: int, *, normalize: bool) -> str:
    """Add an input for each column. Return floats of the shape `(batch, steps, features)`."""
    rows = graph.apply("Concat", *(_add_column(graph, column, window) for column in columns), axis=2)
    owners = [column for column in columns for _ in range(column.input.length)]
    is_known = _find_known(graph, rows, owners)
    rows, is_known = _carry_forward(graph, rows, is_known, window)
    fills = [float(UNKNOWN_CATEGORY if each.is_category else each.input.mean) for each in owners]
    rows = graph.apply("Where", is_known, rows, fills)
    if normalize:
        means = [0.0 if each.is_category else float(each.input.mean) for each in owners]
        deviations = [1.0 if each.is_category else float(each.input.std or 1) for each in owners]
        rows = graph.apply("Div", graph.apply("Sub", rows, means), deviations)
    return graph.cast(_one_hot_encode(graph, rows, owners), np.float32)


def _add_column(graph: Graph, column: Column, window: int) -> str:
    """Add a column's input, and return it after `rename`, with the shape `(batch, steps, length)`."""
    graph.add_input(column.name, str if column.is_category else float, [BATCH, *sample_shape(column, window)])
    values = column.name
    if column.is_category:
        codes = graph.apply(
            "LabelEncoder",
            column.name,
            keys_strings=list(column.codes),
            values_int64s=list(column.codes.values()),
            default_int64=UNKNOWN_CATEGORY,
        )
        values = graph.cast(codes, float)
    for old, new in column.replacements.items():
        values = graph.apply("Where", graph.apply("Equal", column.name, old), new, values)
    return graph.reshape(values, [window or 1, column.input.length])


def _find_known(graph: Graph, rows: str, owners: Sequence[Column]) -> str:
    """Return False for NaN, infinity, the markers of `missing`, and values outside of `valid`."""
    lows = [float(UNKNOWN_CATEGORY if each.is_category else max(each.low, -_LARGEST)) for each in owners]
    highs = [float(min(each.high, _LARGEST)) for each in owners]
    is_known = graph.apply(
        "And", graph.apply("GreaterOrEqual", rows, lows), graph.apply("LessOrEqual", rows, highs)
    )
    for markers in itertools.zip_longest(*(each.markers for each in owners), fillvalue=np.nan):
        is_known = graph.apply("And", is_known, graph.apply("Not", graph.apply("Equal", rows, markers)))
    return is_known


def _carry_forward(graph: Graph, rows: str, is_known: str, window: int) -> tuple[str, str]:
    """Replace each missing value by the last known one of its window. Each pass looks twice as far back."""
    distance = 1
    while distance < window:
        earlier = np.maximum(np.arange(window) - distance, 0)
        rows = graph.apply("Where", is_known, rows, graph.apply("Gather", rows, earlier, axis=1))
        is_known = graph.apply("Or", is_known, graph.apply("Gather", is_known, earlier, axis=1))
        distance *= 2
    return rows, is_known


def _one_hot_encode(graph: Graph, rows: str, owners: Sequence[Column]) -> str:
    """Replace each code by a feature for each category of its column."""
    if not any(each.is_category for each in owners):
        return rows
    widths = [each.input.width if each.is_category else 1 for each in owners]
    places = np.repeat(np.arange(len(owners)), widths)
    codes = np.concatenate([np.arange(width, dtype=float) for width in widths])
    is_category = np.repeat([each.is_category for each in owners], widths)
    features = graph.apply("Gather", rows, places, axis=2)
    flags = graph.cast(graph.apply("Equal", features, codes), float)
    return graph.apply("Where", is_category, flags, features)
