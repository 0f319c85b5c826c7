"""Federated statistics as text, for the terminal and the HTML page."""

from __future__ import annotations

import datetime
import math
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any

from roleml.shared.units import counted, some_of

HIDDEN = "–"
EPOCH = datetime.date(1970, 1, 1).toordinal()


def shown(value: float | None, column: Mapping[str, Any] | None = None) -> str:
    """Format a statistic for display. None, a value that is hidden for privacy, becomes a dash.

    With the statistics of its `column`, a date is shown as one, and a number gets enough digits to tell the
    histogram's bins apart.
    """
    if value is None:
        return HIDDEN
    if column and column["kind"] == "date" and 1 <= EPOCH + value < datetime.date.max.toordinal():
        return datetime.date.fromordinal(EPOCH + math.floor(value)).isoformat()
    digits = 4
    if value and column and (edges := column.get("edges")) and edges[1] > edges[0]:
        digits = max(digits, 2 + int(math.log10(abs(value) / (edges[1] - edges[0]))))
    if 10 ** (digits - 1) <= abs(value) < 1e15:
        return f"{value:,.0f}"
    return f"{value:,.{digits}g}"


def labels(column: Mapping[str, Any]) -> list[str]:
    """Return a label for each histogram bin of a data column: a category, or "10 to below 20"."""
    if column["kind"] == "category":
        return [*column["categories"], "(rare ones)"]
    inner = [shown(edge, column) for edge in column.get("edges", ())[1:-1]]
    between = [f"{low} to below {high}" for low, high in pairwise(inner)]
    if inner:
        return [f"below {inner[0]}", *between, f"{inner[-1]} or more"]
    return ["all values"]


def cells(column: Mapping[str, Any], figures: Mapping[str, Any]) -> dict[str, str]:
    """Format the count, mean, quantiles and so on of a data column as table cells, by heading.

    `figures` are the statistics of one client, or the totals. `column` has those of all clients.
    """
    row = {name: shown(figures.get(name)) for name in ("count", "missing")}
    if column["kind"] == "category":
        return row
    row |= {"mean": shown(figures.get("mean"), column), "std": shown(figures.get("std"))}
    for name in column["all"].get("quantiles", ()):
        row[name] = shown(figures.get("quantiles", {}).get(name), column)
    if any("min" in group for group in (column["all"], *column["clients"].values())):
        row |= {name: shown(figures.get(name), column) for name in ("min", "max")}
    return row


def findings(column: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield `(client, phrase)` for each way in which a client differs from the others in a data column.

    An example is `("north", "has 40% of its values below 30, versus 12% at the other clients")`.
    """
    for client in column["lacking"]:
        yield client, "has no values"
    for difference in column["differences"]:
        about = "" if difference["exact"] else "about "
        if difference["in"] == "missing":
            share = abs(difference["bin"] - difference["share"])
            others = abs(difference["bin"] - difference["others"])
            yield (
                difference["client"],
                f"lacks {about}{share:.0%} of its values, versus {others:.0%} at the other clients",
            )
            continue
        if column["kind"] == "category":
            condition = f"equal to {labels(column)[difference['bin']]!r}"
        else:
            condition = f"below {shown(column['edges'][difference['bin'] + 1], column)}"
        yield (
            difference["client"],
            f"has {about}{difference['share']:.0%} of its values {condition}, versus "
            f"{difference['others']:.0%} at the other clients",
        )


def describe_omitted_sites(study: Mapping[str, Any]) -> Iterator[str]:
    """Name the sampled sites that an open run has left out because of their columns, for each reason."""
    reasons = {
        "incomplete": "without values in columns that most sites have",
        "mismatched": "with columns of a different type than at most sites, such as words instead of numbers",
    }
    for key, reason in reasons.items():
        sites = study.get(key)
        if sites:
            columns = sorted({repr(name) for names in sites.values() for name in names})
            yield f"{counted(len(sites), 'site')} ({some_of(sorted(sites))}) {reason}: {some_of(columns)}"


def notes(study: Mapping[str, Any]) -> Iterator[str]:
    """Yield the caveats of federated statistics as sentences: absent clients, hidden groups, and noise."""
    if "sampled_from" in study:
        yield (
            f"These figures are from a sample: {len(study['clients']):,} of {study['sampled_from']:,} sites. "
            "Sites that are often online are more likely to be in it."
        )
    for sites in describe_omitted_sites(study):
        yield f"These figures exclude {sites}."
    if study["absent"]:
        yield f"Not in these figures, since they did not answer: {', '.join(study['absent'])}."
    if study["min_count"] > 1:
        yield (
            f"Groups of fewer than {study['min_count']} rows are hidden ({HIDDEN}), and so are counts and "
            "means that would reveal them. The numbers of missing values are not hidden."
        )
    else:
        yield "Small groups are not hidden: 'min_count' is 1."
    noise = study["noise"]
    if noise:
        yield (
            f"All figures have noise (epsilon {noise['epsilon']:g}, delta {noise['delta']:g}). Counts are "
            f"off by about {max(round(noise['std']), 1):,}. Means are of values clipped to the histogram's "
            "range, and quantiles are estimated from its bins."
        )
        numeric_columns = {
            name: column for name, column in study["columns"].items() if column["kind"] != "category"
        }
        no_range = [name for name, column in numeric_columns.items() if "edges" not in column]
        if no_range:
            yield f"The noise hides the range of {', '.join(no_range)}; give 'ranges', or fewer 'columns'."
    sharing = {client for column in study["columns"].values() for client in column["clients"]}
    silent = [client for client in study["clients"] if client not in sharing]
    if silent:
        if len(silent) <= 5:
            who = ", ".join(silent)
        else:
            who = counted(len(silent), "client")
        yield f"Only in the totals, and not compared: {who}."
    if len(silent) == 1:
        yield f"The figures of {silent[0]} follow from the totals and the other clients' figures."
    if study["secure"]:
        yield "The totals were computed with secure aggregation."
