"""The style of the axes in all plots: a faint grid, and no frame."""

from __future__ import annotations

from matplotlib.axes import Axes

GRID = "#e5e7eb"
INK = "#111827"
FAINT = "#6b7280"


def style_axes(axes: Axes, label_size: int) -> None:
    """Style matplotlib axes with only horizontal grid lines, behind the data, and a base line."""
    axes.grid(axis="y", color=GRID)
    axes.set_axisbelow(True)
    axes.tick_params(colors=FAINT, length=0, labelsize=label_size)
    for side in ("top", "right", "left"):
        axes.spines[side].set_visible(False)
    axes.spines["bottom"].set_color(GRID)
