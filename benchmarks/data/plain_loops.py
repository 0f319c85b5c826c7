"""The plain NumPy loops of `device_rounds.py`: the networks of `mlp`, without checks or clipping.

Each gets readings `(rows, columns)`, trains on the first 70% of their windows, and validates on the next 10%
after each epoch. It returns the last validation's error, as a share of the error of a trivial answer.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import numpy as np
import numpy.typing as npt
from numpy.lib.stride_tricks import sliding_window_view

Array = npt.NDArray[Any]

BATCH, HIDDEN, NARROWEST, HORIZON = 32, 64, 16, 24
LR, MOMENTUM = 0.1, 0.9


def states(x: Array) -> Array:
    """Return the class of each row."""
    return np.asarray(x[:, :2].sum(axis=1) > 0.8, int)


def _windows(x: Array, window: int) -> Array:
    return np.asarray(sliding_window_view(x, window, axis=0).transpose(0, 2, 1))


def _layers(random: np.random.Generator, *widths: int) -> tuple[list[Array], list[Array]]:
    weights = [(random.normal(size=shape) / np.sqrt(sum(shape))).astype("f") for shape in pairwise(widths)]
    return weights, [np.zeros(width, "f") for width in widths[1:]]


def _training_batches(random: np.random.Generator, rows: int) -> Iterator[Array]:
    order = random.permutation(int(0.7 * rows))
    return (order[start : start + BATCH] for start in range(0, len(order), BATCH))


def _validation(rows: int) -> slice:
    return slice(int(0.7 * rows), int(0.8 * rows))


def _flat(windows: Array) -> Array:
    return windows.reshape(len(windows), -1)


@np.errstate(over="ignore")  # the logistic function of a large number
def classify(x: Array, window: int, rounds: int) -> float:
    """Predict the state of each window's last row."""
    random = np.random.default_rng(0)
    windows = _windows(x, window)
    labels = states(x)[window - 1 :].astype("f")[:, None]
    (w1, w2), (b1, b2) = _layers(random, windows[0].size, HIDDEN, 1)
    held_out = _validation(len(x))
    loss = mistakes = np.nan
    for _ in range(rounds):
        for picked in _training_batches(random, len(x)):
            inputs, wanted = _flat(windows[picked]), labels[picked]
            hidden = np.maximum(inputs @ w1 + b1, 0)
            p = 1 / (1 + np.exp(-(hidden @ w2 + b2)))
            loss = -np.log(np.where(wanted, p, 1 - p).clip(1e-7)).mean()
            error = (p - wanted) / len(picked)
            back = (error @ w2.T) * (hidden > 0)
            w2 -= LR * (hidden.T @ error)
            b2 -= LR * error.sum(0)
            w1 -= LR * (inputs.T @ back)
            b1 -= LR * back.sum(0)
        hidden = np.maximum(_flat(windows[held_out]) @ w1 + b1, 0)
        mistakes = np.mean((hidden @ w2 + b2 > 0) != labels[held_out])
    assert np.isfinite(loss)
    return float(mistakes / labels[held_out].mean())


def forecast(x: Array, window: int, rounds: int) -> float:
    """Predict the next values of the last column. As in `mlp`, all is relative to a window's last row."""
    random = np.random.default_rng(0)
    windows = _windows(x, window)
    futures = sliding_window_view(x[window:, -1], HORIZON)
    (w1, w2), (b1, b2) = _layers(random, windows[0].size, HIDDEN, HORIZON)

    def relative(picked: Array | slice) -> tuple[Array, Array]:
        chosen = windows[picked]
        last = chosen[:, -1:]
        changes = chosen - last
        unit = np.sqrt(np.square(changes).mean(axis=1, keepdims=True)) + 1e-4
        return _flat(changes / unit), (futures[picked] - last[:, :, -1]) / unit[:, :, -1]

    trivial_error = np.square(relative(slice(0, 500))[1]).mean()
    loss = squared_error = np.nan
    for _ in range(rounds):
        for picked in _training_batches(random, len(x)):
            inputs, wanted = relative(picked)
            hidden = np.maximum(inputs @ w1 + b1, 0)
            error = hidden @ w2 + b2 - wanted
            loss = np.square(error).mean()
            error /= error.size
            back = (error @ w2.T) * (hidden > 0)
            w2 -= LR * (hidden.T @ error)
            b2 -= LR * error.sum(0)
            w1 -= LR * (inputs.T @ back)
            b1 -= LR * back.sum(0)
        inputs, wanted = relative(_validation(len(x)))
        squared_error = np.square(np.maximum(inputs @ w1 + b1, 0) @ w2 + b2 - wanted).mean()
    assert np.isfinite(loss)
    return float(squared_error / trivial_error)


def reconstruct(x: Array, window: int, rounds: int) -> float:
    """Reconstruct each window through a narrow linear layer. As in `mlp`, the steps have momentum."""
    random = np.random.default_rng(0)
    windows = _windows(x, window)
    weights, biases = _layers(random, windows[0].size, HIDDEN, NARROWEST, HIDDEN, windows[0].size)
    (w1, w2, w3, w4), (b1, b2, b3, b4) = weights, biases
    params = weights + biases
    velocities = [np.zeros_like(param) for param in params]

    def forward(inputs: Array) -> tuple[Array, Array, Array, Array]:
        first = np.maximum(inputs @ w1 + b1, 0)
        code = first @ w2 + b2
        third = np.maximum(code @ w3 + b3, 0)
        return first, code, third, third @ w4 + b4 - inputs

    loss = squared_error = np.nan
    for _ in range(rounds):
        for picked in _training_batches(random, len(x)):
            inputs = _flat(windows[picked])
            first, code, third, error = forward(inputs)
            loss = np.square(error).mean()
            error /= error.size
            back3 = (error @ w4.T) * (third > 0)
            back2 = back3 @ w3.T
            back1 = (back2 @ w2.T) * (first > 0)
            gradients = [inputs.T @ back1, first.T @ back2, code.T @ back3, third.T @ error]
            gradients += [back1.sum(0), back2.sum(0), back3.sum(0), error.sum(0)]
            for param, velocity, gradient in zip(params, velocities, gradients, strict=True):
                velocity *= MOMENTUM
                velocity -= LR * gradient
                param += velocity
        inputs = _flat(windows[_validation(len(x))])
        squared_error = np.square(forward(inputs)[-1]).mean()
    assert np.isfinite(loss)
    return float(squared_error / np.square(x[_validation(len(x))]).mean())
