"""Reproduce published results with `federated.train`, and write the table of `docs/reference/accuracy.md`.

    make papers
    make papers ARGS="synthetic --seeds 0 1 2"
    make papers ARGS="niid-fedavg --rounds 5"
    make papers ARGS=--table

A result is stored while its run goes on, so a run that was stopped keeps its rounds.
"""

from __future__ import annotations

import argparse
import json
import threading
import time
from collections.abc import Callable
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from benchmarks import ROOT
from benchmarks.rows import machine, write_between
from roleml import federated
from roleml.library.data.builtin.mnist import read_parts
from roleml.library.data.splits.divisions import Division

FASHION = Path("/usr/share/datasets/fashion-mnist")
RESULTS = ROOT / "benchmarks/methods/reproduced"
BEGIN, END = "<!-- made by make papers: begin -->", "<!-- made by make papers: end -->"

Array = npt.NDArray[Any]
Samples = tuple[Array, Array]
Options = dict[str, Any]


class CappedDirichlet(Division):
    """The division of NIID-Bench: Dirichlet 0.5, but a client with its equal share gets no further class."""

    def split(self, labels: Array, clients: int, seed: int) -> list[Array]:
        generator, owners = np.random.RandomState(seed), np.full(len(labels), -1)
        for label in np.unique(labels):
            members = generator.permutation(np.flatnonzero(labels == label))
            sizes = np.bincount(owners[owners >= 0], minlength=clients)
            takers = np.flatnonzero(sizes < len(labels) / clients)
            ends = generator.dirichlet(np.full(len(takers), 0.5)).cumsum() * len(members)
            for client, piece in zip(takers, np.split(members, ends[:-1].astype(int)), strict=True):
                owners[piece] = client
        return [np.flatnonzero(owners == client) for client in range(clients)]


def fashion_mnist(folder: Path) -> Options:
    """Return the options for Fashion-MNIST. The test images are the part that is measured in each round."""
    parts = read_parts(folder)
    if len(parts) < 2:
        raise SystemExit(
            f"Fashion-MNIST is not in {folder}. Run `apt-get install dataset-fashion-mnist`, "
            "or name a folder with its four IDX files: --data FOLDER"
        )
    return {"data": parts["train"], "validation": parts["test"], "test": 0}


def synthetic_clients(seed: int, clients: int = 30) -> list[Samples]:
    """Return each client's samples of Synthetic(1,1): Li et al., MLSys 2020 (arXiv:1812.06127), 5.1.

    A client has its own linear classifier, which labels its samples, and its own mean of the 60 features.
    """
    generator = np.random.RandomState(seed)  # unlike those of `Generator`, its numbers never change
    deviations = np.arange(1, 61) ** -0.6
    made = []
    for size in 50 + generator.lognormal(4, 2, clients).astype(int):
        of_model, of_features = generator.normal(size=2)
        weights, bias = generator.normal(of_model, 1, (60, 10)), generator.normal(of_model, 1, 10)
        x = generator.normal(generator.normal(of_features, 1, 60), deviations, (size, 60))
        made.append((x.astype(np.float32), (x @ weights + bias).argmax(1)))
    return made


def niid_bench(algorithm: str, folder: Path, _seed: int) -> Options:
    model = nn.Sequential(
        *(nn.Conv2d(1, 6, 5), nn.MaxPool2d(2), nn.ReLU()),  # as with ReLU first, but faster
        *(nn.Conv2d(6, 16, 5), nn.MaxPool2d(2), nn.ReLU(), nn.Flatten()),
        *(nn.Linear(256, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, 10)),
    )
    return fashion_mnist(folder) | {
        "model": model.to(memory_format=torch.channels_last),  # faster on a processor
        "algorithm": algorithm,
        "clients": 10,
        "division": CappedDirichlet,
        "epochs": 10,
        "batch_size": 64,
        "lr": 0.01,
        "optimizer": {"type": "sgd", "options": {"momentum": 0.9, "weight_decay": 1e-5}},
        "reset_optimizer": True,
    }


def handcrafted_dp(folder: Path, _seed: int) -> Options:
    model = nn.Sequential(
        *(nn.Conv2d(1, 16, 8, stride=2, padding=2), nn.Tanh(), nn.MaxPool2d(2, stride=1)),
        *(nn.Conv2d(16, 32, 4, stride=2), nn.Tanh(), nn.MaxPool2d(2, stride=1), nn.Flatten()),
        *(nn.Linear(512, 32), nn.Tanh(), nn.Linear(32, 10)),
    )
    return fashion_mnist(folder) | {
        "model": model,
        "clients": 1,
        "epsilon": 3,
        "delta": 1e-5,
        "of": "records",
        "clip": 0.1,
        "batch_size": 2048,
        "lr": 4,
        "optimizer": {"type": "sgd", "options": {"momentum": 0.9}},
    }


def synthetic(_folder: Path, seed: int) -> Options:
    train, test = [], []
    for x, y in synthetic_clients(seed):
        cut = int(0.9 * len(y))
        train.append((x[:cut], y[:cut]))
        test.append((x[cut:], y[cut:]))
    return {
        "model": nn.Linear(60, 10),
        "data": train,
        "validation": tuple(map(np.concatenate, zip(*test, strict=True))),
        "test": 0,
        "classes": list(range(10)),
        "normalize": False,
        "per_round": 10,
        "batch_size": 10,
        "lr": 0.01,
    }


