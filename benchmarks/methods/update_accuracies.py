"""Compare the accuracy and the traffic of compressed runs, and write the table of the manual.

    python -m benchmarks.methods.update_accuracies

Each row is the mean of three runs of examples/updates/config.yaml. This needs
the extra `mnist`.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from datetime import date
from statistics import fmean
from typing import Any, NamedTuple

import yaml

from benchmarks import ROOT
from benchmarks.rows import machine, write_between
from roleml.experiments.short_form.choices.methods import UPDATES
from roleml.simulation import Experiment, run

PAGE = ROOT / "docs/reference/accuracy.md"
MARK = "<!-- made by benchmarks/methods/update_accuracies.py: {} -->"
CONFIG = ROOT / "examples/updates/config.yaml"
SEEDS = 3
LAST_ROUNDS = 5


class Setting(NamedTuple):
    """The options of one row of the table."""

    updates: str = ""
    downloads: str = ""
    optimizer: str = ""


SETTINGS = (
    Setting(),
    Setting("[delta, half]"),
    Setting("[delta, int8]"),
    Setting("[delta, int4]"),
    Setting("[delta, int4, zstd]"),
    Setting("[delta, {low-rank: {rank: 4}}]"),
    Setting("[delta, {low-rank: {rank: 4}}, int8]"),
    Setting("[delta, {random-k: {share: 0.05}}]"),
    Setting("[delta, {top-k: {share: 0.05}}]"),
    Setting("[delta, {top-k: {share: 0.05}}, int8]"),
    Setting("[delta, {top-k: {share: 0.02}}, int8, zstd]"),
    Setting("int8", "int8"),
    Setting("small", "small"),
    Setting("tiny", "tiny"),
    Setting(optimizer="fedadam"),
    Setting("small", "small", "fedadam"),
    Setting("tiny", "tiny", "fedadam"),
)


def as_list(steps: str) -> list[Any]:
    """Return steps as a complete configuration needs them, which has no names such as "small"."""
    if steps.startswith("["):
        return list(yaml.safe_load(steps))
    return ["delta", *UPDATES.get(steps, [steps])] if steps else []


def measure(setting: Setting) -> dict[str, float]:
    """Run a setting with each seed. Return the mean `accuracy` and `bytes` of the last rounds."""
    options: dict[str, Any] = {
        "coordinator.updates": as_list(setting.updates),
        "coordinator.options.downloads": as_list(setting.downloads),
    }
    if setting.optimizer:
        options["aggregator.options.optimizer"] = setting.optimizer
    last_rounds = []
    for seed in range(SEEDS):
        seeds = {"model.seed": 1 + seed, "trainer.dataset.seed": seed}
        experiment = Experiment.load(CONFIG).changed(seed=seed, settings=options | seeds).quieter()
        metrics = run(experiment, workers=1).metrics
        last_rounds += [row for row in metrics if "bytes" in row and "accuracy" in row][-LAST_ROUNDS:]
    means = {name: fmean(row[name] for row in last_rounds) for name in ("accuracy", "bytes")}
    print(setting, means, flush=True)
    return means


def format_table(rows: Mapping[Setting, Mapping[str, float]]) -> str:
    """Return the results of the settings as Markdown."""
    lines = ["| `updates` | `downloads` | algorithm | accuracy | kB | times smaller |", "|---" * 6 + "|"]
    whole_bytes = rows[Setting()]["bytes"]
    for setting, row in rows.items():
        nbytes = row["bytes"]
        cells = [f"`{steps}`" if steps else "none" for steps in (setting.updates, setting.downloads)]
        cells += [setting.optimizer or "fedavg", f"{row['accuracy']:.3f}"]
        cells += [f"{nbytes / 1000:,.0f}", f"{whole_bytes / nbytes:.1f}"]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, "", f"Measured on {date.today()}: {machine()}."])


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter).parse_args()
    table = format_table({setting: measure(setting) for setting in SETTINGS})
    write_between(PAGE, MARK.format("begin"), MARK.format("end"), table)


if __name__ == "__main__":
    main()
