"""Tables as time series: `mlp` on three public data sets, and the memory of windows.

The folder of `--data` needs these files of their publishers, each compressed with gzip:

- `ETTh1.csv.gz` and `ETTh2.csv.gz`, from https://github.com/zhouhaoyi/ETDataset
- `train_FD001.txt.gz`, `test_FD001.txt.gz` and `RUL_FD001.txt.gz` of NASA's C-MAPSS
- `skab/*/*.csv.gz`, the 34 experiments with anomalies of https://github.com/waico/SKAB

Without `--data`, only the memory is measured, which needs Linux.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from benchmarks.rows import Row, at_most, report, write
from roleml import federated
from roleml.library.data.baseline import baseline_of

#: the options beyond those for the series, which the validation loss has chosen
SETTINGS: dict[str, dict[str, Any]] = {"ett": {}, "cmapss": {}, "skab": {"lr": 1.0}}
#: the labels for training are at most this many cycles, as is usual for C-MAPSS
LONGEST_LIFE = 125
MINUTES_OF_A_YEAR = 365 * 24 * 60
TRAIN_ONCE = """
import json, pathlib, sys
from roleml import federated
federated.train("mlp", sys.argv[1], target="load", clients=2, rounds=1, quiet=True, **json.loads(sys.argv[2]))
print(pathlib.Path("/proc/self/status").read_text())
"""


class Measured(NamedTuple):
    validation_loss: float
    score: float
    #: the figures that stand beside the score, such as its baselines, by name
    beside: dict[str, float]


def forecast(data: Path, folder: Path, **settings: Any) -> Measured:
    """Measure the test's mean absolute error for 24 hours of oil temperature."""
    stations = [str(data / f"{name}.csv.gz") for name in ("ETTh1", "ETTh2")]
    run = federated.train("mlp", stations, target="OT", window=96, horizon=24, **settings)
    beside = {
        "last value": run.result["clients.test_mae.baseline"],
        "seasonal": run.result["test_mae.seasonal"],
    }
    return Measured(_validation_loss(run), run.result["test_mae"], beside)


def remaining_life(data: Path, folder: Path, **settings: Any) -> Measured:
    """Measure the RMSE of the official test: each engine's last window, uncapped."""
    engines = _read_engines(data / "train_FD001.txt.gz")
    life = engines.groupby("engine")["cycle"].transform("max") - engines["cycle"]
    engines["life"] = life.clip(upper=LONGEST_LIFE)
    engines["site"] = (engines["engine"] - 1) // 20
    engines["split"] = np.where(engines["engine"] % 10 == 0, "validation", "train")
    options = {"by": "site", "group": "engine", "time_column": "cycle", "window": 30, "test": 0}
    run = federated.train("mlp", engines, target="life", task="regression", **options, **settings)
    answers = pd.DataFrame(run.predict(_read_engines(data / "test_FD001.txt.gz")))
    predicted = answers.groupby("series", sort=False)["prediction"].last().to_numpy()
    truth = np.loadtxt(data / "RUL_FD001.txt.gz")
    mean = engines["life"][(engines["split"] == "train") & (engines["cycle"] >= 30)].mean()
    return Measured(_validation_loss(run), _rmse(predicted - truth), {"mean label": _rmse(mean - truth)})


def _rmse(errors: Any) -> float:
    return float(np.sqrt(np.mean(errors**2)))


def _read_engines(file: Path) -> pd.DataFrame:
    names = ["engine", "cycle", *(f"reading{number}" for number in range(24))]
    return pd.DataFrame(np.loadtxt(file), columns=names).astype({"engine": int, "cycle": int})


