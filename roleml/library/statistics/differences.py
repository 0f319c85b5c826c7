"""Finding the clients that differ from the others."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from roleml.library.analytics.integers import Array

#: A smaller difference of two shares is not reported, however many rows there are.
LEAST = 0.1
#: the accepted probability of a finding in a study whose clients are all alike
CHANCE = 0.05


def differences(column: Mapping[str, Any], columns: int, noise: float, step: int) -> list[dict[str, Any]]:
    """Return the clients whose values, or shares of missing values, differ by more than chance explains.

    The `distance` is the largest difference between a share of the client's rows and that of the others: of
    a category, of missing values, or of values below some number (Kolmogorov and Smirnov). Shares of values
    are rounded to multiples of `step` rows, so that they do not reveal hidden counts.
    """
    total, clients = column["all"], column["clients"]
    if "counts" not in total or not clients:
        return []
    level = math.log(4 * columns * len(clients) / CHANCE)
    whole = _counts(total)
    values = {name: _counts(each) for name, each in clients.items() if "counts" in each}
    missing = {
        name: np.array([each["missing"], each["count"]])
        for name, each in clients.items()
        if each and name not in column["lacking"]
    }
    # beside a client without the column, all others would seem to have few missing values
    rows = (
        sum(missing.values(), np.zeros(2, int)) if column["lacking"] else [total["missing"], total["count"]]
    )
    ordered = column["kind"] != "category"
    found = {
        "values": _outliers(whole, values, ordered, level, noise, step),
        "missing": _outliers(np.array(rows), missing, False, level, noise, 1),
    }
    return [
        {"client": name, "in": what, "bin": place, "share": own, "others": rest, "distance": abs(own - rest)}
        | {"exact": not noise and (what == "missing" or step == 1)}
        for what, outliers in found.items()
        for name, place, own, rest in outliers
    ]


def _counts(figures: Mapping[str, Any]) -> Array:
    return np.array([each or 0 for each in figures["counts"]])  # with noise, small ones are None


def _rounded(share: float, rows: int, step: int) -> float:
    """Round the smaller side of a share to a multiple of `step` rows. Fewer rows become 0."""
    fewer = round(min(share, 1 - share) * rows)
    fewer = step * round(fewer / step) if fewer >= step else 0
    return float(fewer if share < 0.5 else rows - fewer) / int(rows)


def _outliers(
    whole: Array, clients: dict[str, Array], ordered: bool, level: float, noise: float, step: int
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
                shares = _rounded(ours[place], own.sum(), step), _rounded(theirs[place], rest.sum(), step)
                finding = name, place, *shares
                candidates.append((round(distance / limit, 6), -own.sum(), finding))
        if not candidates:
            return
        yield (finding := max(candidates)[2])
        whole = whole - clients.pop(finding[0])
