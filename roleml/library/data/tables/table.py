"""A table with typed columns, read from one or several files."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import Array, Store, as_typed, is_code, key_of, tidy
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.survey import Survey, kind_of
from roleml.library.data.tables.values import MISSING

__all__ = ["Column", "Table", "common_names"]


@dataclass
class Column:
    """A column, and its place in the rows of a `Table`."""

    kind: str
    at: int
    #: the shape of a value in a row; a text is its beginning and its end in `Table.texts`
    shape: tuple[int, ...]
    #: the number of each spelling of a category, how often it occurs, and the category of each number
    codes: dict[str, int] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    categories: list[str] = field(default_factory=list)
    #: the number of rows with a value
    filled: int = 0

    @property
    def place(self) -> slice:
        return slice(self.at, self.at + math.prod(self.shape))


def common_names(grids: Sequence[Grid], known: Iterable[str] = ()) -> list[str]:
    """Give a column one name in all grids: that in `known`, or the most frequent. Return all names."""
    usual = Counter(name for grid in grids for name in grid.names).most_common()
    spelling = {key_of(name): name for name, _ in reversed(usual)} | {key_of(name): name for name in known}
    for grid in grids:
        keys = list(map(key_of, grid.names))
        count = Counter(keys)
        grid.names = [
            spelling[key] if count[key] == 1 else name for key, name in zip(keys, grid.names, strict=True)
        ]
    return list({name: None for grid in grids for name in grid.names})


class Table:
    """The columns `names` of some grids, which are read twice, a chunk at a time.

    `rows` has all values as float64, with NaN for missing ones. A large table stays in a temporary file.

    Raises:
        ValueError: there are no rows, or a cell is ambiguous or does not fit its column.
    """

    def __init__(
        self, grids: Sequence[Grid], names: Collection[str], kinds: Mapping[str, str], options: ReadOptions
    ) -> None:
        self.grids = grids
        #: the number of rows of each grid
        self.sizes: list[int] = []
        self.notes: list[str] = []
        self.columns: dict[str, Column] = {}
        surveys = [self._survey(grid, set(names), options) for grid in grids]
        if not sum(self.sizes):
            raise ValueError(f"{grids[0].name} has no rows of data")
        self._width = 0
        for name in names:
            own = [each[name] for each in surveys if name in each]
            kind = kinds.get(name) or kind_of(own)
            shapes = (shape for each in own for shape in each.shapes)
            shape = next(shapes) if kind == "vector" else (2,) if kind == "text" else ()
            self.columns[name] = Column(kind, self._width, shape)
            self._width += math.prod(shape)
        with Store() as rows, Store() as texts:
            for grid, of_grid in zip(grids, surveys, strict=True):
                self._convert(grid, of_grid, rows, texts)
            self.rows = rows.array(np.float64).reshape(sum(self.sizes), self._width)
            self.texts = texts.array(np.uint8)
        for name, column in self.columns.items():
            self._join_spellings(name, column)

    def values(self, name: str, indices: Array | slice = slice(None)) -> Array:
        """Return values of a column: floats with NaN, or strings with None."""
        column = self.columns[name]
        found: Array = self.rows[indices, column.place].reshape(-1, *column.shape)
        if column.kind == "category":
            found = np.array([*column.categories, None], object)[np.nan_to_num(found, nan=-1).astype(int)]
        if column.kind == "text":
            places = np.nan_to_num(found).astype(int).tolist()
            return np.array(
                [self.texts[begin:end].tobytes().decode() or None for begin, end in places], object
            )
        return found

    def _survey(self, grid: Grid, names: Collection[str], options: ReadOptions) -> dict[str, Survey]:
        surveys = {name: Survey(grid, name, options) for name in grid.names if name in names}
        self.sizes.append(0)
        for lines, columns in grid.chunks():
            self.sizes[-1] += len(lines)
            for name, cells in zip(grid.names, columns, strict=True):
                if name in surveys:
                    surveys[name].add(cells)
        return surveys

    def _convert(self, grid: Grid, surveys: Mapping[str, Survey], rows: Store, texts: Store) -> None:
        typed = [each for name, each in surveys.items() if self.columns[name].kind in ("number", "date")]
        styles = {style for each in typed for style in each.styles}
        for each in typed:
            each.decide(self.columns[each.name].kind, styles)
        for lines, columns in grid.chunks():
            block = np.full((len(lines), self._width), np.nan)
            for name, cells in zip(grid.names, columns, strict=True):
                if name not in surveys:
                    continue
                column, survey = self.columns[name], surveys[name]
                if column.kind in ("category", "text"):
                    values = _coded(cells, column, MISSING | survey.missing, texts)
                else:
                    values = survey.values(column.kind, cells, lines)
                block[:, column.place] = values.reshape(len(lines), -1)
                column.filled += int(np.isfinite(block[:, column.at]).sum())
            rows.add(block.tobytes())

    def _join_spellings(self, name: str, column: Column) -> None:
        """Read `Paris`, `paris` and `Paris.` as the most frequent one. The codes `a` and `A` stay apart."""
        alike = defaultdict(list)
        for word in column.codes:
            usual = word in (word.lower(), word.upper(), word.title(), word.capitalize())
            key = word.lower() if usual and not is_code(word) else word
            alike[as_typed(key).removesuffix(".")].append(word)
        meant: dict[str, str] = {}
        for key, words in alike.items():
            best = key if key in ("true", "false") else max(sorted(words), key=column.counts.__getitem__)
            meant |= dict.fromkeys(words, best)
        column.categories = [meant[word] for word in column.codes]
        if joined := next((words for words in alike.values() if len(words) > 1), None):
            self.notes.append(f"spellings such as {joined[0]!r} and {joined[1]!r} in {name!r} count as one")


def _coded(cells: Any, column: Column, missing: Collection[str], texts: Store) -> Array:
    """Return the numbers of categories, or the places of texts."""
    if isinstance(cells, np.ndarray) or column.kind == "text":
        cells = list(map(as_cell, cells))
    if column.kind == "text":
        nothing = (np.nan, np.nan)
        return np.array(
            [
                nothing if cell.lower() in missing else texts.add(cell.encode(errors="replace"))
                for cell in cells
            ]
        )
    codes = {}
    for cell, count in Counter(cells).items():
        if cell.lower() not in missing:
            word = tidy(cell)
            codes[cell] = column.codes.setdefault(word, len(column.codes))
            column.counts[word] += count
    return np.array([codes.get(cell, np.nan) for cell in cells])
