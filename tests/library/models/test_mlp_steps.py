"""The tuned steps of `mlp` give the weights and the losses of the plain formulas, bit for bit."""

from __future__ import annotations

import contextvars
import math
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.core.role.exceptions import TaskCancelledError
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.messaging.cancellation import current_cancellation

FEATURES, LR = 24, 0.05
Batch = tuple[np.ndarray, np.ndarray]


def forecast(steps: int, targets: int) -> dict[str, Any]:
    relative = {"steps": steps, "scale": [[3.0] * targets, [2.0] * targets]}
    return {"n_classes": 4 * targets, "task": "regression", "relative": relative}


TASKS: dict[str, dict[str, Any]] = {
    "two classes": {"n_classes": 2},
    "five classes": {"n_classes": 5},
    "labels": {"n_classes": 3, "task": "multilabel"},
    "number": {"n_classes": 1, "task": "regression"},
    "scaled numbers": {"n_classes": 3, "task": "regression", "scale": [[1, 0.2, -3], [0.5, 7, 30]]},
    "reconstruction": {"n_classes": FEATURES, "task": "regression", "bottleneck": True},
    "forecast of one column": forecast(24, 1),
    "forecast of two columns": forecast(12, 2),
    "forecast from one row": forecast(1, 1),
}


def batches(n_classes: int = 2, task: str = "classification", **_: Any) -> list[Batch]:
    """Return batches of several sizes. Some gradients of a regression are clipped, and some are not."""
    random = np.random.default_rng(0)
    made = []
    for size, spread in [(32, 0.01), (7, 30), (1, 1), (200, 0.1), (32, 5)] * 2:
        x = random.normal(size=(size, FEATURES)).astype(np.float32)
        x[:, 0] = 0  # the weights of this input have no gradient
        if task == "regression":
            made.append((x, random.normal(0, spread, (size, n_classes))))
        elif task == "multilabel":
            made.append((x, random.integers(0, 2, (size, n_classes)).astype(float)))
        else:
            made.append((x, random.integers(0, n_classes, size)))
    return made


def logistic(z: np.ndarray) -> np.ndarray:
    return 1 / (1 + np.exp(-z.astype(float)).astype(z.dtype))


def standardised(x: np.ndarray, options: dict[str, Any]) -> tuple[np.ndarray, Any, Any]:
    """Return the network's inputs, and the offset and the factor of its outputs."""
    if "relative" not in options:
        return x, *np.array(options.get("scale", (0, 1)), float)
    steps = options["relative"]["steps"]
    mean, deviation = np.array(options["relative"]["scale"])
    windows = x.reshape(len(x), steps, -1)
    last = windows[:, -1]
    changes = windows - last[:, None]
    unit = np.sqrt((changes**2).mean(axis=1)) + 1e-4 if steps > 1 else np.ones_like(last)
    changes /= unit[:, None]
    changes[:, -1] = last
    offset = np.tile(last[:, -len(mean) :] * deviation + mean, 4)
    return changes.reshape(x.shape), offset, np.tile(unit[:, -len(mean) :] * deviation, 4)


def loss_and_delta(z: np.ndarray, y: np.ndarray, mean: Any, deviation: Any, options: dict[str, Any]) -> Any:
    """Return the summed loss, and its gradient with respect to the outputs `z`."""
    if options.get("task") == "regression":
        delta = (z - (y - mean) / deviation) / z.shape[1]
        if "relative" in options:
            delta *= deviation**2 / np.mean(deviation**2, axis=0)
        return float(((z.astype(float) * deviation + mean - y) ** 2).mean(axis=1).sum()), delta
    if options.get("task") == "multilabel":
        p = logistic(z.astype(float))
        return float(-np.log(np.where(y, p, 1 - p).clip(1e-15)).mean(axis=1).sum()), logistic(z) - y
    if z.shape[1] == 1:
        p, wanted = logistic(z), y[:, None] == 1
        likelihoods = np.where(wanted, p, 1 - p)
    else:
        p, wanted = np.exp(z - z.max(axis=1, keepdims=True)), np.eye(z.shape[1], dtype=bool)[y]
        p /= p.sum(axis=1, keepdims=True)
        likelihoods = p[wanted]
    epsilon = np.finfo(np.float32).eps
    return -np.log(likelihoods.clip(epsilon, 1 - epsilon)).sum(dtype=float), p - wanted


