"""How the CPU time of ten features grows with ten times the input, in Python and on the command line.

    python -m benchmarks.growth [--quick] [--only NAME]

A call in Python has its modules loaded. A command runs in a new process, so its imports count. Both use one
thread, and each reads its input for the first time. The value is the ratio of the large to the small time.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from PIL import Image
from threadpoolctl import threadpool_limits

from benchmarks.rows import Row, report, write
from benchmarks.waits import roleml, run_python
from roleml import federated
from roleml.runs.report.page import write as write_report


class Work(NamedTuple):
    """The same work as a call in Python, and as the words after `roleml`."""

    call: Callable[[], object]
    command: str


def random_table(rows: int, columns: int = 10, seed: int = 0) -> pd.DataFrame:
    """Return columns of numbers, followed by a category and a label."""
    generator = np.random.default_rng(seed)
    table = pd.DataFrame(generator.normal(size=(rows, columns)).round(3)).add_prefix("x")
    label = (table["x0"] + generator.normal(size=rows) > 0).astype(int)
    return table.assign(colour=generator.choice(["red", "green", "blue"], rows), label=label)


def csv_file(rows: int, columns: int = 10) -> str:
    file = f"table-{rows}.csv"
    random_table(rows, columns).to_csv(file, index=False)
    return file


def training(data: str, model: str = "mlp", **options: Any) -> Work:
    options = {"rounds": 1, **options}
    flags = " ".join(f"--{name.replace('_', '-')} {value}" for name, value in options.items())
    return Work(
        partial(federated.train, model, data, quiet=True, **options),
        f"train {data} --model {model} --quiet {flags}",
    )


def image_folder(images: int) -> Work:
    generator = np.random.default_rng(0)
    for number in range(images):
        folder = Path("images", f"class-{number % 4}")
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(generator.integers(0, 255, (64, 64, 3), np.uint8)).save(folder / f"{number}.jpg")
    return training("images", clients=4, size=32)


def wide_table(columns: int) -> Work:
    return training(csv_file(1000, columns), clients=4)


def parquet(rows: int) -> Work:
    random_table(rows).to_parquet("table.parquet")
    return training("table.parquet", clients=4, batch_size=256)


def excel(rows: int) -> Work:
    random_table(rows).to_excel("table.xlsx", index=False)
    return training("table.xlsx", clients=4, batch_size=256)


def client_files(files: int) -> Work:
    Path("clients").mkdir()
    for number in range(files):
        random_table(40, seed=number).to_csv(f"clients/site-{number}.csv", index=False)
    return training("clients")


def secure_sums(clients: int) -> Work:
    return training(csv_file(8000), clients=clients, rounds=2, updates="secure-sum")


def trees(rows: int) -> Work:
    return training(csv_file(rows), "trees", clients=4, rounds=10)


def statistics(rows: int) -> Work:
    file = csv_file(rows)
    return Work(partial(federated.statistics, file, clients=4, quiet=True), f"stats {file} --clients 4 -q")


def prediction(rows: int) -> Work:
    federated.train("mlp", csv_file(2000), rounds=1, clients=2, quiet=True, output="model")
    file = csv_file(rows)
    return Work(lambda: federated.load("model").predict(file), f"predict model {file}")


def run_report(rounds: int) -> Work:
    federated.train("mlp", csv_file(2000), rounds=rounds, clients=20, quiet=True, output="run")
    return Work(partial(write_report, Path("run")), "report run")


class Feature(NamedTuple):
    #: makes an input of the given size in the current folder
    prepare: Callable[[int], Work]
    small_size: int
    unit: str


FEATURES = {
    feature.prepare.__name__: feature
    for feature in (
        Feature(image_folder, 300, "images"),
        Feature(wide_table, 300, "columns"),
        Feature(parquet, 30_000, "rows"),
        Feature(excel, 3000, "rows"),
        Feature(client_files, 50, "files"),
        Feature(secure_sums, 20, "clients"),
        Feature(trees, 10_000, "rows"),
        Feature(statistics, 30_000, "rows"),
        Feature(prediction, 30_000, "rows"),
        Feature(run_report, 40, "rounds"),
    )
}


def cpu_times(feature: Feature, size: int) -> dict[str, float]:
    """Return the CPU time of a feature by interface."""
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), threadpool_limits(1):
        work = feature.prepare(size)
        began_s = time.process_time()
        work.call()
        return {"Python": time.process_time() - began_s, "command": run_python(roleml(work.command))[0]}


def measure(name: str, scale: float) -> Iterator[Row]:
    feature = FEATURES[name]
    size = int(feature.small_size * scale)
    cpu_times(feature, size)  # loads the modules
    small, large = cpu_times(feature, size), cpu_times(feature, 10 * size)
    for interface, small_s in small.items():
        title = f"{name}, {interface}: {10 * size:,} / {size:,} {feature.unit}"
        yield Row(title, large[interface] / small_s, absolute=f"{large[interface]:.2f} s / {small_s:.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a tenth of the sizes")
    parser.add_argument("--only", choices=FEATURES, help="measure only this feature")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    names = [options.only] if options.only else FEATURES
    rows = [row for name in names for row in measure(name, 0.1 if options.quick else 1)]
    report(rows, "growth: CPU time")
    write(rows, options.json)


if __name__ == "__main__":
    main()
