"""Handwritten runs with a secure sum, for sites with the tables of `tests.hub.sites`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from tests.hub.sites import schema


def handwritten(actors: Sequence[str], server: dict[str, Any], client: Any) -> dict[str, Any]:
    """Return a run in which each of `actors` has the role `client`, under the server's coordinator."""
    pattern = "|".join(actors)
    return {
        "profiles": [{"name": name} for name in (*actors, "server")],
        "roles": {pattern: {"trainer": client}, "server": server},
        "relationship_rules": {
            "server": {"client": [f"{name}/trainer" for name in actors]},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"]},
        "fleet": {"data": "patients", "actors": pattern},
    }


def training(actors: Sequence[str], updates: Sequence[str] = ("delta", "secure-sum")) -> dict[str, Any]:
    """Return a run of two rounds, whose server saves `model.npz`."""
    model = {"class": "mlp", "constructor_args": {"n_classes": 2, "n_features": 1, "hidden": [4], "seed": 1}}
    saving = {
        "serializer": "roleml.library.recorder.model_file.write_npz",
        "serializer_destination": "$run/model.npz",
    }
    reading = {"source": "patients", "target": "readmitted", "schema": schema(), "part": "train"}
    dataset = {"constructor": "data", "constructor_args": reading}
    server = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "weighted-aggregator", "impl": {"merger": "weighted-average"}},
        "coordinator": {
            "class": "coordinator",
            "options": {"rounds": 2, "clients": 1.0, "updates": list(updates)},
            "impl": {"model": model | saving},
        },
    }
    trainer = {"class": "epoch", "impl": {"model": model, "dataset": dataset}}
    return handwritten(actors, server, trainer)


def weights_of(folder: Path) -> np.ndarray:
    """Return all weights of the model that a run has saved, as one vector."""
    with np.load(folder / "model.npz") as arrays:
        return np.concatenate([arrays[name].ravel() for name in sorted(arrays)])
