"""The cost of `min_count` for the model `mlp`: the test scores of two clients after ten rounds of FedAvg.

The classifier learns `digits`. The autoencoder reconstructs 12 columns that depend on three hidden factors.
Each figure is the mean of five seeds.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
from sklearn.datasets import load_digits

from roleml.library.floors import Floors, impose
from roleml.library.models.perceptron import Array
from roleml.library.models.sklearn import MLPClassifierModel

SEEDS = range(5)
ROUNDS = 10
TRAINING_ROWS = 1280
#: the batch sizes for each `min_count`
BATCH_SIZES = {1: (5, 32), 5: (5, 8, 32), 10: (10, 15, 32), 20: (20, 30, 32)}


def train_and_test(model: MLPClassifierModel, x: Array, y: Array, size: int, seed: int) -> dict[str, float]:
    """Train on the first rows, in full batches of `size`, and return the scores on the other rows."""
    random = np.random.default_rng(seed)
    params = model.get_params()
    for _ in range(ROUNDS):
        updates = []
        for rows in np.split(np.arange(TRAINING_ROWS), 2):
            batches = random.permutation(rows)[: len(rows) // size * size].reshape(-1, size)
            model.set_params(params)
            model.train([(x[batch], y[batch]) for batch in batches])
            updates.append(model.get_params())
        params = {name: np.mean([update[name] for update in updates], axis=0) for name in params}
    model.set_params(params)
    return model.test([(x[TRAINING_ROWS:], y[TRAINING_ROWS:])])


def mean_score(build: Callable[..., MLPClassifierModel], x: Array, y: Array, size: int, name: str) -> float:
    """Return the mean of the score `name` over all seeds."""
    return float(np.mean([train_and_test(build(seed=seed), x, y, size, seed)[name] for seed in SEEDS]))


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    random = np.random.default_rng(0)
    pixels, labels = load_digits(return_X_y=True)
    order = random.permutation(len(labels))
    columns = np.tanh(random.normal(size=(1800, 3))) @ random.normal(size=(3, 12))
    columns += 0.1 * random.normal(size=columns.shape)
    columns = (columns - columns.mean(axis=0)) / columns.std(axis=0)
    autoencoder = partial(
        MLPClassifierModel, 12, 12, task="regression", hidden=[64, 4, 64], bottleneck=True, momentum=0.9
    )
    print("| `min_count` | `batch_size` | accuracy on `digits` | loss of the autoencoder |")
    with tempfile.TemporaryDirectory() as folder:
        for least, sizes in BATCH_SIZES.items():
            impose(Floors(least_rows=least), Path(folder, "floors.json"))
            for size in sizes:
                accuracy = mean_score(MLPClassifierModel, pixels[order] / 16, labels[order], size, "accuracy")
                loss = mean_score(autoencoder, columns, columns, size, "loss")
                print(f"| {least} | {size} | {accuracy:.3f} | {loss:.3f} |")


if __name__ == "__main__":
    main()
