"""Measure how time and memory grow with the rows of a CSV file, for reading it and one pass over it.

    python benchmarks/large_table.py ROWS

Memory is the peak of the process without the pages of files, which the system can take back. Needs Linux.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from pathlib import Path

import numpy as np
import psutil

from roleml.library.data.data import read


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", type=int)
    rows = parser.parse_args().rows
    values = np.random.default_rng(0).normal(size=(1000, 30)).round(4)
    lines = [",".join(map(str, row)) + f",c{at % 7}\n" for at, row in enumerate(values)]
    used, done = [], threading.Event()

    def watch() -> None:
        while not done.wait(0.02):
            memory = psutil.Process().memory_info()
            used.append(memory.rss - memory.shared)

    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "rows.csv")
        with file.open("w") as out:
            out.writelines(lines[at % 1000] for at in range(rows))
        threading.Thread(target=watch, daemon=True).start()
        began_s = time.thread_time()
        data = read(file, clients=100)
        trained = sum(len(y) for client in data.clients for _, y in data.batches("train", client))
        done.set()
        print(f"{rows:,} rows, {trained:,} to train, {file.stat().st_size / 1e6:.0f} MB", end=": ")
        print(f"{time.thread_time() - began_s:.1f} s of processor time, {max(used, default=0) / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
