"""Hashes of samples.

They find duplicates across splits, and tell whether a later run has the same test set.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.source import Source
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.splits.partition import generator_of

#: fewer copies, as a number and as a share of the tested samples, hardly change a score
_MIN_DUPLICATES = 3
_MIN_DUPLICATE_FRACTION = 0.02
#: Copies count if they are this many times as frequent as with shuffled columns.
_ABOVE_CHANCE = 10
#: the number of cells that are hashed at once
_BLOCK_CELLS = 200_000
#: An array with more cells is not searched for duplicates.
_MAX_CELLS = 200_000_000
#: the columns that are compared first
_FIRST_COMPARED_COLUMNS = 3
#: Wide rows are first compared in about this many columns. Only rows that match there are hashed in full.
_SAMPLED_COLUMNS = 32
#: the samples whose content is in a checksum
_CHECKSUM_SAMPLES = 500


def duplicate_fraction(source: Source, y: Array, train: Array, held_out: Array) -> float:
    """Return the fraction of the validation and test samples that duplicate a training sample.

    `train` and `held_out` are sample indices, and `y` has all labels. Return 0 if the duplicates are too
    few to change a score, or may be chance.
    """
    rows = np.concatenate([train, held_out])
    min_duplicates = max(_MIN_DUPLICATES, _MIN_DUPLICATE_FRACTION * len(held_out))

    def count_duplicates(keys: Array) -> int:
        """Count the held-out samples whose hash equals that of a training sample.

        `keys` has the hashes of the training samples, followed by those of the held-out samples.
        """
        train_keys = np.sort(keys[: len(train)])
        held_out_keys = np.sort(keys[len(train) :])
        return int(
            (train_keys[np.searchsorted(train_keys, held_out_keys) % len(train_keys)] == held_out_keys).sum()
        )

    by_chance: float
    if source.files:
        duplicates = count_duplicates(_file_content_keys([source.files[at] for at in rows], len(train)))
        by_chance = 0
    elif source.noun == "texts":
        duplicates = count_duplicates(
            np.concatenate([group_keys(source.take(block)) for block in blocks(rows)])
        )
        by_chance = 0
    else:
        width = source.flat_inputs(rows[:1]).size
        if not width:
            return 0
        few_columns = source.few_inputs(_FIRST_COMPARED_COLUMNS)  # they tell most rows apart
        if few_columns is None:
            if width * len(rows) > _MAX_CELLS:
                return 0
        elif count_duplicates(hash_cells(few_columns).sum(axis=1)[rows]) < min_duplicates:
            return 0
        keys = _row_keys(source, rows, len(train), width)
        if y.ndim <= 2:
            labels = hash_cells(y[rows].reshape(len(rows), -1), 1).sum(axis=1)
        else:
            labels = np.uint64(0)
        duplicates = count_duplicates(keys + labels)
        if duplicates >= min_duplicates:
            by_chance = count_duplicates(_shuffled_row_hashes(source, rows, width) + labels) + 0.2
        else:
            by_chance = 0
    is_many = duplicates >= max(min_duplicates, _ABOVE_CHANCE * by_chance)
    return duplicates / len(held_out) * is_many


def checksum(source: Source, rows: Array) -> str:
    """Return a hash of 16 hex digits for the samples with the indices `rows`.

    The hash covers the sample count and about 500 samples. The order of columns does not change it.
    """
    chosen = rows[:: max(1, len(rows) // _CHECKSUM_SAMPLES)]
    digest = hashlib.sha256(str(len(rows)).encode())
    if source.labels is not None:
        labels = source.labels[chosen]
        if labels.dtype == object:
            digest.update(group_keys(labels.ravel()).tobytes())
        else:
            digest.update(labels.astype(float).tobytes())
    for values in source.fingerprints(rows, chosen):
        digest.update((group_keys(values) if values.dtype == object else values).tobytes())
    return digest.hexdigest()[:16]


def hash_cells(cells: Array, seed: int = 0) -> Array:
    """Return a 64-bit hash for each number in a matrix, computed from its value and its column index."""
    bits = np.where(np.isnan(cells), np.inf, cells + 0.0).astype(np.float64, copy=False).view(np.uint64)
    bits += np.arange(1 + seed, 2 * bits.shape[-1] + 1, 2, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    for factor in (0xBF58476D1CE4E5B9, 0x94D049BB133111EB):  # as in SplitMix64
        bits ^= bits >> np.uint64(31)
        bits *= np.uint64(factor)
    return np.asarray(bits ^ bits >> np.uint64(31))


def _row_keys(source: Source, rows: Array, train_count: int, width: int) -> Array:
    """Return an integer per row that is equal for a training row and a held-out row with the same inputs.

    The first `train_count` of the `rows` are for training. Each has `width` inputs.
    """

    def hash_rows(chosen: Array, step: int) -> Array:
        row_blocks = blocks(chosen, max(1, _BLOCK_CELLS // width))
        return np.concatenate(
            [hash_cells(source.flat_inputs(block)[:, ::step]).sum(axis=1) for block in row_blocks]
        )

    if width < 4 * _SAMPLED_COLUMNS:
        return hash_rows(rows, 1)
    keys = hash_rows(rows, width // _SAMPLED_COLUMNS | 1)  # an odd step seldom stays at an image's border
    may_be_copy = np.isin(keys, np.intersect1d(keys[:train_count], keys[train_count:]))
    if may_be_copy.any():
        keys[may_be_copy] = hash_rows(rows[may_be_copy], 1)
    return keys


def _shuffled_row_hashes(source: Source, rows: Array, width: int) -> Array:
    """Shuffle each of the `width` feature columns independently, and return a hash for each of the `rows`.

    Equal hashes then show how many duplicate rows chance alone produces.
    """
    generator = np.random.default_rng(0)
    row_blocks = blocks(generator_of(0).permutation(rows), max(16, _BLOCK_CELLS // width))
    return np.concatenate(
        [
            generator.permuted(hash_cells(source.flat_inputs(block)), axis=0).sum(axis=1)
            for block in row_blocks
        ]
    )


def _file_content_keys(files: Sequence[Path], train_count: int) -> Array:
    """Return an integer per file that is equal for a training file and a held-out file with the same bytes.

    The first `train_count` files are for training. A file is only read if its size occurs among both the
    training and the held-out files.
    """
    sizes = list(map(os.path.getsize, files))
    shared_sizes = set(sizes[:train_count]) & set(sizes[train_count:])
    keys = []
    for file, size in zip(files, sizes, strict=True):
        if size in shared_sizes:
            keys.append(hashlib.sha256(file.read_bytes()).hexdigest())
        else:
            keys.append(str(size))
    return group_keys(keys)
