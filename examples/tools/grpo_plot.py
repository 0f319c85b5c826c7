"""Draw the reward and each version's bytes in a run of examples/grpo: python examples/tools/grpo_plot.py RUN

It writes grpo.png into the run's folder, and needs matplotlib.
"""

from __future__ import annotations

import argparse
import csv
import sys
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

__all__ = ["main"]


def read_metric(record: Path, name: str) -> list[float]:
    """Return a metric's value in each step. If the learner has restarted, its last attempt counts."""
    with record.open(encoding="utf-8", newline="") as file:
        rows = [row for row in csv.DictReader(file) if row["name"] == name]
    values: list[float] = []
    for row in rows:
        values[int(row["step"]) - 1 :] = [float(row["value"])]
    return values


def bytes_of_versions(record: Path) -> list[float]:
    """Return the learner's uploads from each `publish` to the next. They include its few small messages."""
    return [after - before for before, after in pairwise([0, *read_metric(record, "sent_bytes")])]


def draw(rewards: list[float], nbytes: list[float], file: Path) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(6.4, 4.4), layout="constrained")
    above, below = figure.subplots(2, sharex=True)
    above.plot(range(1, len(rewards) + 1), rewards, marker=".")
    above.set(ylabel="mean reward of a batch", ylim=(0, 1.05))
    below.bar(range(len(nbytes)), [each / 1e6 for each in nbytes], log=True)
    below.set_ylim(bottom=min(nbytes) / 3e6)
    below.yaxis.set_major_formatter("{x:g}")
    below.grid(axis="y", linestyle=":")
    below.set(xlabel="step", ylabel="MB uploaded for\nthe step's weights")
    figure.savefig(file, dpi=110)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition(":")[0])
    parser.add_argument("run", type=Path, help="the folder of the run")
    folder = parser.parse_args(arguments).run
    record = folder / "record.csv"
    if not record.is_file() or not read_metric(record, "sent_bytes"):
        parser.error(f"{folder} has no run of examples/grpo")
    draw(read_metric(record, "reward"), bytes_of_versions(record), folder / "grpo.png")
    print(f"plot: {folder / 'grpo.png'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
