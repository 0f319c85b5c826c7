"""The weights and the arithmetic of the model `mlp`, in NumPy alone.

They equal those of scikit-learn's perceptrons, whose import would double a small device's time and memory.

On a small batch, the number of calls to NumPy decides the time. But a faster formula must round in the same
way, since a run must give the results of stored runs, bit for bit.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]

EPSILON = np.finfo(np.float32).eps
_ALMOST_ONE = 1 - EPSILON
#: If one row has a larger share of a unit's gradient, the other rows do not hide it.
_DOMINANT_SHARE = 0.95


@dataclass
class Perceptron:
    """A network's weights and SGD settings. With scikit-learn's names, an estimator can take its place."""

    coefs_: list[Array]
    intercepts_: list[Array]
    learning_rate_init: float
    momentum: float
    alpha: float


def initial_weights(widths: Sequence[int], seed: int) -> tuple[list[Array], list[Array]]:
    """Draw the weights and the biases for layers of these widths, as scikit-learn does (Glorot uniform)."""
    random = np.random.RandomState(seed)
    weights = []
    biases = []
    for fan_in, fan_out in itertools.pairwise(widths):
        bound = np.sqrt(6.0 / (fan_in + fan_out))
        weights.append(random.uniform(-bound, bound, (fan_in, fan_out)).astype(np.float32))
        biases.append(random.uniform(-bound, bound, fan_out).astype(np.float32))
    return weights, biases


def forward(network: Perceptron, x: Array, linear_layer: int | None = None) -> tuple[list[Array], Array]:
    """Run a perceptron on the batch `x`. Return each layer's inputs, and the last layer's raw outputs.

    The inputs of the layer with the number `linear_layer` have no activation.
    """
    inputs: list[Array] = []
    z = x
    for weight, bias in zip(network.coefs_, network.intercepts_, strict=True):
        inputs.append(z if len(inputs) in (0, linear_layer) else np.maximum(z, 0))
        z = inputs[-1] @ weight
        z += bias
    return inputs, z


@np.errstate(over="ignore")  # infinity gives the right result, which is 0
def expit(logits: Array) -> Array:
    """Return the logistic function of `logits`, in their dtype."""
    odds_against = np.exp(-logits, dtype=np.float64).astype(logits.dtype, copy=False)
    return np.asarray(np.reciprocal(1 + odds_against))


def class_probabilities(logits: Array) -> Array:
    """Return a column for each class. Two classes have only one logit."""
    if logits.shape[1] == 1:
        positive = expit(logits)
        return np.concatenate([1 - positive, positive], axis=1)
    outputs: Array = np.exp(logits - logits.max(axis=1, keepdims=True))
    outputs /= outputs.sum(axis=1, keepdims=True)
    return outputs


def cross_entropy(logits: Array, y: Array) -> tuple[float, Array]:
    """Return a batch's summed cross entropy for the labels `y`, and its gradient with respect to `logits`."""
    if logits.shape[1] == 1:  # two classes have one output
        outputs = expit(logits)
        one_hot = y[:, None] == 1
        likelihoods = np.where(one_hot, outputs, 1 - outputs)
    else:
        outputs = class_probabilities(logits)
        one_hot = y[:, None] == np.arange(logits.shape[1])
        likelihoods = outputs[one_hot]
    clipped = np.minimum(np.maximum(likelihoods, EPSILON), _ALMOST_ONE)  # `np.clip` is far slower
    return -np.float64(np.add.reduce(np.log(clipped), None, np.float64)), outputs - one_hot


class Gradients:
    """An array for the gradient of each parameter. All are views of `flat`, so one operation changes all."""

    def __init__(self, params: Sequence[Array], dtype: npt.DTypeLike) -> None:
        self.flat = np.empty(sum([param.size for param in params]), dtype)
        self.by_param: list[Array] = []
        begin = 0
        for param in params:
            self.by_param.append(self.flat[begin : begin + param.size].reshape(param.shape))
            begin += param.size

    def limit_norm(self, largest: float) -> None:
        """Scale the gradients down, so that their joint norm is at most `largest`."""
        flat = self.flat
        rounding = flat.size * float(EPSILON)
        if float(np.vdot(flat, flat)) < largest**2 * (1 - rounding):  # most need no exact norm
            return
        squares = (np.square(gradient.astype(float)) for gradient in self.by_param)
        norm = math.sqrt(sum(np.add.reduce(each, axis=None) for each in squares))
        flat /= max(norm / largest, 1.0)


