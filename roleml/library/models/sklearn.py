"""Models that scikit-learn trains. They suit small datasets, and machines without torch."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt
from sklearn.metrics import log_loss
from sklearn.neural_network import MLPClassifier

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.mistakes import wrong_label, wrong_width

__all__ = ["MLPClassifierModel"]

Array = npt.NDArray[Any]


class MLPClassifierModel:
    """A multi-layer perceptron for `n_classes` labels `0..n_classes-1`, trained by mini-batch SGD.

    Data is an iterable of batches `(x, y)`. `x` has the shape `(b, ...)`, and is flattened to
    `(b, n_features)`. `y` has the shape `(b,)` or `(b, 1)`, and contains the labels. The loss is the cross
    entropy. Computation is in float32. The parameters of each layer `i` are `weight_<i>` of shape
    `(fan_in, fan_out)` and `bias_<i>` of shape `(fan_out,)`.

    Models with the same arguments start with the same weights. If they get the same batches, they stay the
    same.
    """

    test_metrics: ClassVar[tuple[str, ...]] = ("accuracy", "loss")
    """The names of the metrics that `test` returns. `roleml check` reads them."""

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
    ) -> None:
        """
        Args:
            hidden: the width of each hidden layer. Their activation is ReLU.
            lr: the learning rate, which is constant.
            momentum: from 0 to 1, without Nesterov's correction. It is reset by each `set_params`.
            l2: the strength of the L2 penalty on the weights, scikit-learn's `alpha`.
            seed: the seed for the initial weights.
        """
        self.n_features = n_features
        self.n_classes = n_classes
        # a copy, as it takes scikit-learn several times as long to make an estimator
        self._estimator = copy.deepcopy(
            _new_estimator(n_features, n_classes, tuple(hidden), momentum, l2, seed % 2**32)
        )
        self._estimator.learning_rate_init = lr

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
        self._copy_in(params)
        self._forget_momentum()

    def state_dict(self) -> dict[str, Any]:
        """Return the parameters for a checkpoint, and the velocities if there is momentum by now."""
        optimizer = self._estimator.__dict__.get("_optimizer")
        velocities = None if optimizer is None else [each.copy() for each in optimizer.velocities]
        return {"params": self.get_params(), "velocities": velocities}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.set_params(state_dict["params"])
        if state_dict["velocities"] is None:
            return
        lr = self._estimator.learning_rate_init
        _take_blank_step(self._estimator, self.n_features, self.n_classes)
        self._set_lr(lr)
        self._copy_in(state_dict["params"])
        for own, velocity in zip(
            self._estimator._optimizer.velocities, state_dict["velocities"], strict=True
        ):
            own[...] = velocity

    def train(
        self, data: Iterable[tuple[Array, Array]], *, lr: float | None = None, **_: Any
    ) -> dict[str, float]:
        """Make one SGD step per batch. Return the mean `loss` of all samples, or `{}` without samples.

        `lr` is the learning rate for this epoch only.
        """
        usual = self._estimator.learning_rate_init
        self._set_lr(usual if lr is None else lr)
        try:
            return self._train(data)
        finally:
            self._set_lr(usual)

    def _train(self, data: Iterable[tuple[Array, Array]]) -> dict[str, float]:
        loss, total = 0.0, 0
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            x, y = self._checked(x, y, data)
            # by default, scikit-learn would split a batch larger than 200, and take several steps
            self._estimator.batch_size = len(x)
            self._estimator.partial_fit(x, y)
            loss += float(self._estimator.loss_) * len(y)
            total += len(y)
            # scikit-learn appends a number per call forever, but only uses the last one
            del self._estimator.loss_curve_[:-1]
        return {"loss": loss / total} if total else {}

    def test(self, data: Iterable[tuple[Array, Array]]) -> dict[str, float]:
        """Return `accuracy` and the mean `loss` over all samples, or `{}` without samples."""
        correct, loss, total = 0, 0.0, 0
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            x, y = self._checked(x, y, data)
            probabilities = self.scores(x)
            correct += int((probabilities.argmax(axis=1) == y).sum())
            loss += float(log_loss(y, probabilities, normalize=False, labels=np.arange(self.n_classes)))
            total += len(y)
        return {"accuracy": correct / total, "loss": loss / total} if total else {}

    def predict(self, x: Array) -> npt.NDArray[np.int64]:
        """Return the labels, of shape `(b,)`."""
        return np.asarray(self._estimator.predict(self._flat(x)), dtype=np.int64)

    def scores(self, x: Array) -> Array:
        """Return the probabilities of the classes, of shape `(b, n_classes)`."""
        probabilities: Array = self._estimator.predict_proba(self._flat(x)).astype(np.float64)
        probabilities /= probabilities.sum(axis=1, keepdims=True)  # float32 rows add up to 1 only roughly
        return probabilities

    def _checked(self, x: Array, y: Array, data: Any) -> tuple[Array, Array]:
        x, y = self._flat(x), _as_labels(y)
        if x.shape[1] != self.n_features:
            raise ValueError(wrong_width(x.shape[1], self.n_features, data, "'n_features'"))
        if len(unknown := y[(y < 0) | (y >= self.n_classes)]):
            raise ValueError(wrong_label(int(unknown.max()), data, "'n_classes'"))
        return x, y

    def _parameters(self) -> dict[str, Array]:
        weights = {f"weight_{i}": array for i, array in enumerate(self._estimator.coefs_)}
        return weights | {f"bias_{i}": array for i, array in enumerate(self._estimator.intercepts_)}

    def _copy_in(self, params: Mapping[str, Array]) -> None:
        for name, array in self._parameters().items():
            array[...] = params[name]

    def _set_lr(self, lr: float) -> None:
        self._estimator.learning_rate_init = lr
        if (optimizer := self._estimator.__dict__.get("_optimizer")) is not None:
            optimizer.learning_rate = optimizer.learning_rate_init = lr

    def _flat(self, x: Array) -> npt.NDArray[np.float32]:
        return np.asarray(x, dtype=np.float32).reshape(len(x), -1)

    def _forget_momentum(self) -> None:
        _forget_momentum(self._estimator)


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
    n_features: int, n_classes: int, hidden: tuple[int, ...], momentum: float, l2: float, seed: int
) -> MLPClassifier:
    """Return an estimator with its initial weights. Scikit-learn draws them with the first data."""
    estimator = MLPClassifier(
        hidden_layer_sizes=hidden,
        solver="sgd",
        alpha=l2,
        momentum=momentum,
        nesterovs_momentum=False,
        shuffle=False,  # the caller defines the order within a batch
        random_state=seed,
    )
    _take_blank_step(estimator, n_features, n_classes)
    _forget_momentum(estimator)
    return estimator


def _take_blank_step(estimator: MLPClassifier, n_features: int, n_classes: int) -> None:
    """Train on one sample of zeros, with a learning rate so small that nothing changes.

    The caller has to set the learning rate.
    """
    estimator.learning_rate_init = float(np.finfo(np.float64).tiny)
    estimator.batch_size = 1
    blank = np.zeros((1, n_features), dtype=np.float32)
    estimator.partial_fit(blank, np.zeros(1, dtype=np.int64), classes=np.arange(n_classes))


def _forget_momentum(estimator: MLPClassifier) -> None:
    # scikit-learn's private optimiser keeps the velocities and the learning rate. partial_fit creates a new
    # one if it is missing. If a later version keeps them elsewhere, a test fails.
    estimator.__dict__.pop("_optimizer", None)
