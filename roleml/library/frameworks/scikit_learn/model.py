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
from roleml.library.frameworks.scikit_learn.consensus import Consensus, alpha_instead_of_c, is_least_squares
from roleml.library.frameworks.scikit_learn.options import build_estimator, has_sklearn_options
from roleml.library.frameworks.scikit_learn.pipelines import Steps
from roleml.library.models.arrays import as_labels, as_metrics
from roleml.library.models.observed import Observe, ObservedBatch
from roleml.library.models.turns import fit_turn
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

_SUITABLE = (
    "use LogisticRegression, LinearRegression, Ridge, SGDClassifier, SGDRegressor, MLPClassifier or "
    "MLPRegressor, or the model 'trees'"
)


def weights_of(estimator: Any) -> dict[str, Any]:
    """Return copies of the coefficients and intercepts of a fitted scikit-learn estimator, by name.

    Raises TypeError if the estimator cannot continue its training from averaged weights.
    """
    options = estimator.get_params()
    name = type(estimator).__name__
    if hasattr(estimator, "coefs_"):
        weights = {}
        for attribute in ("coefs_", "intercepts_"):
            for layer, array in enumerate(getattr(estimator, attribute)):
                weights[f"{attribute}{layer}"] = np.array(array)
        return weights
    if not hasattr(estimator, "coef_") or "warm_start" not in options:
        raise TypeError(f"{name} cannot continue training from averaged weights; {_SUITABLE}")
    _check_uses_given_weights(estimator)
    return _linear_weights(estimator)


def _check_uses_given_weights(estimator: Any) -> None:
    """Raise TypeError if an option makes the estimator ignore the weights from which it should start."""
    options = estimator.get_params()
    if options.get("average"):
        option = "average"
    elif options.get("solver") == "liblinear":
        option = "solver"
    else:
        return
    name = type(estimator).__name__
    raise TypeError(f"{name} ignores the server's weights with {option}={options[option]!r}; remove it")


def _linear_weights(estimator: Any) -> dict[str, Any]:
    """Return copies of the coefficients and the intercepts of a fitted linear model."""
    return {"coef_": np.array(estimator.coef_), "intercept_": np.array(estimator.intercept_, ndmin=1)}


def load_weights(estimator: Any, weights: Mapping[str, Any]) -> None:
    """Copy weights, as `weights_of` returns them, into a fitted estimator."""
    if hasattr(estimator, "coefs_"):
        for attribute in ("coefs_", "intercepts_"):
            for layer, array in enumerate(getattr(estimator, attribute)):
                array[...] = weights[f"{attribute}{layer}"]
        return
    for name in ("coef_", "intercept_"):
        current = np.asarray(getattr(estimator, name))
        setattr(
            estimator, name, np.array(weights[name], dtype=current.dtype, order="C").reshape(current.shape)
        )


@contextmanager
def any_classes(estimator: Any) -> Iterator[None]:
    """Let an `MLPClassifier`'s `partial_fit` accept batches that lack some classes, within the context.

    With `warm_start`, it refuses such batches. Its `fit` needs that option, so the option cannot just be
    removed. Other estimators are not changed.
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
    """Call the estimator's original `partial_fit`, with `warm_start` turned off during the call."""
    warm_start = estimator.warm_start
    estimator.warm_start = False
    try:
        return type(estimator).partial_fit(estimator, *args, **options)
    finally:
        estimator.warm_start = warm_start


