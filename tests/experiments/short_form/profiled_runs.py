"""A program that begins and resumes the kinds of runs that its arguments name, and counts their calls.

It needs a process of its own, since a profiler does not see the threads that earlier runs have started.
"""

from __future__ import annotations

import json
import sys
import threading
from collections import Counter
from functools import partial
from inspect import CO_NEWLOCALS
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

from roleml import federated, simulation
from roleml.federated.training import experiment_of
from roleml.library.data import read

X = np.random.default_rng(0).normal(size=(60, 3)).astype(np.float32)
Y = (X[:, 0] > 0).astype(np.int64)
#: "module:function" for each call, and the name of each file that is read
EVENTS = []


class Stream(IterableDataset):
    def __iter__(self):
        return zip(X, Y, strict=True)


def note_call(frame, event, _):
    if event == "call" and frame.f_code.co_flags & CO_NEWLOCALS:  # not the body of a module or a class
        module = frame.f_globals.get("__name__") or ""
        if module.startswith("roleml."):
            EVENTS.append(f"{module}:{frame.f_code.co_name}")


def note_reading(event, arguments):
    if event == "open" and arguments[1] == "r":
        EVENTS.append(Path(str(arguments[0])).name)


def write_files():
    Path("t.csv").write_text("a,b,label\n" + "".join(f"{a},{b},{int(a > 0)}\n" for a, b, _ in X))
    for index, label in enumerate(Y):
        Path(f"images/{label}").mkdir(parents=True, exist_ok=True)
        Image.new("L", (4, 4), index).save(f"images/{label}/{index}.png")


def simulate_handwritten(**options):
    config = experiment_of(model="mlp", data="t.csv", clients=2, **options).config
    EVENTS.clear()
    simulation.run(simulation.Experiment(Path("own.yaml").absolute(), config), record=Path("own"))


def main(kinds):
    write_files()
    train = partial(federated.train, clients=2)
    module = torch.nn.Linear(3, 2)
    runs = {
        "digits": partial(federated.train, "mlp", "digits"),
        "arrays": partial(train, "mlp", (X, Y), alpha=1.0, seed=3),
        "table": partial(train, "mlp", "t.csv", algorithm="fedadam", updates="int8"),
        "images": partial(train, "mlp", "images", size=4),
        "loader": partial(train, module, DataLoader(TensorDataset(*map(torch.tensor, (X, Y))), 32)),
        "streams": partial(train, module, [Stream(), Stream()], local_steps=2),
        "read": partial(federated.train, "mlp", read((X, Y), clients=2)),
        "trees": partial(train, "trees", "t.csv"),
        "handwritten": simulate_handwritten,
        "start_from": partial(train, "mlp", "t.csv", start_from="own", seed=1),
        "hierarchy": partial(train, "mlp", "t.csv", architecture="hierarchy", clients=4),
        "virtual": partial(train, "mlp", "t.csv", clock="virtual"),
    }
    sys.addaudithook(note_reading)
    threading.setprofile(note_call)
    sys.setprofile(note_call)
    counts = {}
    for kind in kinds:
        for step, rounds in (("new", 1), ("resumed", 2)):
            EVENTS.clear()
            runs[kind](rounds=rounds, checkpoint=f"saved-{kind}", resume=True)
            before_folder = EVENTS[: EVENTS.index("roleml.experiments.lifecycle:open_run")]
            counts[f"{step} {kind}"] = {"all": Counter(EVENTS), "before_folder": Counter(before_folder)}
    Path("counts.json").write_text(json.dumps(counts))


if __name__ == "__main__":
    main(sys.argv[1:])
