"""The CPU time of everyday commands, each beside a baseline that does similar work.

    python -m benchmarks.waits [--quick] [--only NAME]

Each command runs in a new process with one thread, and its imports count. A command and its baseline take
turns, and the value is the ratio of their least times. A row says so if two commands that should print the
same do not. The row of `checkpoint_bytes` counts written bytes instead, and needs Linux.

To add rows, write a function that makes its inputs in the current folder and yields a `Pair` for each row,
and add it to `WORKS`.
"""

from __future__ import annotations

import argparse
import contextlib
import csv
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import numpy as np
from sklearn.datasets import load_digits

from benchmarks.rows import Row, at_most, report, write
from roleml.runs.report.page import write as write_report
from roleml.runs.run import Run

ISO = "%Y-%m-%dT%H:%M:%S"
NOTATIONS = {
    "time zones": f"{ISO}+00:00",
    "dotted dates": "%d.%m.%Y %H:%M:%S",
    "American dates": "%m/%d/%Y %I:%M %p",
}
PARSE_RECORDS = """\
import glob, json
for file in glob.glob("long/*/record.jsonl"):
    for line in open(file):
        json.loads(line)
"""
TRAIN_LARGE_MODEL = """\
import sys
import numpy as np
from roleml import federated
hidden, rounds, folder = sys.argv[1:]
random = np.random.default_rng(0)
x, y = random.normal(size=(80, 2000)).astype("f"), random.integers(2, size=80)
options = {"model_args": {"hidden": [int(hidden)]}, "rounds": int(rounds), "checkpoint": folder or None}
run = federated.train("mlp", (x, y), clients=4, quiet=True, **options)
print(run.result["test_loss"], dict(line.split(": ") for line in open("/proc/self/io"))["wchar"])
"""
SWEEP_OF_TORCH_RUNS = """\
import json, sys
from roleml.cli.main import main
assert main(f"sweep study.yaml --seeds {sys.argv[1]} --jobs 2 --again -o swept".split()) == 0
for seed in range(int(sys.argv[1])):
    print("loss of seed", seed, json.load(open(f"swept/seed={seed}/run.json"))["result"]["test_loss"])
"""
LOOP_OF_TORCH_RUNS = """\
import sys
from roleml import federated
for seed in range(int(sys.argv[1])):
    run = federated.train("net.small", "rows.npz", clients=3, rounds=2, seed=seed, quiet=True)
    print("loss of seed", seed, run.result["test_loss"])
"""
NET = """\
from torch import nn
def small():
    return nn.Sequential(nn.Linear(20, 16), nn.ReLU(), nn.Linear(16, 2))
"""
BANK = """\
import time
import roleml.essentials as rml

class Account(rml.Role, rml.Runnable):
    def run(self):
        time.sleep(1)
        for _ in range(5):
            self.call("other", "deposit")

    @rml.Service(expand=True)
    def deposit(self, caller):
        print(f"paid by {caller} at {time.time():.6f}")
"""
TWO_ACCOUNTS = """\
profiles:
  - {name: a, roles: {account: bank.Account}, relationships: {other: [b/account]}}
  - {name: b, roles: {account: bank.Account}, relationships: {other: [a/account]}}
experiment: {clock: virtual, devices: {.*: {latency_ms: [1, 100]}}}
"""


class Pair(NamedTuple):
    """A command and its baseline, as arguments of `python`."""

    name: str
    command: Sequence[str]
    baseline: Sequence[str]
    target: float | None
    #: The lines of their outputs that contain this text must be equal. None if the outputs differ anyway.
    same_lines: str | None = None
    #: The command's time is divided by this number of items.
    items: int = 1


def roleml(words: str) -> list[str]:
    return ["-m", "roleml", *words.split()]


