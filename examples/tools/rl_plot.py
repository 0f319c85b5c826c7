"""Draw the return and each worker's lag in a run of examples/rl: python examples/tools/rl_plot.py RUN

It writes rl.png into the run's folder, and needs matplotlib.
"""

from __future__ import annotations

import argparse
import csv
import sys
from collections.abc import Sequence
from pathlib import Path

__all__ = ["main"]

GOAL = 475
#: the default of the learner's option `max_lag`
MAX_LAG = 3


def read_curves(record: Path) -> dict[str, list[tuple[float, float]]]:
    """Return the seconds since the first episode and the value, for each metric of a run."""
    with record.open(encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    start_s = min((float(row["time"]) for row in rows), default=0.0)
    curves: dict[str, list[tuple[float, float]]] = {}
    for row in rows:
        curves.setdefault(row["name"], []).append((float(row["time"]) - start_s, float(row["value"])))
    return curves


def draw(curves: dict[str, list[tuple[float, float]]], file: Path) -> None:
    from matplotlib.figure import Figure
    from matplotlib.ticker import MaxNLocator

    workers = sorted(name.removeprefix("lag_") for name in curves if name.startswith("lag_"))
    figure = Figure(figsize=(6.4, 2.4 + 0.8 * len(workers)), layout="constrained")
    returns, *lags = figure.subplots(1 + len(workers), sharex=True, height_ratios=[3] + [1] * len(workers))
    returns.plot(*zip(*curves["mean_return"], strict=True))
    returns.axhline(GOAL, color="grey", linestyle=":")
    returns.set_ylabel("mean return of\n100 episodes")
    lags[0].set_title("each episode's lag in versions; the learner drops those in red", fontsize="medium")
    for axes, worker in zip(lags, workers, strict=True):
        seconds, values = zip(*curves[f"lag_{worker}"], strict=True)
        axes.scatter(seconds, values, s=6, c=["tab:red" if lag > MAX_LAG else "tab:blue" for lag in values])
        axes.sharey(lags[0])
        axes.yaxis.set_major_locator(MaxNLocator(3, integer=True))
        axes.margins(y=0.15)
        axes.set_ylabel(worker)
    lags[-1].set_xlabel("seconds")
    figure.savefig(file, dpi=110)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition(":")[0])
    parser.add_argument("run", type=Path, help="the folder of the run")
    folder = parser.parse_args(arguments).run
    record = folder / "record.csv"
    curves = read_curves(record) if record.is_file() else {}
    if "mean_return" not in curves:
        parser.error(f"{folder} has no run of examples/rl")
    draw(curves, folder / "rl.png")
    print(f"plot: {folder / 'rl.png'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