def train_plainly(params: list[np.ndarray], data: list[Batch], options: dict[str, Any]) -> float:
    """Change the weights and biases in `params` as RoleML 1.2.0 does, and return the mean loss."""
    weights, biases = params[: len(params) // 2], params[len(params) // 2 :]
    has_bottleneck = options.get("bottleneck") and len(options["hidden"]) > 1
    linear = 1 + np.argmin(options["hidden"]) if has_bottleneck else None
    velocities = [np.zeros_like(param) for param in params]
    total = 0.0
    for x, y in data:
        z, mean, deviation = standardised(x, options)
        inputs = []
        for layer, (weight, bias) in enumerate(zip(weights, biases, strict=True)):
            inputs.append(z if layer in (0, linear) else np.maximum(z, 0))
            z = inputs[-1] @ weight + bias
        loss, delta = loss_and_delta(z, y, mean, deviation, options)
        penalty = options["l2"] / 2 * sum(np.vdot(weight, weight) for weight in weights)
        total += float(loss + penalty) if options["l2"] else loss
        delta = delta.astype(np.float32)
        gradients = list(params)
        for layer in reversed(range(len(weights))):
            gradient = inputs[layer].T @ delta
            gradient += options["l2"] * weights[layer]
            gradients[layer] = gradient / len(y)
            gradients[len(weights) + layer] = delta.sum(axis=0) / len(y)
            delta = delta @ weights[layer].T
            if layer != linear:
                delta[inputs[layer] == 0] = 0
        if options.get("task") == "regression":
            norm = math.sqrt(sum(np.square(gradient, dtype=float).sum() for gradient in gradients))
            gradients = [gradient / max(norm, 1.0) for gradient in gradients]
        for at, param in enumerate(params):
            velocities[at] = options["momentum"] * velocities[at] - LR * gradients[at]
            param += velocities[at]
    return total / sum(len(y) for _, y in data)


def weight_bytes(model: MLPClassifierModel) -> list[bytes]:
    return [param.tobytes() for param in model.get_params().values()]


@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("hidden", [(), (64,), (33, 1, 17)])
@pytest.mark.parametrize(("momentum", "l2"), [(0, 0), (0.9, 0.1), (np.float64(0.8), np.float64(0.01))])
def test_the_weights_and_the_loss_are_those_of_the_plain_formulas(
    task: str, hidden: tuple[int, ...], momentum: float, l2: float
) -> None:
    options = TASKS[task] | {"hidden": hidden, "momentum": momentum, "l2": l2}
    model = MLPClassifierModel(FEATURES, lr=LR, **options)
    expected = model.get_params()
    expected["weight_0"][0] = -0.0  # as compression may leave them
    model.set_params(expected)
    data = batches(**options)
    assert model.train(data) == {"loss": train_plainly(list(expected.values()), data, options)}
    assert weight_bytes(model) == [param.tobytes() for param in expected.values()]


class WithHalvedSteps(MLPClassifierModel):
    def _step(self, x: Any, y: Any, lr: float) -> float:
        return super()._step(x, y, lr / 2)

    def _validate_batch(self, x: Any, y: Any, data: Any) -> Any:
        return super()._validate_batch(x, 1 - y, data)


def test_a_subclass_may_override_the_step_and_the_check_of_a_batch() -> None:
    own, usual = WithHalvedSteps(FEATURES, 2, lr=0.2), MLPClassifierModel(FEATURES, 2, lr=0.1)
    assert own.train(batches()) == usual.train([(x, 1 - y) for x, y in batches()])
    assert weight_bytes(own) == weight_bytes(usual)


def test_a_cancelled_training_keeps_its_steps_and_its_momentum() -> None:
    cancelled, whole = (MLPClassifierModel(FEATURES, 2, momentum=0.9) for _ in range(2))
    cancellation: Any = SimpleNamespace(cancelled=False)

    def cancelling() -> Iterator[Batch]:
        yield from batches()[:3]
        cancellation.cancelled = True
        yield from batches()[3:]

    task = contextvars.copy_context()
    task.run(current_cancellation.set, cancellation)
    with pytest.raises(TaskCancelledError):
        task.run(cancelled.train, cancelling())
    cancelled.train(batches()[3:])
    whole.train(batches())
    assert weight_bytes(cancelled) == weight_bytes(whole)


@pytest.mark.parametrize("task", TASKS)
def test_the_step_that_makes_a_weight_infinite_is_the_last_one(task: str) -> None:
    data = iter(batches(**TASKS[task]))
    with pytest.raises(ValueError, match="the weights are no longer finite"):
        MLPClassifierModel(FEATURES, **TASKS[task]).train(data, lr=1e300)
    assert len(list(data)) == 9


def test_an_infinite_weight_is_an_error_although_the_gradients_are_finite() -> None:
    model = MLPClassifierModel(FEATURES, 2)
    params = model.get_params()
    params["bias_0"][0] = -np.inf
    model.set_params(params)
    with pytest.raises(ValueError, match="the weights are no longer finite"):
        model.train(batches())
    model.set_params(params)
    with pytest.raises(ValueError, match="the weights are no longer finite"):
        model._step(*batches()[0], LR)  # as the own loop of a subclass does


def test_numbers_whose_squares_overflow_are_still_finite() -> None:
    model = MLPClassifierModel(FEATURES, 2, hidden=())
    x = np.full((2, FEATURES), 1e30)
    model.train([(x, np.array([0, 1]))])
    assert 1e25 < np.abs(model.get_params()["weight_0"]).max() < np.inf
