"""The page of a study: who differs, and the distribution of each column at each client."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

from roleml.runs.statistics.text import cells, findings, labels, notes, shown

__all__ = ["body", "page"]

HERE = Path(__file__).parent
#: the number of categories in a plot, and of clients in a table, beyond which only notable ones are shown
CATEGORIES, CLIENTS = 12, 20

Column = Mapping[str, Any]


def page(study: Mapping[str, Any]) -> str:
    """Return the page as one file, without scripts."""
    style = (HERE.parent / "report" / "page.css").read_text(encoding="utf-8")
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Statistics</title><style>{style}</style></head><body>
<h1>Statistics</h1>
{body(study)}
</body></html>
"""


def body(study: Mapping[str, Any]) -> str:
    """Return the figures as HTML, for a page with the style of the report."""
    columns = study["columns"]
    rows = [each["all"]["count"] + each["all"]["missing"] for each in columns.values() if each["all"]]
    found = [
        f'<a href="#column{place}">{escape(name)}</a>: <b>{escape(client)}</b> {escape(text)}'
        for place, (name, column) in enumerate(columns.items())
        for client, text in findings(column)
    ]
    compared = any(column["clients"] for column in columns.values())
    nothing = (
        "No client differs by more than chance explains." if compared else "No client shows its figures."
    )
    facts = {
        "clients": len(study["clients"]),
        "rows": min(rows, default=None),
        "columns": len(columns),
        "differences": len(found),
        "least count": study["min_count"],
    }
    return f"""<style>{(HERE / "page.css").read_text(encoding="utf-8")}</style>
<ul class="facts">{_each("li", (f"<b>{shown(value)}</b>{name}" for name, value in facts.items()))}</ul>
<p class="faint">{escape(" ".join(notes(study)))} Hatched bars are hidden, and have equal heights.</p>
<h2>Who differs</h2><ul class="findings">{_each("li", found or [nothing])}</ul>
{"".join(_section(place, *each) for place, each in enumerate(columns.items()))}"""


def _each(tag: str, contents: Iterable[str]) -> str:
    return "".join(f"<{tag}>{content}</{tag}>" for content in contents)


def _section(place: int, name: str, column: Column) -> str:
    differing = {client for client, _ in findings(column)}
    groups = [("all clients", "total", column["all"])] + [
        (client, "differs" if client in differing else "alike", figures)
        for number, (client, figures) in enumerate(column["clients"].items())
        if number < CLIENTS or client in differing
    ]
    bins = _bins(column)
    top = max((_share(each, at) for _, _, each in groups if "counts" in each for at in bins), default=0) or 1
    rows = "".join(
        f'<tr class="{kind}"><th scope="row">{escape(client)}{" ≠" if kind == "differs" else ""}</th>'
        f"<td>{_bars(column, figures, bins, top)}</td>{_each('td', cells(column, figures).values())}</tr>"
        for client, kind, figures in groups
    )
    head = _each("th", ["", _axis(column, bins), *map(escape, cells(column, column["all"]))])
    cut = len(groups) <= len(column["clients"]) or len(column.get("categories", ())) > CATEGORIES
    more = '<p class="faint">statistics.json has all clients and categories.</p>' if cut else ""
    return (
        f'<section class="column {escape(column["kind"])}-kind" id="column{place}"><h2>{escape(name)}</h2>'
        f'<div class="wide"><table><thead><tr>{head}</tr></thead><tbody>{rows}</tbody></table></div>{more}'
        "</section>"
    )


def _bins(column: Column) -> list[int]:
    """Return the positions of the counts to draw."""
    counts = column["all"].get("counts", [])
    if column["kind"] != "category":
        return list(range(len(counts)))
    used = sorted((at for at, count in enumerate(counts) if count != 0), key=lambda at: -(counts[at] or 0))
    return sorted(
        {*used[:CATEGORIES], *(each["bin"] for each in column["differences"] if each["in"] == "values")}
    )


def _share(figures: Mapping[str, Any], at: int) -> float:
    """Return the share of the values in a bin. Hidden bins get equal parts of the rest."""
    counts, size = figures["counts"], figures["count"]
    if counts[at] is None:
        return float(max(size - sum(filter(None, counts)), 0) / counts.count(None) / size)
    return float(counts[at] / size)


def _axis(column: Column, bins: Sequence[int]) -> str:
    if column["kind"] == "category":
        names = [escape(name) for name in labels(column)]
        spans = "".join(f'<span title="{names[at]}">{names[at]}</span>' for at in bins)
        return f'<div class="names">{spans}</div>'
    ticks = "".join(
        f'<span style="left:{at / len(bins):.1%}">{shown(column["edges"][at], column)}</span>'
        for at in bins[:: 1 + len(bins) // (4 if column["kind"] == "date" else 7)]
        if at <= (0.8 if column["kind"] == "date" else 0.9) * len(bins)  # else it runs into the next heading
    )
    return f'<div class="ticks">{ticks}</div>'


def _bars(column: Column, figures: Mapping[str, Any], bins: Sequence[int], top: float) -> str:
    if "counts" not in figures:
        return f'<div class="bars faint">{"no values" if figures.get("count") == 0 else "hidden"}</div>'
    names, bars = labels(column), []
    for at in bins:
        count, share = figures["counts"][at], _share(figures, at)
        text = "hidden" if count is None else f"{count:,} rows, {share:.1%}"
        bar = f'<i class="{"hatched" if count is None else ""}" style="height:{share / top:.1%}"></i>'
        number = shown(count) if column["kind"] == "category" else ""
        bars.append(f'<span title="{escape(names[at])}: {text}">{bar}{number}</span>')
    return f'<div class="bars">{"".join(bars)}</div>'
