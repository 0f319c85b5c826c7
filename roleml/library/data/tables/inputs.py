"""The rows of a table as the numbers that a model gets."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from itertools import compress

import numpy as np

from roleml.library.caveats import CaveatKind
from roleml.library.data.common.rare_values import (
    ChangedRows,
    Take,
    category_replacement,
    number_replacements,
)
from roleml.library.data.common.reader_tools import Array, Quoting, blocks
from roleml.library.data.common.schema import Input
from roleml.library.data.common.strings import some
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.table import Table
from roleml.library.data.tables.unread import category_caveat_kind
from roleml.library.floors import floors, warn_owner


class Encoder:
    """A function from the indices of rows to their inputs, as float32.

    A missing number is the mean of its column. Each category has an input that is 0 or 1, so a missing or
    unknown category has only zeros. Vectors stay as they are.
    """

    def __init__(self, table: Table, inputs: Sequence[Input], *, normalize: bool) -> None:
        """Prepare to encode the columns `inputs` of a table as features, with categories one-hot encoded.

        With `normalize`, numbers are standardised. Unknown categories are reported in `self.warnings`.
        """
        #: returns a copy of the table's rows with some indices, as `encode` takes them
        self.read: Take = table.rows.__getitem__
        #: the places of each column in a row
        self._places: dict[str, range] = {}
        #: the number of inputs
        self.width = 0
        self.warnings: list[str] = []
        #: the place in a row, and the input for each number of a category, or -1
        self._categories: list[tuple[int, Array]] = []
        numbers = []
        for feature in inputs:
            column = table.columns[feature.name]
            self._places[feature.name] = range(column.at, column.place.stop)
            if feature.kind == "category":
                places = positions(column.categories, feature.categories)
                is_known = places >= 0
                self._categories.append(
                    (column.at, np.append(np.where(is_known, places + self.width, -1), -1))
                )
                if not is_known.all():
                    self._warn_of_unknown_categories(table, feature.name, is_known)
            elif column.place.stop - column.at != feature.width:
                raise ValueError(f"the column {feature.name!r} needs {feature.width} numbers in each row")
            else:
                scale = (feature.mean, feature.std or 1) if normalize else (0, 1)
                numbers += [
                    (column.at + at, self.width + at, feature.mean, *scale) for at in range(feature.width)
                ]
            self.width += feature.width
        places, targets, self._fill, self._shift, self._scale = np.array(numbers).reshape(-1, 5).T
        self._from = places.astype(int)
        self._to = targets.astype(int)

    def __call__(self, indices: Array) -> Array:
        """Return the table rows with these indices as a float32 matrix of scaled and one-hot encoded
        features.
        """
        return self.encode(self.read(indices))

    def encode(self, rows: Array) -> Array:
        """Scale and one-hot encode a result of `read`."""
        return self.expand(self.compact(rows))

    @property
    def compact_width(self) -> int:
        """The number of columns in a result of `compact`."""
        return len(self._to) + len(self._categories)

    def compact(self, rows: Array) -> Array:
        """Encode a result of `read` without one-hot columns, which may need much memory.

        The scaled numbers come first. Each column of categories follows as the input that is 1, or as -1.
        """
        x = np.empty((len(rows), self.compact_width), np.float32)
        numbers = rows[:, self._from]
        x[:, : len(self._to)] = (np.where(np.isnan(numbers), self._fill, numbers) - self._shift) / self._scale
        for column, (at, inputs) in enumerate(self._categories, len(self._to)):
            x[:, column] = inputs[np.nan_to_num(rows[:, at], nan=-1).astype(int)]
        return x

    def expand(self, compact: Array) -> Array:
        """Return the inputs for a result of `compact`, which is the same array if there are no categories."""
        if not self._categories:
            return compact
        x = np.zeros((len(compact), self.width), np.float32)
        x[:, self._to] = compact[:, : len(self._to)]
        for places in compact[:, len(self._to) :].T.astype(int):
            x[places >= 0, places[places >= 0]] = 1
        return x

    def without_rare_values(self, indices: Array) -> Encoder:
        """Return an encoder in which no input singles out a few of these rows: see `rare_values.py`."""
        replacements = number_replacements(self.read, indices, self._from, self._fill)
        places = [at for at, _ in self._categories]
        read_codes = (self.read(block)[:, places] for block in blocks(indices))
        codes = np.concatenate([np.empty((0, len(places))), *read_codes])
        for column, (at, inputs) in enumerate(self._categories):
            replacement = category_replacement(codes[:, column], inputs)
            if replacement:
                replacements[at] = replacement
        changed = ChangedRows(self.read, indices, replacements, self._from)
        if not changed.columns:
            return self
        names = [name for name, places in self._places.items() if not changed.columns.isdisjoint(places)]
        warn_owner(f"the rule 'min_count' replaces rare values in the columns {some(names)}")
        return self.reading_with(changed)

    def reading_with(self, read: Take) -> Encoder:
        """Return a copy that gets the table's rows from another function."""
        encoder = copy.copy(self)
        encoder.read = read
        return encoder

    def _warn_of_unknown_categories(self, table: Table, name: str, is_known: Array) -> None:
        """Add a warning. Under `min_count`, one about a few rows could confirm a guess, so it is not sent."""
        column = table.columns[name]
        unknown = set(compress(column.categories, ~is_known))
        files = some(table.files_with(name, unknown))
        if floors().min_count > 1 and len(table.grids) > 1:  # a single row could decide on a file's name
            files = "the table"
        message = f"the column {name!r} of {files} has unknown categories"
        warning = Quoting.of(f"{message}, which are treated as missing", some(sorted(unknown)))
        if floors().min_count > 1:
            warn_owner(warning)
            kind = category_caveat_kind(column, table.rows[:, column.at], is_known)
            if kind is not CaveatKind.UNKNOWN_CATEGORIES:
                return
        self.warnings.append(warning)
