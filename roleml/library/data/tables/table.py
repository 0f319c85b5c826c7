"""A table with typed columns, read from one or several files."""

from __future__ import annotations

import math
import pickle
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import Array, Store, as_typed, is_code, key_of, tidy
from roleml.library.data.tables.cells import Cells, Words, parsed
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Chunk, Grid, check_size
from roleml.library.data.tables.progress import Progress
from roleml.library.data.tables.survey import Style, Survey, kind_of
from roleml.library.data.tables.values import MISSING, is_value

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
    #: how its numbers or dates are written, where all files agree
    style: Style = field(default_factory=dict)
    #: True if its first dates have no day, as in 2021-03
    has_months: bool = False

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
    """The columns `names` of some grids, which are read a chunk at a time.

    `rows` has all values as float64, with NaN for missing ones. A large table stays in a temporary file.

    Raises:
        ValueError: there are no rows, or a cell is ambiguous or does not fit its column.
    """

    def __init__(
        self, grids: Sequence[Grid], names: Collection[str], kinds: Mapping[str, str], options: ReadOptions
    ) -> None:
        self.grids = grids
        self.notes: list[str] = []
        self._trained: Mapping[str, Style] = (options.schema or {}).get("styles") or {}
        as_words = {name for name, kind in kinds.items() if kind != "number"}
        while True:
            surveys = [_Surveyed(grid, set(names), as_words, options) for grid in grids]
            #: the number of rows of each grid
            self.sizes = [each.size for each in surveys]
            if not sum(self.sizes):
                raise ValueError(f"{grids[0].name} has no rows of data")
            self.columns = self._columns(names, kinds, surveys)
            unfit = {name for each in surveys for name in self._decide(each.surveys)}
            if not unfit:
                break
            as_words |= unfit
        self._width = sum(math.prod(column.shape) for column in self.columns.values())
        with Store() as rows, Store() as texts:
            for each in surveys:
                self._convert(each, rows, texts)
            self.rows = rows.array(np.float64).reshape(sum(self.sizes), self._width)
            self.texts = texts.array(np.uint8)
        for name, column in self.columns.items():
            if column.kind in ("number", "date"):
                self._compare_styles(name, [each.surveys[name] for each in surveys if name in each.surveys])
            else:
                self._join_spellings(name, column)

    def values(self, name: str, indices: Array | slice = slice(None)) -> Array:
        """Return values of a column: floats with NaN, or strings with None."""
        column = self.columns[name]
        found: Array = self.rows[indices, column.place].reshape(-1, *column.shape)
        if column.kind == "category":
            found = np.array([*column.categories, None], object)[np.fmax(found, -1).astype(int)]
        if column.kind == "text":
            places = np.nan_to_num(found).astype(int).tolist()
            return np.array(
                [self.texts[begin:end].tobytes().decode() or None for begin, end in places], object
            )
        return found

    def _columns(
        self, names: Iterable[str], kinds: Mapping[str, str], surveyed: Sequence[_Surveyed]
    ) -> dict[str, Column]:
        columns = {}
        at = 0
        for name in names:
            own = [each.surveys[name] for each in surveyed if name in each.surveys]
            kind = kinds.get(name) or kind_of(own)
            shapes = (shape for each in own for shape in each.shapes)
            if kind == "vector":
                shape = next(shapes)
            elif kind == "text":
                shape = (2,)
            else:
                shape = ()
            months = kind == "date" and not any(is_value(cell) for each in own for cell in each.distinct)
            columns[name] = Column(kind, at, shape, has_months=months)
            at += math.prod(shape)
        return columns

    def _decide(self, surveys: Mapping[str, Survey]) -> list[str]:
        """Choose the styles of a file. Return the columns that have to be read again, as words."""
        typed = [each for name, each in surveys.items() if self.columns[name].kind in ("number", "date")]
        # A column that is written as in the training says nothing new about the other columns.
        styles = {
            style for each in typed for style in each.styles - {*self._trained.get(each.name, {}).values()}
        }
        every = {style for each in typed for style in each.styles}
        for each in typed:
            trained = self._trained.get(each.name, {})
            evidence = styles if trained.keys() - {"unit"} else every
            each.decide(self.columns[each.name].kind, evidence, trained)
        return [name for name, each in surveys.items() if not each.fits(self.columns[name].kind)]

    def _convert(self, surveyed: _Surveyed, rows: Store, texts: Store) -> None:
        for lines, columns in surveyed.chunks():
            block = np.empty((self._width, len(lines)))
            if len(surveyed.surveys) < len(self.columns):
                block.fill(np.nan)
            for (name, survey), cells in zip(surveyed.surveys.items(), columns, strict=True):
                column = self.columns[name]
                if column.kind in ("category", "text"):
                    values = _coded(cells, column, MISSING | survey.missing, texts)
                else:
                    values = survey.values(column.kind, cells, lines)
                block[column.place] = values.reshape(len(lines), -1).T
                column.filled += int(np.count_nonzero(np.isfinite(block[column.at])))
            for begin in range(0, len(lines), 2048):  # parts that fit in the processor's cache
                rows.add(block[:, begin : begin + 2048].T.tobytes())
            surveyed.progress.add(len(lines))

    def _compare_styles(self, name: str, surveys: Sequence[Survey]) -> None:
        """Record the style of a column. Raises ValueError if its unit is not that of the training."""
        column = self.columns[name]
        found = {pair for each in surveys for pair in each.style(column.kind).items()}
        if len(found) > 1 and any(key == "unit" and value for key, value in found):
            found.discard(("unit", ""))
        if len(surveys) > 1:
            keys: dict[str, int] = Counter(key for key, _ in found)
        else:
            keys = {}
        column.style = {key: value for key, value in sorted(found) if keys.get(key, 1) == 1}
        unit = self._trained.get(name, {}).get("unit")
        if column.kind == "number" and unit is not None:
            if unit == "%":
                largest = np.nanmax(np.abs(self.values(name)), initial=0)
            else:
                largest = 0
            for each in surveys:
                each.check_unit(unit, largest)

    def _join_spellings(self, name: str, column: Column) -> None:
        """Read `Paris`, `paris` and `Paris.` as the most frequent one. The codes `a` and `A` stay apart."""
        alike = defaultdict(list)
        for word in column.codes:
            usual = word in (word.lower(), word.upper(), word.title(), word.capitalize())
            if usual and not is_code(word):
                key = word.lower()
            else:
                key = word
            alike[as_typed(key).removesuffix(".")].append(word)
        meant: dict[str, str] = {}
        for key, words in alike.items():
            if key in ("true", "false"):
                best = key
            else:
                best = max(sorted(words), key=column.counts.__getitem__)
            meant |= dict.fromkeys(words, best)
        column.categories = [meant[word] for word in column.codes]
        joined = next((words for words in alike.values() if len(words) > 1), None)
        if joined:
            self.notes.append(f"spellings such as {joined[0]!r} and {joined[1]!r} in {name!r} count as one")


