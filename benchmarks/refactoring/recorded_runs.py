"""The runs that `same_results.py` records, with their models and data.

Each run is small and has a seed. To add one, add a row to `list_runs`. A run must give the same bits each
time. It therefore needs the virtual clock if it has noise or random transforms, or if its result depends on
the order in which answers arrive.
"""

from __future__ import annotations

import csv
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image
from recorded_models import LinearInNumPy, make_keras_model, make_lightning_module, write_pretrained_model
from sklearn.linear_model import LogisticRegression, Ridge, SGDClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

#: the keyword arguments of `federated.train`, or of `federated.statistics` if they have no model
Options = dict[str, Any]

SAMPLES = 240
FEATURES = 6
CLASSES = 3
TABLE = "patients.csv"
IMAGES = "images"
PRETRAINED = "tiny-bert"

ALGORITHMS = (
    "fedavg fedprox scaffold fednova fedbn ditto fedadam fedyogi fedadagrad fedavgm median trimmed-mean"
).split()
UPDATES = {
    "small": "small",
    "tiny": "tiny",
    "top-k": ["delta", {"top-k": {"share": 0.1}}],
    "random-k": ["delta", {"random-k": {"share": 0.1}}],
    "low-rank": ["delta", {"low-rank": {"rank": 2}}],
    "half": ["half"],
    "int8": ["delta", "int8"],
    "int4": ["delta", "int4"],
    "zstd": ["zstd"],
    "secure-sum": ["secure-sum"],
}


def make_classifier() -> nn.Module:
    return nn.Sequential(nn.Linear(FEATURES, 8), nn.ReLU(), nn.Linear(8, CLASSES))


def make_classifier_with_buffers_and_dropout() -> nn.Module:
    return nn.Sequential(
        nn.Linear(FEATURES, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Dropout(0.2), nn.Linear(8, CLASSES)
    )


def make_partly_frozen_classifier() -> nn.Module:
    module = make_classifier()
    module[0].requires_grad_(False)
    return module


def make_regressor() -> nn.Module:
    return nn.Sequential(nn.Linear(FEATURES, 8), nn.Tanh(), nn.Linear(8, 1))


def make_image_classifier() -> nn.Module:
    """Return a network for colour images of 8 x 8 pixels."""
    return nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(4 * 6 * 6, CLASSES))


def fit_with_clipping(model: nn.Module, batches: Any, optimizer: torch.optim.Optimizer) -> None:
    """Train for one epoch, as a user's own `fit` does."""
    for inputs, labels in batches:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs), labels).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        optimizer.step()


