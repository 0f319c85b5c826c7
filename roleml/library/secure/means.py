"""Means of metrics over the samples of all clients, as terms of a secure sum."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from roleml.library.models.arrays import as_array, is_numeric
from roleml.library.secure.vector import LARGEST_FLOAT, Arrays

SAMPLES, PREFIX = "samples", "metrics."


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
