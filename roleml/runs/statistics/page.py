"""The HTML page of federated statistics: which clients differ, and each column's distribution at each."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

from roleml.runs.pages.charts import Bar, histogram, tiles
from roleml.runs.pages.frame import html_document
from roleml.runs.statistics.text import cells, findings, labels, notes, shown

HERE = Path(__file__).parent
#: the number of categories in a plot, and of clients in a table, beyond which only notable ones are shown
MOST_CATEGORIES = 12
MOST_CLIENTS = 20

Column = Mapping[str, Any]


def page(study: Mapping[str, Any]) -> str:
    """Render federated statistics, the content of `statistics.json`, as an HTML page without scripts."""
    return html_document("Statistics", f"<h1>Statistics</h1>\n{body(study)}", has_script=False)


def body(study: Mapping[str, Any]) -> str:
    """Render the content of `statistics.json` as an HTML fragment, for a page with the report's styles."""
    columns = study["columns"]
    totals = [column["all"] for column in columns.values() if column["all"]]
    rows = [total["count"] + total["missing"] for total in totals]
    differences = [
        f'<a href="#column{index}">{escape(name)}</a>: <b>{escape(client)}</b> {escape(text)}'
        for index, (name, column) in enumerate(columns.items())
        for client, text in findings(column)
    ]
    compared = any(column["clients"] for column in columns.values())
    if compared:
        placeholder = "No client differs by more than chance explains."
    else:
        placeholder = "No client shows its figures."
    facts = {
        "clients": len(study["clients"]),
        "rows": min(rows, default=None),
        "columns": len(columns),
        "differences": len(differences),
        "minimum count": study["min_count"],
    }
    return f"""<style>{(HERE / "page.css").read_text(encoding="utf-8")}</style>
{tiles({name: shown(value) for name, value in facts.items()})}
<p class="faint">{escape(" ".join(notes(study)))} Hatched bars are hidden, and have equal heights.</p>
<h2>Clients that differ</h2><ul class="findings">{_wrap_each("li", differences or [placeholder])}</ul>
{"".join(_column_section(index, *each) for index, each in enumerate(columns.items()))}"""


def _wrap_each(tag: str, contents: Iterable[str]) -> str:
    """Wrap each piece of HTML in `<tag>`, and join them."""
    return "".join(f"<{tag}>{content}</{tag}>" for content in contents)


def _column_section(index: int, name: str, column: Column) -> str:
    """Render the statistics of one data column: a row with a histogram for the total and for each client."""
    differing = {client for client, _ in findings(column)}
    groups = [("all clients", "total", column["all"])]
    for number, (client, figures) in enumerate(column["clients"].items()):
        if client in differing:
            groups.append((f"{client} ≠", "differs", figures))
        elif number < MOST_CLIENTS:
            groups.append((client, "alike", figures))
    bins = _bins_to_draw(column)
    histograms = [figures for _, _, figures in groups if "counts" in figures]
    tallest = max((_bin_fraction(figures, at) for figures in histograms for at in bins), default=0) or 1
    rows = ""
    for label, css_class, figures in groups:
        bars = _histogram_html(column, figures, bins, tallest)
        numbers = _wrap_each("td", cells(column, figures).values())
        rows += f'<tr class="{css_class}"><th scope="row">{escape(label)}</th><td>{bars}</td>{numbers}</tr>'
    head = _wrap_each("th", ["", _axis_html(column, bins), *map(escape, cells(column, column["all"]))])
    is_truncated = (
        len(groups) <= len(column["clients"]) or len(column.get("categories", ())) > MOST_CATEGORIES
    )
    more = ""
    if is_truncated:
        more = '<p class="faint">statistics.json has all clients and categories.</p>'
    return (
        f'<section class="column {escape(column["kind"])}-kind" id="column{index}"><h2>{escape(name)}</h2>'
        f'<div class="wide"><table><thead><tr>{head}</tr></thead><tbody>{rows}</tbody></table></div>{more}'
        "</section>"
    )


def _bins_to_draw(column: Column) -> list[int]:
    """Return the indices of the histogram bins to draw for a data column.

    Of categories, these are only the most frequent ones, and those in which a client differs.
    """
    counts = column["all"].get("counts", [])
    if column["kind"] != "category":
        return list(range(len(counts)))
    used = sorted(
        (index for index, count in enumerate(counts) if count != 0), key=lambda index: -(counts[index] or 0)
    )
    return sorted(
        {
            *used[:MOST_CATEGORIES],
            *(difference["bin"] for difference in column["differences"] if difference["in"] == "values"),
        }
    )


def _bin_fraction(figures: Mapping[str, Any], index: int) -> float:
    """Return the fraction of a column's values that are in the histogram bin `index`.

    Bins whose counts are hidden for privacy share the remaining values equally.
    """
    counts = figures["counts"]
    size = figures["count"]
    if counts[index] is None:
        return float(max(size - sum(filter(None, counts)), 0) / counts.count(None) / size)
    return float(counts[index] / size)


def _axis_html(column: Column, bins: Sequence[int]) -> str:
    """Render the labels above a data column's histograms: the names of categories, or some bin edges."""
    if column["kind"] == "category":
        names = [escape(name) for name in labels(column)]
        spans = "".join(f'<span title="{names[index]}">{names[index]}</span>' for index in bins)
        return f'<div class="names">{spans}</div>'
    most_ticks = 7
    usable_width = 0.9  # a later label would run into the next heading
    if column["kind"] == "date":
        most_ticks = 4
        usable_width = 0.8
    ticks = "".join(
        f'<span style="left:{index / len(bins):.1%}">{shown(column["edges"][index], column)}</span>'
        for index in bins[:: 1 + len(bins) // most_ticks]
        if index <= usable_width * len(bins)
    )
    return f'<div class="ticks">{ticks}</div>'


def _histogram_html(column: Column, figures: Mapping[str, Any], bins: Sequence[int], tallest: float) -> str:
    """Render the histogram of a data column for one client, or for all.

    Args:
        figures: the statistics of that client, with the `counts` of the bins.
        bins: the indices of the bins to draw.
        tallest: the fraction of the values at which a bar has the full height.
    """
    if "counts" not in figures:
        return f'<div class="bars faint">{"no values" if figures.get("count") == 0 else "hidden"}</div>'
    names = labels(column)
    bars = []
    for index in bins:
        count = figures["counts"][index]
        share = _bin_fraction(figures, index)
        if count is None:
            text = "hidden"
        else:
            text = f"{count:,} rows, {share:.1%}"
        number = ""
        if column["kind"] == "category":
            number = shown(count)
        bars.append(Bar(share / tallest, f"{names[index]}: {text}", number, is_hatched=count is None))
    return histogram(bars)
