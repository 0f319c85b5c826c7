"""The charts and tables of all pages, as HTML with SVG lines.

The lines stretch with the page, and the text is HTML, so that it is as readable on a phone as on a desktop.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from typing import NamedTuple

from roleml.shared.printable import printable, shortened
from roleml.shared.units import counted

#: The size of a chart in its own units. The page stretches it.
SIZE = 1000
#: The number of colours in page.css.
COLORS = 8
#: The significant digits of a number, unless its neighbours on an axis need more.
DIGITS = 4
#: Values that differ by less than this share are drawn as equal, since only rounding errors separate them.
_EQUAL_SHARE = 1e-12


#: Pairs of step and value.
Points = Sequence[tuple[float, float]]


@dataclass(frozen=True)
class Curve:
    """One metric over the steps of a run, as logged by all roles with one name, such as `trainer`."""

    role: str
    name: str
    series: Mapping[str, Points]
    #: the value, if it never changes
    constant: float | None = None
    #: the value at the end of each actor's line, or of the line of their mean
    last: Sequence[float] = ()
    #: the lower and upper edge of bands, by their meaning
    bands: Mapping[str, tuple[Points, Points]] = field(default_factory=dict)
    #: the number of values that are not drawn, such as NaN
    left_out: int = 0
    #: True if these values are scores that a hub has hidden
    hides: bool = False
    #: True if any point is the mean of several values, from many actors or from one step
    is_mean: bool = False
    #: True if the last value of an actor is among those that are not drawn
    ends_early: bool = False


class Axis:
    """A range of values with at least two round numbers as ticks, whose labels all differ."""

    def __init__(self, values: Iterable[float], tick_count: int, *, whole: bool = False) -> None:
        """Span the range of `values` with about `tick_count` ticks. With `whole`, prefer integers."""
        known = list(values)
        self.low = min(known, default=0.0)
        self.high = max(known, default=1.0)
        if math.isclose(self.low, self.high, rel_tol=_EQUAL_SHARE, abs_tol=1e-300):
            margin = max(1.0 if whole else 0.5, abs(self.low) / 2)
            self.low = self.low - margin
            self.high = self.high + margin
        step = _round_step((self.high - self.low) / tick_count)
        if whole:
            step = max(1.0, step)
        while len(self._multiples_of(step)) < 2:
            step = _round_step(0.4 * step)
        self.ticks = self._multiples_of(step)
        largest = max(abs(self.low), abs(self.high))
        #: the significant digits that reach down to the distance between two ticks
        self.digits = max(DIGITS, _exponent(largest) - _exponent(step) + 1)

    def _multiples_of(self, step: float) -> list[float]:
        return [i * step for i in range(math.ceil(self.low / step), math.floor(self.high / step) + 1)]

    def label(self, value: float) -> str:
        """Format a value precisely enough to tell it from the ticks."""
        return number(value, self.digits if self.digits == DIGITS else self.digits + 1)

    def position(self, value: float) -> float:
        """Return where a value lies on the axis, from 0 at its low end to 1 at its high end."""
        return (value - self.low) / (self.high - self.low)


def _exponent(value: float) -> int:
    """Return the power of ten of a positive number's first digit."""
    return math.floor(math.log10(value))


def _round_step(minimum: float) -> float:
    """Round a distance between ticks up to 1, 2 or 5 times a power of ten."""
    power = 10.0 ** _exponent(minimum)
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= minimum * 0.999)


def curve(data: Curve, chosen: float | None = None) -> str:
    """Draw a metric over the steps of a run as an HTML figure, or return "" if it has no points.

    A vertical line marks `chosen`, the step whose model the run has selected.
    """
    if not data.series:
        return ""
    series = data.series
    outlines = [[*low, *reversed(high)] for low, high in data.bands.values()]
    all_points = [point for points in (*series.values(), *outlines) for point in points]
    steps = [step for step, _ in all_points]
    if chosen is not None:
        steps.append(chosen)
    x = Axis(steps, 6 if max(steps) < 10_000 else 3, whole=True)  # long labels need room
    y = Axis((value for _, value in all_points), 4)
    parts = [f'<path class="grid" d="M0 {_svg_y(y, tick)}h{SIZE}"/>' for tick in y.ticks]
    parts += [f'<polygon class="band" points="{_svg_points(outline, x, y)}"/>' for outline in outlines]
    css_classes = {name: f"c{i % COLORS}" for i, name in enumerate(series)}
    ends = []
    for name, points in series.items():
        color = css_classes[name]
        coordinates = _svg_points(points, x, y)
        parts.append(
            f'<polyline class="line {color}" points="{coordinates}" data-name="{text(name)}" '
            f'data-values="{_tooltip_values(points, y)}"/>'
        )
        last_step, last_value = points[-1]
        style = f"left:{x.position(last_step):.2%};top:{1 - y.position(last_value):.2%}"
        ends.append(f'<i class="end {color}" style="{style}"></i>')
    if len(series) == 1 and data.last and not data.bands and not data.is_mean:
        css_classes = {}  # a single line needs no legend
    css_classes |= dict.fromkeys(data.bands, "band")
    if chosen is not None:
        parts.append(f'<path class="chosen" d="M{SIZE * x.position(chosen):.1f} 0v{SIZE}"/>')
        css_classes["best model"] = "chosen"
    last = ""
    if data.last:
        extremes = dict.fromkeys(map(y.label, (min(data.last), max(data.last))))
        caption = "last"
        if data.ends_early:
            caption += " shown" if data.hides else " finite"
        if data.is_mean:
            caption += " mean"
        last = f"<output><small>{caption}</small> {' to '.join(extremes)}</output>"
    widest_label = max(len(y.label(tick)) for tick in y.ticks)
    legend = "".join(
        f'<li><i class="{css_class}"></i>{text(name)}</li>' for name, css_class in css_classes.items()
    )
    if data.left_out:
        reason = "hidden" if data.hides else "not finite"
        legend += f'<li class="bad">{counted(data.left_out, "value")} {reason}</li>'
    return (
        f'<figure class="chart"><figcaption><span>{text(data.role)} <b>{text(data.name)}</b></span>{last}'
        f'</figcaption><div class="plot{" means" if data.is_mean else ""}" style="--label:{widest_label}ch">'
        f"{stretching_svg(parts)}{''.join(ends)}{tick_labels(y, 'top')}{tick_labels(x, 'left')}</div>"
        f'<ul class="legend">{legend}</ul></figure>'
    )


