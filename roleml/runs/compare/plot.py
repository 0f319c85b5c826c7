"""The curves of compared runs in one plot."""

from __future__ import annotations

import math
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
from roleml.runs.compare.costs import AXES, BYTES, ROUNDS, SAMPLES, SECONDS, cumulative_cost
from roleml.runs.compare.differences import setting_title
from roleml.runs.compare.own_models import title_with_model
from roleml.runs.plot_style import GRID, INK
from roleml.shared.printable import LONGEST_TITLE, printable, shortened
from roleml.shared.replacing import replacing
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError

#: colours of Okabe and Ito, which colour-blind readers can tell apart. More groups go from dark to light.
COLORS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#000000", "#56b4e9", "#7f7f7f")
#: Dashes and markers tell the groups apart in grey. Their numbers have no common divisor.
DASHES = ("-", (0, (5, 1.5)), (0, (1, 1.2)), (0, (5, 1.2, 1, 1.2)), (0, (2.5, 2.5)))
MARKERS = "os^DvPX*"
MARKERS_IN_A_LINE = 7
#: in inches; two panels have the width of a page
PANEL_WIDTH = 3.5
PANEL_HEIGHT = 2.7
#: An axis is logarithmic if one group has spent this many times as much as another.
LOGARITHMIC_FROM = 8
#: Names of values may contain dollar signs. Publishers refuse the fonts of type 3, which are the default.
_STYLE: Any = {"text.parse_math": False, "pdf.fonttype": 42, "ps.fonttype": 42, "font.size": 9}


@rc_context(_STYLE)
def plot(comparison: Comparison, file: Path, x: Sequence[str] = ()) -> Figure:
    """Plot the curves of compared runs, save the figure to a file, and return it.

    `x` names the x-axes, each of which is in `AXES`. The file's suffix is the format, and an unknown one
    raises ValueError.
    """
    figure = figure_of(comparison, x)
    file.parent.mkdir(parents=True, exist_ok=True)
    with replacing(file) as draft:
        figure.savefig(draft, format=file.suffix[1:] or "png", dpi=300)
    return figure


@rc_context(_STYLE)
def figure_of(comparison: Comparison, x: Sequence[str] = ()) -> Figure:
    """Draw a panel for each metric and x-axis, with each group's mean over seeds and its deviation as a band.

    `x` has some of `AXES`. By default it has the rounds, and the bytes if the groups differ in them.

    Raises:
        CommandError: an axis is unknown, or no run has a curve along it.
    """
    groups = comparison.groups
    metrics = comparison.by_model(comparison.curves or comparison.metrics)
    x_axes = list(dict.fromkeys(x)) or _default_x_axes(groups)
    for axis in x_axes:
        if axis not in AXES:
            raise CommandError(f"the axis {axis!r} is unknown; write {', '.join(AXES[:-1])} or {AXES[-1]}")
        if x and not any(group.curve(metric, axis) for group in groups for metric in metrics):
            raise CommandError(
                f"no run has {' or '.join(metrics)} by {axis}; the role that logs the metric must also log "
                f"'total_{axis}' in each step"
            )
    columns = len(x_axes) if len(x_axes) > 1 else min(len(metrics), 2)
    rows = math.ceil(len(metrics) * len(x_axes) / columns)
    width = PANEL_WIDTH * max(columns, 1.3)
    if len(groups) > 1:
        labels = [fill(group.label, 40) for group in groups]
    else:
        labels = []
    legend_columns = _legend_columns(labels, width)
    lines_per_label = max((label.count("\n") + 1 for label in labels), default=0)
    legend_lines = math.ceil(len(labels) / legend_columns) * lines_per_label
    height = PANEL_HEIGHT * rows
    if legend_lines:
        height += 0.2 * (legend_lines + 1)
    figure = Figure(figsize=(width, height), layout="constrained")
    FigureCanvasAgg(figure)
    panels = list(figure.subplots(rows, columns, squeeze=False, sharey="row" if x_axes[1:] else False).flat)
    for metric in metrics:
        for axis in x_axes:
            _draw_panel(panels.pop(0), comparison, metric, axis)
    for axes in panels:
        axes.set_visible(False)
    if labels:
        handles = [Line2D([], [], **_line_style(number, len(groups))) for number in range(len(groups))]
        order = [
            index for column in range(legend_columns) for index in range(column, len(labels), legend_columns)
        ]  # row by row
        figure.legend(
            [handles[index] for index in order],
            [labels[index] for index in order],
            title=setting_title(comparison.settings[0]) if len(comparison.settings) == 1 else None,
            loc="outside upper center",
            ncols=legend_columns,
            frameon=False,
            handlelength=3.2,
            columnspacing=1.2,
        )
    return figure


def _default_x_axes(groups: Sequence[Group]) -> list[str]:
    """Return the x-axes to plot: rounds, and also bytes if the traffic per round differs by over 10%."""
    rates = []
    for group in groups:
        totals = [cumulative_cost(run, BYTES) for run in group.runs]
        bytes_per_round = [total[max(total)] / max(*total, 1) for total in totals if total]
        if bytes_per_round:
            rates.append(statistics.fmean(bytes_per_round))
    if rates and max(rates) > 1.1 * min(rates):
        return [ROUNDS, BYTES]
    return [ROUNDS]


