"""Hiding small groups, so that they cannot be calculated from the figures that remain.

The counts of a column are a table with a row for each client, whose sums are known in both directions. Each
small count is hidden with three others that form a rectangle. Rows could move between its corners without
changing a visible number. This is the hypercube method (Repsilber, 1994) for two dimensions.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from roleml.library.analytics.integers import Array
from roleml.library.statistics.figures import Figures

#: The costs of a rectangle, beside about 1 for each visible count of a client: for each row that cannot move,
#: for a count of all clients, and if no row can move.
SHORTFALL, TOTAL, STUCK = 10.0, 1e6, 1e9
#: The count, the mean and the deviation are equations for so many hidden counts.
EQUATIONS = 3


def hide_clients(total: Figures, clients: Sequence[Figures], least: int) -> None:
    """Remove the figures of the smallest client if all clients without figures are a small group."""
    shown = [each for each in clients if each.get("count")]
    if shown and total.get("count", 0) - sum(each["count"] for each in shown) in range(1, least):
        min(shown, key=lambda each: each["count"]).clear()


def hide_groups(column: Mapping[str, Any], least: int) -> bool:
    """Replace small counts and their rectangles with None, and remove means that would reveal them.

    Return true if a count was hidden.
    """
    if "counts" not in (total := column["all"]):
        return False
    clients = [each for each in column["clients"].values() if "counts" in each]
    counts = np.array([each["counts"] for each in (total, *clients)])
    others = counts[0] - counts[1:].sum(axis=0)
    hidden = _hidden(np.vstack([counts, others]) if others.any() else counts, len(counts), least)
    discrete = _is_discrete(column)
    for figures, row in zip((total, *clients), hidden, strict=True):
        figures["counts"] = [
            None if hide else each for each, hide in zip(figures["counts"], row, strict=True)
        ]
        if discrete and 0 < row.sum() <= EQUATIONS:
            _hide_moments(figures)
    with_mean = [each for each in clients if "mean" in each]
    if "mean" in total and len(with_mean) == len(clients) - 1 and not others.any():
        _hide_moments(min(with_mean, key=lambda each: each["count"], default=total))
    return bool(hidden.any())


def _hidden(counts: Array, shown: int, least: int) -> Array:
    """Return the cells to hide in the first rows. Row 0 is the sum of the other rows."""
    small = (counts > 0) & (counts < least)
    unknown = (counts.max(axis=1) < least) | (np.arange(len(counts)) >= shown)
    hidden = small | unknown[:, None]
    room = np.maximum(counts - ~unknown[:, None], 0)  # a hidden count beside visible zeros is at least 1
    price = np.where(counts > 0, 1 + counts / counts.max(), 3.0)
    price[0] *= TOTAL
    cost = np.where(hidden, 0, price)
    for row, place in np.argwhere(small):
        wanted = least - counts[row, place]
        falling = SHORTFALL * np.maximum(wanted - room, 0) + STUCK * (room == 0)
        # While this count rises, another client's count falls. The count of all clients rises with it.
        alike = (np.arange(len(counts)) == 0) | (row == 0)
        costs = np.where(alike[:, None], falling, falling[:, [place]]) + falling[row]
        costs += cost + cost[row] + cost[:, [place]]
        costs[row] = costs[:, place] = np.inf
        other, beside = np.unravel_index(costs.argmin(), costs.shape)
        corners = np.ix_([row, int(other)], [place, int(beside)])
        hidden[corners], cost[corners] = True, 0
    return np.asarray(hidden[:shown])


def _is_discrete(column: Mapping[str, Any]) -> bool:
    """Tell whether each bin has a single value, so that the mean and the deviation follow from the counts."""
    if column["kind"] == "category":
        return False
    total, edges = column["all"], column["edges"]
    width, of_edges = edges[1] - edges[0], np.average(edges[:-1], weights=total["counts"])
    return bool(
        (column["whole"] and width <= 1) or abs(total.get("mean", of_edges) - of_edges) < 1e-9 * width
    )


def _hide_moments(figures: Figures) -> None:
    for name in ("mean", "std"):
        figures.pop(name, None)
