"""The runs that `same_results.py` records.

Each run is small and has a seed. To add one, add a row. A run must give the same bits each time. It therefore
needs the virtual clock if it has noise for privacy, or if its result depends on the order in which answers
arrive. The part of its name before the slash is its group, by which `recording.py` carries it out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import numpy as np
import recorded_data as data
import recorded_models as models
import torch
from recorded_applications import list_applications
from recorded_data import CLASSES, IMAGES, TABLE, TEXTS
from recorded_models import PRETRAINED
from sklearn.linear_model import Lasso, LogisticRegression, PoissonRegressor, Ridge, SGDClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch.utils.data import DataLoader, TensorDataset

#: the keyword arguments of `federated.train` or `federated.statistics`, or an application's configuration
Options = dict[str, Any]

ALGORITHMS = ("fedavg fedprox scaffold fednova fedbn ditto fedadam fedyogi fedadagrad fedavgm median").split()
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
VIRTUAL = {"clock": "virtual", "devices": "phone"}
PRIVATE = {**VIRTUAL, "seeded_noise": True, "epsilon": 8}

#: The runs that a version refuses, with a part of each message. Only these may fail with the current code.
REFUSALS: dict[str, str] = {}


def list_runs() -> dict[str, Options]:
    """Return the options of each run by its name. The runs need the files of `write_data_files`."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)  # for the weights of the modules that are built here
        return list_trainings() | list_streams() | list_loaders() | list_submissions() | list_applications()


