"""The data and the options that the checks of all frameworks share."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import numpy as np

from roleml import federated


def points(size: int, seed: int = 0) -> tuple[Any, Any]:
    x = np.random.default_rng(seed).normal(size=(size, 4)).astype(np.float32)
    return x, x[:, :3].argmax(axis=1)


def read(path: str) -> tuple[Any, Any]:
    """Return the samples of a site, whose file ends with their seed."""
    return points(40, int(Path(path).read_text().split()[-1]))


CLIENTS = [points(32, 1), points(48, 2)]
SHARES = [0.4, 0.6]

#: options that must not change the weights of two clients with equally many samples, and the tolerance
EQUIVALENT: list[tuple[dict[str, Any], float]] = [({"updates": "secure-sum"}, 1e-2)]
#: options with which a model must learn
LEARNING: list[dict[str, Any]] = [{"architecture": "async"}]
if os.environ.get("ROLEML_ALL_TASKS"):
    EQUIVALENT += [({"updates": "int8"}, 5e-2), ({"workers": 2}, 0), ({"separate_actors": True}, 0)]
    EQUIVALENT += [({"clock": "virtual"}, 0)]
    EQUIVALENT += [({"architecture": {"type": "gossip", "options": {"graph": "complete"}}}, 1e-4)]
    LEARNING += [{"architecture": name} for name in ("hierarchy", "local", "pooled")]
    LEARNING += [{"algorithm": "fedbn"}, {"merger": "median"}, {"updates": "small"}, {"baselines": True}]


def train_in_order(model: Any, data: Any = CLIENTS, **options: Any) -> federated.Trained:
    """Train on all samples, in batches of 8 that a plain loop can repeat."""
    defaults = {"rounds": 3, "batch_size": 8, "shuffle": False, "test": 0, "validation": 0, "quiet": True}
    return federated.train(model, data, **defaults | options)


def accuracy_with(model: Any, options: dict[str, Any]) -> float:
    result = federated.train(
        model, points(400), clients=4, rounds=3, batch_size=16, epochs=2, **options
    ).result
    return float(result.get("clients.test_accuracy") or result["test_accuracy"])
