"""The data of the open run, and its training: on the sites, or in a simulation with the same options."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks import ROOT
from benchmarks.hub.changing_fleet import perceptron
from benchmarks.hub.changing_fleet.figures import Plan
from benchmarks.hub.changing_fleet.machines import FITTING, USER_INVITATION, USER_KEY, data_file
from roleml import federated

#: A site has enough images of each digit for the rule `min_count`, also in its validation and test sets.
IMAGES_PER_DIGIT = 20
MODEL_BYTES = sum(each.nbytes for each in perceptron.Perceptron().get_params().values())
#: The simulation draws its cohorts from so many sites. They have nearly all images, and more only cost time.
SIMULATED_SITES = 100
DEADLINE_S = 60
HELD_OUT = "held-out.npz"


def write_data(folder: Path, names: Sequence[str]) -> None:
    """Give each site its own draw from 4,000 images of MNIST. The draws of different sites overlap."""
    from roleml.library.data.builtin.digits import MNIST5kDataset  # a `User` does without its slow imports

    held_out = MNIST5kDataset("test", as_images=True)
    np.savez(folder / HELD_OUT, x=_as_pixels(held_out.x), y=held_out.y)
    pool = MNIST5kDataset("train", as_images=True)
    by_digit = [np.flatnonzero(pool.y == digit) for digit in range(perceptron.CLASSES)]
    for number, name in enumerate(names):
        rng = np.random.default_rng(number)
        drawn = np.concatenate([rng.choice(each, IMAGES_PER_DIGIT, replace=False) for each in by_digit])
        rng.shuffle(drawn)
        data_file(folder, name).parent.mkdir(exist_ok=True)
        np.savez(data_file(folder, name), x=_as_pixels(pool.x[drawn]), y=pool.y[drawn])


def _as_pixels(images: np.ndarray) -> np.ndarray:
    return np.rint(255 * images).astype(np.uint8)


class User:
    """A process that calls `train_on_sites` or `simulate`. Its output goes to a log in the folder."""

    def __init__(self, function: Callable[[Path, Plan], float], folder: Path, plan: Plan) -> None:
        self._log = folder / f"{function.__name__}.log"
        self._result = folder / f"{function.__name__}.txt"
        call = f"{function.__name__}(Path({str(folder)!r}), {plan!r})"
        code = f"from {__name__} import *; Path({str(self._result)!r}).write_text(str({call}))"
        with self._log.open("wb") as log:
            self._process = subprocess.Popen([sys.executable, "-c", code], cwd=ROOT, stdout=log, stderr=log)

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def accuracy(self) -> float:
        """Wait for the result. Raises RuntimeError if the training has failed."""
        if self._process.wait():
            raise RuntimeError(self._log.read_text(encoding="utf-8")[-3000:])
        return float(self._result.read_text(encoding="utf-8"))


def train_on_sites(folder: Path, plan: Plan) -> float:
    """Submit the open run, and return the accuracy of its model."""
    fleet = {"open": True, "devices": FITTING, "data": "digits", "sample_size": plan.sample_size}
    return _train(
        folder,
        plan,
        data=data_file(folder, plan.names[0]),
        updates="secure-sum" if plan.is_secure else None,
        deadline_s=DEADLINE_S,
        hub=USER_INVITATION,
        sign=USER_KEY,
        fleet=fleet,
    )


def simulate(folder: Path, plan: Plan) -> float:
    """Return the accuracy of a plain simulation with the same cohort size."""
    files = [str(data_file(folder, name)) for name in plan.names[:SIMULATED_SITES]]
    # Without a choice among the rounds, it returns the last model, as an open run does.
    return _train(folder, plan, data=files, validate_every=plan.rounds)


def _train(folder: Path, plan: Plan, **options: Any) -> float:
    """Train, and return the accuracy on the 1,000 images that no site has."""
    shutil.copy(perceptron.__file__, folder)  # a signed run brings the modules in the user's folder
    os.chdir(folder)
    sys.path.insert(0, str(folder))
    model = importlib.import_module("perceptron").Perceptron
    trained = federated.train(model, rounds=plan.rounds, per_round=plan.per_round, batch_size=16, **options)
    with np.load(HELD_OUT) as held_out:
        return float(np.mean(trained.predict(held_out["x"]) == held_out["y"]))