class Paper(NamedTuple):
    """A published result, and the options of `federated.train` for a folder of data and a seed."""

    title: str
    published: str
    rounds: int
    options: Callable[[Path, int], Options]
    #: True if the source reports the best round, and not the last one
    best: bool = False


PAPERS = {
    "niid-fedavg": Paper("NIID-Bench, FedAvg", "88.09 ± 0.29", 50, partial(niid_bench, "fedavg"), True),
    "niid-scaffold": Paper("NIID-Bench, SCAFFOLD", "88.44 ± 0.25", 50, partial(niid_bench, "scaffold"), True),
    "dp-sgd": Paper("DP-SGD, epsilon 3", "86.0", 40, handcrafted_dp),
    "synthetic": Paper("Synthetic(1,1), FedAvg", "above 60", 200, synthetic),
}


def accuracies_in(run: Path) -> list[float]:
    """Return the accuracy of each round so far. The last line of a record may be incomplete."""
    record = run / "record.jsonl"
    lines = record.read_text(encoding="utf-8").split("\n")[:-1] if record.exists() else []
    return [json.loads(line)["val_accuracy"] for line in lines if '"val_accuracy"' in line]


def reproduce(name: str, seed: int, rounds: int, options: Options, runs: Path, results: Path) -> None:
    """Train, and store the result whenever the record has further rounds."""
    run, stored = runs / f"{name}-{seed}-{time.time_ns()}", results / f"{name}-{seed}.json"
    about = {"name": name, "seed": seed, "date": date.today().isoformat(), "machine": machine()}
    began_s, began_cpu_s, ended = time.perf_counter(), time.process_time(), threading.Event()

    def store(accuracies: list[float]) -> None:
        times = {"seconds": time.perf_counter() - began_s, "cpu_s": time.process_time() - began_cpu_s}
        result = about | {key: round(each, 1) for key, each in times.items()} | {"accuracies": accuracies}
        (draft := stored.with_suffix(".tmp")).write_text(json.dumps(result) + "\n", encoding="utf-8")
        draft.replace(stored)

    def follow() -> None:
        known = 0
        while not ended.wait(5):
            if len(accuracies := accuracies_in(run)) > known:
                store(accuracies)
                known = len(accuracies)

    results.mkdir(parents=True, exist_ok=True)
    (follower := threading.Thread(target=follow)).start()
    try:
        trained = federated.train(**options, rounds=rounds, seed=seed, output=run)
    finally:
        ended.set()
        follower.join()
    store([row["val_accuracy"] for row in trained.metrics])


def row_of(paper: Paper, result: dict[str, Any]) -> list[str]:
    accuracies, rounds = result["accuracies"], len(result["accuracies"])
    accuracy = max(accuracies) if paper.best else accuracies[-1]
    chosen = f"best round: {accuracies.index(accuracy) + 1}" if paper.best else "last round"
    return [
        f"{100 * accuracy:.2f} ({chosen})",
        str(rounds) if rounds == paper.rounds else f"**partial: {rounds} of {paper.rounds}**",
        str(result["seed"]),
        *(f"{result[key] / 60:.1f} min" for key in ("seconds", "cpu_s")),
    ]


def table(results: Path) -> str:
    """Return a table with a row for each stored result, and the dates and machines of the runs."""
    stored = [json.loads(file.read_text(encoding="utf-8")) for file in sorted(results.glob("*.json"))]
    rows = [["result", "published", "RoleML", "rounds", "seed", "time", "CPU time"], ["---"] * 7]
    for name, paper in PAPERS.items():
        measured = [row_of(paper, result) for result in stored if result["name"] == name]
        rows += [[paper.title, paper.published, *row] for row in measured or [["not run", *[""] * 4]]]
    origins = sorted({f"Started on {result['date']}: {result['machine']}." for result in stored})
    return "\n".join([*(f"| {' | '.join(row)} |" for row in rows), "", *origins])


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("names", nargs="*", metavar="name", help=f"{', '.join(PAPERS)}; by default all")
    add("--rounds", type=int, help="fewer rounds than the source has")
    add("--seeds", type=int, nargs="+", default=[0], help="a run for each of these seeds")
    add("--table", action="store_true", help="train nothing, and write the table from the stored results")
    add("--data", type=Path, default=FASHION, help="the folder of Fashion-MNIST")
    add("--runs", type=Path, default=ROOT / "runs/papers", help="the folder for the runs")
    add("--results", type=Path, default=RESULTS, help="the folder for the results")
    add("--page", type=Path, default=ROOT / "docs/reference/accuracy.md", help="the page with the table")
    given = parser.parse_args(arguments)
    for name in given.names:
        if name not in PAPERS:
            parser.error(f"there is no result {name!r}; choose from {', '.join(PAPERS)}")
    for name in [] if given.table else given.names or PAPERS:
        paper = PAPERS[name]
        rounds = paper.rounds if given.rounds is None else min(given.rounds, paper.rounds)
        for seed in given.seeds:
            torch.manual_seed(seed)
            reproduce(name, seed, rounds, paper.options(given.data, seed), given.runs, given.results)
    write_between(given.page, BEGIN, END, text := table(given.results))
    print(text)


if __name__ == "__main__":
    main()
