"""The search for sliding windows that a user has cut, and that a random split has put on both sides."""

from __future__ import annotations

import math
from collections import Counter

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.source import Source

#: the pairs of neighbours that are compared, and the entries of a sample that are looked for in its neighbour
_PAIRS = 64
_ENTRIES = 32
#: Samples with more numbers are not searched.
_MAX_WIDTH = 20_000
#: A split by time or group leaves fewer pairs of neighbours apart than this share of the held-out samples.
_MIN_SEPARATED = 0.25
#: the standard errors by which two entries must agree more often than by chance
_SIGNIFICANCE = 4.5


def overlaps_training(source: Source, train: Array, held_out: Array) -> bool:
    """Return True if many of the samples `held_out` are shifted copies of a neighbour in `train`."""
    if source.files or source.noun == "texts" or not len(held_out):
        return False
    is_training = np.zeros(len(source.parts) + 1, bool)
    is_training[train] = True
    earlier = np.sort(
        np.concatenate([held_out[is_training[held_out - 1]] - 1, held_out[is_training[held_out + 1]]])
    )
    if len(earlier) < _MIN_SEPARATED * len(held_out):
        return False
    if not 1 < source.flat_inputs(earlier[:1]).size <= _MAX_WIDTH:
        return False
    earlier = earlier[_evenly_spaced(len(earlier), _PAIRS)]
    return _are_shifted(source.flat_inputs(earlier), source.flat_inputs(earlier + 1))


def _are_shifted(earlier: Array, later: Array) -> bool:
    """Return True if several columns of `later` repeat those of `earlier` that lie at one distance.

    In flattened windows, a shift in time is such a distance, whichever axis has the time. A column counts
    if it agrees more often than it does without a shift, and than it does between unrelated samples.
    """
    unrelated = np.roll(earlier, len(earlier) // 2, axis=0)
    min_excess = _SIGNIFICANCE * math.sqrt(0.5 / len(earlier))
    columns = _evenly_spaced(later.shape[1], _ENTRIES)
    distances: Counter[int] = Counter()
    for column in columns:
        values = later[:, [column]]
        agreement = (earlier == values).mean(axis=0)
        chance = np.maximum((unrelated == values).mean(axis=0), agreement[column])
        distances.update((np.flatnonzero(agreement - chance >= min_excess) - column).tolist())
    return max(distances.values(), default=0) >= max(2, len(columns) // 10)


def _evenly_spaced(size: int, most: int) -> Array:
    """Return up to `most` different indices that span a sequence of this size."""
    return np.asarray(np.linspace(0, size - 1, min(size, most)).round(), int)
