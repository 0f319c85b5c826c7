"""The timeline of a report, and the buttons that open the logs of actors."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from roleml.runs.natural_order import in_order
from roleml.runs.pages.charts import (
    COLORS,
    SIZE,
    Axis,
    curve,
    lines,
    number,
    stretching_svg,
    table,
    text,
    tick_labels,
)
from roleml.runs.reading.digest import MOST_BARS, Span
from roleml.shared.printable import printable
from roleml.shared.units import unit_for

__all__ = ["MOST_BARS", "MOST_ROWS", "curve", "lines", "log_button", "number", "table", "text", "timeline"]

#: The maximum number of rows in a timeline.
MOST_ROWS = 40


def timeline(spans: Sequence[Span]) -> str:
    """Draw an HTML timeline with a row for each role instance, and a bar for each period of its work.

    If there are too many bars, only the last ones are shown.
    """
    spans = sorted(spans, key=lambda span: span.begin)[-MOST_BARS:]
    bars: dict[str, list[Span]] = {}
    for span in spans:
        bars.setdefault(str(span.source), []).append(span)
    busiest = sorted(bars, key=lambda row: -sum(span.seconds for span in bars[row]))[:MOST_ROWS]
    roles = in_order({bars[row][0].source.instance_name for row in busiest})
    if len(spans) == MOST_BARS:
        first = spans[0].begin
    else:
        first = 0.0
    last = max(span.begin + span.seconds for span in spans)
    unit = unit_for(last)
    x = Axis([first / unit.seconds, last / unit.seconds], 5)
    rows = []
    for row in in_order(busiest):
        source = bars[row][0].source
        edges = [
            [SIZE * x.position(at / unit.seconds) for at in (span.begin, span.begin + span.seconds)]
            for span in bars[row]
        ]
        work = "".join(f"M{begin:.1f} 0V{SIZE}H{max(end, begin + 0.8):.1f}V0z" for begin, end in edges)
        color = f"c{roles.index(source.instance_name) % COLORS}"
        rows += [
            log_button(source.actor_name, row),
            stretching_svg([f'<path class="bar {color}" d="{work}"/>']),
        ]
    return (
        f'<div class="timeline">{"".join(rows)}<span></span>'
        f'<div class="seconds">{tick_labels(x, "left", f" {unit.symbol}")}</div></div>'
    )


def log_button(actor: str, text: str | None = None) -> str:
    """Return a button with the actor's name, or another text, which opens the actor's log."""
    label = escape(printable(text or actor))
    return f'<button class="actor" popovertarget="log-{escape(actor)}" title="{label}">{label}</button>'
