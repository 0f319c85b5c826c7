"""The option `valid`: a column's values outside a range count as missing."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np

from roleml.library.data.common.rare_values import number_blocks
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import key_of
from roleml.library.floors import floors

#: the lowest and the highest valid value of each column; None leaves an end open
Ranges = Mapping[str, Sequence[float | None]]


def range_of(name: str, ranges: Ranges | None) -> tuple[float, float] | None:
    """Return the ends of a column's range, with infinity for an open end, or None if it has no range."""
    for column, (low, high) in (ranges or {}).items():
        if key_of(column) == key_of(name):
            return -math.inf if low is None else low, math.inf if high is None else high
    return None


def invalid_rows(values: Array, low: float, high: float) -> Array:
    """Return a mask of the values that count as missing, because of a range.

    A site with `min_count` divides its sorted values into blocks of at least that size, and drops each block
    that has an invalid value. The blocks do not depend on the range, so no two ranges differ by a few rows.
    """
    is_outside = (values < low) | (values > high)
    least = min(floors().least_rows, floors().blur)  # either is 1 if noise protects the rows instead
    if least == 1 or not is_outside.any():
        return np.asarray(is_outside)
    count = np.count_nonzero(~np.isnan(values))
    order = np.argsort(values, kind="stable")[:count]
    blocks = number_blocks(int(count), least)
    is_outside[order] = np.isin(blocks, blocks[is_outside[order]])
    return np.asarray(is_outside)


def columns_with_invalid_scale(schema: Schema, ranges: Ranges | None) -> list[str]:
    """Return the columns whose mean or deviation in a schema cannot come from values within their range."""
    if schema.reconstructs:  # each client has its own scales
        return []
    scales = {each.name: (each.mean, each.std) for each in schema.inputs if each.kind == "number"}
    if len(schema.target) == len(schema.target_mean) and not schema.horizon:
        scales |= zip(schema.target, zip(schema.target_mean, schema.target_std, strict=True), strict=True)
    names = []
    for name, (mean, deviation) in scales.items():
        low, high = range_of(name, ranges) or (-math.inf, math.inf)
        if deviation and (not low <= mean <= high or deviation > 0.51 * (high - low)):  # at most half
            names.append(name)
    return names