class EstimatorModel:
    """A model that calls `partial_fit` of an estimator for each batch, or else fits all batches at once."""

    one_hot_axis = None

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
        consensus: Mapping[str, Any] | None = None,
        class_weights: Sequence[float] | None = None,
    ) -> None:
        """Wrap a copy of a scikit-learn estimator or pipeline, and create its initial weights.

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
            consensus: the options of `Consensus`. Without them, a linear model fits only this client's rows.
            class_weights: a weight for each of the `classes`, which replaces the estimator's `class_weight`.

        Raises:
            TypeError: the estimator cannot go on training, or is for another task.
        """
        template = as_definition(estimator)
        if has_sklearn_options(template):
            template = build_estimator(template, with_objects(dict(arguments or {})))
        elif not isinstance(template, BaseEstimator):
            template = template(**with_objects(dict(arguments or {})))
        self._steps: Steps | None = None
        if isinstance(template, Pipeline):
            scales = iter(standard)
            self._steps = Steps(template, features, seed, lambda _: _next_scale(scales))
            template = self._steps.last
            features = self._steps.features
        self._task = task
        self._outputs = outputs
        self._fit = as_definition(fit)
        self._evaluate = as_definition(evaluate)
        if classes is None:
            self._labels = np.arange(outputs)
        else:
            self._labels = as_labels(classes)
        self._has_closed_form = is_least_squares(template) and fit is None
        #: None unless the model takes part in a fit on all rows
        self.consensus = None if consensus is None else Consensus(template, **consensus)
        self._consensus_with_others = self.consensus if consensus and consensus["clients"] != 1 else None
        blank = clone(template)
        if class_weights is not None:
            blank.set_params(class_weight=dict(zip(self._labels.tolist(), class_weights, strict=True)))
        self._blank = self._initialise_weights(blank, features, seed)
        standardises = hasattr(self._blank, "coefs_") and getattr(template, "loss", "") != "poisson"
        if scale and standardises:
            self._mean, self._deviation = np.array(scale)
        else:
            self._mean, self._deviation = np.array((0.0, 1.0))
        if hasattr(template, "n_features_in_"):  # its training continues
            load_weights(self._blank, self._weights_of(template))
            self._mean = 0.0
            self._deviation = 1.0
        self.estimator = copy.deepcopy(self._blank)

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore a pickled model. Those up to 2fab5f2 lack some attributes."""
        defaults = {"_has_closed_form": False, "consensus": None, "_consensus_with_others": None}
        vars(self).update({**defaults, **state})

    @property
    def scales_target(self) -> bool:
        """True if the regression targets are standardised before the estimator trains on them."""
        return bool(np.any(self._mean != 0) or np.any(self._deviation != 1))

    def _initialise_weights(self, estimator: Any, features: int, seed: int) -> Any:
        """Fit an estimator to all-zero samples so that its weight arrays exist, and return it.

        Scikit-learn creates the weights with the first data. Raises TypeError if the estimator cannot
        continue a training, or is for another task.
        """
        options = estimator.get_params()
        name = type(estimator).__name__
        if self._has_closed_form and options["positive"]:
            raise TypeError(f"the rounds cannot keep the weights of {name} positive; remove that argument")
        if "warm_start" not in options and not self._has_closed_form:
            raise TypeError(f"{name} cannot continue training from averaged weights; {_SUITABLE}")
        if is_classifier(estimator) == (self._task == "regression"):
            raise TypeError(
                f"{name} is not for the task {self._task}; change the model, or the option 'task'"
            )
        _check_uses_given_weights(estimator)
        if options.get("random_state", 0) is None:
            estimator.set_params(random_state=seed % 2**32)
        if isinstance(options.get("batch_size"), int):
            repetitions = options["batch_size"]
        else:
            repetitions = 2
        y: Any = np.tile(self._labels, repetitions)
        if self._task != "classification":
            if self._outputs > 1:
                y = np.ones((len(y), self._outputs))
            else:
                y = np.ones(len(y))
        x = np.zeros((len(y), features))
        if hasattr(estimator, "partial_fit"):
            if is_classifier(estimator):
                fit_options = {"classes": self._labels}
            else:
                fit_options = {}
            estimator.partial_fit(x, y, **fit_options)
        elif self._has_closed_form:
            estimator.fit(x + np.eye(*x.shape), y)  # some solvers divide by the size of the samples
        else:
            with alpha_instead_of_c(estimator):
                estimator.set_params(warm_start=True).fit(x, y)
        weights = self._weights_of(estimator)
        if "coef_" in weights:
            load_weights(estimator, {name: np.zeros_like(array) for name, array in weights.items()})
        return estimator

    def _weights_of(self, estimator: Any) -> dict[str, Any]:
        """Return copies of the weights of a fitted estimator like this model's."""
        if self._has_closed_form:
            return _linear_weights(estimator)
        return weights_of(estimator)

    def get_params(self) -> dict[str, Any]:
        """Return copies of the estimator's coefficients and intercepts, by name."""
        return self._weights_of(self.estimator)

    def set_params(self, params: Mapping[str, Any]) -> None:
        """Replace the estimator's weights. This resets its optimiser, except for the count of steps."""
        self.load_state_dict({"params": params, "steps": getattr(self.estimator, "t_", None)})
        if self._consensus_with_others is not None:
            self._consensus_with_others.has_answered = False

    def state_dict(self) -> dict[str, Any]:
        """Return the weights and the state of their training, for a checkpoint."""
        state = {"params": self.get_params(), "steps": getattr(self.estimator, "t_", None)}
        if self._consensus_with_others is not None:
            state["consensus"] = self._consensus_with_others.state_dict()
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the weights and the count of steps from a checkpoint, into a fresh estimator."""
        self.estimator = copy.deepcopy(self._blank)
        load_weights(self.estimator, state_dict["params"])
        if state_dict["steps"] is not None:
            self.estimator.t_ = state_dict["steps"]
        if self._consensus_with_others is not None and "consensus" in state_dict:
            self._consensus_with_others.load_state_dict(state_dict["consensus"])

    @property
    def reads_round(self) -> bool:
        """True if the user's `fit` trains the model, and so may read `federated.client().round`."""
        return self._fit is not None

    def train(self, data: Iterable[tuple[Any, Any]], **_: Any) -> dict[str, float]:
        """Train for one epoch on batches `(x, y)`. Return the metrics of the user's `fit`, or else `{}`."""
        if self._task == "classification":
            data = ((x, self._labels[y]) for x, y in data)
        if self._fit is not None:
            with any_classes(self.estimator), fit_turn():
                result = self._fit(self.estimator, [(self._preprocess(x), y) for x, y in data])
            if not isinstance(result, Mapping):
                return {}
            return dict(result)
        batches = ((self._preprocess(x), self._training_targets(y)) for x, y in data)
        if hasattr(self.estimator, "partial_fit"):
            with any_classes(self.estimator):
                for x, y in batches:
                    check_cancelled()
                    self.estimator.partial_fit(x, y)
        else:
            with alpha_instead_of_c(self.estimator):
                self._fit_all_at_once(list(batches))
        return {}

    def _training_targets(self, y: Any) -> Any:
        """Standardise the targets of a regression. Class labels are returned as they are."""
        if self._task == "regression":
            if np.ndim(y) > 2 or np.shape(y)[1:] == (1,):  # the targets of windows
                y = y.ravel() if self._outputs == 1 else y.reshape(len(y), -1)
            return (y - self._mean) / self._deviation
        return y

    def _fit_all_at_once(self, batches: Sequence[tuple[Any, Any]]) -> None:
        """Concatenate the batches and call `fit` once, for an estimator without `partial_fit`."""
        if not batches:
            return
        x, y = map(np.concatenate, zip(*batches, strict=True))
        if self._consensus_with_others is not None:
            self._consensus_with_others.train(self.estimator, x, y)
            return
        # `fit` would drop the classes that this client lacks, so each gets a sample without weight
        if self._task == "regression":
            absent_classes = y[:0]
        else:
            absent_classes = np.setdiff1d(self._labels, y)
        weights = np.concatenate([np.ones(len(y)), np.zeros(len(absent_classes))])
        if len(absent_classes):
            if getattr(self._blank, "class_weight", None) == "balanced":  # would divide by that weight
                weights[: len(y)] = compute_sample_weight("balanced", y)
                self.estimator.set_params(class_weight=None)
            x = np.pad(x, ((0, len(absent_classes)), (0, 0)))
            y = np.concatenate([y, absent_classes])
        self.estimator.fit(x, y, sample_weight=weights)

    def test(self, data: Iterable[tuple[Any, Any]]) -> dict[str, float]:
        """Evaluate on batches `(x, y)`. Return the `loss`, and for a classifier also the `accuracy`.

        The loss is the cross entropy, or the mean squared error. A user's `evaluate` function replaces these
        metrics. Without batches, the result is `{}`.
        """
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        if self._evaluate is not None:
            if self._task == "classification":
                data = ((x, self._labels[y]) for x, y in data)
            batches = [(_flatten_samples(x), y) for x, y in data]
            if not batches:
                return {}
            return as_metrics(self._evaluate(self.unwrapped(), batches), self._task)
        scored_batches = [(self.scores(x), y) for x, y in data]
        if observe is not None:
            for scores, y in scored_batches:
                observe(ObservedBatch(y, scores.copy))
        if not scored_batches:
            return {}
        scores, y = map(np.concatenate, zip(*scored_batches, strict=True))
        if self._task == "regression":
            return {"loss": float(np.mean((scores.reshape(y.shape) - y) ** 2))}
        if self._task == "multilabel":
            likelihoods = np.where(y, scores, 1 - scores)
            correct = (scores > 0.5) == y
        else:
            likelihoods = scores[np.arange(len(y)), y]
            correct = scores.argmax(axis=1) == y
        return {"accuracy": float(correct.mean()), "loss": float(-np.log(likelihoods.clip(1e-15)).mean())}

    @property
    def class_order(self) -> Any:
        """The index of each class in the estimator, which sorts its classes."""
        return np.argsort(np.argsort(self._labels))

    def scores(self, x: Any) -> Any:
        """Return the class probabilities for a batch, or the predicted values of a regression.

        For a classifier without `predict_proba`, they are the softmax of its `decision_function`.
        """
        if self._task == "regression":
            return self.estimator.predict(self._preprocess(x)) * self._deviation + self._mean
        order = self.class_order
        if hasattr(self.estimator, "predict_proba"):
            return self.estimator.predict_proba(self._preprocess(x))[:, order]
        margins = self.estimator.decision_function(self._preprocess(x))
        if margins.ndim == 1:
            margins = np.column_stack([np.zeros(len(margins)), margins])
        return np.exp(margins - np.logaddexp.reduce(margins, axis=1, keepdims=True))[:, order]

    def unwrapped(self) -> Any:
        """Return a copy of the trained scikit-learn estimator or pipeline, for use without RoleML.

        If the targets were standardised for training, the copy predicts in their original units.
        """
        estimator = copy.deepcopy(self.estimator)
        if hasattr(estimator, "coefs_"):
            estimator.coefs_[-1] *= self._deviation
            estimator.intercepts_[-1] = estimator.intercepts_[-1] * self._deviation + self._mean
        if self._steps is None:
            return estimator
        return self._steps.around(estimator)

    def _preprocess(self, x: Any) -> Any:
        """Flatten each sample of a batch, and apply the pipeline's preprocessing steps, if any."""
        if self._steps is None:
            return _flatten_samples(x)
        return self._steps(x)


def _next_scale(scales: Iterator[Any]) -> Any:
    """Return the means and deviations for a pipeline's next scaler. Raises ValueError if none are left."""
    for scale in scales:
        return scale
    raise ValueError("the pipeline has more scalers and imputers than there are scales in 'standard'")


def _flatten_samples(x: Any) -> Any:
    """Return a batch as a float64 matrix with one row for each sample."""
    return np.asarray(x, dtype=np.float64).reshape(len(x), -1)