def list_trainings() -> dict[str, Options]:
    """Return the runs that vary the method, the model, the files and the hosting."""
    inputs, labels, numbers = data.make_samples()
    dataset = data.make_dataset()
    loader = DataLoader(dataset, batch_size=10, shuffle=True)

    # Options that are left out here keep their defaults, so a record also notices a changed default.
    small = {"clients": 4, "rounds": 3, "seed": 1}
    built_in = {**small, "model": "mlp", "data": "digits"}
    module = {**small, "model": models.make_classifier, "data": (inputs, labels)}
    light = {**module, "model": "mlp"}  # the process of the virtual clock imports only NumPy for it
    full_batches = {"batch_size": 8, "drop_last": True}  # batch normalisation fails on a single sample
    buffers = {**module, **full_batches, "model": models.make_classifier_with_buffers_and_dropout}
    images = {**small, "model": models.make_image_classifier, "data": IMAGES, "size": 8}
    sites = {"data": TABLE, "by": "site", "seed": 1}
    table = {**sites, "model": "mlp", "rounds": 3, "target": "readmitted", "ignore": ["patient", "admitted"]}
    trees = {**table, "model": "trees"}
    regression = {**small, "data": (inputs, numbers)}
    one_hot = {**small, "data": (inputs, np.eye(CLASSES, dtype=np.float32)[labels])}
    pretrained = {**small, "model": PRETRAINED}

    runs: dict[str, Options] = {}
    for architecture in ("server", "hierarchy", "gossip", "local", "pooled"):
        runs[f"architecture/{architecture}/built-in"] = {**built_in, "architecture": architecture}
        runs[f"architecture/{architecture}/torch"] = {**buffers, "architecture": architecture}
    for algorithm in ALGORITHMS:
        runs[f"algorithm/{algorithm}"] = {**buffers, "algorithm": algorithm, "sizes": [1, 1, 2, 3]}
    trimmed_mean = {"type": "trimmed-mean", "options": {"beta": 0.25}}
    runs["algorithm/trimmed-mean"] = {**buffers, "merger": trimmed_mean, "sizes": [1, 1, 2, 3]}
    for name, steps in UPDATES.items():
        runs[f"updates/{name}"] = {**built_in, "updates": steps}
    return runs | {
        "architecture/async/built-in": {**light, **VIRTUAL, "architecture": "async"},
        "architecture/async/torch": {**module, **VIRTUAL, "architecture": "async"},
        "updates/secure-sum-in-hierarchy": {
            **built_in,
            "clients": 6,
            "architecture": {"type": "hierarchy", "options": {"aggregators": 2}},
            "updates": "secure-sum",
        },
        "rounds/cohorts": {**built_in, "clients": 8, "per_round": 3, "epochs": 2},
        "rounds/patience": {**module, "rounds": 12, "lr": 2.0, "patience": 2},
        "rounds/baselines": {**built_in, "baselines": True, "scores": ["f1", "auc"]},
        "rounds/schedule": {**module, "lr": [0.1, 0.05, 0.01]},
        "rounds/validate-every": {**module, "rounds": 5, "validate_every": 2},
        "rounds/accumulate": {**module, "batch_size": 8, "accumulate": 2, "max_grad_norm": 0.1},
        "rounds/precision": {**module, "precision": "bf16"},
        "predictions/table": table,
        "predictions/regression": {**regression, "model": models.make_regressor},
        "predictions/logistic": {**module, "model": LogisticRegression(alpha=100)},
        "predictions/trees": {**trees, "target": "cost"},
        "predictions/images": images,
        "predictions/texts": {**pretrained, "data": (data.make_texts(), labels)},
        "division/dirichlet": {**built_in, "alpha": 0.3},
        "division/classes": {**built_in, "clients": 5, "classes_per_client": 4},
        "model/scikit-learn": {**module, "model": SGDClassifier(loss="log_loss", random_state=0)},
        "model/adam": {**module, "optimizer": "adam"},
        "model/frozen": {**module, "model": models.make_partly_frozen_classifier},
        "model/own-fit": {**module, "fit": models.fit_with_clipping},
        "model/regression": {**module, "model": models.make_regressor, "data": (inputs, numbers)},
        "model/built": {**module, "model": models.make_partly_frozen_classifier()},
        "model/one-hot": {**one_hot, "model": models.make_classifier, "loss": "cross-entropy"},
        "model/raw": {**module, "data": loader, "raw": True},
        "model/logistic": {**module, "model": LogisticRegression(), "baselines": True},
        "model/pipeline": {**regression, "model": make_pipeline(StandardScaler(), Ridge())},
        "model/lasso": {**regression, "model": Lasso(2.0)},
        "model/lasso-approximate": {**regression, "model": Lasso(2.0), "deadline_s": 600},
        "model/poisson": {**regression, "model": PoissonRegressor()},
        "model/poisson-approximate": {**regression, "model": PoissonRegressor(), "deadline_s": 600},
        "model/four-methods": {**regression, "model": models.LinearInNumPy},
        "model/pretrained": {**pretrained, "data": (data.make_texts(), labels)},
        "texts/table": {**pretrained, "data": TEXTS, "text": "note", "target": "label"},
        "texts/truncated": {
            **pretrained,
            "data": (data.make_texts(), labels),
            "model_args": {"max_tokens": 2},
        },
        "model/lightning": {**module, "model": models.make_lightning_module},
        "model/lightning-one-hot": {**one_hot, "model": models.make_lightning_module},
        "model/lightning-regression": {**regression, "model": models.make_lightning_module},
        "model/lightning-as-torch": {
            **module,
            "model": models.make_lightning_module,
            "loss": "cross-entropy",
        },
        "model/keras": {**module, "model": models.make_keras_model},
        "model/keras-one-hot": {
            **one_hot,
            "model": models.make_keras_model,
            "model_args": {"loss": "categorical_crossentropy"},
        },
        "model/keras-regression": {**regression, "model": models.make_keras_model},
        "model/keras-as-torch": {**module, "model": models.make_keras_model, "algorithm": "fedprox"},
        "data/dataset": {**module, "data": dataset},
        "data/loader": {**module, "data": loader},
        "data/images": images,
        "data/augmented-images": {**images, **VIRTUAL, "augment": ["RandomHorizontalFlip"]},
        "data/table": table,
        "data/table-regression": {**table, "target": "cost"},
        "data/table-with-groups": {**table, "group": "patient", "ignore": ["admitted"]},
        "data/table-by-time": {**table, "time_column": "admitted", "ignore": ["patient"]},
        "data/table-with-groups-by-time": {
            **table,
            "group": "patient",
            "time_column": "admitted",
            "ignore": None,
        },
        "data/images-as-targets": {**small, "model": models.make_denoiser, "data": data.make_noisy_images()},
        "data/masks-as-targets": {**small, "model": models.make_segmenter, "data": data.make_masked_images()},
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
        "virtual-clock/server": {**light, **VIRTUAL},
        "virtual-clock/gossip": {**light, **VIRTUAL, "architecture": "gossip"},
        "privacy/clip": {**built_in, "clip": 0.1},
        "privacy/clients": {**light, **PRIVATE},
        "privacy/records": {**module, **PRIVATE, "of": "records"},
        "privacy/records-in-steps": {**module, **PRIVATE, "of": "records", "local_steps": 2, "batch_size": 8},
        "resumed/adam": {**buffers, "optimizer": "adam"},
        "resumed/scaffold": {**module, "algorithm": "scaffold", "per_round": 3},
        "resumed/gossip": {**built_in, "architecture": "gossip"},
        "resumed/top-k": {**built_in, "updates": UPDATES["top-k"]},
        "resumed/logistic": {**table, "model": LogisticRegression()},
        "resumed/lasso": {**regression, "model": Lasso(2.0)},
        "resumed/trees": trees,
    }


