"""The search for columns in which a few extreme values, such as a sensor's 65535, dwarf all others."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.schema import moments
from roleml.library.data.common.strings import some
from roleml.library.data.tables.table import Table

#: the quantiles that describe the usual values, by their names in federated statistics
_QUANTILES = {"5%": 0.05, "25%": 0.25, "75%": 0.75, "95%": 0.95}
#: The quantiles come from at most so many rows, and need at least so many values.
_SAMPLED_ROWS = 1000
_FEWEST_VALUES = 20
#: The central 90% of a column without a long tail span at most so many interquartile ranges.
_COMPACT = 4
#: the largest deviation of such a column, in widths of its central 90%; a normal distribution has 0.3
_COMPACT_LIMIT = 1.5
#: the same for a column with a long tail; log-normal incomes have about 2
_LONG_TAIL_LIMIT = 8
#: the largest deviation of any column, in interquartile ranges; these incomes have about 15
_SKEWED_LIMIT = 200


def outlier_message(names: Sequence[str]) -> str:
    """Return the error or warning for the columns that have outliers. It has no value, count or site."""
    noun = "column" if len(names) == 1 else "columns"
    ranges = ", ".join(f"{name}: [LOW, HIGH]" for name in names)
    return (
        f"a few extreme values in the {noun} {some(map(repr, names))} dwarf all others, which can ruin the "
        f"model; if they are faulty readings, write 'valid: {{{ranges}}}' (on the command line, "
        "--valid-ranges). If they are real, write [null, null] as the range"
    )


def has_inflated_deviation(figures: Mapping[str, Any]) -> bool:
    """Return True if a column's `std` is far too large for its `quantiles`, as in federated statistics."""
    quantiles = figures.get("quantiles", {})
    deviation = figures.get("std", 0)
    if not {"25%", "75%"} <= quantiles.keys():
        return False
    spread = quantiles["75%"] - quantiles["25%"]
    if {"5%", "95%"} <= quantiles.keys():  # a small study hides them
        central = quantiles["95%"] - quantiles["5%"]
        if 0 < central <= _COMPACT * spread:
            return bool(deviation > _COMPACT_LIMIT * central)
        if not spread or quantiles["5%"] == quantiles["25%"]:  # one value, such as 0, is very common
            spread = central
        elif deviation > _LONG_TAIL_LIMIT * central:
            return True
    return bool(0 < _SKEWED_LIMIT * spread < deviation)


def find_outliers(table: Table, names: Collection[str], rows: Array) -> list[str]:
    """Return those of these columns of numbers that have outliers in these rows.

    Only the table's own values count. With the scales of a run, its submitter could search for a value.
    """
    if not names or len(rows) < _FEWEST_VALUES:
        return []
    places = [table.columns[name].at for name in names]
    _, _, deviations = moments(table.rows[block][:, places] for block in blocks(rows))
    chosen = np.random.default_rng(0).choice(rows, min(len(rows), _SAMPLED_ROWS), replace=False)
    sample = np.sort(table.rows[np.sort(chosen)][:, places], axis=0)  # missing values come last
    found = []
    for at, (name, count) in enumerate(zip(names, (~np.isnan(sample)).sum(axis=0).tolist(), strict=True)):
        if count < _FEWEST_VALUES:
            continue
        quantiles = {key: sample[round(share * (count - 1)), at] for key, share in _QUANTILES.items()}
        if has_inflated_deviation({"std": deviations[at], "quantiles": quantiles}):
            found.append(name)
    return found
