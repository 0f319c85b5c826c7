"""A network of scikit-learn, for small datasets and for machines without torch.

This file makes the steps of the training itself, with the arithmetic of `partial_fit`. That method spends
most of a small step on checks, and has no public way to save or reset the momentum.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt
from scipy.special import expit
from sklearn.neural_network import MLPClassifier, MLPRegressor

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.mistakes import wrong_label, wrong_width
from roleml.shared.errors import option_error

__all__ = ["MLPClassifierModel"]

Array = npt.NDArray[Any]

EPSILON = np.finfo(np.float32).eps
#: the largest norm of a regression's gradient; the squared error of an outlier would make the weights diverge
_LARGEST_GRADIENT = 1.0


class MLPClassifierModel:
    """A multi-layer perceptron for `n_classes` labels `0..n_classes-1`, trained by mini-batch SGD.

    Data is an iterable of batches `(x, y)`. `x` has the shape `(b, ...)`, and is flattened to
    `(b, n_features)`. `y` has the shape `(b,)` or `(b, 1)`, and contains the labels. The loss is the cross
    entropy. Computation is in float32. The parameters of each layer `i` are `weight_<i>` of shape
    `(fan_in, fan_out)` and `bias_<i>` of shape `(fan_out,)`.

    With the `task` `regression` or `multilabel`, `n_classes` is the number of outputs, and `y` has a value
    for each. The loss is then the mean squared error, or the mean binary cross entropy.

    Models with the same arguments start with the same weights. If they get the same batches, they stay the
    same.
    """

    test_metrics: ClassVar[tuple[str, ...]] = ("accuracy", "loss")
    """The names of the metrics that `test` returns. `roleml check` reads them."""

    takes_task: ClassVar[bool] = True
    """True for a class that the short form gives the arguments `task` and `scale`."""

    # the values for pickled models that lack them
    __task = "classification"
    __scale: Array = np.array([0.0, 1.0])

    def __init__(
        self,
        n_features: int = 64,
        n_classes: int = 10,
        *,
        hidden: Sequence[int] = (64,),
        lr: float = 0.2,
        momentum: float = 0.0,
        l2: float = 0.0,
        seed: int = 0,
        task: str = "classification",
        scale: Sequence[Sequence[float]] | None = None,
    ) -> None:
        """
        Args:
            hidden: the width of each hidden layer. Their activation is ReLU.
            lr: the learning rate, which is constant.
            momentum: from 0 to 1, without Nesterov's correction. It is reset by each `set_params`.
            l2: the strength of the L2 penalty on the weights, scikit-learn's `alpha`.
            seed: the seed for the initial weights.
            task: `classification`, `regression` or `multilabel`.
            scale: the means and deviations of a regression's targets. The network learns standardised ones.
        """
        if task not in ("classification", "regression", "multilabel"):
            raise option_error("task", f"is {task!r}; write classification, regression or multilabel")
        if scale is not None and task != "regression":
            raise option_error("scale", f"has no effect on the task {task}; remove it")
        if task != "classification":
            self.__task, self.__scale = task, np.array((0.0, 1.0) if scale is None else scale, float)
        self.n_features = n_features
        self.n_classes = n_classes
        # a copy, as it takes scikit-learn several times as long to make an estimator
        self._estimator = copy.deepcopy(
            _new_estimator(n_features, n_classes, tuple(hidden), momentum, l2, seed % 2**32, task)
        )
        self._estimator.learning_rate_init = lr
        #: the last change of each parameter; None before the first step
        self._velocities: list[Array] | None = None

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore a pickled model. In those of earlier versions, scikit-learn has the velocities."""
        optimizer = getattr(state["_estimator"], "_optimizer", None)
        vars(self).update({"_velocities": getattr(optimizer, "velocities", None), **state})

    def get_params(self) -> dict[str, Array]:
        """Return copies of all weights and biases."""
        return {name: array.copy() for name, array in self._parameters().items()}

    def set_params(self, params: Mapping[str, Array]) -> None:
        """Continue with other parameters, which are copied. The momentum is reset.

        Raises:
            KeyError, ValueError: a parameter is missing or has another shape. Nothing was changed.
        """
        own = self._parameters()
        if missing := [name for name in own if name not in params]:
            raise KeyError(f"parameters {missing} are missing; got {list(params)}")
        for name, array in own.items():
            if np.shape(params[name]) != array.shape:
                raise ValueError(
                    f"parameter {name!r} has shape {np.shape(params[name])}, this model needs {array.shape}"
                )
        for name, array in own.items():
            array[...] = params[name]
        self._velocities = None

    def state_dict(self) -> dict[str, Any]:
        """Return the parameters for a checkpoint, and the velocities if there is momentum by now."""
        return {"params": self.get_params(), "velocities": copy.deepcopy(self._velocities)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.set_params(state_dict["params"])
        if state_dict["velocities"] is None:
            return
        self._velocities = [np.empty_like(each) for each in self._parameters().values()]
        for own, velocity in zip(self._velocities, state_dict["velocities"], strict=True):
            own[...] = velocity

    def train(
        self, data: Iterable[tuple[Array, Array]], *, lr: float | None = None, **_: Any
    ) -> dict[str, float]:
        """Make one SGD step per batch. Return the mean `loss` of all samples, or `{}` without samples.

        `lr` is the learning rate for this epoch only.

        Raises:
            ValueError: the data do not fit the model, or the weights are no longer finite.
        """
        lr = self._estimator.learning_rate_init if lr is None else lr
        if not 0 <= lr < math.inf:
            raise option_error("lr", f"is {lr!r}; write a finite number that is not negative")
        loss, total = 0.0, 0
        for x, y in data:
            check_cancelled()
            if len(y):
                loss += self._step(*self._checked(x, y, data), float(lr))
                total += len(y)
        return {"loss": loss / total} if total else {}

    def _step(self, x: Array, y: Array, lr: float) -> float:
        """Train on one batch, and return the sum of its losses."""
        params = list(self._parameters().values())
        with np.errstate(over="ignore", invalid="ignore"):  # reported below
            loss, gradients = self.__loss_and_gradients(x, y)
            before = self._velocities or [np.zeros_like(each) for each in params]
            momentum = self._estimator.momentum
            self._velocities = [momentum * old - lr * new for old, new in zip(before, gradients, strict=True)]
            for param, velocity in zip(params, self._velocities, strict=True):
                param += velocity
        if not all(np.isfinite(each).all() for each in params):
            raise ValueError("the weights are no longer finite; use a smaller 'lr', or scale the data")
        return loss

    def __loss_and_gradients(self, x: Array, y: Array) -> tuple[float, list[Array]]:
        """Return the sum of a batch's losses, and the gradients of their mean: of weights, then of biases."""
        estimator = self._estimator
        inputs, z = _forward(estimator, x)
        if self.__task == "classification":
            loss, delta = _cross_entropy(z, y)
        else:
            loss = self.__summed_loss(self.__outputs(z), y)
            mean, deviation = self.__scale
            delta = expit(z) - y if self.__task == "multilabel" else (z - (y - mean) / deviation) / z.shape[1]
        penalty = estimator.alpha and estimator.alpha / 2 * sum(
            np.vdot(each, each) for each in estimator.coefs_
        )
        gradients = _gradients(estimator, inputs, delta.astype(z.dtype, copy=False))
        if self.__task == "regression":
            norm = math.sqrt(sum(np.square(each, dtype=float).sum() for each in gradients))
            gradients = [each / max(norm / _LARGEST_GRADIENT, 1.0) for each in gradients]
        return float(loss + penalty), gradients

    def __outputs(self, z: Array) -> Array:
        mean, deviation = self.__scale
        z = z.astype(np.float64)
        return np.asarray(expit(z) if self.__task == "multilabel" else z * deviation + mean)

    def __summed_loss(self, outputs: Array, y: Array) -> float:
        if self.__task == "regression":
            return float(np.square(outputs - y).mean(axis=1).sum())
        return float(-np.log(np.where(y, outputs, 1 - outputs).clip(1e-15)).mean(axis=1).sum())

    def test(self, data: Iterable[tuple[Array, Array]]) -> dict[str, float]:
        """Return the mean `loss` over all samples, and the `accuracy` of labels; `{}` without samples."""
        correct, loss, total = 0.0, 0.0, 0
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            x, y = self._checked(x, y, data)
            probabilities = self.scores(x)
            if self.__task == "classification":
                correct += int((probabilities.argmax(axis=1) == y).sum())
                right, least = probabilities[np.arange(len(y)), y.astype(int)], np.finfo(float).eps
                loss -= float(np.log(np.clip(right, least, 1 - least)).sum())  # `log_loss` is far slower
            else:
                correct += float(((probabilities > 0.5) == y).mean(axis=1).sum())
                loss += self.__summed_loss(probabilities, y)
            total += len(y)
        if total and self.__task == "regression":
            return {"loss": loss / total}
        return {"accuracy": correct / total, "loss": loss / total} if total else {}

    def predict(self, x: Array) -> Array:
        """Return the labels or numbers, of shape `(b,)`, or `(b, n_classes)` if a sample has several."""
        if self.__task == "multilabel":
            return (self.scores(x) > 0.5).astype(np.int64)
        if self.__task == "regression":
            return self.scores(x)[:, 0] if self.n_classes == 1 else self.scores(x)
        return np.asarray(self._estimator.predict(self._flat(x)), dtype=np.int64)

    def scores(self, x: Array) -> Array:
        """Return the probabilities of the classes, or the predicted numbers, of shape `(b, n_classes)`."""
        if self.__task != "classification":
            return self.__outputs(_forward(self._estimator, self._flat(x))[1])
        probabilities: Array = self._estimator.predict_proba(self._flat(x)).astype(np.float64)
        probabilities /= probabilities.sum(axis=1, keepdims=True)  # float32 rows add up to 1 only roughly
        return probabilities

    def _checked(self, x: Array, y: Array, data: Any) -> tuple[Array, Array]:
        x, y = self._flat(x), _as_labels(y) if self.__task == "classification" else self.__as_rows(y)
        if len(x) != len(y):
            raise ValueError(f"a batch needs as many labels as samples, but has {len(y)} for {len(x)}")
        if x.shape[1] != self.n_features:
            raise ValueError(wrong_width(x.shape[1], self.n_features, data, "'n_features'"))
        if not np.isfinite(x).all():
            raise ValueError("a sample has NaN, or a number too large for float32; replace such values")
        if self.__task != "classification":
            return x, y
        if len(unknown := y[(y < 0) | (y >= self.n_classes)]):
            raise ValueError(wrong_label(int(unknown.max()), data, "'n_classes'"))
        if y.dtype.kind == "f" and len(broken := y[y != np.floor(y)]):
            raise ValueError(f"the labels must be the numbers of classes, and there is the label {broken[0]}")
        return x, y

    def __as_rows(self, y: Array) -> Array:
        """Return a row of targets for each sample. Raises ValueError if they do not fit the outputs."""
        y = np.asarray(y, np.float64).reshape(len(y), -1)
        if y.shape[1] != self.n_classes:
            raise ValueError(
                f"a sample has {y.shape[1]} targets, and the model {self.n_classes} outputs; set "
                f"'n_classes' to {y.shape[1]}"
            )
        if not np.isfinite(y).all():
            raise ValueError("a target is NaN or infinite; remove such samples")
        if self.__task == "multilabel" and ((y != 0) & (y != 1)).any():
            raise ValueError(
                "with several labels, each must be 0 or 1; for numbers, write 'task: regression'"
            )
        return y

    def _parameters(self) -> dict[str, Array]:
        weights = {f"weight_{i}": array for i, array in enumerate(self._estimator.coefs_)}
        return weights | {f"bias_{i}": array for i, array in enumerate(self._estimator.intercepts_)}

    def _flat(self, x: Array) -> npt.NDArray[np.float32]:
        return np.asarray(x, dtype=np.float32).reshape(len(x), -1)


def _forward(estimator: Any, x: Array) -> tuple[list[Array], Array]:
    """Return the inputs of each layer, and the outputs of the last one before their activation."""
    inputs, z = list[Array](), x
    for weight, bias in zip(estimator.coefs_, estimator.intercepts_, strict=True):
        inputs.append(np.maximum(z, 0) if inputs else x)
        z = inputs[-1] @ weight + bias
    return inputs, z


def _cross_entropy(z: Array, y: Array) -> tuple[float, Array]:
    """Return the sum of a batch's losses, and its derivative by the outputs."""
    if z.shape[1] == 1:  # two classes have one output
        outputs, wanted = expit(z), y[:, None] == 1
        right = np.where(wanted, outputs, 1 - outputs)
    else:
        outputs, wanted = np.exp(z - z.max(axis=1, keepdims=True)), y[:, None] == np.arange(z.shape[1])
        outputs /= outputs.sum(axis=1, keepdims=True)
        right = outputs[wanted]
    return -np.log(np.clip(right, EPSILON, 1 - EPSILON)).sum(dtype=np.float64), outputs - wanted


def _gradients(estimator: Any, inputs: list[Array], delta: Array) -> list[Array]:
    weights, l2, size = estimator.coefs_, estimator.alpha, len(delta)
    of_weights, of_biases = list[Array](), list[Array]()
    for layer in reversed(range(len(weights))):
        gradient = inputs[layer].T @ delta
        gradient += l2 * weights[layer]
        of_weights.insert(0, gradient / size)
        of_biases.insert(0, delta.sum(axis=0) / size)
        if layer:
            delta = delta @ weights[layer].T
            delta[inputs[layer] == 0] = 0
    return of_weights + of_biases


def _as_labels(y: Any) -> Array:
    """Return one label for each sample. They may be a column.

    Raises:
        ValueError: the samples have several labels.
    """
    labels = np.asarray(y)
    if labels.size != len(labels):
        raise ValueError(
            f"each sample needs one label, the number of its class, and the labels have the shape "
            f"{labels.shape}; if they have a column for each class, pass y.argmax(axis=1)"
        )
    return labels.reshape(-1)


@lru_cache(maxsize=4)
def _new_estimator(
    n_features: int, n_classes: int, hidden: tuple[int, ...], momentum: float, l2: float, seed: int, task: str
) -> Any:
    """Return an estimator with its initial weights. Scikit-learn draws them with the first data."""
    estimator = (MLPClassifier if task == "classification" else MLPRegressor)(
        hidden_layer_sizes=hidden,
        solver="sgd",
        alpha=l2,
        momentum=momentum,
        random_state=seed,
        learning_rate_init=float(np.finfo(np.float64).tiny),  # so that this step changes nothing
    )
    blank = np.zeros((1, n_features), dtype=np.float32)
    if task == "classification":
        estimator.partial_fit(blank, np.zeros(1, dtype=np.int64), classes=np.arange(n_classes))
    else:
        estimator.partial_fit(blank, np.zeros((1, n_classes) if n_classes > 1 else 1, np.float32))
    vars(estimator).pop("_optimizer", None)  # only to save memory: its velocities are as large as the weights
    return estimator