def _legend_columns(labels: Sequence[str], width_inches: float) -> int:
    """Return the number of labels in a row of the legend, such that the rows are about equally long."""
    longest = max((len(line) for label in labels for line in label.splitlines()), default=0)
    if not labels:
        return 1
    most_in_a_row = max(1, int(width_inches / (0.62 + 0.065 * longest)))
    rows = math.ceil(len(labels) / most_in_a_row)
    return math.ceil(len(labels) / rows)


def _line_style(index: int, count: int) -> dict[str, Any]:
    """Return matplotlib's colour, dash and marker arguments for the line with this index among `count`."""
    color: Any
    if count <= len(COLORS):
        color = COLORS[index]
    else:
        color = colormaps["viridis"](0.9 * index / count)
    line = {"color": color, "linestyle": DASHES[index % len(DASHES)], "linewidth": 1.4}
    return {**line, "marker": MARKERS[index % len(MARKERS)], "markersize": 4.5, "markerfacecolor": "white"}


def _draw_panel(axes: Axes, comparison: Comparison, metric: str, axis: str) -> None:
    """Draw one metric of all groups against "rounds", "bytes" or "seconds" (`axis`), in one subplot."""
    groups = comparison.groups
    ends = []
    curves = [group.curve(metric, axis) for group in groups]
    unit = comparison.time_unit(max((x for curve in curves for x in curve), default=0))
    if axis == SECONDS:
        curves = [{x / unit.seconds: value for x, value in curve.items()} for curve in curves]
    for number, (group, curve) in enumerate(zip(groups, curves, strict=True)):
        style = _line_style(number, len(groups))
        line_position = number, len(groups)
        if axis == BYTES and list(curve) == [0]:  # a reference without traffic, across the whole panel
            across = {step / 100: curve[0] for step in range(101)}
            _draw_curve(axes, across, line_position, group.label, style, transform=axes.get_yaxis_transform())
        elif curve:
            _draw_curve(axes, curve, line_position, group.label, style)
            ends.append(max(curve))
    target = comparison.target
    if target is not None and metric in (target.metric, *comparison.by_model([target.metric])):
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
    time = f"{_time_label_prefix(groups)}training time ({unit.symbol})"
    names = {
        ROUNDS: "round" if in_rounds else "step",
        BYTES: "bytes sent",
        SECONDS: time,
        SAMPLES: "samples trained",
    }
    title = _metric_in_words(title_with_model(comparison.title(metric)))
    axes.set(xlabel=names[axis], ylabel=printable(shortened(title, LONGEST_TITLE)))
    unknown = [group.label for group in groups if group.count(metric) and not group.curve(metric, axis)]
    if unknown:
        axes.set_title(fill(f"not shown, as their {axis} are unknown: {some_of(unknown)}", 50), fontsize=8)
    axes.xaxis.set_major_locator(MaxNLocator(6, integer=axis == ROUNDS, steps=[1, 2, 5, 10]))
    if axis != ROUNDS and ends and max(ends) > LOGARITHMIC_FROM * min(ends) > 0:
        axes.set_xscale("log")
        axes.xaxis.set_major_locator(LogLocator(numticks=5))
        axes.xaxis.set_major_formatter("{x:g}")
        axes.xaxis.set_minor_formatter(NullFormatter())
    if axis == SAMPLES:
        axes.xaxis.set_major_formatter(EngFormatter(sep=""))
    if axis == BYTES:
        axes.xaxis.set_major_formatter(EngFormatter("B"))
        if not ends:
            axes.set_xticks([])
    axes.grid(color=GRID)
    axes.set_axisbelow(True)
    axes.tick_params(labelsize=8, labelleft=True)
    axes.spines[["top", "right"]].set_visible(False)


def _time_label_prefix(groups: Sequence[Group]) -> str:
    """Return "simulated ", "real or simulated " or "" for a time axis, by the clocks that the runs used."""
    virtual = [run.is_virtual for group in groups for run in group.runs]
    if all(virtual):
        return "simulated "
    if any(virtual):
        return "real or simulated "
    return ""


def _metric_in_words(metric: str) -> str:
    """Return the name of a metric in words, such as `validation accuracy` for `val_accuracy`."""
    split = part_of(metric)
    name = plain_name(metric)
    if split is None or not metric.endswith(name):
        return metric
    if metric.startswith(CLIENTS):
        return f"{split} {name} at the clients"
    return f"{split} {name}"


def _draw_curve(
    axes: Axes,
    curve: dict[float, Value],
    line_position: tuple[int, int],
    label: str,
    style: dict[str, Any],
    **plot_options: Any,
) -> None:
    """Draw a curve's means as a line, with a band of one standard deviation around it.

    `line_position` is the index of this line and the number of lines, which staggers their markers. `style`
    and `plot_options` are passed to matplotlib.
    """
    every = max(1, len(curve) // MARKERS_IN_A_LINE + (len(curve) > MARKERS_IN_A_LINE))
    number, count = (
        line_position  # the lines take turns, so that the markers of equal curves do not hide each other
    )
    first = number * max(1, every // count) % every
    x = list(curve)
    means = [value.mean for value in curve.values()]
    axes.plot(x, means, label=label, markevery=(first, every), **style, **plot_options)
    deviations = [value.deviation or 0.0 for value in curve.values()]
    if any(deviations):
        if len(x) == 1:
            axes.errorbar(x, means, deviations, color=style["color"], linewidth=1, capsize=2)
        low = [mean - deviation for mean, deviation in zip(means, deviations, strict=True)]
        high = [mean + deviation for mean, deviation in zip(means, deviations, strict=True)]
        axes.fill_between(x, low, high, color=style["color"], alpha=0.15, linewidth=0, **plot_options)
