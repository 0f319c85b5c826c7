"""Figures with differential privacy for each row: adding or removing one hardly changes the result.

All figures follow from numbers that a row changes by at most 1, and each number gets Gaussian noise. A row
changes the number of rows; two numbers for a column of categories (the count of values, one category); and
four for one of numbers (the count of values, one bin, the sum, the sum of squares). Unless the range is
given, the row also changes one bin in each search for it.

The name of a category must be protected too. It appears only if its noisy count is far above the count from
which the server learns names. Half of delta is for the case that noise alone gets it there.
"""

from __future__ import annotations

import math
from statistics import NormalDist
from typing import Any

import numpy as np

from roleml.library.analytics.integers import Array, Ask
from roleml.library.analytics.search import count
from roleml.library.statistics.figures import Figures, Layout, Tally, round_edges, tallies
from roleml.library.statistics.options import StatisticsOptions
from roleml.library.updates.accountant import required_multiplier
from roleml.library.updates.gaussian import add_noise

POWERS = 2.0 ** np.arange(-40, 61)
COARSE = np.concatenate([-POWERS[::-1], [0], POWERS])
#: A coarse bin belongs to the range if its count is so many deviations of the noise above 0.
CLEARLY = 5
#: A range is divided so often into so many bins, to find values that lie close together, such as dates.
ZOOMS, PARTS = 2, 32


def deviation_for(layout: Layout, epsilon: float, delta: float, releases: int) -> float:
    """Return the deviation of the noise, if a row is part of so many results of `noisy_figures`."""
    numbers = [column for column in layout.values() if column["kind"] != "category"]
    searches = (1 + ZOOMS) * sum("edges" not in column for column in numbers)
    changed = 1 + 2 * len(layout) + 2 * len(numbers)
    return required_multiplier(epsilon, delta / 2, searches + releases * changed)


def noisy_figures(
    ask: Ask,
    layout: Layout,
    options: StatisticsOptions,
    deviation: float,
    *,
    public: bool = False,
    unnamed: int = 0,
) -> dict[str, Figures]:
    """Return the figures of each column.

    Unless `layout` is already `public`, add the edges that it lacks, and remove rare categories from it.
    A column whose range is lost in the noise gets no edges. `unnamed` is the most rows of a category that the
    sites' own `min_count` can hide from the server.
    """

    def noisy(values: Any) -> Array:
        return add_noise(np.array(values, float), deviation)

    numbers = [name for name, column in layout.items() if column["kind"] != "category"]
    unknown = [] if public else [name for name in numbers if "edges" not in layout[name]]
    for name, (low, high) in _ranges(ask, unknown, deviation, options.min_count).items():
        layout[name]["edges"] = round_edges(low, high, options.bins)
    sums = tallies(ask, {name: {"edges": [0, 1], **column} for name, column in layout.items()}, clip=True)
    rows = round(noisy([next(iter(sums.values())).rows])[0])
    known_from = options.min_count + unnamed
    named_from = known_from - deviation * NormalDist().inv_cdf(options.delta / 2 / len(layout))
    result: dict[str, Figures] = {}
    for name, column in layout.items():
        size, counts = round(noisy([sums[name].moments.size])[0]), noisy(sums[name].counts)
        if name not in numbers:
            kept = np.flatnonzero((counts[:-1] > named_from) | public)
            column["categories"] = [column["categories"][place] for place in kept]
            counts = np.append(counts[kept], size - counts[kept].sum())
        figures = result[name] = {}
        if size >= options.min_count + 2 * deviation:
            figures |= {"count": size, "missing": max(rows - size, 0)}
            if name not in numbers or "edges" in column:
                figures["counts"] = [round(each) if each >= options.min_count else None for each in counts]
            if "edges" in column:
                figures |= _moments(sums[name], column["edges"], size, deviation)
                below = np.cumsum([0, *np.maximum(counts, 1e-9)])
                figures["quantiles"] = {
                    f"{100 * q:g}%": float(np.interp(q * below[-1], below, column["edges"]))
                    for q in options.quantiles
                }
    return result


def _ranges(ask: Ask, columns: list[str], deviation: float, least: int) -> dict[str, Array]:
    """Return the low and the high end of the columns that have a bin which is clearly not empty."""
    edges, ranges = dict.fromkeys(columns, COARSE), dict[str, Array]()
    for zoom in range(1 + ZOOMS):
        for name, exact in count(ask, edges).items():
            counts = add_noise(exact.astype(float), deviation)
            if not len(used := np.flatnonzero(counts > CLEARLY * deviation + least)):
                continue
            first = max(int(used[0]) - 1, int(zoom > 0))
            last = min(int(used[-1]) + 2, len(counts) - (zoom > 0))
            # Noise decides which bins seem to be used if the values are spread over many of them.
            close = 0 < last - first <= PARTS // 2 and counts[first:last].sum() > 0.95 * counts.sum()
            if not zoom or close:
                ranges[name] = edges[name][[first, last]]
        edges = {
            name: np.array([-np.inf, *np.linspace(low, high, PARTS + 1), np.inf])
            for name, (low, high) in ranges.items()
        }
    return ranges


def _moments(sums: Tally, edges: list[float], noisy_size: int, deviation: float) -> Figures:
    """Return the mean and the deviation, from noisy sums of values that are scaled to the range -1 to 1."""
    middle, half = (edges[0] + edges[-1]) / 2, (edges[-1] - edges[0]) / 2
    size, mean, variance = sums.moments
    scaled = (mean - middle) / half
    exact = size * np.nan_to_num([scaled, variance / half**2 + scaled**2])
    first, second = np.clip(add_noise(exact, deviation) / noisy_size, -1, 1).tolist()
    spread = {"std": half * math.sqrt(second - first**2)} if second > first**2 else {}
    return {"mean": middle + half * first, **spread}
