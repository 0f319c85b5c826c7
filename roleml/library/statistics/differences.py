"""Finding the clients that differ from the others. Only published figures are used."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from roleml.library.tables.integers import Array

__all__ = ["differences"]

#: A smaller difference of two shares is not reported, however many rows there are.
LEAST = 0.1
#: the accepted probability of a finding in a study whose clients are all alike
CHANCE = 0.05


def differences(column: Mapping[str, Any], columns: int, noise: float) -> list[dict[str, Any]]:
    """Return the clients whose values, or shares of missing values, differ by more than chance explains.

    The `distance` is the largest difference between a share of the client's rows and that of the others: of
    a category, of missing values, or of values below some number (Kolmogorov and Smirnov).
    """
    total, clients = column["all"], column["clients"]
    if "counts" not in total or not clients:
        return []
    level = math.log(4 * columns * len(clients) / CHANCE)
    whole = _filled(total, np.ones(len(total["counts"])))
    values = {name: _filled(each, whole) for name, each in clients.items() if "counts" in each}
    missing = {name: np.array([each["missing"], each["count"]]) for name, each in clients.items() if each}
    found = {
        "values": _outliers(whole, values, column["kind"] != "category", level, noise),
        "missing": _outliers(np.array([total["missing"], total["count"]]), missing, False, level, noise),
    }
    return [
        {"client": name, "in": what, "bin": place, "share": own, "others": rest, "distance": abs(own - rest)}
        for what, outliers in found.items()
        for name, place, own, rest in outliers
        if name not in column["lacking"]
    ]


def _filled(figures: Mapping[str, Any], like: Array) -> Array:
    """Return counts with the hidden rows spread over the hidden bins, in the proportions of `like`."""
    counts = np.array(figures["counts"], float)
    hidden = np.isnan(counts)
    rest = max(figures["count"] - counts[~hidden].sum(), 0)
    counts[hidden] = rest * (like[hidden] + 1e-9) / (like[hidden] + 1e-9).sum()
    return counts


def _outliers(
    whole: Array, clients: dict[str, Array], ordered: bool, level: float, noise: float
) -> Iterator[tuple[str, int, float, float]]:
    """Yield the clearest outlier, and go on without it: beside it, all other clients would differ too."""
    for removed in range(len(clients)):
        candidates = []
        for name, own in clients.items():
            rest = np.maximum(whole - own, 0)
            if min(own.sum(), rest.sum()) < 1:
                continue
            ours, theirs = ((each.cumsum() if ordered else each) / each.sum() for each in (own, rest))
            place = int(np.abs(ours - theirs).argmax())
            variance = (1 / own.sum() + 1 / rest.sum()) / 4
            variance += len(own) * (noise / own.sum() + noise * math.sqrt(2 + removed) / rest.sum()) ** 2
            distance, limit = abs(ours[place] - theirs[place]), math.sqrt(2 * level * variance)
            if distance > max(limit, LEAST):
                finding = name, place, float(ours[place]), float(theirs[place])
                candidates.append((round(distance / limit, 6), -own.sum(), finding))
        if not candidates:
            return
        yield (finding := max(candidates)[2])
        whole = whole - clients.pop(finding[0])
