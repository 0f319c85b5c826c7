"""The rows of a table as the numbers that a model gets."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.schema import Input, moments
from roleml.library.data.sources import Array, Quoting, blocks, key_of, name_of, some
from roleml.library.data.tables.source import TableSource
from roleml.library.data.tables.table import Table
from roleml.library.data.targets import positions
from roleml.library.floors import floors
from roleml.shared.limits import check_limit

__all__ = ["Encoder", "inputs_of"]


def inputs_of(source: TableSource, train: Array, options: ReadOptions) -> list[Input]:
    """Describe the input columns. Means and deviations are those of the rows for training."""
    table = source.table
    found = []
    counts, means, deviations = moments(table.rows[block] for block in blocks(train))
    types = (options.types or {}).items()
    given = {key_of(name): list(map(name_of, kind)) for name, kind in types if not isinstance(kind, str)}
    for name in source.inputs:
        column = table.columns[name]
        at = column.at
        if column.kind in ("number", "date"):
            found.append(Input(name, column.kind, count=counts[at], mean=means[at], std=deviations[at]))
        elif column.kind == "category":
            count = len(set(column.categories))
            advice = f"write 'ignore: [{name}]', or 'group: {name}' if it is an identifier"
            check_limit("categories", count, f"the column {name!r} has {count:,} categories", advice)
            found.append(Input(name, "category", given.get(key_of(name)) or sorted(set(column.categories))))
        else:
            found.append(Input(name, column.kind, length=column.place.stop - at))
    return found


class Encoder:
    """A function from the indices of rows to their inputs, as float32.

    A missing number is the mean of its column. Each category has an input that is 0 or 1, so a missing or
    unknown category has only zeros. Vectors stay as they are.
    """

    def __init__(self, table: Table, inputs: Sequence[Input], *, normalize: bool) -> None:
        self._rows = table.rows
        self._width = 0
        self.warnings: list[str] = []
        #: the place in a row, and the input for each number of a category, or -1
        self._categories: list[tuple[int, Array]] = []
        numbers = []
        for each in inputs:
            column = table.columns[each.name]
            if each.kind == "category":
                places = positions(column.categories, each.categories)
                unused = (places < 0) | _are_rare(table.rows[:, column.at], places)
                self._categories.append(
                    (column.at, np.append(np.where(unused, -1, places + self._width), -1))
                )
                unknown = {word for word, at in zip(column.categories, places, strict=True) if at < 0}
                if unknown:
                    found = f"the column {each.name!r} of {table.grids[0].name} has unknown categories"
                    self.warnings.append(
                        Quoting.of(f"{found}, which count as missing", some(sorted(unknown)))
                    )
            elif column.place.stop - column.at != each.width:
                raise ValueError(f"the column {each.name!r} needs {each.width} numbers in each row")
            else:
                scale = (each.mean, each.std or 1) if normalize else (0, 1)
                numbers += [(column.at + at, self._width + at, each.mean, *scale) for at in range(each.width)]
            self._width += each.width
        places, targets, self._fill, self._shift, self._scale = np.array(numbers).reshape(-1, 5).T
        self._from = places.astype(int)
        self._to = targets.astype(int)

    def __call__(self, indices: Array) -> Array:
        rows = self._rows[indices]
        x = np.zeros((len(rows), self._width), np.float32)
        numbers = rows[:, self._from]
        x[:, self._to] = (np.where(np.isnan(numbers), self._fill, numbers) - self._shift) / self._scale
        for at, inputs in self._categories:
            places = inputs[np.nan_to_num(rows[:, at], nan=-1).astype(int)]
            x[places >= 0, places[places >= 0]] = 1
        return x


def _are_rare(codes: Array, places: Array) -> Array:
    """Tell for each code whether its input has too few rows for the site. It then counts as missing."""
    least = floors().least_rows
    if least == 1:
        return np.zeros(len(places), bool)
    of_rows = places[codes[~np.isnan(codes)].astype(int)] + 1
    return np.asarray(np.bincount(of_rows, minlength=places.max(initial=-1) + 2)[places + 1] < least)
