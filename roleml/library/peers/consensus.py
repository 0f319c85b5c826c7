"""A measure of how far the models of several peers differ."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

#: the numbers of each model that are compared at a time, so that large layers need little memory
_CHUNK = 1 << 17


def spread(models: Sequence[Mapping[str, Any]]) -> float:
    """Return the root of the mean squared distance between the models and their mean, over all parameters.

    0 means consensus. Models are dicts with the same keys and shapes, whose values are arrays, or can be
    converted by `numpy.asarray`. This is the consensus distance of Lian et al., "Can Decentralized Algorithms
    Outperform Centralized Algorithms?", NeurIPS 2017 (arXiv:1705.09056), per parameter.

    Raises:
        ValueError: there are no models.
    """
    if not models:
        raise ValueError("cannot measure the distance of no models")
    total, count = 0.0, 0
    for name in models[0]:
        rows = [np.asarray(model[name]).reshape(-1) for model in models]
        for at in range(0, max(row.size for row in rows), _CHUNK):
            stacked = np.stack([row[at : at + _CHUNK].astype(np.float64) for row in rows])
            total += float(np.square(stacked - stacked.mean(axis=0)).sum())
            count += stacked.size
    return math.sqrt(total / count) if count else 0.0