def _tooltip_values(points: Points, y: Axis) -> str:
    """Return the step and the value of each point for the page's script. The coordinates are too coarse."""
    return " ".join(f"{step:.12g}:{value:.{y.digits + 2}g}" for step, value in points)


class Bar(NamedTuple):
    """A bar of a histogram."""

    #: from 0 to 1
    height: float
    tooltip: str
    label: str = ""
    is_hatched: bool = False


def histogram(bars: Iterable[Bar]) -> str:
    """Draw bars of equal width side by side, as HTML."""
    drawn = []
    for bar in bars:
        css_class = "hatched" if bar.is_hatched else ""
        shape = f'<i class="{css_class}" style="height:{bar.height:.1%}"></i>'
        drawn.append(f'<span title="{text(bar.tooltip)}">{shape}{text(bar.label)}</span>')
    return f'<div class="bars">{"".join(drawn)}</div>'


def tiles(figures: Mapping[str, object]) -> str:
    """Render figures in large print, each above its label."""
    items = "".join(f"<li><b>{text(figure)}</b>{text(label)}</li>" for label, figure in figures.items())
    return f'<ul class="facts">{items}</ul>'


def folded(key: str, title: str, content: str) -> str:
    """Fold the HTML `content` away under a title. By its `key`, a live page keeps it open in an update."""
    return f'<details id="{escape(key)}"><summary>{escape(title)}</summary>{content}</details>'


def number(value: float, digits: int = DIGITS) -> str:
    """Format a number with so many significant digits. From 10,000 to a billion, its whole part is exact."""
    if 1e4 <= abs(value) < 1e9:
        digits = max(digits, _exponent(abs(value) + 0.5) + 1)
        return f"{value:,.{digits}g}"
    return f"{value:.{digits}g}"


def text(value: object) -> str:
    """Convert any value to one line of printable text, escaped for HTML."""
    return escape(printable(shortened(str(value))))


def lines(value: str) -> str:
    """Escape a text for HTML, keeping its line breaks."""
    return escape(printable(shortened(value), indent=""))


def table(
    heads: Sequence[str],
    rows: Iterable[Sequence[str]],
    numbers: frozenset[int] | set[int] | None = None,
    texts: frozenset[int] | set[int] = frozenset(),
) -> str:
    """Return an HTML table from headings and cells that are HTML already.

    Args:
        numbers: the indices of the columns with numbers; by default, all but the first.
        texts: the indices of the columns with long texts.
    """
    if numbers is None:
        right: Iterable[int] = set(range(1, len(heads)))
    else:
        right = numbers
    classes = {**dict.fromkeys(right, ' class="number"'), **dict.fromkeys(texts, ' class="text"')}

    def row(cells: Sequence[str], tag: str) -> str:
        """Return one HTML table row whose cells have the tag "td" or "th"."""
        marked = [f"<{tag}{classes.get(i, '')}>{cell}</{tag}>" for i, cell in enumerate(cells)]
        return f"<tr>{''.join(marked)}</tr>"

    body = "".join(row(cells, "td") for cells in rows)
    return f'<div class="wide"><table><thead>{row(heads, "th")}</thead><tbody>{body}</tbody></table></div>'


def _svg_points(points: Points, x: Axis, y: Axis) -> str:
    """Convert (step, value) points to the attribute `points` of an SVG line."""
    return " ".join(f"{SIZE * x.position(step):.1f},{_svg_y(y, value)}" for step, value in points)


def _svg_y(y: Axis, value: float) -> str:
    """Return the SVG y coordinate of a value, which grows downwards."""
    return f"{SIZE * (1 - y.position(value)):.1f}"


def stretching_svg(parts: Iterable[str]) -> str:
    """Wrap SVG shapes in an `<svg>` that stretches to fill its container."""
    return f'<svg viewBox="0 0 {SIZE} {SIZE}" preserveAspectRatio="none">{"".join(parts)}</svg>'


def tick_labels(axis: Axis, side: str, unit: str = "") -> str:
    """Return the HTML labels of an axis's ticks.

    `side` is "left" for the x axis, and "top" for the y axis.
    """
    places = [1 - axis.position(tick) if side == "top" else axis.position(tick) for tick in axis.ticks]
    return "".join(
        f'<span class="{side}" style="{side}:{100 * place:.2f}%">{axis.label(tick)}{unit}</span>'
        for place, tick in zip(places, axis.ticks, strict=True)
    )
