"""The rows that a model and its ancestors have seen, each with its split. They are known by their hashes."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, reduce
from pathlib import Path
from zipfile import BadZipFile

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.splits.sample_hashes import hash_cells
from roleml.library.data.tables.table_source import table_behind
from roleml.shared.files_in_use import delete_file
from roleml.shared.replacing import replacing

FORMAT = 1
#: the split number of a row that is not known. It is above those of training, validation and test.
UNKNOWN = 3
#: A wider array is hashed in only about this many columns.
_HASHED_COLUMNS = 256
_READING_ERRORS = (OSError, ValueError, KeyError, EOFError, BadZipFile)


@dataclass(frozen=True)
class KnownRows:
    #: the sorted `row_keys`, and the lowest split number that each row has had
    keys: Array
    splits: Array
    #: False if the model may have trained on further rows
    is_complete: bool

    @staticmethod
    def of(keys: Array, splits: Array, *, is_complete: bool) -> KnownRows:
        """Return the record of rows in any order. Of a row that occurs twice, the lower split counts."""
        order = np.lexsort((splits, keys))
        distinct, first = np.unique(keys[order], return_index=True)
        return KnownRows(distinct, splits[order][first].astype(np.int8), is_complete)

    @staticmethod
    def empty(*, is_complete: bool) -> KnownRows:
        return KnownRows(np.empty(0, np.uint64), np.empty(0, np.int8), is_complete)

    @staticmethod
    def read(file: Path) -> KnownRows:
        """Read a record. If it is lost or damaged, no row is known, and the model may have trained on any."""
        with suppress(*_READING_ERRORS), file.open("rb") as opened, np.load(opened) as stored:
            if stored["format"] == FORMAT and stored["keys"].shape == stored["splits"].shape:
                return KnownRows(stored["keys"], stored["splits"], bool(stored["is_complete"]))
        return KnownRows.empty(is_complete=False)

    def write(self, file: Path) -> None:
        with replacing(file) as draft:
            np.savez(draft, format=FORMAT, keys=self.keys, splits=self.splits, is_complete=self.is_complete)

    def joined(self, other: KnownRows) -> KnownRows:
        keys = np.concatenate([self.keys, other.keys])
        splits = np.concatenate([self.splits, other.splits])
        return KnownRows.of(keys, splits, is_complete=self.is_complete and other.is_complete)

    def splits_of(self, keys: Array) -> Array:
        """Return the split number of each of these rows, or `UNKNOWN`."""
        splits = np.full(len(keys), UNKNOWN, np.int8)
        is_known = np.isin(keys, self.keys)
        splits[is_known] = self.splits[np.searchsorted(self.keys, keys[is_known])]
        return splits

    def rules_out_training(self, keys: Array, tested: Array) -> bool:
        """Return True if none of the rows with the indices `tested` can have trained. `keys` has all rows.

        If a trained row is gone, an unknown row may be that row with a changed cell.
        """
        splits = self.splits_of(keys[tested])
        if not self.is_complete or (splits == 0).any():
            return False
        return UNKNOWN not in splits or bool(np.isin(self.keys[self.splits == 0], keys).all())


class KnownRowsFolder:
    """A site's record for the runs of one lineage. Runs that work at the same time each write a file."""

    def __init__(self, folder: Path, *, is_first: bool) -> None:
        """`is_first` says that the run's model knows no row yet, so that an empty folder lacks nothing."""
        self._folder = folder
        self._is_first = is_first
        self._files: list[Path] = []
        #: the `has_unseen_test` of the run's data
        self.has_unseen_test = False

    def __deepcopy__(self, _: object) -> KnownRowsFolder:
        return self  # configurations are copied for each role

    @cached_property
    def known(self) -> KnownRows:
        """The record as this process has first read it."""
        self._files = list(self._folder.glob("rows-*.npz"))
        start = KnownRows.empty(is_complete=self._is_first or bool(self._files))
        return reduce(KnownRows.joined, map(KnownRows.read, self._files), start)

    def add(self, rows: KnownRows) -> None:
        """Store a run's rows together with the `known` ones."""
        joined = self.known.joined(rows)
        file = self._folder / f"rows-{secrets.token_hex(8)}.npz"
        self._folder.mkdir(parents=True, exist_ok=True)
        joined.write(file)
        for earlier in self._files:
            delete_file(earlier)
        self._files = [file]


def row_keys(source: Source) -> Array | None:
    """Return a hash of each sample's inputs and label, or None if the user's code makes the samples.

    Equal samples are numbered in their order, so a new copy of a known row is a new row.
    """
    if source.may_change:
        return None
    keys = _hash_inputs(source)
    if source.labels is not None and source.labels.ndim <= 2:
        keys = keys + _hash_values(source.labels, "the label")
    order = np.argsort(keys, kind="stable")
    copy_numbers = np.empty(len(keys))
    copy_numbers[order] = np.arange(len(keys)) - np.searchsorted(keys[order], keys[order])
    return np.asarray(keys + hash_cells(copy_numbers[:, None])[:, 0])


def _hash_inputs(source: Source) -> Array:
    if source.files:
        names = [f"{file.name} {file.stat().st_size}" for file in source.files]
        return group_keys(names).astype(np.uint64)
    rows = table_behind(source)
    if rows is not None:
        keys = np.zeros(len(source.parts), np.uint64)
        for name in rows.inputs:
            keys += _hash_values(rows.table.values(name), key_of(name))
        return keys
    samples = map(source.flat_inputs, blocks(np.arange(len(source.parts))))
    return np.concatenate([_hash_values(x[:, :: x.shape[1] // _HASHED_COLUMNS | 1], "") for x in samples])


def _hash_values(values: Array, name: str) -> Array:
    """Return a hash for each entry of `values`, which is another one under another `name`."""
    if values.dtype.kind in "OU":
        values = group_keys(map(str, values.ravel())).reshape(values.shape)
    hashes = hash_cells(values.reshape(len(values), -1).astype(float)).sum(axis=1)
    return np.asarray(hashes * np.uint64(group_keys([name])[0] | 1))
