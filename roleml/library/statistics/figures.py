"""Exact figures of columns, in two passes: ranges and quantiles first, then histograms and moments.

The server calculates them from sums over all clients. A client calculates its own in the same way.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from roleml.library.analytics.integers import MOMENTS, Array, Ask, Moments, joined, moments, split
from roleml.library.analytics.search import Bins, Columns, find_values_and_categories
from roleml.library.statistics.options import StatisticsOptions

#: For each column its `kind`, and its `categories` or the `edges` of its histogram. Numbers may be `whole`.
Layout = dict[str, dict[str, Any]]
#: the figures of a column; hidden ones are absent
Figures = dict[str, Any]

#: the share of the values at each end that does not widen a histogram
TAIL = 0.005


class Tally(NamedTuple):
    """The sums for a column."""

    rows: int
    moments: Moments
    #: the rows in each bin; or in each category, and then in all others
    counts: Array


def tally(columns: Columns, layout: Layout, clip: bool) -> Array:
    """Return a client's part of `tallies`. Values outside of a range count in the bin at its end."""
    rows: list[Any] = []
    for name, column in layout.items():
        values = columns.present(name)
        if column["kind"] == "category":
            own = columns.categories(name)
            named = [own[category] for category in column["categories"]]
            rows += [columns.rows, moments(np.zeros(len(values))), named, len(values) - sum(named)]
        else:
            low, *inner, high = column["edges"]
            counts = np.diff([0, *np.searchsorted(values, inner), len(values)])
            rows += [columns.rows, moments(np.clip(values, low, high) if clip else values), counts]
    return joined(rows)


def tallies(ask: Ask, layout: Layout, *, clip: bool = False) -> dict[str, Tally]:
    """Return the sums for all columns. With `clip`, the moments are of values within the range."""
    lengths = [
        1 + MOMENTS + (len(each["categories"]) + 1 if each["kind"] == "category" else len(each["edges"]) - 1)
        for each in layout.values()
    ]
    rows = split(ask("tally", sum(lengths), layout=layout, clip=clip), lengths)
    return {
        name: Tally(int(row[0]), Moments.of(row[1 : 1 + MOMENTS]), row[1 + MOMENTS :])
        for name, row in zip(layout, rows, strict=True)
    }


def columns_lacking_categories(layout: Layout) -> list[str]:
    """Return the columns of the kind `category` whose categories have yet to be found."""
    return [name for name, each in layout.items() if each["kind"] == "category" and "categories" not in each]


def exact_figures(ask: Ask, layout: Layout, options: StatisticsOptions) -> dict[str, Figures]:
    """Return the figures of each column, whose `counts` may be small.

    Add the edges and the categories that `layout` lacks.
    """

    def ranks(bins: Bins) -> list[int]:
        size = int(bins.counts.sum())
        margin = max(options.min_count - 1, 1)
        inner = min(margin, max((size - 3) // 2, 0))
        tail = max(min(margin, (size - 1) // 2), int(size * TAIL))
        around = [f(place) for place in _places(size, options).values() for f in (math.floor, math.ceil)]
        return [tail, size - 1 - tail, inner, size - 1 - inner, *around] if size >= options.min_count else []

    numbers = [name for name, column in layout.items() if column["kind"] != "category"]
    least = dict.fromkeys(columns_lacking_categories(layout), options.min_count)
    found, categories = find_values_and_categories(
        ask, numbers, lambda _, bins: bins.holding(ranks(bins)), least
    )
    for name in categories:
        layout[name]["categories"] = categories[name]
    values = {name: bins.low[bins.holding(ranks(bins))].tolist() for name, bins in found.items()}
    for name, known in values.items():
        low, high = known[:2] or (0, 0)
        whole = layout[name].setdefault("whole", all(each.is_integer() for each in known))
        layout[name].setdefault("edges", round_edges(low, high, options.bins, whole=whole))
    return {name: _figures(each, values.get(name), options) for name, each in tallies(ask, layout).items()}


def _places(size: int, options: StatisticsOptions) -> Mapping[float, float]:
    """Return the rank of each quantile that has enough rows on both sides, and so is not an extreme."""
    margin = max(options.min_count - 1, 1)
    places = {quantile: quantile * (size - 1) for quantile in options.quantiles}
    return {quantile: place for quantile, place in places.items() if margin <= place <= size - 1 - margin}


def _figures(sums: Tally, values: Sequence[float] | None, options: StatisticsOptions) -> Figures:
    size, mean, variance = sums.moments
    if size < options.min_count:
        return {"count": 0, "missing": sums.rows} if not size and sums.rows >= options.min_count else {}
    figures: Figures = {"count": size, "missing": sums.rows - size, "counts": sums.counts.tolist()}
    if values is None:
        return figures
    # If all but a few values are equal, the mean and the deviation describe those few.
    nearly_constant = values[2] == values[3] and math.sqrt(variance) > 1e-10 * abs(mean)
    if options.min_count == 1 or not nearly_constant:
        figures["mean"] = mean
        if size > 1:
            figures["std"] = math.sqrt(variance * size / (size - 1))
    around = zip(_places(size, options).items(), values[4::2], values[5::2], strict=True)
    figures["quantiles"] = {
        f"{100 * q:g}%": low + (high - low) * (place % 1) for (q, place), low, high in around
    }
    return figures


def round_edges(low: float, high: float, bins: int, *, whole: bool = False) -> list[float]:
    """Return round numbers as the edges of about so many equal bins, which contain `low` and `high`."""
    width = max((high - low) / bins, float(whole)) or abs(low) / bins or 1.0
    power = math.floor(math.log10(width))
    digit = min((1, 2, 5, 10), key=lambda digit: abs(math.log(digit * 10.0**power / width)))
    first, last = (math.floor(round(each / (digit * 10.0**power), 9)) for each in (low, high))
    return [float(f"{place * digit}e{power}") for place in range(first, last + 2)]