def backpropagate(
    network: Perceptron,
    inputs: list[Array],
    delta: Array,
    linear_layer: int | None = None,
    least_rows: int = 1,
) -> Gradients:
    """Return a perceptron's mean gradients for a batch: those of all weights, then of all biases.

    `inputs` has each layer's inputs. `delta` is the loss's gradient with respect to the last layer's outputs.

    A unit that learns from one row has that row in its weights. So with `least_rows`, a hidden unit that
    fewer rows activate learns nothing, and neither does any unit or output that `_has_few_rows`. This changes
    `inputs` in place.
    """
    weights = network.coefs_
    if least_rows > 1:
        for outputs in inputs[1:]:
            outputs[:, np.count_nonzero(outputs, axis=0) < least_rows] = 0
    gradients = Gradients([*weights, *network.intercepts_], delta.dtype)
    for layer in reversed(range(len(weights))):
        learned = delta
        if least_rows > 1 and layer == len(weights) - 1:  # hidden layers need all outputs, or they diverge
            learned = np.where(_has_few_rows(delta, least_rows), 0, delta)
        gradient = np.matmul(inputs[layer].T, learned, gradients.by_param[layer])
        if network.alpha:
            gradient += network.alpha * weights[layer]
        np.add.reduce(learned, out=gradients.by_param[len(weights) + layer])
        if layer:
            # with a single output, `matmul` uses no BLAS
            delta = delta.dot(weights[layer].T) if delta.shape[1] == 1 else delta @ weights[layer].T
            if layer != linear_layer:
                bits = delta.view(f"i{delta.itemsize}")  # as integers, even infinities become 0
                bits *= inputs[layer] != 0
            if least_rows > 1:
                delta[:, _has_few_rows(delta, least_rows)] = 0
    gradients.flat /= len(delta)
    return gradients


def _has_few_rows(delta: Array, least_rows: int) -> Array:
    """Mark the units whose gradient comes from fewer than `least_rows` rows, or almost wholly from one.

    Many rows may activate such a unit: a narrow layer behind it or a saturated output stops their gradients.
    """
    sizes = np.abs(delta)
    # an infinite gradient is never dominant, so a divergence still reaches the weights, and fails
    has_dominant_row = sizes.max(axis=0) > _DOMINANT_SHARE * sizes.sum(axis=0)
    return np.asarray(has_dominant_row | (np.count_nonzero(sizes, axis=0) < least_rows))


def descend(
    params: Sequence[Array], gradients: Gradients, velocities: list[Array] | None, lr: float, momentum: float
) -> list[Array]:
    """Make a step of SGD in place, and return the new velocities. The `gradients` get the factor `-lr`."""
    gradients.flat *= -lr
    changes = gradients.by_param
    if velocities is None:  # even without momentum, this turns -0.0 into 0.0
        changes = [momentum * np.zeros_like(change) + change for change in changes]
    elif momentum:
        changes = [momentum * old + change for old, change in zip(velocities, changes, strict=True)]
    for param, change in zip(params, changes, strict=True):
        param += change
    return changes


def has_finite_norm(values: Array) -> bool:
    """Return True if the sum of the squares is finite in the dtype of the values."""
    return math.isfinite(np.vdot(values, values))


def is_finite(values: Array) -> bool:
    """Return True if no value is NaN or infinite. The norm nearly always tells, and is faster."""
    return has_finite_norm(values) or bool(np.isfinite(values).all())


def as_estimator(network: Perceptron, n_classes: int | None, seed: int) -> Any:
    """Return a fitted scikit-learn estimator that shares the arrays of `network`.

    It is an `MLPClassifier`, or an `MLPRegressor` without `n_classes`. Fitting is the only public way to
    make one, so it is fitted to one sample of zeros.
    """
    from sklearn.neural_network import MLPClassifier, MLPRegressor

    *hidden, outputs = map(len, network.intercepts_)
    estimator_class = MLPRegressor if n_classes is None else MLPClassifier
    estimator = estimator_class(
        hidden_layer_sizes=tuple(hidden),
        solver="sgd",
        alpha=network.alpha,
        momentum=network.momentum,
        random_state=seed,
    )
    blank = np.zeros((1, len(network.coefs_[0])), dtype=np.float32)
    if n_classes is None:
        target_shape = (1, outputs) if outputs > 1 else (1,)
        estimator.partial_fit(blank, np.zeros(target_shape, np.float32))
    else:
        estimator.partial_fit(blank, np.zeros(1, dtype=np.int64), classes=np.arange(n_classes))
    vars(estimator).pop("_optimizer", None)  # it has the velocities of that step
    estimator.coefs_ = network.coefs_
    estimator.intercepts_ = network.intercepts_
    estimator.learning_rate_init = network.learning_rate_init
    return estimator
