"""Runs that one version begins and another continues. `test_continued.py` starts this file as a program.

`python -m studies begin NAME ...` trains each study for two rounds. It then keeps a copy of the folder, and
continues the study, to show what the same version makes of it. `continue` continues the copy instead.
Both print one line of JSON, with the outcome of each study.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sys
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.utils import data

from roleml import federated
from roleml.library.data.data import read
from roleml.shared.usage import CommandError

FIRST_ROUNDS = 2
ALL_ROUNDS = 5


def write_table(name, header, rows):
    lines = [header, *(",".join(map(str, row)) for row in rows)]
    Path(name).write_text("\n".join(lines) + "\n")
    return name


def prices(targets=1):
    """Write a regression whose targets are far from the standard scale."""
    inputs = np.random.default_rng(0).normal(size=(160, 2))
    outputs = [300_000 + 50_000 * inputs[:, 0] - 20_000 * inputs[:, 1], 5 + inputs[:, 1]]
    header = ",".join(["rooms", "age", *["price", "weeks"][:targets]])
    return write_table("prices.csv", header, np.column_stack([inputs, *outputs[:targets]]).round(3))


def visits():
    rows = [(20 + n % 47, f"2021-0{1 + n % 4}", "yes" if n % 47 > 20 else "no") for n in range(150)]
    return write_table("visits.csv", "age,month,ill", rows)


def samples():
    inputs = torch.randn(150, 4, generator=torch.Generator().manual_seed(1))
    return data.TensorDataset(inputs, (inputs[:, 1] > 0).long())


def collate_doubled(items):
    inputs, labels = data.default_collate(items)
    return 2 * inputs, labels


def with_loader(**options):
    torch.manual_seed(0)
    return {"model": nn.Linear(4, 2), "data": data.DataLoader(samples(), 16, **options)}


class Forecaster(nn.Module):
    """A module that scales its inputs, and scales its output back."""

    def __init__(self):
        super().__init__()
        self.linear = nn.Linear(4, 1)

    def forward(self, series):
        level = series.mean(dim=1, keepdim=True)
        return self.linear(series - level) + level


class Averaging(nn.Module):
    """A module with a frozen moving average of its weights."""

    def __init__(self):
        super().__init__()
        self.linear = nn.Linear(4, 2)
        self.average = nn.Parameter(torch.zeros(2, 4), requires_grad=False)

    def forward(self, inputs):
        if self.training:
            self.average.data.lerp_(self.linear.weight.data, 0.1)
        return self.linear(inputs)


def regression():
    return {"model": "torch.nn.Linear", "data": prices(), "scores": ["rmse", "r2"]}


def regression_at_clients():
    return {**regression(), "metric": "clients.loss"}


def regression_in_gossip():
    return {**regression(), "architecture": "gossip", "clients": 3}


def regression_in_hierarchy():
    return {**regression(), "architecture": "hierarchy", "clients": 4}


def months():
    return {"model": "mlp", "data": visits(), "target": "ill"}


def held_out_client():
    Path("clinics").mkdir(exist_ok=True)
    for number, name in enumerate(("north", "test", "west")):
        rows = [(n % 47 + number, "yes" if n % 47 > 20 else "no") for n in range(60)]
        write_table(f"clinics/{name}.csv", "age,ill", rows)
    return {"model": "mlp", "data": "clinics", "test": "clinics/test.csv", "clients": None}


def held_out_client_of_three():
    return {**held_out_client(), "clients": 3}


def held_out_client_of_two():
    study = held_out_client()
    Path("clinics/west.csv").unlink()
    return study


def months_with_module():
    return {**months(), "model": "torch.nn.Linear"}


def index_of_pandas():
    import pandas as pd

    ages = np.arange(150) % 47
    index = pd.Index(np.arange(150) % 7, name="ward")
    table = pd.DataFrame({"age": ages, "ill": np.where(ages > 20, "yes", "no")}, index=index)
    return {"model": "mlp", "data": table, "target": "ill"}


def random_subset():
    return with_loader(sampler=data.SubsetRandomSampler(range(120)))


def random_subset_and_default_clients():
    return {**random_subset(), "clients": None}


def subset_with_generator():
    generator = torch.Generator().manual_seed(5)
    return with_loader(sampler=data.SubsetRandomSampler(range(120), generator=generator))


def shuffled_and_collated():
    return with_loader(shuffle=True, collate_fn=collate_doubled)


def unseeded_subset():
    study = random_subset()
    torch.seed()
    return study


def weighted_sampler():
    return with_loader(sampler=data.WeightedRandomSampler([1.0] * 150, 150))


def weighted_sampler_and_own_parts():
    inputs, labels = samples().tensors
    own = {"validation": (inputs[:30] + 1, labels[:30]), "test": (inputs[30:60] + 1, labels[30:60])}
    return {**weighted_sampler(), **own}


def months_read_by_the_program():
    return {"model": "mlp", "data": read(visits(), target="ill", clients=2), "clients": None}


def frozen_layer():
    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(4, 8).requires_grad_(False), nn.ReLU(), nn.Linear(8, 2))
    return {"model": module, "data": samples()}


def moving_average():
    return {"model": Averaging, "data": samples()}


def forecaster():
    generator = np.random.default_rng(0)
    series = generator.normal(size=(150, 5)) + generator.uniform(50, 150, size=(150, 1))
    series = series.astype(np.float32)
    return {"model": Forecaster, "data": (series[:, :4], series[:, 4])}


def one_hot_labels():
    torch.manual_seed(0)
    inputs, labels = samples().tensors
    one_hot = nn.functional.one_hot(labels).float()
    return {"model": nn.Linear(4, 2), "data": (inputs, one_hot), "loss": nn.CrossEntropyLoss()}


def skewed_clients():
    return {"model": "mlp", "data": "digits", "clients": 3, "alpha": 0.5, "seed": 3}


def skewed_masks():
    torch.manual_seed(0)
    images = torch.rand(80, 1, 4, 4)
    masks = data.TensorDataset(images, (images[:, 0] > 0.5).long())
    return {"model": nn.Conv2d(1, 2, 1), "data": masks, "clients": 3, "alpha": 1.0, "seed": 2}


#: a module, which release 5c1518a cannot import
STAR = """
from roleml.library.architectures import Architecture, ClientNames, Coordinator

