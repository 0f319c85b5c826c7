"""The plot of docs/reference/measurements.md: RoleML's times beside those of other frameworks."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from matplotlib.axes import Axes

SECURE = "RoleML, secure aggregation"
COLOURS = {
    "RoleML": "#0b62a4",
    SECURE: "#7dbbe8",
    "NVFlare": "#5f9e55",
    "Flower": "#e6a532",
    "pfl-research": "#999999",
}
#: the names in the rows of the benchmarks that differ from those in the plot
LABELS = {"`federated.train`": "RoleML", "plain mean": "RoleML", "secure aggregation": SECURE}

#: workload -> program -> seconds
Times = dict[str, dict[str, float]]


class Panel(NamedTuple):
    """One half of the plot."""

    title: str
    #: benchmark -> a pattern for the names of its rows, with groups for the workload and the two programs
    patterns: Mapping[str, str]


ON_SITES = Panel("Three rounds on three sites, without training", {"deployed": r"(.+): (.+) / (.+)"})
SIMULATED = Panel(
    "Simulation with federated.train",
    {
        "real_models": r"(.+), seconds: (RoleML) / (pfl-research)",
        "simulation": r"(.+), seconds: (`federated.train`) / (pfl-research)",
    },
)


def latest_times(history: Sequence[Mapping[str, Any]], panel: Panel) -> Times:
    """Return the times for a panel, from the last full run of each benchmark."""
    latest_rows = {name: rows for run in history if not run["quick"] for name, rows in run["rows"].items()}
    times: Times = {}
    for benchmark, pattern in panel.patterns.items():
        for row in latest_rows[benchmark]:
            if match := re.fullmatch(pattern, row["name"]):
                workload, *programs = match.groups()
                labels = [LABELS.get(program, program) for program in programs]
                seconds = map(float, re.findall(r"([\d.]+) s", row["absolute"].replace(",", "")))
                times.setdefault(workload, {}).update(zip(labels, seconds, strict=True))
    return times


def draw_bars(axes: Axes, times: Times) -> None:
    """Draw a group of bars for each workload, with a bar for each program."""
    programs = [program for program in COLOURS if all(program in each for each in times.values())]
    height = 0.8 / len(programs)
    for number, program in enumerate(programs):
        offset = (number + 0.5) * height - 0.4
        positions = [group + offset for group in range(len(times))]
        seconds = [each[program] for each in times.values()]
        bars = axes.barh(positions, seconds, height, color=COLOURS[program], label=program)
        axes.bar_label(bars, fmt="%.1f", padding=3, fontsize=9)
    axes.set_yticks(range(len(times)), list(times))
    axes.invert_yaxis()
    axes.margins(x=0.12, y=0.02)
    axes.set_xlabel("seconds (compare only within a group)")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper center", bbox_to_anchor=(0.45, -0.19), ncols=2, frameon=False)


def write_plot(history: Sequence[Mapping[str, Any]], path: Path) -> None:
    """Save both panels as one image."""
    from matplotlib.figure import Figure  # the extra `unit` does not install it

    figure = Figure(figsize=(9, 3.7), layout="constrained")
    for axes, panel in zip(figure.subplots(1, 2), (ON_SITES, SIMULATED), strict=True):
        draw_bars(axes, latest_times(history, panel))
        axes.set_title(panel.title, fontsize=11)
    figure.savefig(path, dpi=150)
