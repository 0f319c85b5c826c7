"""The cells of one column in some rows, and the two forms in which they are converted all at once."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.sources import Array
from roleml.library.data.tables.values import UNKNOWN, Typed

__all__ = ["SAMPLE", "Cells", "Numbers", "Words", "decisive", "floats", "parsed"]

#: the number of cells that show which conversion is worth trying
SAMPLE = 40
#: A column with at most so many different cells may have categories, even if most of them are numbers.
FEW = 10
#: a plain number whose sign cannot separate thousands, as that of 1.234 can
_DECISIVE = {
    sign: re.compile(rf"^(?![-+]?[1-9]\d?\d?[{sign}]\d\d\d(?!\d))[-+]?\d*[{sign}]\d.*", re.MULTILINE)
    for sign in ".,"
}


class Words(NamedTuple):
    """The different cells in the order of their first use, and the position of each cell among them."""

    words: list[str]
    codes: Array

    def counts(self) -> list[int]:
        """Return how often each word occurs."""
        return list(np.bincount(self.codes, minlength=len(self.words)).tolist())


class Numbers(NamedTuple):
    """Plain numbers, with NaN for missing ones. `sign` is their decimal sign, or empty if none has one."""

    values: Array
    sign: str
    #: some of the cells. If any cell proves that `sign` is the decimal sign, one of these does.
    sample: list[str]


class Cells:
    """Strings without spaces around them. Subclasses leave them with the library that read them."""

    def __init__(self, strings: Sequence[str] = ()) -> None:
        self._strings = strings
        self._parsed: dict[frozenset[str], Numbers | Words] = {}

    def __len__(self) -> int:
        return len(self._strings)

    def __iter__(self) -> Iterator[str]:
        return iter(self.strings())

    def parsed(self, gaps: frozenset[str] = UNKNOWN) -> Numbers | Words:
        """Return `Numbers` if there are many different plain ones, or else `Words`."""
        if gaps not in self._parsed:
            self._parsed[gaps] = self._numbers(gaps) or self.words()
        return self._parsed[gaps]

    def strings(self) -> Sequence[str]:
        return self._strings

    def sample(self) -> Sequence[str]:
        """Return about `SAMPLE` cells, which are evenly spread."""
        return self._strings[:: max(1, len(self._strings) // SAMPLE)]

    def words(self) -> Words:
        """Return the different cells. A typed number differs from the text that looks like it."""
        cells: Sequence[Any] = self.strings()
        typed = set(map(type, cells)) != {str}
        if typed:
            cells = list(zip(cells, map(type, cells), strict=True))
        places = {cell: at for at, cell in enumerate(dict.fromkeys(cells))}
        codes = np.fromiter(map(places.__getitem__, cells), np.int32, len(cells))
        if typed:
            return Words([cell for cell, _ in places], codes)
        return Words(list(places), codes)

    def may_be(self, word: str) -> Array:
        """Return a mask that includes each cell that is this word, and few others."""
        cells = self.parsed()
        if isinstance(cells, Words):
            code = cells.words.index(word) if word in cells.words else -1
            return np.asarray(cells.codes == code)
        number = floats([word], cells.sign or ".", UNKNOWN)
        if number is None:
            return np.zeros(len(self), bool)
        if np.isfinite(number[0]):
            return np.asarray(cells.values == number)
        return np.asarray(~np.isfinite(cells.values))

    def has(self, sign: str) -> bool:
        """Tell whether a character is in any cell."""
        return sign in "".join(self.strings())

    def floats(self, sign: str, gaps: frozenset[str]) -> Array | None:
        """Return the numbers, or None unless each cell is a plain number or, in lower case, in `gaps`."""
        return floats(self.strings(), sign, gaps)

    def _numbers(self, gaps: frozenset[str]) -> Numbers | None:
        sample = list(dict.fromkeys(self.sample()))
        if len(sample) <= FEW:
            return None
        if set(map(type, self._strings)) - {str}:  # the digits of typed numbers prove nothing
            if not all(isinstance(cell, Typed) or not cell for cell in self._strings):
                return None
            one_of_each = {type(cell): cell for cell in self._strings}.values()
            return Numbers(np.array([float(cell or "nan") for cell in self]), "", [*one_of_each, *sample])
        sign = "," if decisive(sample, ",") else "."
        if floats(sample, sign, gaps) is None:
            return None
        values = self.floats(sign, gaps)
        if values is None:
            return None
        proof = decisive(sample, sign)
        if not proof:
            if not self.has(sign):
                return Numbers(values, "", sample)
            strings = self.strings()
            signed = (cell for cell in strings if sign in cell and cell.lower() not in gaps)
            proof = decisive(strings, sign) or next(signed, "")
        return Numbers(values, sign if proof else "", [proof, *sample])


def parsed(column: Any, gaps: frozenset[str], *, numbers: bool = True) -> Array | Numbers | Words:
    """Return a column of a chunk in the form for its conversion. Without `numbers`, strings are `Words`."""
    if isinstance(column, np.ndarray | Numbers | Words):
        return column
    if isinstance(column, Cells):
        cells = column
    else:
        cells = Cells(column)
    if numbers:
        return cells.parsed(gaps)
    return cells.words()


def decisive(cells: Sequence[str], sign: str) -> str | None:
    """Return a plain number in which `sign` can only be the decimal sign."""
    found = _DECISIVE[sign].search("\n".join(cells))
    if found:
        return found[0]
    return None


def floats(cells: Sequence[str], sign: str = ".", gaps: Collection[str] = ("",)) -> Array | None:
    """Return the numbers if Python can read all cells that are not `gaps`, which is much faster."""
    plain = cells
    if sign == ",":
        plain = [cell.replace(",", ".") for cell in cells]
    try:
        found = np.fromiter(map(float, plain), np.float64, len(cells))
    except ValueError:
        try:
            found = np.array([np.nan if cell.lower() in gaps else float(cell) for cell in plain])
        except ValueError:
            return None
    text = "\n".join(cells) + "\n"
    if "_" in text or (sign == "," and re.search(r"\.\d|\d\.|,\n", text)):
        return None
    return found
