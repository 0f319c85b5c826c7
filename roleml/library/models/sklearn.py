"""The model `mlp`: a small network for tables and series, and for machines without torch.

It has the weights and takes the steps of scikit-learn's `partial_fit`, but imports that package only when
somebody asks for the estimator.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt

from roleml.core.role.helpers import check_cancelled
from roleml.library.floors import floors
from roleml.library.models.data_errors import label_message, width_message
from roleml.library.models.observed import Observe, ObservedBatch
from roleml.library.models.perceptron import (
    Array,
    Gradients,
    Perceptron,
    as_estimator,
    backpropagate,
    class_probabilities,
    cross_entropy,
    descend,
    expit,
    forward,
    has_finite_norm,
    initial_weights,
    is_finite,
)
from roleml.library.models.relative_windows import RelativeWindows
from roleml.shared.errors import option_error

#: the largest norm of a regression's gradient; the squared error of an outlier would make the weights diverge
_LARGEST_GRADIENT = 1.0
_NUMBER = (int, float, np.integer, np.floating)


class MLPClassifierModel:
    """A multi-layer perceptron for `n_classes` labels `0..n_classes-1`, trained by mini-batch SGD.

    Data is an iterable of batches `(x, y)`. `x` has the shape `(b, ...)`, and is flattened to
    `(b, n_features)`. `y` has the shape `(b,)` or `(b, 1)`, and contains the labels. The loss is the cross
    entropy. Computation is in float32. The parameters of each layer `i` are `weight_<i>` of shape
    `(fan_in, fan_out)` and `bias_<i>` of shape `(fan_out,)`.

    With the `task` `regression` or `multilabel`, `n_classes` is the number of outputs, and `y` has a value
    for each. The loss is then the mean squared error, or the mean binary cross entropy.

    Models with the same arguments start with the same weights. If they get the same batches, they stay the
    same. At a site with the rule `min_count`, a hidden unit learns nothing from a batch in which fewer rows
    activate it.
    """

    test_metrics: ClassVar[tuple[str, ...]] = ("accuracy", "loss")
    """The names of the metrics that `test` returns. `roleml check` reads them."""

    one_hot_axis: int | None = None
    takes_task: ClassVar[bool] = True
    """True for a class that gets the arguments `task` and `scale` from a run's `federated` section."""

    # the values for pickled models that lack them
    __task = "classification"
    __scale: Array = np.array([0.0, 1.0])
    __relative: RelativeWindows | None = None
    __linear_layer: int | None = None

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
        relative: Mapping[str, Any] | None = None,
        bottleneck: bool = False,
    ) -> None:
        """Create a multi-layer perceptron with seeded random weights.

        Args:
            n_features: the number of inputs.
            n_classes: the number of outputs: one for each class, label or target.
            hidden: the width of each hidden layer. Their activation is ReLU.
            lr: the learning rate, which is constant.
            momentum: from 0 to 1, without Nesterov's correction. It is reset by each `set_params`.
            l2: the strength of the L2 penalty on the weights, scikit-learn's `alpha`.
            seed: the seed for the initial weights.
            task: `classification`, `regression` or `multilabel`.
            scale: the means and deviations of a regression's targets. The network learns standardised ones.
            relative: for a forecast, the arguments of `RelativeWindows`. The network then learns the change
                from the last value, and begins by predicting none.
            bottleneck: leave out the activation of the narrowest hidden layer, as an autoencoder needs.
        """
        if task not in ("classification", "regression", "multilabel"):
            raise option_error("task", f"is {task!r}; write classification, regression or multilabel")
        if scale is not None and task != "regression":
            raise option_error("scale", f"has no effect on the task {task}; remove it")
        if task != "classification":
            self.__task = task
            self.__scale = np.array((0.0, 1.0) if scale is None else scale, float)
        self.n_features = n_features
        self.n_classes = n_classes
        if isinstance(hidden, Iterable):
            hidden = list(hidden)
        _check_settings(n_features, n_classes, hidden, momentum, l2)
        self.__seed = seed % 2**32
        outputs = 1 if task == "classification" and n_classes == 2 else n_classes
        weights, biases = initial_weights([n_features, *hidden, outputs], self.__seed)
        self._estimator = Perceptron(weights, biases, lr, momentum, l2)
        if task != "regression" and (relative or bottleneck):
            raise option_error("relative" if relative else "bottleneck", "is for a regression; remove it")
        if relative:
            self.__relative = RelativeWindows(**relative)
            self.__network.coefs_[-1][...] = 0
            self.__network.intercepts_[-1][...] = 0
        if bottleneck and len(hidden) > 1:
            self.__linear_layer = 1 + int(np.argmin(hidden))
        #: the last change of each parameter; None before the first step
        self._velocities: list[Array] | None = None

    @property
    def __network(self) -> Any:
        """The `Perceptron`, or the estimator in its place. It has the same key as in pickles."""
        return vars(self)["_estimator"]

    @property
    def _estimator(self) -> Any:
        """The scikit-learn estimator with this model's weights and settings. Changes to it take effect."""
        if isinstance(self.__network, Perceptron):
            n_classes = self.n_classes if self.__task == "classification" else None
            self._estimator = as_estimator(self.__network, n_classes, self.__seed)
        return self.__network

    @_estimator.setter
    def _estimator(self, estimator: Any) -> None:
        vars(self)["_estimator"] = estimator

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes for a pickle, which has the estimator, as every release expects."""
        return {**vars(self), "_estimator": self._estimator}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore a pickled model. Older pickles have the SGD momentum in scikit-learn's optimiser."""
        optimizer = getattr(state["_estimator"], "_optimizer", None)
        vars(self).update({"_velocities": getattr(optimizer, "velocities", None), **state})

    def get_params(self) -> dict[str, Array]:
        """Return copies of all weights and biases."""
        return {name: array.copy() for name, array in self._parameters().items()}

    def set_params(self, params: Mapping[str, Array]) -> None:
        """Copy `params` into the model's weights and biases, and reset the momentum.

        Raises:
            KeyError, ValueError: a parameter is missing or has another shape. Nothing was changed.
        """
        current = self._parameters()
        missing = [name for name in current if name not in params]
        if missing:
            raise KeyError(f"parameters {missing} are missing; got {list(params)}")
        for name, array in current.items():
            if np.shape(params[name]) != array.shape:
                raise ValueError(
                    f"parameter {name!r} has shape {np.shape(params[name])}, this model needs {array.shape}"
                )
        for name, array in current.items():
            array[...] = params[name]
        self._forget_optimizer_state()

    def _forget_optimizer_state(self) -> None:
        self._velocities = None

    def state_dict(self) -> dict[str, Any]:
        """Return copies of the parameters and the SGD momentum buffers, for a checkpoint."""
        velocities = self._velocities if self.__network.momentum else None  # or else no step reads them
        return {"params": self.get_params(), "velocities": copy.deepcopy(velocities)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the parameters and the SGD momentum buffers from a checkpoint."""
        self.set_params(state_dict["params"])
        if state_dict["velocities"] is None:
            return
        self._velocities = [np.empty_like(param) for param in self._parameters().values()]
        for buffer, velocity in zip(self._velocities, state_dict["velocities"], strict=True):
            buffer[...] = velocity

    def train(
        self, data: Iterable[tuple[Array, Array]], *, lr: float | None = None, **_: Any
    ) -> dict[str, float]:
        """Make one SGD step per batch. Return the mean `loss` of all samples, or `{}` without samples.

        `lr` is the learning rate for this epoch only.

        Raises:
            ValueError: the data do not fit the model, or the weights are no longer finite.
        """
        if lr is None:
            lr = self.__network.learning_rate_init
        if not 0 <= lr < math.inf:
            raise option_error("lr", f"is {lr!r}; write a finite number that is not negative")
        loss = 0.0
        total = 0
        for x, y in data:
            check_cancelled()
            if len(y):
                loss += self._step(*self._validate_batch(x, y, data), float(lr))
                total += len(y)
        if not total:
            return {}
        self.__require_finite_weights()
        return {"loss": loss / total}

    @np.errstate(over="ignore", invalid="ignore")  # reported below
    def _step(self, x: Array, y: Array, lr: float) -> float:
        """Train on one batch, and return the sum of its losses."""
        loss, gradients = self.__loss_and_gradients(x, y)
        params = list(self._parameters().values())
        has_new_weights = self._velocities is None
        self._velocities = descend(params, gradients, self._velocities, lr, self.__network.momentum)
        # A step whose squares are finite is too small to make a finite weight infinite.
        if has_new_weights or not has_finite_norm(gradients.flat):
            self.__require_finite_weights()
        return loss

    def __require_finite_weights(self) -> None:
        if not all(map(is_finite, self._parameters().values())):
            raise ValueError("the weights are no longer finite; use a smaller 'lr', or scale the data")

    def __loss_and_gradients(self, x: Array, y: Array) -> tuple[float, Gradients]:
        """Return a batch's summed loss, and the gradients of its mean loss: all weights, then all biases."""
        network = self.__network
        if self.__task == "classification":
            inputs, z = forward(network, x)
            loss, delta = cross_entropy(z, y)
        else:
            x, mean, deviation = self.__standardise(x)
            inputs, z = forward(network, x, self.__linear_layer)
            loss = self.__summed_loss(self.__outputs(z, mean, deviation), y)
            if self.__task == "multilabel":
                delta = expit(z) - y
            else:
                delta = z - (y - mean) / deviation
                delta /= z.shape[1]
            if self.__relative is not None:  # else an almost constant window would outweigh all others
                variances = deviation**2
                delta *= variances / (np.add.reduce(variances) / len(variances))
        penalty = 0.0
        if network.alpha:
            penalty = network.alpha / 2 * sum(np.vdot(weight, weight) for weight in network.coefs_)
        delta = delta.astype(z.dtype, copy=False)
        gradients = backpropagate(network, inputs, delta, self.__linear_layer, floors().least_rows)
        if self.__task == "regression":
            gradients.limit_norm(_LARGEST_GRADIENT)
        return float(loss + penalty), gradients

    def __standardise(self, x: Array) -> tuple[Array, Array, Array]:
        """Return the network's inputs for a flat batch, and the offset and the factor of its raw outputs."""
        if self.__relative is not None:
            return self.__relative.standardise(x, self.n_classes)
        return x, self.__scale[0], self.__scale[1]

    def __outputs(self, z: Array, mean: Array, deviation: Array) -> Array:
        """Convert the last layer's raw outputs `z` to multilabel probabilities, or to the target's units."""
        z = z.astype(np.float64)
        if self.__task == "multilabel":
            return np.asarray(expit(z))
        return np.asarray(z * deviation + mean)

    def __summed_loss(self, outputs: Array, y: Array) -> float:
        """Sum the samples' losses: squared error for a regression, binary cross entropy for multilabel."""
        if self.__task == "regression":
            errors = outputs - y
            errors *= errors
            return float(np.add.reduce(np.add.reduce(errors, axis=1) / errors.shape[1]))
        return float(-np.log(np.where(y, outputs, 1 - outputs).clip(1e-15)).mean(axis=1).sum())

    def test(self, data: Iterable[tuple[Array, Array]]) -> dict[str, float]:
        """Return the mean `loss` over all samples, and the `accuracy` of labels; `{}` without samples."""
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        correct = 0.0
        loss = 0.0
        total = 0
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            x, y = self._validate_batch(x, y, data)
            probabilities = self.scores(x)
            if observe is not None:
                observe(ObservedBatch(y, probabilities.copy))
            if self.__task == "classification":
                correct += int(np.count_nonzero(probabilities.argmax(axis=1) == y))
                likelihoods = probabilities[np.arange(len(y)), y.astype(int)]
                epsilon = np.finfo(float).eps
                loss -= float(np.log(likelihoods.clip(epsilon, 1 - epsilon)).sum())  # `log_loss` is slower
            else:
                correct += float(((probabilities > 0.5) == y).mean(axis=1).sum())
                loss += self.__summed_loss(probabilities, y)
            total += len(y)
        if total and self.__task == "regression":
            return {"loss": loss / total}
        if not total:
            return {}
        return {"accuracy": correct / total, "loss": loss / total}

    def predict(self, x: Array) -> Array:
        """Return the predicted class or regression value for each sample of the batch `x`.

        With several labels or targets per sample, the result has a column for each.
        """
        if self.__task == "multilabel":
            return (self.scores(x) > 0.5).astype(np.int64)
        if self.__task == "regression":
            if self.n_classes == 1:
                return self.scores(x)[:, 0]
            return self.scores(x)
        classes = self.__probabilities(x)[:, : self.n_classes].argmax(axis=1)
        return np.asarray(classes, dtype=np.int64)

    def scores(self, x: Array) -> Array:
        """Return the probabilities of the classes, or the predicted numbers, of shape `(b, n_classes)`."""
        if self.__task != "classification":
            x, mean, deviation = self.__standardise(self._flat(x))
            return self.__outputs(forward(self.__network, x, self.__linear_layer)[1], mean, deviation)
        probabilities: Array = self.__probabilities(x).astype(np.float64)
        probabilities /= probabilities.sum(axis=1, keepdims=True)  # float32 rows add up to 1 only roughly
        return probabilities

    def __probabilities(self, x: Array) -> Array:
        """Return the probabilities of the classes in float32. Raises ValueError if `x` does not fit."""
        x = self._flat(x)
        self.__check_samples(x, None)
        return class_probabilities(forward(self.__network, x)[1])

    def __check_samples(self, x: Array, data: Any) -> None:
        """Raise ValueError if a flat batch from `data` has another width, or a value that is not finite."""
        if x.shape[1] != self.n_features:
            raise ValueError(width_message(x.shape[1], self.n_features, data, "'n_features'"))
        if not is_finite(x):
            raise ValueError("a sample has NaN, or a number too large for float32; replace such values")

    def _validate_batch(self, x: Array, y: Array, data: Any) -> tuple[Array, Array]:
        """Return a batch with flattened samples and reshaped labels. Raises ValueError if it does not fit.

        `data` is the source of the batch, and only improves the error messages.
        """
        x = self._flat(x)
        if self.__task == "classification":
            y = _as_labels(y)
        else:
            y = self.__as_rows(y)
        if len(x) != len(y):
            raise ValueError(f"a batch needs as many labels as samples, but has {len(y)} for {len(x)}")
        self.__check_samples(x, data)
        if self.__task != "classification":
            return x, y
        if y.dtype.kind == "i":  # for a small batch, a set is faster than the comparisons below
            labels = {0, *y.tolist()}
            if min(labels) == 0 and max(labels) < self.n_classes:
                return x, y
        unknown = y[(y < 0) | (y >= self.n_classes)]
        if len(unknown):
            raise ValueError(label_message(int(unknown.max()), data, "'n_classes'"))
        if y.dtype.kind == "f":
            fractions = y[y != np.floor(y)]
            if len(fractions):
                raise ValueError(
                    f"the labels must be the numbers of classes, and there is the label {fractions[0]}"
                )
        return x, y

    def __as_rows(self, y: Array) -> Array:
        """Return a row of targets for each sample. Raises ValueError if they do not fit the outputs."""
        y = np.asarray(y, np.float64).reshape(len(y), -1)
        if y.shape[1] != self.n_classes:
            raise ValueError(
                f"a sample has {y.shape[1]} targets, and the model {self.n_classes} outputs; set "
                f"'n_classes' to {y.shape[1]}"
            )
        if not is_finite(y):
            raise ValueError("a target is NaN or infinite; remove such samples")
        if self.__task == "multilabel" and ((y != 0) & (y != 1)).any():
            raise ValueError(
                "with several labels, each must be 0 or 1; for numbers, write 'task: regression'"
            )
        return y

    def _parameters(self) -> dict[str, Array]:
        """Return the model's own arrays, not copies, under the names `weight_<layer>` and `bias_<layer>`."""
        weights = {f"weight_{i}": array for i, array in enumerate(self.__network.coefs_)}
        return weights | {f"bias_{i}": array for i, array in enumerate(self.__network.intercepts_)}

    def _layout(self) -> tuple[str, Array, RelativeWindows | None, int | None]:
        """Return the task, the scale, the form of windows, and the layer whose inputs have no activation."""
        return self.__task, self.__scale, self.__relative, self.__linear_layer

    def _flat(self, x: Array) -> npt.NDArray[np.float32]:
        """Return a batch as a float32 matrix with one row for each sample."""
        return np.asarray(x, dtype=np.float32).reshape(len(x), -1)


def _check_settings(n_features: Any, n_classes: Any, hidden: Any, momentum: Any, l2: Any) -> None:
    """Raise ValueError for arguments that give no network that can be trained."""
    for name, count in {"n_features": n_features, "n_classes": n_classes}.items():
        if not _is_count(count):
            raise option_error(name, f"is {count!r}; write a whole number of at least 1")
    if not (isinstance(hidden, Iterable) and all(map(_is_count, hidden))):
        raise option_error("hidden", f"is {hidden!r}; write the width of each hidden layer, such as [64, 32]")
    if not (isinstance(momentum, _NUMBER) and 0 <= momentum <= 1):
        raise option_error("momentum", f"is {momentum!r}; write a number from 0 to 1")
    if not (isinstance(l2, _NUMBER) and 0 <= l2 < math.inf):
        raise option_error("l2", f"is {l2!r}; write a finite number that is not negative")


def _is_count(value: object) -> bool:
    return isinstance(value, int | np.integer) and int(value) > 0


def _as_labels(y: Any) -> Array:
    """Return class labels of the shape `(n,)` or `(n, 1)` as a flat array.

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
