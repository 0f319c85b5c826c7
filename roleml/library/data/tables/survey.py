"""The first pass over a table, which finds the kind of each column and the way its values are written."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, name_of, some
from roleml.library.data.tables.cells import FEW, Numbers, Words, decisive, floats, parsed
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.values import (
    UNKNOWN,
    Percent,
    Typed,
    date_of,
    iso_dates,
    may_be_value,
    number_of,
)

__all__ = ["Style", "Survey", "kind_of"]

#: How a column is written: its `decimal` sign, the order of its `dates`, and its `unit`, which may be empty.
#: A key is absent if the table does not tell.
Style = dict[str, str]

#: a column with more different words has texts
MOST_CATEGORIES = 1000
#: units that change the value, so 5% and 5 cannot stand in one column
_FACTORS = {"%", "k", "K", "M", "Mio", "bn", "$k", "$K", "$M", "$bn"}
_STYLES = {"number": (".", ","), "date": ("day-first", "month-first")}
_OPTIONS = {"number": "decimal", "date": "dates"}
#: a season such as 2019-20, among which 2010-11 is not a month
_SEASON = re.compile(r"\d{4}[-/]\d\d")


class Survey:
    """The cells of one column of one file."""

    def __init__(self, grid: Grid, name: str, options: ReadOptions) -> None:
        self.grid = grid
        self.name = name
        self._options = options
        self.missing = {name_of(each).lower() for each in listed(options.missing)}
        #: the cells that are missing among numbers and dates, in lower case
        self.gaps = UNKNOWN | self.missing if self.missing else UNKNOWN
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
        #: the decimal signs with which plain numbers were converted in advance; "" for those without one
        self._signs: set[str] = set()
        #: True if a number is typed, and if a spreadsheet shows one as a percentage
        self._typed = self._percent = False
        #: True if the file or an option tells the style
        self._told = False
        #: True if a number has only digits
        self._whole = False

    def add(self, cells: Any) -> None:
        """Count some cells."""
        cells = parsed(cells, self.gaps)
        if isinstance(cells, np.ndarray):
            self.counts["number" if cells.ndim == 1 else "vector"] += len(cells)
            self.shapes.add(cells.shape[1:])
            self.bare = self._typed = True
            return
        if isinstance(cells, Numbers):
            words = cells.sample
        else:
            words = cells.words
        if len(self.distinct) <= FEW:
            self.distinct.update(words[: 2 * FEW])
        self._whole = self._whole or any(map(str.isdecimal, words))
        if isinstance(cells, Numbers):
            self._signs.add(cells.sign)
            self.counts["number"] += int(np.count_nonzero(np.isfinite(cells.values)))
            self.bare = True
            if cells.sign:  # its proof may be a number that stands for a missing one
                self._classify(words[0])
            if self.words:
                examples = words
            elif cells.sign:
                examples = []
            else:
                examples = words[:3]
            for cell in examples:
                if cell.lower() not in self.gaps:
                    self._classify(cell)
        elif set(map(type, words)) == {str} and (plain := floats(words)) is not None:
            self.counts["number"] += int(np.count_nonzero(np.isfinite(plain)[cells.codes]))
            self.bare = self.bare or bool((abs(plain) > 0).any())
            example = decisive(words, ".") or next((word for word in words if "." in word), None)
            if example:
                self._classify(example)
        else:
            self._add_words(cells)

    def _add_words(self, cells: Words) -> None:
        known = {at: cell for at, cell in enumerate(cells.words) if cell.lower() not in self.gaps}
        counts = cells.counts()
        if len(known) > MOST_CATEGORIES and not self.words and iso_dates(list(known.values())) is not None:
            self.counts["date"] += sum(map(counts.__getitem__, known))
        elif len(self.words) > MOST_CATEGORIES and not any(map(may_be_value, known.values())):
            self.counts["word"] += sum(map(counts.__getitem__, known))
        else:
            for at, cell in known.items():
                self.counts[self._classify(cell)] += counts[at]

    def _classify(self, cell: str) -> str:
        kind, values, unit = _meaning(cell)
        if not values:
            if len(self.words) <= MOST_CATEGORIES:
                self.words.add(cell)
            return "word"
        if self.words and len(self.values_among_words) <= MOST_CATEGORIES:
            self.values_among_words.add(cell)
        if unit and len(self.units) < 10:
            self.units.add(unit)
        self.bare |= not unit and any(values.values())
        if isinstance(cell, Typed):
            self._typed = True
            self._percent = self._percent or isinstance(cell, Percent)
        elif len(values) == 1:
            self.styles.update(values)
        elif len(set(values.values())) > 1:
            self._ambiguous.setdefault(kind, cell)
        return kind

    def fits(self, kind: str) -> bool:
        """Tell whether the numbers that were converted in advance are right, after `decide`."""
        return not self._signs or (kind == "number" and self._signs <= {"", self._style})

    def decide(self, kind: str, of_file: Collection[str], trained: Style | None = None) -> None:
        """Choose the decimal sign or the order of dates.

        `of_file` are the styles of all columns. `trained` is the style of this column in a training.

        Raises:
            ValueError: neither the file nor the training tells.
        """
        both = _STYLES[kind]
        cell = self._ambiguous.get(kind)
        option = _OPTIONS[kind]
        found = [each for each in both if each in self.styles] or [each for each in both if each in of_file]
        delimiter = self.grid.delimiter
        given = getattr(self._options, option)
        earlier = (trained or {}).get(option)
        self._told = bool(given or len(found) == 1 or cell)
        if given:
            self._style = given
        elif len(found) == 1 or cell is None:
            self._style = (found or both)[0]
            if cell and self._whole and self._style in cell and self._style not in self.styles:
                self.grid.note(
                    f"{cell!r} in {self.name!r} is read as a fraction, like the other columns; if its sign "
                    "separates thousands, remove it"
                )
        elif not found and earlier in both:
            self._style = str(earlier)
            if kind == "number" and earlier not in cell:
                meant = name_of(number_of(cell)[0][self._style])
                self.grid.note(f"{cell!r} is read as {meant}, as in the training; else set 'decimal'")
        elif kind == "number" and not found and (delimiter == "," or (delimiter != ";" and "." in cell)):
            self._style = "."
            if "," in cell:
                self.grid.note(f"the comma in {cell!r} separates thousands; else set 'decimal'")
        else:
            raise ValueError(
                f"{cell!r} in the column {self.name!r} of {self.grid.name} can be read in two ways; set "
                f"{option!r} to {both[0]!r} or {both[1]!r}"
            )

    def style(self, kind: str) -> Style:
        """Return how the numbers or dates are written, as far as the file shows it."""
        found = {_OPTIONS[kind]: self._style} if self._told else {}
        if kind == "number" and (self.units or self.bare):
            found["unit"] = min(self.units, default="%" if self._percent else "")
        return found

    def check_unit(self, trained: str | None, largest: float) -> None:
        """Raise ValueError if the numbers have another unit than in a training. `largest` is their size."""
        where = f"the column {self.name!r}"
        units = set(self.units)
        if self._percent:
            units.add("%")
        if trained is None or (not units and not self.bare):
            return
        others = sorted(units - {trained})
        if others:
            if not trained and len(units) == 1 and others[0] not in _FACTORS:
                self.grid.note(f"{where} has the unit {others[0]!r}, and had none in the training")
                return
            found = f"the unit {others[0]!r}"
        elif trained not in _FACTORS or not self.bare or self._percent:
            return
        elif trained == "%" and self._typed and largest <= 1:
            self.grid.note(f"{where} had percent signs in the training, so 0.5 is read as 50%")
            return
        else:
            found = "numbers without a unit"
        raise ValueError(
            f"{where} of {self.grid.name} has {found}, and the training had "
            f"{repr(trained) if trained else 'no unit'}; convert the values to the form of the training"
        )

    def values(self, kind: str, cells: Any, lines: Sequence[int]) -> Array:
        """Return numbers or dates as floats, with NaN for missing and infinite ones.

        Raises:
            ValueError: a cell is something else.
        """
        if kind == "date" and isinstance(cells, np.ndarray):
            cells = list(map(name_of, cells))
        cells = parsed(cells, self.gaps, numbers=False)
        if isinstance(cells, Words):
            found = self._of_words(kind, cells, lines)[cells.codes]
        elif isinstance(cells, Numbers):
            found = cells.values.astype(np.float64)
        else:
            found = cells.astype(np.float64)
        found[np.isinf(found)] = np.nan
        for mark in self.missing:
            found[found == number_of(mark)[0].get(".", np.nan)] = np.nan
            if self._style == ",":
                number = floats([mark], ",")
                if number is not None:
                    found[found == number] = np.nan
        return found

    def _of_words(self, kind: str, cells: Words, lines: Sequence[int]) -> Array:
        if self._style == ".":
            plain = floats(cells.words)
            if plain is not None:
                return plain
        places = [at for at, cell in enumerate(cells.words) if cell.lower() not in self.gaps]
        found = np.full(len(cells.words), np.nan)
        words = [cells.words[at] for at in places]
        if kind == "date":
            dates = iso_dates(words)
            if dates is not None:
                found[places] = dates
                return found
        values = [self._value(kind, cell) for cell in words]
        if None in values:
            at = places[values.index(None)]
            raise ValueError(
                f"line {lines[int(np.argmax(cells.codes == at))]} of {self.grid.name} has "
                f"{cells.words[at]!r} in the column {self.name!r}, which is not a {kind}; correct it, list "
                f"it in 'missing', or write 'types: {{{self.name}: category}}'"
            )
        found[places] = values
        return found

    def _value(self, kind: str, cell: str) -> float | None:
        own, values, _ = _meaning(cell)
        if own != kind:
            if kind != "date":
                return None
            values = date_of(cell)
        return values.get(self._style, next(iter(values.values()), None))


@lru_cache(1 << 15, typed=True)
def _value_of(cell: str) -> tuple[str, Mapping[str, float], str]:
    values, unit = number_of(cell)
    if values:
        return ("number", values, unit)
    return ("date", date_of(cell), "")


def _meaning(cell: str) -> tuple[str, Mapping[str, float], str]:
    """Return the kind of a cell, its value in each style, and its unit. A word has no values."""
    if may_be_value(cell):
        return _value_of(cell)
    return ("word", {}, "")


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
    total = counts.total()
    first = surveys[0]
    if counts["vector"]:
        if counts["vector"] == total and len(shapes) == 1:
            return "vector"
        return "text"
    kind = max(("number", "date"), key=counts.__getitem__)
    if kind == "date" and any(map(_SEASON.fullmatch, words)) and len(words) > 1:
        return "category"
    mixed = counts["word"] > len(words) or 0 < counts[kind] <= 2 * counts["word"]
    if len(distinct) <= FEW and (len(units) > 1 or mixed):  # such as 0, 1, 2, 3+
        return "category"
    if len(words) <= 5 and len(among) > 20:
        least = 0.0
    elif len(words) <= 20:
        least = 0.5
    else:
        least = 0.9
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
    if many or len(units) >= 10 or len(among) > MOST_CATEGORIES:
        return "text"
    return "category"
