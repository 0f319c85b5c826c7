"""The scores of the trivial answers: repeating the last value, and reconstructing each sample as the mean."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from roleml.library.data.common.reader_tools import Array


def error_scores(blocks_of_errors: Iterable[Array]) -> dict[str, float]:
    """Return `mae` and `rmse` as means over the targets, given errors with a target in each last index."""
    absolute = squared = np.zeros(1)
    count = 0
    for errors in blocks_of_errors:
        rows = errors.reshape(-1, errors.shape[-1])
        absolute = absolute + np.abs(rows).sum(axis=0, dtype=float)
        squared = squared + np.square(rows).sum(axis=0, dtype=float)
        count += len(rows)
    return {"mae": float(absolute.mean() / count), "rmse": float(np.sqrt(squared / count).mean())}


def area_under_curve(scores: Array, marks: Array) -> float | None:
    """Return the chance that an anomaly (1) has a higher score than a normal sample (0), if both occur."""
    normal = np.sort(scores[marks == 0])
    anomalous = scores[marks == 1]
    if not len(normal) or not len(anomalous):
        return None
    below = np.searchsorted(normal, anomalous, "left") + np.searchsorted(normal, anomalous, "right")
    return float(below.mean() / (2 * len(normal)))
