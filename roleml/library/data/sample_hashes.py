"""Hashes of samples. They find copies in two parts, and tell whether a later run has the same test part."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from roleml.library.data.holdout import group_keys
from roleml.library.data.partition import generator_of
from roleml.library.data.sources import Array, Source, blocks, key_of, name_of
from roleml.library.data.tables.source import TableSource

__all__ = ["checksum", "copied_share"]

#: fewer copies, as a number and as a share of the tested samples, hardly change a score
_LEAST = 3
_LEAST_SHARE = 0.02
#: Copies count if they are this many times as frequent as with shuffled columns.
_ABOVE_CHANCE = 10
#: the number of cells that are hashed at once
_BLOCK_CELLS = 200_000
#: An array with more cells is not searched for duplicates.
_MOST_CELLS = 200_000_000
#: the columns that are compared first
_FEW = 3
#: the samples whose content is in a checksum
_CHECKED = 500


def copied_share(source: Source, y: Array, train: Array, held: Array) -> float:
    """Return the share of `held` that equals a sample in `train`, or 0 if it is small or may be chance."""
    rows = np.concatenate([train, held])
    least = max(_LEAST, _LEAST_SHARE * len(held))

    def count(keys: Array) -> int:
        known = np.sort(keys[: len(train)])
        tested = np.sort(keys[len(train) :])
        return int((known[np.searchsorted(known, tested) % len(known)] == tested).sum())

    by_chance: float
    if source.files:
        found = count(_of_files([source.files[at] for at in rows], len(train)))
        by_chance = 0
    elif source.noun == "texts":
        found = count(np.concatenate([group_keys(source.take(each)) for each in blocks(rows)]))
        by_chance = 0
    else:
        width = _cells(source, rows[:1]).size
        if not width or (width * len(rows) > _MOST_CELLS and not isinstance(source, TableSource)):
            return 0
        if isinstance(source, TableSource):  # a few columns tell most tables' rows apart
            few = source.places_of_inputs[:: max(1, width // _FEW)]
            if count(_mixed(source.table.rows[:, few]).sum(axis=1)[rows]) < least:
                return 0
        pieces = blocks(rows, max(1, _BLOCK_CELLS // width))
        keys = np.concatenate([_mixed(_cells(source, each)).sum(axis=1) for each in pieces])
        if y.ndim <= 2:
            labels = _mixed(y[rows].reshape(len(rows), -1), 1).sum(axis=1)
        else:
            labels = np.uint64(0)
        found = count(keys + labels)
        if found >= least:
            by_chance = count(_shuffled(source, rows, width) + labels) + 0.2
        else:
            by_chance = 0
    is_many = found >= max(least, _ABOVE_CHANCE * by_chance)
    return found / len(held) * is_many


def checksum(source: Source, rows: Array) -> str:
    """Return a short text for some samples, which does not depend on the order of a table's columns."""
    chosen = rows[:: max(1, len(rows) // _CHECKED)]
    digest = hashlib.sha256(str(len(rows)).encode())
    if source.labels is not None:
        labels = source.labels[chosen]
        if labels.dtype == object:
            digest.update(group_keys(labels.ravel()).tobytes())
        else:
            digest.update(labels.astype(float).tobytes())
    if source.files:
        digest.update(
            repr([(source.files[at].name, os.path.getsize(source.files[at])) for at in chosen]).encode()
        )
    elif isinstance(source, TableSource):
        for name in sorted(source.inputs, key=key_of)[:_CHECKED]:
            values = source.table.values(name, chosen)
            if values.dtype == object:
                digest.update(group_keys(values).tobytes())
            else:
                digest.update(_mixed(values[None]).tobytes())
    elif source.datasets is not None:  # their items may be random
        digest.update(rows.astype(np.int64).tobytes())
    else:
        for x in map(source.take, blocks(chosen, 16)):
            if x.dtype == object:
                x = group_keys(map(name_of, x))
            digest.update(x.tobytes())
    return digest.hexdigest()[:16]


def _cells(source: Source, rows: Array) -> Array:
    """Return the inputs of some samples, with a row for each."""
    if not isinstance(source, TableSource):
        return source.take(rows).reshape(len(rows), -1)
    return np.asarray(source.table.rows[rows][:, source.places_of_inputs])


def _mixed(cells: Array, seed: int = 0) -> Array:
    """Return a hash of each number and its column."""
    bits = np.where(np.isnan(cells), np.inf, cells + 0.0).astype(np.float64, copy=False).view(np.uint64)
    bits += np.arange(1 + seed, 2 * bits.shape[-1] + 1, 2, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    for factor in (0xBF58476D1CE4E5B9, 0x94D049BB133111EB):  # as in SplitMix64
        bits ^= bits >> np.uint64(31)
        bits *= np.uint64(factor)
    return np.asarray(bits ^ bits >> np.uint64(31))


def _shuffled(source: Source, rows: Array, width: int) -> Array:
    """Return the hashes of rows whose columns are shuffled, each in its own way."""
    generator = np.random.default_rng(0)
    pieces = blocks(generator_of(0).permutation(rows), max(16, _BLOCK_CELLS // width))
    return np.concatenate(
        [generator.permuted(_mixed(_cells(source, each)), axis=0).sum(axis=1) for each in pieces]
    )


def _of_files(files: Sequence[Path], training: int) -> Array:
    """Return a key for each file. Only those are read whose size occurs both for training and after it."""
    sizes = list(map(os.path.getsize, files))
    common = set(sizes[:training]) & set(sizes[training:])
    keys = []
    for file, size in zip(files, sizes, strict=True):
        if size in common:
            keys.append(hashlib.sha256(file.read_bytes()).hexdigest())
        else:
            keys.append(str(size))
    return group_keys(keys)
