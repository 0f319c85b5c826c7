"""Each algorithm with each server optimiser gives the weight that the formulas of their papers give."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from roleml.simulation import Experiment, run
from tests.combinations.network import HERE
from tests.combinations.point import CLIENTS, FIRST_WEIGHT, LR

pytestmark = pytest.mark.check

#: The third round is the first that uses a state which was both created and updated.
ROUNDS = 3
TOLERANCE = 2e-6
MU = 0.5
ALGORITHMS = {"fedavg": {}, "fedprox": {"mu": MU}, "scaffold": {}, "fednova": {}, "ditto": {}}
OPTIMIZERS = {
    "none": {},
    "fedavgm": {"lr": 0.8, "momentum": 0.5},
    "fedadagrad": {"lr": 0.5, "beta1": 0.2, "tau": 0.1},
    "fedyogi": {"lr": 0.6, "beta1": 0.5, "beta2": 0.6, "tau": 0.1},
    "fedadam": {"lr": 0.6, "beta1": 0.5, "beta2": 0.6, "tau": 0.1},
}


def mean_of_clients(values):
    return np.average(values, weights=[client.samples for client in CLIENTS])


def local_change(client, start, mu, correction):
    """Return the change of the weight in one epoch of gradient descent."""
    weight = start
    for _ in range(client.steps):
        gradient = 2 * client.input * (client.input * weight - client.label)
        weight -= LR * (gradient + mu * (weight - start) + correction)
    return weight - start


def server_step(optimizer, directions):
    """Return the step after the directions of all rounds so far (Hsu et al. 2019, Reddi et al. 2021)."""
    options = OPTIMIZERS[optimizer]
    if optimizer == "none":
        return directions[-1]
    if optimizer == "fedavgm":
        return options["lr"] * np.polyval(directions, options["momentum"])
    first_moment = (1 - options["beta1"]) * np.polyval(directions, options["beta1"])
    second_moment = options["tau"] ** 2
    for square in np.square(directions):
        if optimizer == "fedadagrad":
            second_moment += square
        elif optimizer == "fedyogi":
            second_moment -= (1 - options["beta2"]) * square * np.sign(second_moment - square)
        else:
            second_moment -= (1 - options["beta2"]) * (second_moment - square)
    return options["lr"] * first_moment / (np.sqrt(second_moment) + options["tau"])


def calculated_weight(algorithm, optimizer):
    """Return the shared weight after the rounds. Ditto trains its shared model as FedAvg does."""
    weight = FIRST_WEIGHT
    mu = MU if algorithm == "fedprox" else 0
    steps = np.array([client.steps for client in CLIENTS])
    controls = np.zeros(len(CLIENTS))
    directions = []
    for _ in range(ROUNDS):
        corrections = mean_of_clients(controls) - controls
        changes = np.array([local_change(each, weight, mu, corrections[i]) for i, each in enumerate(CLIENTS)])
        if algorithm == "scaffold":  # option II of Karimireddy et al. 2020
            controls = -corrections - changes / (steps * LR)
        if algorithm == "fednova":  # Wang et al. 2020
            changes *= mean_of_clients(steps) / steps
        directions.append(mean_of_clients(changes))
        weight += server_step(optimizer, directions)
    return weight


@pytest.mark.parametrize(("algorithm", "optimizer"), list(product(ALGORITHMS, OPTIMIZERS)))
def test_three_rounds_give_the_calculated_weight(algorithm, optimizer, tmp_path):
    weight = trained_weight(
        {"type": algorithm, "options": ALGORITHMS[algorithm]},
        None if optimizer == "none" else {"type": optimizer, "options": OPTIMIZERS[optimizer]},
        tmp_path,
    )
    assert weight == pytest.approx(calculated_weight(algorithm, optimizer), abs=TOLERANCE)


def test_no_combination_could_pass_for_another():
    weights = [calculated_weight(*pair) for pair in product(ALGORITHMS.keys() - {"ditto"}, OPTIMIZERS)]
    assert np.diff(sorted(weights)).min() > 10 * TOLERANCE


def trained_weight(algorithm: Any, optimizer: Any, folder: Path) -> float:
    model = {"class": "point.Point"}
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": 2}],
        "roles": {
            "server": {
                "client-selector": "random-selector",
                "configurator": "configurator",
                "aggregator": {
                    "class": "weighted-aggregator",
                    "options": {"optimizer": optimizer},
                    "impl": {"merger": "weighted-average"},
                },
                "coordinator": {
                    "class": "coordinator",
                    "options": {"clients": 1.0, "rounds": ROUNDS, "algorithm": algorithm},
                    "impl": {"model": model, "dataset": {"constructor": "point.labels"}},
                },
            },
            "client.*": {
                "trainer": {
                    "class": "epoch",
                    "impl": {
                        "model": model,
                        "dataset": {"constructor": "point.labels", "constructor_args": {"client": "$c[0-1]"}},
                    },
                }
            },
        },
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"], "actor": {"src": HERE}},
    }
    file = folder / "config.yaml"
    file.write_text(yaml.safe_dump(config), encoding="utf-8")
    return run(Experiment.load(file).quieter()).result["weight"]  # type: ignore[no-any-return]
