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
#: One value this many times the central 90% away spoils a training, however many rows there are.
_FAR = 100


def outlier_warning(names: Sequence[str]) -> str:
    """Return the warning for the columns that have outliers. It has no value, count or site."""
    noun = "column" if len(names) == 1 else "columns"
    return (
        f"a few extreme values in the {noun} {some(map(repr, names))} dwarf all others, which can ruin the "
        f"model; if they are faulty readings, write 'valid: {{{names[0]}: [LOW, HIGH]}}' "
        "(on the command line, --valid-ranges)"
    )


def has_inflated_deviation(figures: Mapping[str, Any]) -> bool:
    """Return True if a column's `std` is far too large for its `quantiles`, as in federated statistics.

    Both limits are several times the deviation of a normal, uniform or exponential distribution.
    """
    quantiles = figures.get("quantiles", {})
    for low, high, limit in (("5%", "95%", 2), ("25%", "75%", 20)):
        is_known = low in quantiles and high in quantiles
        if is_known and 0 < limit * (quantiles[high] - quantiles[low]) < figures.get("std", 0):
            return True
    return False


def find_outliers(table: Table, names: Collection[str], rows: Array) -> list[str]:
    """Return those of these columns of numbers that have outliers in these rows.

    Only the table's own values count. With the scales of a run, its submitter could search for a value.
    """
    if not names or len(rows) < _FEWEST_VALUES:
        return []
    places = [table.columns[name].at for name in names]
    lowest = np.full(len(places), np.inf)
    highest = -lowest

    def read(block: Array) -> Array:
        values: Array = table.rows[block][:, places]
        np.fmin(lowest, np.fmin.reduce(values), out=lowest)
        np.fmax(highest, np.fmax.reduce(values), out=highest)
        return values

    _, _, deviations = moments(map(read, blocks(rows)))
    chosen = np.random.default_rng(0).choice(rows, min(len(rows), _SAMPLED_ROWS), replace=False)
    sample = np.sort(table.rows[np.sort(chosen)][:, places], axis=0)  # missing values come last
    found = []
    for at, (name, count) in enumerate(zip(names, (~np.isnan(sample)).sum(axis=0).tolist(), strict=True)):
        if count < _FEWEST_VALUES:
            continue
        quantiles = {key: sample[round(share * (count - 1)), at] for key, share in _QUANTILES.items()}
        distance = max(highest[at] - quantiles["95%"], quantiles["5%"] - lowest[at])
        is_far = 0 < _FAR * (quantiles["95%"] - quantiles["5%"]) < distance
        if is_far or has_inflated_deviation({"std": deviations[at], "quantiles": quantiles}):
            found.append(name)
    return found
