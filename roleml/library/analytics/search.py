"""The search for the values of columns, with nothing but sums of counts.

The server asks for counts in coarse bins, and divides the bins of interest into ten, again and again. This
finds ranges and quantiles. On the hashes of names, it finds the categories that are frequent enough to be
named. No client sends a value, or the name of a rare category.

A site with `min_count` does not rely on the server for that. It hides its rare categories from the search,
and blurs its rare numbers.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

import numpy as np

from roleml.library.analytics.integers import Array, Ask, joined, split
from roleml.library.floors import floors

LARGEST = 1e30
"""Larger numbers count as missing, like infinite ones."""
#: the number of decimal digits of a hash, and the number of digits to which values are found
DIGITS = 12
POWERS = np.array([float(f"1e{power}") for power in range(-30, 31)])


class Columns:
    """A client's side of the search. Columns have floats with NaN, or strings with None."""

    def __init__(self, columns: Mapping[str, Array]) -> None:
        self.rows = len(next(iter(columns.values()), ()))
        self.headings = list(columns)
        self._columns = columns
        self._sorted: dict[str, Array] = {}
        self._names: dict[str, dict[int, bytes]] = {}
        self._searched: dict[str, Array] = {}

    def numbers(self, name: str) -> Array:
        """Return a column of numbers. If the client lacks it, all values are missing."""
        values = self._columns.get(name)
        if values is None or values.dtype == object:
            return np.full(self.rows, np.nan)
        return np.where(np.abs(values) < LARGEST, values, np.nan)

    def codes(self, name: str, categories: Sequence[str]) -> Array:
        """Return the position of each value in `categories`, or NaN."""
        places = {category: place for place, category in enumerate(categories)}
        values = self._columns.get(name, [None] * self.rows)
        return np.array([places.get(value, np.nan) for value in values], float)  # type: ignore[arg-type]  # None

    def categories(self, name: str) -> Counter[str]:
        """Count the strings in a column."""
        return Counter(value for value in self._columns.get(name, ()) if isinstance(value, str))

    def present(self, name: str) -> Array:
        """Return the numbers of a column, or the hashes of its strings, in ascending order."""
        if name not in self._sorted:
            if name in self._columns and self._columns[name].dtype == object:
                counts = self.categories(name)
                hashes = [_hash(category) for category in counts]
                least = floors().min_count
                named = zip(hashes, counts, strict=True)
                self._names[name] = {key: each.encode() for key, each in named if counts[each] >= least}
                values = np.repeat(np.array(hashes, float), np.array([*counts.values()], int))
            else:
                values = self.numbers(name)
            self._sorted[name] = np.sort(values[~np.isnan(values)])
        return self._sorted[name]

    def counts(self, edges: Mapping[str, Array]) -> Array:
        """Count the values from each edge to the next. A column may have several rows of edges."""
        return joined(np.diff(np.searchsorted(self._visible(name), each)) for name, each in edges.items())

    def _visible(self, name: str) -> Array:
        """Return the values of `present` as the site lets a search find them."""
        values, site = self.present(name), floors()
        if site.min_count == 1:
            return values
        if name not in self._searched:
            if name in self._names:
                self._searched[name] = values[np.isin(values, list(self._names[name]))]
            else:
                self._searched[name] = blurred(values, site.blur)
        return self._searched[name]

    def names(self, hashes: Sequence[Sequence[Any]], width: int) -> Array:
        """Return 1, the length and the bytes of the name for each pair of column and hash, or else zeros."""
        rows = np.zeros((len(hashes), 2 + width), np.int64)
        for row, (column, number) in zip(rows, hashes, strict=True):
            self.present(column)
            if (name := self._names.get(column, {}).get(number)) is not None:
                row[:] = [1, len(name), *name[:width].ljust(width, b"\0")]
        return rows.ravel()


