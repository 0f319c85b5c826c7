"""The terms of a secure sum for the clients' mean metrics, and for their columns with outliers."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from typing import Any

from roleml.library.models.arrays import as_array, is_numeric
from roleml.library.secure.vector import LARGEST_FLOAT, Arrays

SAMPLES, PREFIX = "samples", "metrics."
#: the start of the name of the term that counts the clients with outliers; the names of the columns follow
OUTLIERS = "outliers in "


def metric_terms(samples: float, metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return a client's terms for its number of samples, and for the metrics that are single numbers."""
    terms: dict[str, Any] = {SAMPLES: float(samples)}
    for name, value in metrics.items():
        if is_numeric(value) and (array := as_array(value)).size == 1:
            weighted = float(samples) * array.item()
            known = samples and abs(weighted) < LARGEST_FLOAT  # a metric may be NaN
            terms[f"{PREFIX}{name}"] = [weighted, float(samples), 1.0] if known else [0.0, 0.0, 0.0]
    return terms


def means_of(total: Arrays) -> dict[str, tuple[float, int]]:
    """Return the mean of each metric, and the number of clients that have it. With only one, it is NaN."""
    sums = {
        name.removeprefix(PREFIX): each.tolist() for name, each in total.items() if name.startswith(PREFIX)
    }
    return {
        name: (weighted / samples if count > 1 and samples else math.nan, round(count))
        for name, (weighted, samples, count) in sums.items()
    }


def outlier_terms(flags: Mapping[str, bool]) -> dict[str, Any]:
    """Return a client's term that has 1 for each column with outliers, or `{}` without columns."""
    return {OUTLIERS + json.dumps(list(flags)): list(map(int, flags.values()))} if flags else {}


def columns_with_outliers(total: Arrays) -> list[str]:
    """Return the columns that any client has flagged in a sum of `outlier_terms`."""
    return [
        column
        for name, counts in total.items()
        if name.startswith(OUTLIERS)
        for column, count in zip(json.loads(name.removeprefix(OUTLIERS)), counts, strict=True)
        if count
    ]
