"""Sliding windows that a user has cut. A random split would test on readings that have trained."""

from __future__ import annotations

import math
from collections import Counter

import numpy as np

from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.guesses import Guessed
from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.source import Source
from roleml.library.data.splits.partition import SPLIT_ALONE

#: the pairs of neighbours that are compared, and the entries of a sample that are looked for in its neighbour
_PAIRS = 64
_ENTRIES = 32
#: Samples with more numbers are not searched.
_MAX_WIDTH = 20_000
#: the standard errors by which two entries must agree more often than by chance
_SIGNIFICANCE = 4.5


def order_overlapping_windows(source: Source) -> None:
    """Give the samples their positions as `times`, if many are shifted copies of their neighbour."""
    if source.groups is not None or source.files or source.noun == "texts" or source.may_change:
        return
    is_drawn = source.parts == 0
    earlier = np.flatnonzero(is_drawn[:-1] & is_drawn[1:])
    with OptionalSearch("the samples for overlapping windows"):
        if not len(earlier) or not 1 < source.flat_inputs(earlier[:1]).size <= _MAX_WIDTH:
            return
        earlier = earlier[_evenly_spaced(len(earlier), _PAIRS)]
        if _are_shifted(source.flat_inputs(earlier), source.flat_inputs(earlier + 1)):
            source.times = np.arange(len(source.parts), dtype=float)
            note = f"neighbouring {source.noun} are overlapping windows, so the last ones are held out"
            source.notes.insert(0, Guessed(note))


def hold_out_last(given: Array, owners: Array, classes: Array | None, options: DataOptions) -> Array:
    """Return each sample's split number, with the last samples of each client for validation and test.

    `given` has the splits that the data define. If a split would lack one of a client's `classes`, as with
    one recording for each class, the last samples of each class are held out instead.
    """
    lacking = [part for part in ("test", "validation") if PARTS.index(part) not in given]
    shares = {PARTS.index(part): options.share(part) for part in lacking if options.share(part)}
    parts = given.copy()
    drawn = np.flatnonzero(given == 0)
    _, client, sizes = np.unique(owners[drawn].astype(str), return_inverse=True, return_counts=True)
    for samples in _split_by(drawn, np.where(sizes[client] < SPLIT_ALONE, -1, client)):
        parts[samples] = _splits_in_order(len(samples), shares)
        of_classes = [] if classes is None else _split_by(samples, classes[samples])
        if any(_lacks_split(parts[each], shares) for each in of_classes):
            for each in of_classes:
                parts[each] = _splits_in_order(len(each), shares)
    return parts


def _split_by(samples: Array, keys: Array) -> list[Array]:
    """Return the samples of each key, in their order."""
    order = np.argsort(keys, kind="stable")
    return np.split(samples[order], np.flatnonzero(np.diff(keys[order])) + 1)


def _splits_in_order(count: int, shares: dict[int, float]) -> Array:
    """Return the split numbers of so many samples. The first of the `shares` gets the last samples."""
    splits = np.zeros(count, np.int8)
    end = count
    for part, share in shares.items():
        begin = max(end - max(round(share * count), 1), 1)
        splits[begin:end] = part
        end = begin
    return splits


def _lacks_split(splits: Array, shares: dict[int, float]) -> bool:
    """Return True if none of a class's samples train, or none are in the last split although it has many."""
    last = next(iter(shares), 0)
    return 0 not in splits or (len(splits) >= SPLIT_ALONE and last not in splits)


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