def list_streams() -> dict[str, Options]:
    """Return the runs on finite and endless streams."""
    items = [data.make_items(seed) for seed in (1, 2)]
    by_class = [sorted(each, key=lambda item: item[1]) for each in items]
    late_class = [sorted(each, key=lambda item: item[1] == 2) for each in items]

    def in_loaders(items_by_client: Iterable[Iterable[data.Item]]) -> list[DataLoader]:
        return [DataLoader(data.Stream(each), batch_size=32) for each in items_by_client]

    finite = {"model": models.make_classifier, "data": in_loaders(items), "rounds": 2, "seed": 1}
    endless = {**finite, "data": [data.EndlessStream(1), data.EndlessStream(2)], "local_steps": 4}
    validation, test = in_loaders([data.make_items(3), data.make_items(4)])
    return {
        "stream/finite": finite,
        "stream/in-own-order": {**finite, "shuffle": False},
        "stream/sorted-by-class": {**finite, "data": in_loaders(by_class), "shuffle": True},
        "stream/late-class": {**finite, "data": in_loaders(late_class)},
        "stream/read-once": {**finite, "data": in_loaders(map(iter, items))},
        "stream/prefetch": {**finite, "prefetch": 2},
        "stream/own-loader-in-fit": {**finite, "fit": models.fit_with_own_loader},
        "stream/noise-for-records": {**finite, **PRIVATE, "of": "records"},
        "stream/with-length": {**finite, "data": [data.SizedStream(each) for each in items]},
        "stream/augmented": {**finite, "data": [data.NoisyStream(each) for each in items]},
        "stream/growing": {**finite, "data": [data.GrowingStream(each) for each in items]},
        "stream/own-fit": {**finite, "fit": models.fit_with_clipping},
        "stream/slow": {**finite, "data": [data.SlowStream(items[0])], "fit": models.fit_with_clipping},
        "stream/divided": {**finite, "data": data.Stream(items[0]), "clients": 2},
        "stream/for-validation-and-test": {**finite, "validation": validation, "test": test},
        "stream/local-steps": {**finite, "local_steps": 8},
        "stream/endless": endless,
        "resumed/finite-stream": finite,
        "resumed/endless-stream": endless,
    }


def list_loaders() -> dict[str, Options]:
    """Return the runs on loaders with workers, and those with loaders for validation and test."""
    small = {"model": models.make_classifier, "clients": 2, "rounds": 2, "seed": 1}
    tensors = data.make_dataset(slice(80)).tensors
    noisy = DataLoader(data.NoisyItems(*tensors), 8, shuffle=True, num_workers=2)
    cached = DataLoader(data.CachedItems(*tensors), 8, num_workers=1, persistent_workers=True)
    cox = {**small, "model": models.make_regressor, "loss": models.cox_loss}

    def in_three_loaders(make_part: Callable[[slice], TensorDataset], **held_out: int) -> Options:
        return {
            "data": DataLoader(make_part(slice(160)), 32),
            "validation": DataLoader(make_part(slice(160, 200)), **held_out),
            "test": DataLoader(make_part(slice(200, None)), **held_out),
        }

    return {
        "loader-workers/tensors": {**small, "data": DataLoader(TensorDataset(*tensors), 8, num_workers=1)},
        "loader-workers/augmented": {**small, "data": noisy},
        "loader-workers/persistent": {**small, "data": cached},
        "test-loader/classes": small | in_three_loaders(data.make_dataset, batch_size=7),
        "test-loader/own-batch-size": cox | in_three_loaders(data.make_survival_times, batch_size=10),
        "test-loader/no-batch-size": cox | in_three_loaders(data.make_survival_times),
    }


def list_submissions() -> dict[str, Options]:
    """Return the runs that are packed for real sites, whose roles differ from those of a simulation."""
    common = {"data": TABLE, "rounds": 3, "seed": 1}
    table = {**common, "model": "mlp", "target": "readmitted", "ignore": ["patient", "admitted"]}
    denoising = {**common, "model": models.make_denoiser, "reader": data.read_noisy_images}
    return {
        "submission/table": table,
        "submission/gossip": {**table, "architecture": "gossip"},
        "submission/trees": {**table, "model": "trees"},
        "submission/logistic": {**table, "model": LogisticRegression(), "updates": "secure-sum"},
        "submission/built": {**common, "model": models.make_image_classifier(), "data": IMAGES, "size": 8},
        "submission/stream": {**common, "model": models.make_classifier, "reader": data.read_stream},
        "submission/images-as-targets": {**denoising, "updates": "secure-sum"},
    }
