"""The charts and tables of a report, as HTML with SVG lines.

The lines stretch with the page, and the text is HTML, so that it is as readable on a phone as on a desktop.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from html import escape
from itertools import count, takewhile

from roleml.runs.report.curves import Curve, Points, in_order
from roleml.runs.report.digest import MOST_BARS, Span
from roleml.shared.printable import printable
from roleml.shared.units import counted, unit_for

__all__ = ["MOST_BARS", "MOST_ROWS", "curve", "lines", "log_button", "number", "table", "text", "timeline"]

#: The maximum number of rows in a timeline.
MOST_ROWS = 40
#: The size of a chart in its own units. The page stretches it.
SIZE = 1000
#: The number of colours in page.css.
COLORS = 8


class _Axis:
    """A range of values with round numbers as ticks."""

    def __init__(self, values: Iterable[float], number: int, *, whole: bool = False) -> None:
        known = list(values)
        self.low, self.high = min(known, default=0.0), max(known, default=1.0)
        if self.low == self.high:
            around = 0.5 * max(1.0, abs(self.low))
            self.low, self.high = self.low - around, self.high + around
        step = _round_step((self.high - self.low) / number)
        step = max(1.0, step) if whole else step
        first = math.ceil(self.low / step)
        self.ticks = list(takewhile(lambda tick: tick <= self.high, (i * step for i in count(first))))

    def share(self, value: float) -> float:
        """Return the position of a value, from 0 to 1."""
        return (value - self.low) / (self.high - self.low)


def _round_step(least: float) -> float:
    power = 10.0 ** math.floor(math.log10(least))
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= least * 0.999)


def curve(data: Curve, chosen: float | None = None) -> str:
    """Draw one value over the steps, with a mark at the `chosen` one."""
    if not data.series:
        return ""
    named, outlines = data.series, [[*low, *reversed(high)] for low, high in data.bands.values()]
    shown = [point for points in (*named.values(), *outlines) for point in points]
    x = _Axis([*(step for step, _ in shown), *([] if chosen is None else [chosen])], 6, whole=True)
    y = _Axis((value for _, value in shown), 4)
    parts = [f'<path class="grid" d="M0 {_down(y, tick)}h{SIZE}"/>' for tick in y.ticks]
    parts += [f'<polygon class="band" points="{_points(outline, x, y)}"/>' for outline in outlines]
    keys = {name: f"c{i % COLORS}" for i, name in enumerate(named)}
    parts += [
        f'<polyline class="line {keys[name]}" points="{_points(points, x, y)}" data-name="{text(name)}"/>'
        for name, points in named.items()
    ]
    ends = [
        f'<i class="end {keys[name]}" style="left:{x.share(step):.2%};top:{1 - y.share(value):.2%}"></i>'
        for name, (*_, (step, value)) in named.items()
    ]
    keys = (keys if data.last is None or data.bands else {}) | dict.fromkeys(data.bands, "band")
    if chosen is not None:
        parts.append(f'<path class="chosen" d="M{SIZE * x.share(chosen):.1f} 0v{SIZE}"/>')
        keys["chosen model"] = "chosen"
    last = "" if data.last is None else f"<output><small>last</small> {number(data.last)}</output>"
    legend = "".join(f'<li><i class="{kind}"></i>{text(name)}</li>' for name, kind in keys.items())
    if data.left_out:
        legend += f'<li class="bad">{counted(data.left_out, "value")} not finite</li>'
    return (
        f'<figure class="chart"><figcaption><span>{text(data.role)} <b>{text(data.name)}</b></span>{last}'
        f'</figcaption><div class="plot" data-range="{x.low} {x.high} {y.low} {y.high}">'
        f"{_svg(parts)}{''.join(ends)}{_labels(y, 'top')}{_labels(x, 'left')}</div>"
        f'<ul class="legend">{legend}</ul></figure>'
    )


def timeline(spans: Sequence[Span]) -> str:
    """Draw a row for each role instance, with a bar for each piece of work.

    If there are too many bars, only the last ones are shown.
    """
    spans = sorted(spans, key=lambda span: span.begin)[-MOST_BARS:]
    bars: dict[str, list[Span]] = {}
    for span in spans:
        bars.setdefault(str(span.source), []).append(span)
    busiest = sorted(bars, key=lambda row: -sum(span.seconds for span in bars[row]))[:MOST_ROWS]
    roles = in_order({bars[row][0].source.instance_name for row in busiest})
    first = spans[0].begin if len(spans) == MOST_BARS else 0.0
    last = max(span.begin + span.seconds for span in spans)
    unit = unit_for(last)
    x = _Axis([first / unit.seconds, last / unit.seconds], 5)
    rows = []
    for row in in_order(busiest):
        source = bars[row][0].source
        edges = [
            [SIZE * x.share(at / unit.seconds) for at in (span.begin, span.begin + span.seconds)]
            for span in bars[row]
        ]
        work = "".join(f"M{begin:.1f} 0V{SIZE}H{max(end, begin + 0.8):.1f}V0z" for begin, end in edges)
        color = f"c{roles.index(source.instance_name) % COLORS}"
        rows += [log_button(source.actor_name, row), _svg([f'<path class="bar {color}" d="{work}"/>'])]
    return (
        f'<div class="timeline">{"".join(rows)}<span></span>'
        f'<div class="seconds">{_labels(x, "left", f" {unit.symbol}")}</div></div>'
    )


def log_button(actor: str, text: str | None = None) -> str:
    """Return a button with the actor's name, or another text, which opens the actor's log."""
    label = escape(printable(text or actor))
    return f'<button class="actor" popovertarget="log-{escape(actor)}" title="{label}">{label}</button>'


def number(value: float) -> str:
    """Return a number with four digits, and large ones in full."""
    return f"{value:,.0f}" if 1e4 <= abs(value) < 1e9 else f"{value:.4g}"


def text(value: object) -> str:
    """Return any value as one line of text in HTML."""
    return escape(printable(str(value)))


def lines(value: str) -> str:
    """Return a text as HTML, with its line breaks."""
    return escape(printable(value, indent=""))


def table(
    heads: Sequence[str],
    rows: Iterable[Sequence[str]],
    numbers: frozenset[int] | set[int] | None = None,
    texts: frozenset[int] | set[int] = frozenset(),
) -> str:
    """Return a table of HTML cells. `numbers` and `texts` are the columns with numbers and long texts."""
    right = set(range(1, len(heads))) if numbers is None else numbers
    classes = {**dict.fromkeys(right, ' class="number"'), **dict.fromkeys(texts, ' class="text"')}

    def row(cells: Sequence[str], tag: str) -> str:
        marked = [f"<{tag}{classes.get(i, '')}>{cell}</{tag}>" for i, cell in enumerate(cells)]
        return f"<tr>{''.join(marked)}</tr>"

    body = "".join(row(cells, "td") for cells in rows)
    return f'<div class="wide"><table><thead>{row(heads, "th")}</thead><tbody>{body}</tbody></table></div>'


def _points(points: Points, x: _Axis, y: _Axis) -> str:
    return " ".join(f"{SIZE * x.share(step):.1f},{_down(y, value)}" for step, value in points)


def _down(y: _Axis, value: float) -> str:
    return f"{SIZE * (1 - y.share(value)):.1f}"


def _svg(parts: Iterable[str]) -> str:
    return f'<svg viewBox="0 0 {SIZE} {SIZE}" preserveAspectRatio="none">{"".join(parts)}</svg>'


def _labels(axis: _Axis, side: str, unit: str = "") -> str:
    places = [1 - axis.share(tick) if side == "top" else axis.share(tick) for tick in axis.ticks]
    return "".join(
        f'<span class="{side}" style="{side}:{100 * place:.2f}%">{number(tick)}{unit}</span>'
        for place, tick in zip(places, axis.ticks, strict=True)
    )