def anomalies(data: Path, folder: Path, **settings: Any) -> Measured:
    """Measure the test's AUC and its flagged shares. In each file, 350 rows train and 50 validate."""
    pumps = folder / "pumps"
    pumps.mkdir(exist_ok=True)
    for file in sorted(data.glob("skab/*/*.csv.gz")):
        table = pd.read_csv(file, sep=";").drop(columns="changepoint")
        table["split"] = np.select([table.index < 350, table.index < 400], ["train", "validation"], "test")
        table.to_csv(pumps / f"{file.parent.name}-{file.name.removesuffix('.gz')}", index=False)
    run = federated.train("mlp", pumps, target=False, window=30, anomalies="anomaly", **settings)
    assert run.data is not None
    baseline = baseline_of(run.data, "test")
    assert baseline is not None
    beside = {f"flagged {group}": run.result[f"test_flagged.{group}"] for group in ("normal", "marked")}
    beside["distance from the mean"] = baseline.scores["auc"]
    return Measured(_validation_loss(run), run.result["test_auc"], beside)


def _validation_loss(run: federated.Trained) -> float:
    return float(min(row["val_loss"] for row in run.metrics))


#: for each data set: its training, the name of its score, and its target
TASKS: dict[str, tuple[Callable[..., Measured], str, float]] = {
    "ett": (forecast, "ETT, seven columns: mean absolute error", 2.6),
    "cmapss": (remaining_life, "C-MAPSS FD001: RMSE", 17.5),
    "skab": (anomalies, "SKAB: AUC", 0.82),
}


def score_row(name: str, data: Path, folder: Path, seeds: int, settings: dict[str, Any]) -> Row:
    """Train with each seed, and return the worst test score."""
    train, title, target = TASKS[name]
    common = {"quiet": True, **SETTINGS[name], **settings}
    results = [
        train(data, folder, seed=seed, output=folder / f"{name}{seed}", **common) for seed in range(seeds)
    ]
    losses, scores = np.array([(each.validation_loss, each.score) for each in results]).T
    absolute = f"{scores.min():.3f} to {scores.max():.3f}; validation loss {losses.mean():.4g}"
    for figure in results[0].beside:
        absolute += f"; {figure} {np.mean([each.beside[figure] for each in results]):.3f}"
    if name == "skab":
        return Row(title, scores.min(), f"at least {target}", bool(scores.min() >= target), absolute, True)
    return at_most(title, float(scores.max()), target, absolute)


def memory_rows(folder: Path) -> Iterator[Row]:
    """Compare the peak memory of a process that trains on a year of readings, with and without windows."""
    random = np.random.default_rng(0)
    table = pd.DataFrame(random.normal(size=(MINUTES_OF_A_YEAR, 4)).round(3), columns=["a", "b", "c", "load"])
    table.loc[::1000, "a"] = np.nan
    table.insert(0, "time", pd.date_range("2025", periods=len(table), freq="min"))
    table.to_csv(folder / "year.csv", index=False)

    def peak_mb(**options: Any) -> float:
        command = [sys.executable, "-c", TRAIN_ONCE, "year.csv", json.dumps(options)]
        (peak_kb,) = re.findall(r"VmHWM:\s*(\d+)", subprocess.check_output(command, cwd=folder, text=True))
        return int(peak_kb) / 1000

    of_rows = peak_mb()
    of_windows = peak_mb(window=512, horizon=512)
    absolute = f"{of_windows:.0f} MB, and {of_rows:.0f} MB without windows"
    yield at_most("memory of 512 + 512 rows / single rows", of_windows / of_rows, 1.5, absolute)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, help="the folder with the three data sets")
    parser.add_argument("--only", nargs="+", choices=[*TASKS, "memory"], help="measure only these")
    parser.add_argument("--seeds", type=int, default=3, help="the training runs on each data set")
    parser.add_argument("--set", type=json.loads, default={}, help='further options, as in {"lr": 0.05}')
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    arguments = parser.parse_args()
    chosen = arguments.only or [*(TASKS if arguments.data else ()), "memory"]
    if arguments.data is None and set(chosen) & TASKS.keys():
        parser.error("the data sets need --data")
    with tempfile.TemporaryDirectory() as name:
        rows = [
            score_row(task, arguments.data.absolute(), Path(name), arguments.seeds, arguments.set)
            for task in chosen
            if task in TASKS
        ]
        if "memory" in chosen:
            rows += memory_rows(Path(name))
    report(rows, "time series")
    write(rows, arguments.json)
    return int(any(row.holds is False for row in rows))


if __name__ == "__main__":
    sys.exit(main())