class Star(Architecture):
    def build(self, setup):
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(Coordinator)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }
"""


def own_architecture():
    Path("own_star.py").write_text(STAR)
    return {"model": "mlp", "data": "digits", "architecture": "own_star.Star", "updates": "int8"}


def train(name, rounds):
    """Train a study in the current folder. Return its result and its weights, or its error."""
    options = {"clients": 2, "metric": "loss", **globals()[name]()}
    options = {key: value for key, value in options.items() if value is not None}
    model, source = options.pop("model"), options.pop("data")
    try:
        run = federated.train(
            model, source, rounds=rounds, checkpoint="saved", resume=True, quiet=True, **options
        )
    except CommandError as error:
        return {"error": str(error)}
    weights = run.model.state_dict() if isinstance(run.model, nn.Module) else run.model.get_params()
    flat = np.concatenate([np.asarray(each, float).ravel() for each in weights.values()])
    return {"result": dict(run.result), "weights": flat.tolist()}


@contextlib.contextmanager
def inside(folder):
    earlier = Path.cwd()
    Path(folder).mkdir(exist_ok=True)
    os.chdir(folder)
    try:
        yield
    finally:
        os.chdir(earlier)


def begin(name):
    with inside(name):
        first = train(name, FIRST_ROUNDS)
    assert "error" not in first, (name, first)
    shutil.copytree(name, f"{name}.begun")
    with inside(name):
        outcome = train(name, ALL_ROUNDS)
    shutil.rmtree(name)
    Path(f"{name}.begun").rename(name)
    return outcome


def resume(name):
    with inside(name):
        return train(name, ALL_ROUNDS)


if __name__ == "__main__":
    step = {"begin": begin, "continue": resume}[sys.argv[1]]
    outcomes = {name: step(name) for name in sys.argv[2:]}
    sys.stdout.write(json.dumps(outcomes, default=str) + "\n")
