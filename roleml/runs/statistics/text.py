"""The figures and findings of a study in words, for the terminal and the page."""

from __future__ import annotations

import datetime
import math
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any

from roleml.shared.units import counted

__all__ = ["HIDDEN", "cells", "findings", "labels", "notes", "shown"]

HIDDEN = "–"
EPOCH = datetime.date(1970, 1, 1).toordinal()


def shown(value: float | None, column: Mapping[str, Any] | None = None) -> str:
    """Format a number. A value of a `column` has the digits that its bins need, or is a date."""
    if value is None:
        return HIDDEN
    if column and column["kind"] == "date" and 1 <= EPOCH + value < datetime.date.max.toordinal():
        return datetime.date.fromordinal(EPOCH + math.floor(value)).isoformat()
    digits = 4
    if value and column and (edges := column.get("edges")) and edges[1] > edges[0]:
        digits = max(digits, 2 + int(math.log10(abs(value) / (edges[1] - edges[0]))))
    return f"{value:,.0f}" if 10 ** (digits - 1) <= abs(value) < 1e15 else f"{value:,.{digits}g}"


def labels(column: Mapping[str, Any]) -> list[str]:
    """Return a name for each of the counts of a column."""
    if column["kind"] == "category":
        return [*column["categories"], "(rare ones)"]
    inner = [shown(edge, column) for edge in column.get("edges", ())[1:-1]]
    between = [f"{low} to below {high}" for low, high in pairwise(inner)]
    return [f"below {inner[0]}", *between, f"{inner[-1]} or more"] if inner else ["all values"]


def cells(column: Mapping[str, Any], figures: Mapping[str, Any]) -> dict[str, str]:
    """Return a row of a column's table, by heading."""
    row = {name: shown(figures.get(name)) for name in ("count", "missing")}
    if column["kind"] == "category":
        return row
    row |= {"mean": shown(figures.get("mean"), column), "std": shown(figures.get("std"))}
    for name in column["all"].get("quantiles", ()):
        row[name] = shown(figures.get("quantiles", {}).get(name), column)
    if any("min" in each for each in (column["all"], *column["clients"].values())):
        row |= {name: shown(figures.get(name), column) for name in ("min", "max")}
    return row


def findings(column: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each client that differs in a column, and the rest of a sentence about it."""
    for client in column["lacking"]:
        yield client, "has no values"
    for each in column["differences"]:
        about = "" if each["exact"] else "about "
        if each["in"] == "missing":
            share, others = (abs(each["bin"] - each[key]) for key in ("share", "others"))
            yield each["client"], f"lacks {about}{share:.0%} of the values, and the others {others:.0%}"
            continue
        if column["kind"] == "category":
            what = f"with {labels(column)[each['bin']]!r}"
        else:
            what = f"below {shown(column['edges'][each['bin'] + 1], column)}"
        yield each["client"], f"has {about}{each['share']:.0%} {what}, and the others {each['others']:.0%}"


def notes(study: Mapping[str, Any]) -> Iterator[str]:
    """Yield the sentences without which a reader would misunderstand the figures."""
    if study["absent"]:
        yield f"Not in these figures, since they did not answer: {', '.join(study['absent'])}."
    if study["min_count"] > 1:
        yield (
            f"Groups of fewer than {study['min_count']} rows are hidden ({HIDDEN}), and so are counts and "
            "means that would reveal them. The numbers of missing values are not hidden."
        )
    else:
        yield "Small groups are not hidden: the least count is 1."
    if noise := study["noise"]:
        yield (
            f"All figures have noise (epsilon {noise['epsilon']:g}, delta {noise['delta']:g}). Counts are "
            f"off by about {max(round(noise['std']), 1):,}. Means are of values clipped to the histogram's "
            "range, and quantiles are estimated from its bins."
        )
        numbers = {name: each for name, each in study["columns"].items() if each["kind"] != "category"}
        if lost := [name for name, column in numbers.items() if "edges" not in column]:
            yield f"The noise hides the range of {', '.join(lost)}; give 'ranges', or fewer 'columns'."
    sharing = {client for column in study["columns"].values() for client in column["clients"]}
    if silent := [client for client in study["clients"] if client not in sharing]:
        who = ", ".join(silent) if len(silent) <= 5 else counted(len(silent), "client")
        yield f"Only in the totals, and not compared: {who}."
    if len(silent) == 1:
        yield f"The figures of {silent[0]} follow from the totals and those of the other clients."
    if study["secure"]:
        yield "The totals are secure sums."
