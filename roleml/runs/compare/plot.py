"""The curves of compared runs in one plot."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from pathlib import Path
from textwrap import fill
from typing import Any

from matplotlib import colormaps, rc_context
from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import EngFormatter, LogLocator, MaxNLocator, NullFormatter

from roleml.library.rounds.metrics import CLIENTS, part_of, plain_name
from roleml.runs.compare.comparison import Comparison, Group, Value
from roleml.runs.compare.costs import AXES, BYTES, ROUNDS, SECONDS, spent
from roleml.runs.plot_style import GRID, INK
from roleml.shared.replacing import replacing
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError

__all__ = ["figure_of", "plot"]

#: colours of Okabe and Ito, which colour-blind readers can tell apart. More groups go from dark to light.
COLORS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#000000", "#56b4e9", "#7f7f7f")
#: Dashes and markers tell the groups apart in grey. Their numbers have no common divisor.
DASHES = ("-", (0, (5, 1.5)), (0, (1, 1.2)), (0, (5, 1.2, 1, 1.2)), (0, (2.5, 2.5)))
MARKERS = "os^DvPX*"
MARKERS_IN_A_LINE = 7
#: in inches; two panels have the width of a page
PANEL_WIDTH, PANEL_HEIGHT = 3.5, 2.7
#: An axis is logarithmic if one group has spent this many times as much as another.
LOGARITHMIC_FROM = 8
#: Names of values may contain dollar signs. Publishers refuse the fonts of type 3, which are the default.
_STYLE: Any = {"text.parse_math": False, "pdf.fonttype": 42, "ps.fonttype": 42, "font.size": 9}


@rc_context(_STYLE)
def plot(comparison: Comparison, file: Path, x: Sequence[str] = ()) -> Figure:
    """Save `figure_of`. The suffix of the file is the format. Raises ValueError for an unknown one."""
    figure = figure_of(comparison, x)
    file.parent.mkdir(parents=True, exist_ok=True)
    with replacing(file) as draft:
        figure.savefig(draft, format=file.suffix[1:] or "png", dpi=300)
    return figure


@rc_context(_STYLE)
def figure_of(comparison: Comparison, x: Sequence[str] = ()) -> Figure:
    """Draw a panel for each curve and axis, with the mean of each group, and its deviation as a band.

    `x` has some of `AXES`. By default it has the rounds, and the bytes if the groups differ in them.

    Raises:
        CommandError: an axis is unknown, or no run has a curve along it.
    """
    groups, metrics = comparison.groups, comparison.curves or comparison.metrics
    along = list(dict.fromkeys(x)) or _usual_axes(groups)
    for axis in along:
        if axis not in AXES:
            raise CommandError(f"the axis {axis!r} is unknown; write {', '.join(AXES[:-1])} or {AXES[-1]}")
        if x and not any(group.curve(metric, axis) for group in groups for metric in metrics):
            raise CommandError(
                f"no run has {' or '.join(metrics)} by {axis}; the role that logs the metric must also log "
                f"'total_{axis}' in each step"
            )
    columns = len(along) if len(along) > 1 else min(len(metrics), 2)
    rows = -(-len(metrics) * len(along) // columns)
    width = PANEL_WIDTH * max(columns, 1.3)
    labels = [fill(group.label, 40) for group in groups] if len(groups) > 1 else []
    abreast = _legend_columns(labels, width)
    lines = -(-len(labels) // abreast) * max((label.count("\n") + 1 for label in labels), default=0)
    figure = Figure(figsize=(width, PANEL_HEIGHT * rows + 0.2 * (lines + bool(lines))), layout="constrained")
    FigureCanvasAgg(figure)
    panels = list(figure.subplots(rows, columns, squeeze=False, sharey="row" if along[1:] else False).flat)
    for metric in metrics:
        for axis in along:
            _panel(panels.pop(0), comparison, metric, axis)
    for axes in panels:
        axes.set_visible(False)
    if labels:
        handles = [Line2D([], [], **_style(number, len(groups))) for number in range(len(groups))]
        order = [at for column in range(abreast) for at in range(column, len(labels), abreast)]  # row by row
        figure.legend(
            [handles[at] for at in order],
            [labels[at] for at in order],
            title=comparison.settings[0] if len(comparison.settings) == 1 else None,
            loc="outside upper center",
            ncols=abreast,
            frameon=False,
            handlelength=3.2,
            columnspacing=1.2,
        )
    return figure


def _usual_axes(groups: Sequence[Group]) -> list[str]:
    """Return the rounds, and also the bytes if a round costs clearly more in some groups."""
    totals = [[each for run in group.runs if (each := spent(run, BYTES))] for group in groups]
    rates = [statistics.fmean(each[max(each)] / max(*each, 1) for each in own) for own in totals if own]
    return [ROUNDS, BYTES] if rates and max(rates) > 1.1 * min(rates) else [ROUNDS]


def _legend_columns(labels: Sequence[str], width: float) -> int:
    """Return the number of labels in a row of the legend, such that the rows are about equally long."""
    longest = max((len(line) for label in labels for line in label.splitlines()), default=0)
    rows = -(-len(labels) // max(1, int(width / (0.62 + 0.065 * longest))))
    return -(-len(labels) // rows) if rows else 1


def _style(number: int, count: int) -> dict[str, Any]:
    color = COLORS[number] if count <= len(COLORS) else colormaps["viridis"](0.9 * number / count)
    line = {"color": color, "linestyle": DASHES[number % len(DASHES)], "linewidth": 1.4}
    return {**line, "marker": MARKERS[number % len(MARKERS)], "markersize": 4.5, "markerfacecolor": "white"}


def _panel(axes: Axes, comparison: Comparison, metric: str, axis: str) -> None:
    groups, ends = comparison.groups, []
    curves = [group.curve(metric, axis) for group in groups]
    unit = comparison.time_unit(max((x for curve in curves for x in curve), default=0))
    if axis == SECONDS:
        curves = [{x / unit.seconds: value for x, value in curve.items()} for curve in curves]
    for number, (group, curve) in enumerate(zip(groups, curves, strict=True)):
        style = _style(number, len(groups))
        turn = number, len(groups)
        if axis == BYTES and list(curve) == [0]:  # a reference without traffic, across the whole panel
            across = {step / 100: curve[0] for step in range(101)}
            _draw(axes, across, turn, group.label, style, transform=axes.get_yaxis_transform())
        elif curve:
            _draw(axes, curve, turn, group.label, style)
            ends.append(max(curve))
    if (target := comparison.target) is not None and target.metric == metric:
        axes.axhline(target.value, color=INK, linewidth=0.6, zorder=1)
        # Curves end on the good side of a target that they reach, so the other side has room.
        side, offset = ("top", -2) if target.mode == "max" else ("bottom", 2)
        place = {
            "xycoords": axes.get_yaxis_transform(),
            "xytext": (-3, offset),
            "textcoords": "offset points",
        }
        axes.annotate("target", (1, target.value), fontsize=8, ha="right", va=side, **place)  # type: ignore[arg-type]  # mixed values
    in_rounds = all(run.in_rounds for group in groups for run in group.runs)
    time = f"{_clocks(groups)}training time ({unit.symbol})"
    names = {ROUNDS: "round" if in_rounds else "step", BYTES: "bytes sent", SECONDS: time}
    axes.set(xlabel=names[axis], ylabel=_title(comparison.title(metric)))
    if unknown := [group.label for group in groups if group.count(metric) and not group.curve(metric, axis)]:
        axes.set_title(fill(f"not shown, as their {axis} are unknown: {some_of(unknown)}", 50), fontsize=8)
    axes.xaxis.set_major_locator(MaxNLocator(6, integer=axis == ROUNDS, steps=[1, 2, 5, 10]))
    if axis != ROUNDS and ends and max(ends) > LOGARITHMIC_FROM * min(ends) > 0:
        axes.set_xscale("log")
        axes.xaxis.set_major_locator(LogLocator(numticks=5))
        axes.xaxis.set_major_formatter("{x:g}")
        axes.xaxis.set_minor_formatter(NullFormatter())
    if axis == BYTES:
        axes.xaxis.set_major_formatter(EngFormatter("B"))
        if not ends:
            axes.set_xticks([])
    axes.grid(color=GRID)
    axes.set_axisbelow(True)
    axes.tick_params(labelsize=8, labelleft=True)
    axes.spines[["top", "right"]].set_visible(False)


def _clocks(groups: Sequence[Group]) -> str:
    """Return the words before a time that is not real in all runs."""
    virtual = [run.is_virtual for group in groups for run in group.runs]
    return "simulated " if all(virtual) else "real or simulated " if any(virtual) else ""


def _title(metric: str) -> str:
    """Return the name of a metric in words, such as `validation accuracy` for `val_accuracy`."""
    part = part_of(metric)
    if part is None or not metric.endswith(name := plain_name(metric)):
        return metric
    return f"{part} {name}" + " at the clients" * metric.startswith(CLIENTS)


def _draw(
    axes: Axes,
    curve: dict[float, Value],
    turn: tuple[int, int],
    label: str,
    style: dict[str, Any],
    **place: Any,
) -> None:
    every = max(1, len(curve) // MARKERS_IN_A_LINE + (len(curve) > MARKERS_IN_A_LINE))
    number, count = turn  # the lines take turns, so that the markers of equal curves do not hide each other
    first = number * max(1, every // count) % every
    x, means = list(curve), [value.mean for value in curve.values()]
    axes.plot(x, means, label=label, markevery=(first, every), **style, **place)
    if any(deviations := [value.deviation or 0.0 for value in curve.values()]):
        if len(x) == 1:
            axes.errorbar(x, means, deviations, color=style["color"], linewidth=1, capsize=2)
        low, high = ([a + sign * b for a, b in zip(means, deviations, strict=True)] for sign in (-1, 1))
        axes.fill_between(x, low, high, color=style["color"], alpha=0.15, linewidth=0, **place)
