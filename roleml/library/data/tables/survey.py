"""The first pass over a table, which finds the kind of each column and the way its values are written."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, name_of, some
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.values import UNKNOWN, date_of, number_of

__all__ = ["Survey", "kind_of"]

#: a column with more different words has texts
MOST_CATEGORIES = 1000
#: units that change the value, so 5% and 5 cannot stand in one column
_FACTORS = {"%", "k", "K", "M", "Mio", "bn", "$k", "$K", "$M", "$bn"}
_STYLES = {"number": (".", ","), "date": ("day-first", "month-first")}


class Survey:
    """The cells of one column of one file."""

    def __init__(self, grid: Grid, name: str, options: ReadOptions) -> None:
        self.grid, self.name, self._options = grid, name, options
        self.missing = {name_of(each).lower() for each in listed(options.missing)}
        self._unknown = UNKNOWN | self.missing
        #: the number of cells of each kind: number, date, vector and word
        self.counts = Counter[str]()
        #: the first different words, and the first different cells of any kind
        self.words: set[str] = set()
        self.distinct: set[str] = set()
        #: the first different numbers and dates that stand among words
        self.values_among_words: set[str] = set()
        self.units: set[str] = set()
        #: True if a number other than 0 has no unit
        self.bare = False
        self.shapes: set[tuple[int, ...]] = set()
        #: the decimal signs and orders of dates that some cell needs
        self.styles: set[str] = set()
        #: a cell whose value depends on the style, by kind
        self._ambiguous: dict[str, str] = {}
        self._style = "."

    def add(self, cells: Any) -> None:
        """Count some cells."""
        if isinstance(cells, np.ndarray):
            self.counts["number" if cells.ndim == 1 else "vector"] += len(cells)
            self.shapes.add(cells.shape[1:])
            self.bare = True
            return
        if len(self.distinct) <= 10:
            self.distinct.update(list(set(cells))[:11])
        plain = _floats(cells)
        if plain is not None:
            self.counts["number"] += int(np.isfinite(plain).sum())
            self.bare |= bool(np.nan_to_num(plain).any())
            for cell in cells:
                if "." in self.styles:
                    break
                if "." in cell:
                    self._classify(cell)
            return
        for cell, count in Counter(cells).items():
            if cell.lower() not in self._unknown:
                self.counts[self._classify(cell)] += count

    def _classify(self, cell: str) -> str:
        kind, (values, unit) = "number", number_of(cell)
        if not values:
            kind, values, unit = "date", date_of(cell), ""
        if not values:
            if len(self.words) <= MOST_CATEGORIES:
                self.words.add(cell)
            return "word"
        if self.words and len(self.values_among_words) <= MOST_CATEGORIES:
            self.values_among_words.add(cell)
        if unit and len(self.units) < 10:
            self.units.add(unit)
        self.bare |= not unit and any(values.values())
        if len(values) == 1:
            self.styles.update(values)
        elif len(set(values.values())) > 1:
            self._ambiguous.setdefault(kind, cell)
        return kind

    def decide(self, kind: str, of_file: Collection[str]) -> None:
        """Choose the decimal sign or the order of dates. `of_file` are the styles of all columns.

        Raises:
            ValueError: the file does not tell.
        """
        both, cell = _STYLES[kind], self._ambiguous.get(kind)
        option = "decimal" if kind == "number" else "dates"
        found = [each for each in both if each in self.styles] or [each for each in both if each in of_file]
        delimiter = self.grid.delimiter
        if given := getattr(self._options, option):
            self._style = given
        elif len(found) == 1 or cell is None:
            self._style = (found or both)[0]
        elif kind == "number" and not found and (delimiter == "," or (delimiter != ";" and "." in cell)):
            self._style = "."
            if "," in cell:
                self.grid.note(f"the comma in {cell!r} separates thousands; else set 'decimal'")
        else:
            raise ValueError(
                f"{cell!r} in the column {self.name!r} of {self.grid.name} can be read in two ways; set "
                f"{option!r} to {both[0]!r} or {both[1]!r}"
            )

    def values(self, kind: str, cells: Any, lines: Sequence[int]) -> Array:
        """Return numbers or dates as floats, with NaN for missing and infinite ones.

        Raises:
            ValueError: a cell is something else.
        """
        if kind == "date" and isinstance(cells, np.ndarray):
            cells = list(map(name_of, cells))
        if isinstance(cells, np.ndarray):
            found = cells.astype(np.float64)
        elif self._style == "." and (plain := _floats(cells)) is not None:
            found = plain
        else:
            known = {cell: self._value(kind, cell) for cell in dict.fromkeys(cells)}
            for cell in (cell for cell, value in known.items() if value is None):
                raise ValueError(
                    f"line {lines[cells.index(cell)]} of {self.grid.name} has {cell!r} in the column "
                    f"{self.name!r}, which is not a {kind}; correct it, list it in 'missing', or write "
                    f"'types: {{{self.name}: category}}'"
                )
            found = np.array([known[cell] for cell in cells], np.float64)
        marks = [number_of(each)[0].get(".", np.nan) for each in self.missing]
        return np.where(np.isinf(found) | np.isin(found, marks), np.nan, found)

    def _value(self, kind: str, cell: str) -> float | None:
        if cell.lower() in self._unknown:
            return np.nan
        values = number_of(cell)[0] if kind == "number" else date_of(cell)
        return values.get(self._style, next(iter(values.values()), None))


def kind_of(surveys: Sequence[Survey]) -> str:
    """Return the kind of a column, from its cells in all files: number, date, vector, category or text.

    A few different words among many different numbers are mistakes, which the second pass reports.

    Raises:
        ValueError: the numbers have different units.
    """
    counts = sum((each.counts for each in surveys), Counter[str]())
    words, distinct, among, units, shapes = (
        {value for each in surveys for value in getattr(each, name)}
        for name in ("words", "distinct", "values_among_words", "units", "shapes")
    )
    total, first = counts.total(), surveys[0]
    if counts["vector"]:
        return "vector" if counts["vector"] == total and len(shapes) == 1 else "text"
    kind = max(("number", "date"), key=counts.__getitem__)
    mixed = counts["word"] > len(words) or 0 < counts[kind] <= 2 * counts["word"]
    if len(distinct) <= 10 and (len(units) > 1 or mixed):  # such as 0, 1, 2, 3+
        return "category"
    least = 0 if len(words) <= 5 and len(among) > 20 else 0.5 if len(words) <= 20 else 0.9
    if counts[kind] >= least * total and len(units) < 10:
        if units & _FACTORS and any(each.bare for each in surveys):
            units.add("none")
        if len(units) > 1:
            raise ValueError(
                f"the column {first.name!r} of {first.grid.name} has the units {some(sorted(units))}; use "
                f"one unit, or write 'types: {{{first.name}: category}}' or 'ignore: [{first.name}]'"
            )
        return kind
    many = len(words) > min(MOST_CATEGORIES, max(20, counts["word"] / 2)) or len(words) == total > 7
    return "text" if many or len(units) >= 10 or len(among) > MOST_CATEGORIES else "category"


def _floats(cells: Sequence[str]) -> Array | None:
    """Return the numbers if Python can read all of them, which is much faster."""
    try:
        found = np.array([float(cell or "nan") for cell in cells])
    except ValueError:
        return None
    return None if "_" in "".join(cells) else found