def make_samples() -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return inputs, a class for each sample, and a number for each sample."""
    generator = np.random.default_rng(0)
    inputs = generator.normal(size=(SAMPLES, FEATURES)).astype(np.float32)
    labels = inputs[:, :CLASSES].argmax(axis=1)
    numbers = 100 + 20 * inputs[:, 0] - 5 * inputs[:, 1]
    return inputs, labels, numbers


def write_data_files(runs: Iterable[Options]) -> None:
    """Write a table and images into the current folder, and a pretrained model if a run needs it."""
    if any(options.get("model") == PRETRAINED for options in runs):
        write_pretrained_model(PRETRAINED)
    inputs, labels, numbers = make_samples()
    with Path(TABLE).open("w", newline="", encoding="utf-8") as file:
        table = csv.writer(file)
        table.writerow(["site", "patient", "admitted", "age", "glucose", "ward", "cost", "readmitted"])
        for row in range(SAMPLES):
            site = ("north", "south", "west")[row // 2 % 3]
            admitted = f"2024-{row % 12 + 1:02}-{row % 28 + 1:02}"
            age = round(60 + 10 * float(inputs[row, 0]))
            glucose = f"{6 + inputs[row, 1]:.1f}" if row % 11 else ""
            ward = ("surgery", "cardiology", "geriatrics")[labels[row]]
            readmitted = "yes" if inputs[row, 0] + inputs[row, 3] > 0 else "no"
            table.writerow([site, f"p{row // 2}", admitted, age, glucose, ward, numbers[row], readmitted])

    generator = np.random.default_rng(1)
    for channel, colour in enumerate(("red", "green", "blue")):
        folder = Path(IMAGES, colour)
        folder.mkdir(parents=True)
        for number in range(20):
            pixels = generator.integers(0, 180, size=(12, 12, 3), dtype=np.uint8)
            pixels[:, :, channel] += 60
            Image.fromarray(pixels).save(folder / f"{number}.png")


def list_runs() -> dict[str, Options]:
    """Return the options of each run by its name. The runs need the files of `write_data_files`."""
    inputs, labels, numbers = make_samples()
    dataset = TensorDataset(torch.from_numpy(inputs), torch.from_numpy(labels))
    loader = DataLoader(dataset, batch_size=10, shuffle=True)

    # Options that are left out here keep their defaults, so a record also notices a changed default.
    small = {"clients": 4, "rounds": 3, "seed": 1}
    built_in = {**small, "model": "mlp", "data": "digits"}
    module = {**small, "model": make_classifier, "data": (inputs, labels)}
    full_batches = {"batch_size": 8, "drop_last": True}  # batch normalisation fails on a single sample
    buffers = {**module, **full_batches, "model": make_classifier_with_buffers_and_dropout}
    images = {**small, "model": make_image_classifier, "data": IMAGES, "size": 8}
    sites = {"data": TABLE, "by": "site", "seed": 1}
    table = {**sites, "model": "mlp", "rounds": 3, "target": "readmitted", "ignore": ["patient", "admitted"]}
    trees = {**table, "model": "trees"}
    regression = {**small, "data": (inputs, numbers)}
    one_hot = {**small, "data": (inputs, np.eye(CLASSES, dtype=np.float32)[labels])}
    texts = [" ".join("abc"[at] for at in np.argsort(row[:CLASSES])) for row in inputs]
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        built_module = make_partly_frozen_classifier()
    virtual = {"clock": "virtual", "devices": "phone"}
    private = {**virtual, "seeded_noise": True, "epsilon": 8}

    runs: dict[str, Options] = {}
    for architecture in ("server", "hierarchy", "gossip", "local", "pooled"):
        runs[f"architecture/{architecture}/built-in"] = {**built_in, "architecture": architecture}
        runs[f"architecture/{architecture}/torch"] = {**buffers, "architecture": architecture}
    for algorithm in ALGORITHMS:
        runs[f"algorithm/{algorithm}"] = {**buffers, "algorithm": algorithm, "sizes": [1, 1, 2, 3]}
    for name, steps in UPDATES.items():
        runs[f"updates/{name}"] = {**built_in, "updates": steps}
    return runs | {
        "architecture/async/built-in": {**built_in, **virtual, "architecture": "async"},
        "architecture/async/torch": {**module, **virtual, "architecture": "async"},
        "updates/secure-sum-in-hierarchy": {
            **built_in,
            "clients": 6,
            "architecture": {"type": "hierarchy", "options": {"aggregators": 2}},
            "updates": "secure-sum",
        },
        "rounds/cohorts": {**built_in, "clients": 8, "per_round": 3, "epochs": 2},
        "rounds/patience": {**module, "rounds": 12, "lr": 2.0, "patience": 2},
        "rounds/baselines": {**built_in, "baselines": True, "scores": ["f1", "auc"]},
        "division/dirichlet": {**built_in, "alpha": 0.3},
        "division/classes": {**built_in, "clients": 5, "classes_per_client": 4},
        "model/scikit-learn": {**module, "model": SGDClassifier(loss="log_loss", random_state=0)},
        "model/adam": {**module, "optimizer": "adam"},
        "model/frozen": {**module, "model": make_partly_frozen_classifier},
        "model/own-fit": {**module, "fit": fit_with_clipping},
        "model/regression": {**module, "model": make_regressor, "data": (inputs, numbers)},
        "model/built": {**module, "model": built_module},
        "model/one-hot": {**one_hot, "model": make_classifier, "loss": "cross-entropy"},
        "model/raw": {**module, "data": loader, "raw": True},
        "model/logistic": {**module, "model": LogisticRegression(), "baselines": True},
        "model/pipeline": {**regression, "model": make_pipeline(StandardScaler(), Ridge())},
        "model/four-methods": {**regression, "model": LinearInNumPy},
        "model/pretrained": {**small, "model": PRETRAINED, "data": (texts, labels)},
        "model/lightning": {**module, "model": make_lightning_module},
        "model/lightning-one-hot": {**one_hot, "model": make_lightning_module},
        "model/lightning-regression": {**regression, "model": make_lightning_module},
        "model/lightning-as-torch": {**module, "model": make_lightning_module, "loss": "cross-entropy"},
        "model/keras": {**module, "model": make_keras_model},
        "model/keras-one-hot": {
            **one_hot,
            "model": make_keras_model,
            "model_args": {"loss": "categorical_crossentropy"},
        },
        "model/keras-regression": {**regression, "model": make_keras_model},
        "model/keras-as-torch": {**module, "model": make_keras_model, "algorithm": "fedprox"},
        "data/dataset": {**module, "data": dataset},
        "data/loader": {**module, "data": loader},
        "data/images": images,
        "data/augmented-images": {**images, **virtual, "augment": ["RandomHorizontalFlip"]},
        "data/table": table,
        "data/table-regression": {**table, "target": "cost"},
        "data/table-with-groups": {**table, "group": "patient", "ignore": ["admitted"]},
        "data/table-by-time": {**table, "time_column": "admitted", "ignore": ["patient"]},
        "hosting/separate-actors": {**buffers, "separate_actors": True},
        "hosting/shared-models": {**module, "clients": 12},
        "hosting/workers": {**built_in, "workers": 2},
        "hosting/stack": {**module, "clients": 12, "stack": 4},
        "hosting/stack-fedprox": {**module, "clients": 12, "stack": 4, "algorithm": "fedprox"},
        "trees/histograms": trees,
        "trees/bagging": {**trees, "algorithm": "bagging"},
        "trees/regression": {**trees, "target": "cost"},
        "trees/secure-sum": {**trees, "updates": "secure-sum"},
        "statistics/plain": sites,
        "statistics/secure-sum": {**sites, "updates": "secure-sum"},
        "virtual-clock/server": {**built_in, **virtual},
        "virtual-clock/gossip": {**built_in, **virtual, "architecture": "gossip"},
        "privacy/clip": {**built_in, "clip": 0.1},
        "privacy/clients": {**built_in, **private},
        "privacy/records": {**module, **private, "of": "records"},
    }