def blurred(values: Array, least: int) -> Array:
    """Replace each sorted value that occurs less often than `least` by a round number.

    So many neighbours get the same number, near their median. This is microaggregation, with rounding
    in place of the mean.
    """
    if least == 1 or not len(values):
        return values
    first = np.arange(0, max(len(values) - least, 0) + 1, least)
    last = np.append(first[1:], len(values)) - 1
    middle = values[(first + last) // 2]
    inner = values[np.maximum(last - 1, first)] - values[np.minimum(first + 1, last)]
    width = np.where(inner > 0, inner, values[last] - values[first])
    if len(values) < least:
        width[:] = np.inf
    width = np.where(width > 0, width, np.inf)
    magnitude = np.where(middle, abs(middle), 1)
    width = np.minimum(width, magnitude)
    width = np.maximum(width, 1 / LARGEST)
    exponent = np.log10(width)
    power = np.floor(exponent)
    up, down = 10 ** np.maximum(-power, 0), 10 ** np.maximum(power, 0)  # both are whole, so 36.6 is exact
    counts = np.searchsorted(values, values, side="right") - np.searchsorted(values, values)
    steps = np.round(middle * up / down)
    rounded = np.repeat(steps * down / up, last - first + 1)
    return np.sort(np.where(counts >= least, values, rounded))


def _hash(name: str) -> int:
    return int(int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") % 10**DIGITS)


class Bins(NamedTuple):
    """The bins of a column that are not empty, in ascending order. `high` is not part of a bin."""

    low: Array
    high: Array
    counts: Array

    def holding(self, ranks: Any) -> Array:
        """Return the positions of the bins with these values. The smallest value has the rank 0."""
        return np.asarray(np.searchsorted(np.cumsum(self.counts), ranks, side="right"))


def count(ask: Ask, edges: Mapping[str, Array]) -> dict[str, Array]:
    """Return the sum of `Columns.counts` for each column."""
    lengths = [each[..., 1:].size for each in edges.values()]
    total = ask("counts", sum(lengths), edges=dict(edges)) if edges else joined([])
    return dict(zip(edges, split(total, lengths), strict=True))


def find_values(ask: Ask, columns: Sequence[str], wanted: Callable[[str, Bins], Array]) -> dict[str, Bins]:
    """Return bins for columns of numbers. `wanted` selects the bins to divide, by position or with a mask."""
    values, _ = find_values_and_categories(ask, columns, wanted, {})
    return values


def find_categories(ask: Ask, least: Mapping[str, int]) -> dict[str, list[str]]:
    """Return the sorted categories of columns that all clients together have at `least` so many times."""
    _, categories = find_values_and_categories(ask, (), lambda *_: joined([]), least)
    return categories


def find_values_and_categories(
    ask: Ask, numbers: Sequence[str], wanted: Callable[[str, Bins], Array], least: Mapping[str, int]
) -> tuple[dict[str, Bins], dict[str, list[str]]]:
    """Return the results of `find_values` and `find_categories`. Both searches share their sums."""

    def bins_to_divide(name: str, bins: Bins) -> Array:
        return bins.counts >= least[name] if name in least else wanted(name, bins)

    edges = dict.fromkeys(numbers, np.concatenate([-POWERS[::-1], [0], POWERS]))
    edges |= dict.fromkeys(least, np.array([0.0, 10.0**DIGITS]))
    found = _search(ask, edges, bins_to_divide)
    of_hashes = {name: found.pop(name) for name in least}
    return found, _spell_categories(ask, of_hashes, least)


def _spell_categories(ask: Ask, found: Mapping[str, Bins], least: Mapping[str, int]) -> dict[str, list[str]]:
    """Ask for the names of the hashes that a search has `found` at `least` so many times."""
    hashes = [
        (name, int(low)) for name, bins in found.items() for low in bins.low[bins.counts >= least[name]]
    ]
    categories: dict[str, list[str]] = {name: [] for name in least}

    def spelled(width: int) -> Array:
        rows = ask("names", len(hashes) * (2 + width), hashes=hashes, width=width).reshape(len(hashes), -1)
        return rows[:, 1:] // rows[:, :1]  # each client with this category has added the same name

    if hashes:
        for (name, _), (length, *letters) in zip(hashes, spelled(int(spelled(0).max())), strict=True):
            categories[name].append(bytes(letters[:length]).decode(errors="replace"))
    return {name: sorted(each) for name, each in categories.items()}


def _search(ask: Ask, edges: dict[str, Array], wanted: Callable[[str, Bins], Array]) -> dict[str, Bins]:
    found = {name: np.zeros((3, 0)) for name in edges}
    for digit in range(DIGITS + 1):
        for name, counts in count(ask, edges).items():
            asked = edges.pop(name)
            new = np.stack([asked[..., :-1].ravel(), asked[..., 1:].ravel(), counts])
            bins = np.hstack([found[name], new[:, counts > 0]])
            bins = found[name] = bins[:, np.argsort(bins[0])]
            chosen = np.zeros(bins.shape[1], bool)
            if len(chosen) and digit < DIGITS:
                chosen[wanted(name, Bins(*bins))] = True
            if chosen.any():
                edges[name] = np.array([_tenths(*each) for each in bins[:2, chosen].T.tolist()])
                found[name] = bins[:, ~chosen]
    return {name: Bins(*bins) for name, bins in found.items()}


def _tenths(low: float, high: float) -> list[float]:
    """Return the edges that add a decimal digit to a bin. So a value such as 36.6 is found exactly."""
    first, last = Decimal(repr(low)), Decimal(repr(high))
    step = Decimal(1).scaleb(((last - first) / 2).adjusted())
    return [float(min(first + step * place, last)) for place in range(11)]
