"""The model of the open run. It needs only NumPy, and travels to the sites as signed code."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

import numpy as np

#: The variables with the name of this site, and with the path of a file that asks for a site to vanish.
SITE = "BENCH_SITE"
VANISH = "BENCH_VANISH"
PIXELS = 28 * 28
HIDDEN = 64
CLASSES = 10
LEARNING_RATE = 0.2
#: a site that has volunteered is killed long before this time
LAST_WAIT_S = 60.0

Batches = Iterable[tuple[np.ndarray, np.ndarray]]


class Perceptron:
    """A network with one hidden layer, for digits with pixels from 0 to 1."""

    def __init__(self) -> None:
        normal = np.random.default_rng(0).normal
        self._params = {
            "hidden": normal(0, (2 / PIXELS) ** 0.5, (PIXELS, HIDDEN)).astype("f"),
            "hidden_bias": np.zeros(HIDDEN, "f"),
            "output": normal(0, (1 / HIDDEN) ** 0.5, (HIDDEN, CLASSES)).astype("f"),
            "output_bias": np.zeros(CLASSES, "f"),
        }

    def train(self, batches: Batches, **_: object) -> dict[str, float]:
        _vanish_if_asked()
        params = self._params
        losses = []
        for x, y in batches:
            hidden, probabilities = self._forward(x)
            losses.append(_losses(probabilities, y).mean())
            error = (probabilities - np.eye(CLASSES, dtype="f")[y]) * (LEARNING_RATE / len(y))
            hidden_error = (error @ params["output"].T) * (hidden > 0)
            params["output"] -= hidden.T @ error
            params["output_bias"] -= error.sum(0)
            params["hidden"] -= x.reshape(len(x), -1).T @ hidden_error
            params["hidden_bias"] -= hidden_error.sum(0)
        return {"loss": float(np.mean(losses))}

    def test(self, batches: Batches) -> dict[str, float]:
        x, y = map(np.concatenate, zip(*batches, strict=True))
        probabilities = self.scores(x)
        accuracy = np.mean(probabilities.argmax(1) == y)
        return {"loss": float(_losses(probabilities, y).mean()), "accuracy": float(accuracy)}

    def scores(self, x: np.ndarray) -> np.ndarray:
        return self._forward(x)[1]

    def get_params(self) -> dict[str, np.ndarray]:
        return {name: each.copy() for name, each in self._params.items()}

    def set_params(self, params: Mapping[str, np.ndarray]) -> None:
        self._params = {name: np.array(each, "f") for name, each in params.items()}

    def _forward(self, x: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the values of the hidden layer, and the probabilities of the classes."""
        params = self._params
        hidden = np.maximum(x.reshape(len(x), -1) @ params["hidden"] + params["hidden_bias"], 0)
        logits = hidden @ params["output"] + params["output_bias"]
        odds = np.exp(logits - logits.max(1, keepdims=True))
        return hidden, odds / odds.sum(1, keepdims=True)


def _losses(probabilities: np.ndarray, y: np.ndarray) -> np.ndarray:
    return -np.log(probabilities[np.arange(len(y)), y] + 1e-12)


def _vanish_if_asked() -> None:
    """If the benchmark wants to lose a site in mid-round, volunteer, and wait to be killed."""
    if VANISH not in os.environ:
        return
    request = Path(os.environ[VANISH])
    try:
        request.rename(request.with_suffix(f".{os.environ[SITE]}"))  # only one site can succeed
    except FileNotFoundError:
        return
    time.sleep(LAST_WAIT_S)
