"""An estimator of scikit-learn as a model: a linear model or a perceptron that can go on training."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy as np
from sklearn.base import BaseEstimator, clone, is_classifier
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import Pipeline
from sklearn.utils.class_weight import compute_sample_weight

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.arrays import as_labels, as_metrics
from roleml.library.models.pipelines import Steps
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

__all__ = ["EstimatorModel", "any_classes", "load_weights", "weights_of"]

_SUITABLE = (
    "use LogisticRegression, SGDClassifier, SGDRegressor, MLPClassifier or MLPRegressor, or the model 'trees'"
)


def weights_of(estimator: Any) -> dict[str, Any]:
    """Return copies of the weights of a fitted estimator. Raises TypeError if a mean of them is useless."""
    options, name = estimator.get_params(), type(estimator).__name__
    if hasattr(estimator, "coefs_"):
        layers = {"coefs_": estimator.coefs_, "intercepts_": estimator.intercepts_}
        return {f"{kind}{i}": np.array(each) for kind, some in layers.items() for i, each in enumerate(some)}
    if not hasattr(estimator, "coef_") or "warm_start" not in options:
        raise TypeError(f"{name} cannot go on training from a mean of weights; {_SUITABLE}")
    if options.get("solver") == "liblinear" or options.get("average"):
        option = "average" if options.get("average") else "solver"
        raise TypeError(f"{name} ignores the server's weights with {option}={options[option]!r}; remove it")
    return {"coef_": np.array(estimator.coef_), "intercept_": np.array(estimator.intercept_, ndmin=1)}


def load_weights(estimator: Any, weights: Mapping[str, Any]) -> None:
    """Copy weights, as `weights_of` returns them, into a fitted estimator."""
    if hasattr(estimator, "coefs_"):
        for kind in ("coefs_", "intercepts_"):
            for i, array in enumerate(getattr(estimator, kind)):
                array[...] = weights[f"{kind}{i}"]
        return
    for name in ("coef_", "intercept_"):
        own = np.asarray(getattr(estimator, name))
        setattr(estimator, name, np.array(weights[name], dtype=own.dtype, order="C").reshape(own.shape))


@contextmanager
def any_classes(estimator: Any) -> Iterator[None]:
    """Let `partial_fit` take batches that lack classes, within the context.

    With `warm_start`, a perceptron refuses them. Its `fit` needs that option, so it cannot just be removed.
    """
    if not (
        isinstance(estimator, MLPClassifier) and estimator.warm_start and hasattr(estimator, "partial_fit")
    ):
        yield
        return
    estimator.partial_fit = partial(_partial_fit, estimator)
    try:
        yield
    finally:
        del estimator.partial_fit


def _partial_fit(estimator: Any, *args: Any, **options: Any) -> Any:
    before, estimator.warm_start = estimator.warm_start, False
    try:
        return type(estimator).partial_fit(estimator, *args, **options)
    finally:
        estimator.warm_start = before


class EstimatorModel:
    """A model that calls `partial_fit` of an estimator for each batch, or else `fit` with `warm_start`."""

    def __init__(
        self,
        estimator: Any,
        features: int,
        arguments: Mapping[str, Any] | None = None,
        task: str = "classification",
        outputs: int = 1,
        scale: Sequence[Sequence[float]] | None = None,
        fit: Any = None,
        seed: int = 0,
        classes: Sequence[str] | None = None,
        evaluate: Any = None,
        standard: Sequence[Sequence[Sequence[float]]] = (),
    ) -> None:
        """
        Args:
            estimator: an estimator, which is copied, or a class or function that is called with `arguments`.
            features: the number of values in a sample.
            task: `classification`, `regression` or `multilabel`.
            outputs: the number of classes, or of numbers to predict.
            scale: the means and deviations of the numbers to predict. A perceptron learns standardised ones.
            fit: a function that gets the estimator and the batches, and trains for one epoch.
            seed: the estimator's `random_state`, unless it has one.
            classes: the names of the classes, which the estimator gets instead of their numbers.
            evaluate: a function that gets the estimator and the batches, and tests; see `as_metrics`.
            standard: the means and deviations for each step of a pipeline that needs them; see `Steps`.

        Raises:
            TypeError: the estimator cannot go on training, or is for another task.
        """
        given = as_definition(estimator)
        given = given if isinstance(given, BaseEstimator) else given(**with_objects(dict(arguments or {})))
        self._steps: Steps | None = None
        if isinstance(given, Pipeline):
            scales = iter(standard)
            self._steps = Steps(given, features, seed, lambda _: _next_scale(scales))
            given, features = self._steps.last, self._steps.features
        self._task, self._outputs, self._fit = task, outputs, as_definition(fit)
        self._evaluate = as_definition(evaluate)
        self._labels = np.arange(outputs) if classes is None else as_labels(classes)
        self._blank = self._fitted(clone(given), features, seed)
        standardises = hasattr(self._blank, "coefs_") and getattr(given, "loss", "") != "poisson"
        self._mean, self._deviation = np.array(scale if scale and standardises else (0.0, 1.0))
        if hasattr(given, "n_features_in_"):  # its training continues
            load_weights(self._blank, weights_of(given))
            self._mean, self._deviation = 0.0, 1.0
        self.estimator = copy.deepcopy(self._blank)

    @property
    def scales_target(self) -> bool:
        """True if the estimator learns standardised numbers."""
        return bool(np.any(self._mean != 0) or np.any(self._deviation != 1))

    def _fitted(self, estimator: Any, features: int, seed: int) -> Any:
        """Fit an estimator to zeros, since scikit-learn makes the weights with the first data."""
        options, name = estimator.get_params(), type(estimator).__name__
        if "warm_start" not in options:
            raise TypeError(f"{name} cannot go on training from a mean of weights; {_SUITABLE}")
        if is_classifier(estimator) == (self._task == "regression"):
            raise TypeError(
                f"{name} is not for the task {self._task}; change the model, or the option 'task'"
            )
        if options.get("random_state", 0) is None:
            estimator.set_params(random_state=seed % 2**32)
        size = options["batch_size"] if isinstance(options.get("batch_size"), int) else 2
        y: Any = np.tile(self._labels, size)
        if self._task != "classification":
            y = np.ones((len(y), self._outputs) if self._outputs > 1 else len(y))
        x = np.zeros((len(y), features))
        if hasattr(estimator, "partial_fit"):
            estimator.partial_fit(x, y, **({"classes": self._labels} if is_classifier(estimator) else {}))
        else:
            estimator.set_params(warm_start=True).fit(x, y)
        if "coef_" in (weights := weights_of(estimator)):
            load_weights(estimator, {name: np.zeros_like(each) for name, each in weights.items()})
        return estimator

    def get_params(self) -> dict[str, Any]:
        return weights_of(self.estimator)

    def set_params(self, params: Mapping[str, Any]) -> None:
        """Continue with other weights. The optimiser begins anew, except for its count of steps."""
        self.load_state_dict({"params": params, "steps": getattr(self.estimator, "t_", None)})

    def state_dict(self) -> dict[str, Any]:
        return {"params": self.get_params(), "steps": getattr(self.estimator, "t_", None)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.estimator = copy.deepcopy(self._blank)
        load_weights(self.estimator, state_dict["params"])
        if state_dict["steps"] is not None:
            self.estimator.t_ = state_dict["steps"]

    def train(self, data: Iterable[tuple[Any, Any]], **_: Any) -> dict[str, float]:
        if self._task == "classification":
            data = ((x, self._labels[y]) for x, y in data)
        if self._fit is not None:
            with any_classes(self.estimator):
                result = self._fit(self.estimator, [(self._inputs(x), y) for x, y in data])
            return dict(result) if isinstance(result, Mapping) else {}
        scaled = self._task == "regression"
        batches = ((self._inputs(x), (y - self._mean) / self._deviation if scaled else y) for x, y in data)
        if hasattr(self.estimator, "partial_fit"):
            with any_classes(self.estimator):
                for x, y in batches:
                    check_cancelled()
                    self.estimator.partial_fit(x, y)
        elif every := list(batches):
            x, y = map(np.concatenate, zip(*every, strict=True))
            # `fit` would drop the classes that this client lacks, so each gets a sample without weight
            absent = y[:0] if scaled else np.setdiff1d(self._labels, y)
            weights = np.concatenate([np.ones(len(y)), np.zeros(len(absent))])
            if len(absent):
                if getattr(self._blank, "class_weight", None) == "balanced":  # would divide by that weight
                    weights[: len(y)] = compute_sample_weight("balanced", y)
                    self.estimator.set_params(class_weight=None)
                x, y = np.pad(x, ((0, len(absent)), (0, 0))), np.concatenate([y, absent])
            self.estimator.fit(x, y, sample_weight=weights)
        return {}

    def test(self, data: Iterable[tuple[Any, Any]]) -> dict[str, float]:
        """Return the `accuracy` of classes, and the `loss`: the cross entropy, or the mean squared error."""
        if self._evaluate is not None:
            named = self._task == "classification"
            batches = [(_flat(x), self._labels[y] if named else y) for x, y in data]
            return as_metrics(self._evaluate(self.unwrapped(), batches), self._task) if batches else {}
        found = [(self.scores(x), y) for x, y in data]
        if not found:
            return {}
        scores, y = map(np.concatenate, zip(*found, strict=True))
        if self._task == "regression":
            return {"loss": float(np.mean((scores.reshape(y.shape) - y) ** 2))}
        if self._task == "multilabel":
            right, correct = np.where(y, scores, 1 - scores), (scores > 0.5) == y
        else:
            right, correct = scores[np.arange(len(y)), y], scores.argmax(axis=1) == y
        return {"accuracy": float(correct.mean()), "loss": float(-np.log(right.clip(1e-15)).mean())}

    def scores(self, x: Any) -> Any:
        """Return the predicted numbers, or the probabilities. Without these, return a softmax of margins."""
        if self._task == "regression":
            return self.estimator.predict(self._inputs(x)) * self._deviation + self._mean
        order = np.argsort(np.argsort(self._labels))  # scikit-learn sorts the classes
        if hasattr(self.estimator, "predict_proba"):
            return self.estimator.predict_proba(self._inputs(x))[:, order]
        margins = self.estimator.decision_function(self._inputs(x))
        margins = np.column_stack([np.zeros(len(margins)), margins]) if margins.ndim == 1 else margins
        return np.exp(margins - np.logaddexp.reduce(margins, axis=1, keepdims=True))[:, order]

    def unwrapped(self) -> Any:
        """Return a copy of the estimator, or of its pipeline, that predicts in the real unit."""
        estimator = copy.deepcopy(self.estimator)
        if hasattr(estimator, "coefs_"):
            estimator.coefs_[-1] *= self._deviation
            estimator.intercepts_[-1] = estimator.intercepts_[-1] * self._deviation + self._mean
        return estimator if self._steps is None else self._steps.around(estimator)

    def _inputs(self, x: Any) -> Any:
        return _flat(x) if self._steps is None else self._steps(x)


def _next_scale(scales: Iterator[Any]) -> Any:
    for scale in scales:
        return scale
    raise ValueError("the pipeline has more scalers and imputers than there are scales in 'standard'")


def _flat(x: Any) -> Any:
    return np.asarray(x, dtype=np.float64).reshape(len(x), -1)