class _Surveyed:
    """The surveys of the columns of a grid, and their chunks, which wait in a `Store` for the conversion."""

    def __init__(self, grid: Grid, names: set[str], as_words: set[str], options: ReadOptions) -> None:
        self.surveys = {name: Survey(grid, name, options) for name in grid.names if name in names}
        places = {name: at for at, name in enumerate(grid.names)}
        self.size = 0
        self.progress = Progress(grid.name)
        self._places: list[tuple[int, int]] = []
        with Store() as store:
            for lines, columns in grid.chunks():
                check_size(grid.name, self.size + len(lines), len(places), "at least ")
                own = [
                    parsed(columns[places[name]], survey.gaps, numbers=name not in as_words)
                    for name, survey in self.surveys.items()
                ]
                for survey, cells in zip(self.surveys.values(), own, strict=True):
                    survey.add(cells)
                self.size += len(lines)
                self._places.append(store.add(pickle.dumps((lines, own), pickle.HIGHEST_PROTOCOL)))
                self.progress.add(len(lines))
            self._stored = store.array(np.uint8)
        self.progress.total(self.size)

    def chunks(self) -> Iterator[Chunk]:
        return (pickle.loads(self._stored[begin:end].data) for begin, end in self._places)


def _coded(cells: Any, column: Column, missing: Collection[str], texts: Store) -> Array:
    """Return the numbers of categories, or the places of texts."""
    if isinstance(cells, Words):
        found = cells
    else:
        found = Cells(list(map(as_cell, cells))).words()
    present = [at for at, cell in enumerate(found.words) if cell.lower() not in missing]
    values = np.full((len(found.words), *column.shape), np.nan)
    if column.kind == "text":
        encoded = [as_cell(found.words[at]).encode(errors="replace") for at in present]
        ends = texts.add(b"".join(encoded))[0] + np.cumsum([0, *map(len, encoded)])
        values[present] = np.column_stack([ends[:-1], ends[1:]])
    else:
        counts = found.counts()
        for at in present:
            word = tidy(found.words[at])
            values[at] = column.codes.setdefault(word, len(column.codes))
            column.counts[word] += counts[at]
    return np.asarray(values[found.codes])
