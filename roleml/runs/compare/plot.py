"""The curves of compared runs in one plot."""

from __future__ import annotations

from pathlib import Path
from textwrap import fill
from typing import Any

from matplotlib import colormaps, rc_context
from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator

from roleml.runs.compare.comparison import Comparison, Value
from roleml.runs.plot_style import FAINT, INK, quiet
from roleml.shared.replacing import replacing

__all__ = ["plot"]

#: With more groups, their colours go from dark to light instead of being distinct.
MOST_DISTINCT = 10
PANEL_WIDTH, PANEL_HEIGHT = 5.2, 3.6


@rc_context({"text.parse_math": False})  # names of values may contain dollar signs
def plot(comparison: Comparison, file: Path) -> None:
    """Draw a panel for each curve, with the mean of each group, and its standard deviation as a band.

    The suffix of the file is the format, such as png, pdf or svg. Raises ValueError for an unknown one.
    """
    metrics = comparison.curves or comparison.metrics
    count = len(metrics)
    columns = min(count, 2)
    rows = -(-count // columns)
    figure = Figure(
        figsize=(PANEL_WIDTH * max(columns, 1.3), PANEL_HEIGHT * rows), dpi=150, layout="constrained"
    )
    FigureCanvasAgg(figure)
    groups = comparison.groups
    in_rounds = all(run.in_rounds for group in groups for run in group.runs)
    distinct = len(groups) <= MOST_DISTINCT
    colors = colormaps["tab10" if distinct else "viridis"]
    panels = figure.subplots(rows, columns, squeeze=False).flatten()
    for axes, metric in zip(panels, metrics, strict=False):
        for i, group in enumerate(groups):
            curve = group.curve(metric)
            color = colors(i if distinct else i / len(groups))
            _draw(axes, list(curve), list(curve.values()), color, fill(group.label, 40))
        axes.set_title(metric, loc="left", fontsize=10, color=INK, weight="bold")
        axes.set_xlabel("round" if in_rounds else "step", fontsize=9, color=FAINT)
        axes.xaxis.set_major_locator(MaxNLocator(integer=True, steps=[1, 2, 5, 10]))
        quiet(axes, label_size=9)
    for axes in panels[count:]:
        axes.set_visible(False)
    if len(groups) > 1:
        title = comparison.settings[0] if len(comparison.settings) == 1 else None
        handles, labels = panels[0].get_legend_handles_labels()
        figure.legend(
            handles,
            labels,
            title=title,
            loc="outside right upper",
            frameon=False,
            fontsize=9,
            title_fontsize=9,
        )
    file.parent.mkdir(parents=True, exist_ok=True)
    with replacing(file) as draft:
        figure.savefig(draft, format=file.suffix[1:] or "png")


def _draw(axes: Axes, steps: list[float], values: list[Value], color: Any, label: str) -> None:
    means = [value.mean for value in values]
    marker = "o" if len(steps) == 1 else None
    axes.plot(steps, means, color=color, linewidth=1.8, marker=marker, label=label)
    if any(value.deviation for value in values):
        low, high = ([value.mean + sign * (value.deviation or 0.0) for value in values] for sign in (-1, 1))
        axes.fill_between(steps, low, high, color=color, alpha=0.15, linewidth=0)
