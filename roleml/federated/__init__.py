"""Federated learning in a few lines: `train` for a model and data, and `rounds` for a training script."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily
from roleml.shared import extras as _extras

try:
    from roleml.federated.loading import load
    from roleml.library.algorithms import Algorithm
    from roleml.library.frameworks.stored_code import MissingCodeError
    from roleml.library.prediction.predictor import Predictor
    from roleml.library.trainers.current_client import client
except ModuleNotFoundError as error:  # Python would name only the first missing package
    raise ModuleNotFoundError(_extras.missing_extra(error) or str(error), name=error.name) from error

if TYPE_CHECKING:
    from roleml.federated.results import Evaluated, Trained
    from roleml.federated.training import attach, evaluate, statistics, train
    from roleml.library.script_clients.loop import rounds
    from roleml.runs.statistics.result import Statistics

__all__ = [
    "Algorithm",
    "Evaluated",
    "MissingCodeError",
    "Predictor",
    "Statistics",
    "Trained",
    "attach",
    "client",
    "evaluate",
    "load",
    "rounds",
    "statistics",
    "train",
]

# A device that only predicts needs none of these. With the simulator, they would double its import time.
export_lazily(
    __name__,
    {
        **dict.fromkeys(["Evaluated", "Trained"], "roleml.federated.results"),
        **dict.fromkeys(["attach", "evaluate", "statistics", "train"], "roleml.federated.training"),
        "rounds": "roleml.library.script_clients.loop",
        "Statistics": "roleml.runs.statistics.result",
    },
)