def run_python(arguments: Sequence[str]) -> tuple[float, str]:
    """Return the CPU time of a new Python process and the children that it waits for, and its output."""
    environment = os.environ | dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
    environment.pop("ROLEML_BROKER", None)
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    done = subprocess.run(
        [sys.executable, *arguments], env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(f"{' '.join(arguments)} has failed:\n{done.stderr}")
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s, done.stdout


def timestamps(scale: float) -> Iterator[Pair]:
    """Read a log of 200,000 minutes in several notations."""
    values = np.random.default_rng(0).normal(size=(int(200_000 * scale), 3)).round(3).tolist()
    times = [datetime(2024, 1, 12) + timedelta(minutes=at) for at in range(len(values))]

    def read_log(file: str, notation: str) -> list[str]:
        lines = (f"{time:{notation}},{a},{b},{c}\n" for time, (a, b, c) in zip(times, values, strict=True))
        Path(file).write_text("time,flow,load,temp\n" + "".join(lines), encoding="utf-8")
        return roleml(f"data {file} --target temp --window 30 --horizon 5")

    baseline = read_log("iso.csv", ISO)
    for name, notation in NOTATIONS.items():
        yield Pair(f"a log with {name} / with ISO dates", read_log("log.csv", notation), baseline, 1.4, " ")


def json_table(scale: float) -> Iterator[Pair]:
    """Read 100,000 rows with 14 columns."""
    numbers = np.random.default_rng(0).normal(50, 10, (int(100_000 * scale), 11)).round(2).tolist()
    names = ["ward", "age", *(f"x{at}" for at in range(11)), "label"]
    rows = [[f"w{at % 12}", 18 + at % 70, *values, "ab"[at % 7 > 2]] for at, values in enumerate(numbers)]
    with open("rows.jsonl", "w", encoding="utf-8") as file:
        file.writelines(json.dumps(dict(zip(names, row, strict=True))) + "\n" for row in rows)
    with open("rows.csv", "w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([names, *rows])
    yield Pair("JSON lines / CSV", roleml("data rows.jsonl"), roleml("data rows.csv"), 4.0, " ")


def first_command(_scale: float) -> Iterator[Pair]:
    """Train for five rounds on the digits."""
    x, y = load_digits(return_X_y=True)
    np.savez("same.npz", x=(x / 16).astype(np.float32), y=y)
    command, baseline = (roleml(f"train {data} --model mlp --rounds 5") for data in ("digits", "same.npz"))
    yield Pair("`train digits` / the same samples in a file", command, baseline, 1.2, "test accuracy")


def list_runs(scale: float) -> Iterator[Pair]:
    """List and compare 60 runs of 50 clients and 100 rounds. They are copies, but for their ids and seeds."""
    x = np.random.default_rng(0).normal(size=(1000, 5)).astype(np.float32)
    np.savez("rows.npz", x=x, y=(x[:, :3].sum(axis=1) > 0).astype(int))
    for name, rounds in {"long": int(100 * scale), "short": int(10 * scale)}.items():
        run_python(roleml(f"train rows.npz --model mlp --clients 50 --rounds {rounds} --output {name}/0"))
        for number in range(1, int(60 * scale)):
            folder = shutil.copytree(Path(name, "0"), Path(name, str(number)))
            replace(Run.read(folder), id=f"{number:08x}", seed=number).save()
            write_report(folder)  # as at the end of a run
    parse = ["-c", PARSE_RECORDS]
    yield Pair("`roleml runs` / parsing the records", roleml("runs long"), parse, 2.9)
    yield Pair("`roleml runs` / with a tenth of the rounds", roleml("runs long"), roleml("runs short"), 1.2)
    yield Pair("`roleml compare` / parsing the records", roleml("compare long"), parse, 2.9)


def torch_sweep(scale: float) -> Iterator[Pair]:
    """Train a tiny torch module with eight seeds."""
    x = np.random.default_rng(0).normal(size=(600, 20)).astype(np.float32)
    np.savez("rows.npz", x=x, y=(x[:, :3].sum(axis=1) > 0).astype(int))
    Path("net.py").write_text(NET, encoding="utf-8")
    study = "federated: {model: net.small, data: rows.npz, clients: 3, rounds: 2}"
    Path("study.yaml").write_text(study, encoding="utf-8")
    seeds = str(max(2, int(8 * scale)))
    sweep, loop = ["-c", SWEEP_OF_TORCH_RUNS, seeds], ["-c", LOOP_OF_TORCH_RUNS, seeds]
    yield Pair("a sweep of tiny torch runs / a loop over `federated.train`", sweep, loop, 2.9, "loss of seed")


def seed_search(scale: float) -> Iterator[Pair]:
    """Search two actors for faults, with 30 seeds on the virtual clock."""
    Path("bank.py").write_text(BANK, encoding="utf-8")
    Path("bank.yaml").write_text(TWO_ACCOUNTS, encoding="utf-8")
    seeds = int(30 * scale)
    search = roleml(f"sweep bank.yaml --seeds {seeds} --jobs 2 --again")
    name = "one seed of a search for faults / `import numpy`"
    yield Pair(name, search, ["-c", "import numpy"], 4.4, items=seeds)


#: Each function gets the share of its full size.
WORKS: dict[str, Callable[[float], Iterator[Pair]]] = {
    work.__name__: work
    for work in (timestamps, json_table, first_command, list_runs, torch_sweep, seed_search)
}


def _compared_lines(output: str, text: str) -> list[list[str]]:
    """Return the words of the lines with a text, except for the names of the tables."""
    lines = (line.split() for line in output.splitlines() if text in line)
    return [[word for word in words if ".csv" not in word and ".jsonl" not in word] for words in lines]


def measure(pair: Pair, turns: int) -> Row:
    results = [(run_python(pair.command), run_python(pair.baseline)) for _ in range(turns)]
    (own_s, output), (baseline_s, expected) = map(min, zip(*results, strict=True))
    own_s /= pair.items
    row = at_most(pair.name, own_s / baseline_s, pair.target, f"{own_s:.2f} s / {baseline_s:.2f} s")
    if pair.same_lines is not None:
        lines = _compared_lines(output, pair.same_lines)
        if not lines or lines != _compared_lines(expected, pair.same_lines):
            return replace(row, name=f"{row.name}; their results differ", holds=False)
    return row


def checkpoint_bytes(scale: float, target: float | None) -> Row:
    """Count the bytes that checkpoints add to a round of four clients, in copies of a model of 48 MB."""
    hidden, rounds = int(6000 * scale), 3
    (expected_loss, without), (loss, written) = (
        run_python(["-c", TRAIN_LARGE_MODEL, str(hidden), str(rounds), folder])[1].split()[-2:]
        for folder in ("", "saved")
    )
    round_bytes = (int(written) - int(without)) / rounds
    model_bytes = 2000 * hidden * 4
    name = "copies of the model that checkpoints write in a round"
    row = at_most(
        name, round_bytes / model_bytes, target, f"{round_bytes / 1e6:.0f} MB / {model_bytes / 1e6:.0f} MB"
    )
    if loss != expected_loss:
        return replace(row, name=f"{name}; the results differ", holds=False)
    return row


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a tenth of the size, one turn, and no targets")
    names = [*WORKS, checkpoint_bytes.__name__]
    parser.add_argument("--only", choices=names, help="measure only the rows of this work")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    scale, turns = (0.1, 1) if options.quick else (1, 3)
    rows = []
    for name in [options.only] if options.only else names:
        with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
            if name == checkpoint_bytes.__name__:
                rows.append(checkpoint_bytes(scale, None if options.quick else 14))
                continue
            for pair in WORKS[name](scale):
                target = None if options.quick else pair.target
                rows.append(measure(pair._replace(target=target), turns))
    report(rows, "waits: CPU time")
    write(rows, options.json)


if __name__ == "__main__":
    main()
