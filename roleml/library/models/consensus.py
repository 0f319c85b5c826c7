"""The training of a linear model whose mean over the clients approaches scikit-learn's fit on all rows.

A mean of complete fits does not: a client that lacks a class sends an arbitrarily low intercept for it. So a
client fits its rows with a *pull* towards the common model, and corrects its answer by how far its last one
was from the mean. That is consensus ADMM, arranged so that the server only takes its usual weighted mean.

The fit on all rows minimises the sum of their losses plus one penalty. Each client takes an equal part of
that penalty, so it need not know how many rows the others have.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
from scipy.optimize import Bounds, minimize
from scipy.special import log_softmax
from sklearn.linear_model import LinearRegression, LogisticRegression, Ridge

from roleml.core.role.helpers import check_cancelled
from roleml.shared.errors import option_error

Array = npt.NDArray[Any]

#: The pulls, for standardised inputs. Each is about a sixth of the largest curvature of its loss.
_LOGISTIC_PULL = 0.04
_SQUARES_PULL = 0.15
#: Without corrections, the pull grows up to this factor. That shrinks the bias of differing clients.
_MOST_GROWTH = 20
#: Least squares on fewer rows for each input are too erratic to be a first answer.
_ROWS_FOR_EACH_INPUT = 3


def is_logistic(estimator: Any) -> bool:
    """Tell whether an estimator has the `fit` of a binary or multinomial `LogisticRegression`."""
    has_its_fit = getattr(type(estimator), "fit", None) is LogisticRegression.fit
    return has_its_fit and getattr(estimator, "multi_class", None) != "ovr"


def is_least_squares(estimator: Any) -> bool:
    """Tell whether an estimator has the `fit` of `LinearRegression` or `Ridge`."""
    return getattr(type(estimator), "fit", None) in (LinearRegression.fit, Ridge.fit)


class Consensus:
    """One client's part in fitting a `LogisticRegression`, `LinearRegression` or `Ridge` on all rows.

    Its weights are a matrix for standardised inputs, with a column for each output and the intercepts last.
    """

    def __init__(
        self,
        estimator: Any,
        clients: int,
        corrects: bool = False,
        inputs: Sequence[Sequence[float]] | None = None,
        rows: int = 0,
        grows: bool = True,
    ) -> None:
        """Prepare the training. All clients need the same arguments. Raises TypeError for other estimators.

        Args:
            clients: the number of clients that have rows.
            corrects: True if each round takes the mean of all clients. Only then do corrections cancel out.
            inputs: estimates of the inputs' means and deviations over all clients.
            rows: an estimate of the number of all rows, or 0. Estimates only affect the speed.
            grows: False if the pull must stay constant even without corrections.
        """
        self._is_logistic = is_logistic(estimator)
        if not self._is_logistic and not is_least_squares(estimator):
            raise option_error(
                "consensus", "needs a LogisticRegression, LinearRegression or Ridge; remove it", TypeError
            )
        self._clients = clients
        self._corrects = corrects
        self._grows = grows and not corrects
        self._inputs = inputs or ([0.0], [1.0])
        self._rows = rows
        self._pull = _LOGISTIC_PULL if self._is_logistic else _SQUARES_PULL
        self._turns = 0
        self._last_answer: Array | None = None
        self.has_answered = False
        """True while the estimator has this client's answer, which further epochs must not change."""

    def train(self, estimator: Any, x: Array, y: Array) -> None:
        """Replace the common weights in an estimator by this client's answer, given all of its rows."""
        if self.has_answered:
            return
        is_untrained = not estimator.coef_.any() and not np.any(estimator.intercept_)
        if is_untrained and self._can_fit_alone(estimator, x, y):
            estimator.fit(x, y)  # for similar clients, the mean of such fits is nearly the result
        else:
            self._step(estimator, x, y)
        self._turns += 1
        self.has_answered = True

    def _can_fit_alone(self, estimator: Any, x: Array, y: Array) -> bool:
        """Tell whether a client has all classes, or for a regression enough rows."""
        if self._is_logistic:
            return len(np.unique(y)) == len(estimator.classes_)
        return bool(len(x) >= _ROWS_FOR_EACH_INPUT * (x.shape[1] + 1))

    def _step(self, estimator: Any, x: Array, y: Array) -> None:
        """Fit the rows with a pull towards the estimator's weights, and give it the corrected result."""
        # 1. Standardise the inputs, so that one pull suits all of them.
        l1, l2 = _penalties(estimator)
        mean, deviation = self._input_scale(estimator, float(np.mean(l2)))
        design = np.column_stack([(x - mean) / deviation, np.full(len(x), float(estimator.fit_intercept))])
        coefficients = np.atleast_2d(estimator.coef_)
        common = np.vstack([(coefficients * deviation).T, estimator.intercept_ + coefficients @ mean])

        # 2. The weighted mean of the clients' corrections is zero.
        correction = np.zeros_like(common)
        pull = self._pull
        if self._grows:
            pull *= min(1 + self._turns / 2, _MOST_GROWTH)
        elif self._last_answer is not None:
            correction = self._last_answer - common

        # 3. Fit the rows. Intercepts have no penalty.
        unit = np.append(1 / deviation, 0)[:, None]
        share = 1 / (self._clients * len(x))
        problem = _LocalProblem(design, common - correction, pull, share * l1 * unit, share * l2 * unit**2)
        if self._is_logistic:
            one_hot = y[:, None] == estimator.classes_
            answer = problem.fit_classes(one_hot, _row_weights(estimator, one_hot), common) + correction
        else:
            answer = problem.fit_numbers(y.reshape(len(y), -1)) + correction
        if self._corrects and self._turns:  # in the first round, other clients may have fitted alone
            self._last_answer = answer

        # 4. Return to the unit of the inputs.
        coefficients = answer[:-1].T / deviation
        estimator.coef_ = coefficients.reshape(estimator.coef_.shape)
        if estimator.fit_intercept:
            estimator.intercept_ = (answer[-1] - coefficients @ mean).reshape(np.shape(estimator.intercept_))

    def _input_scale(self, estimator: Any, l2: float) -> tuple[Array, Array]:
        """Return the means and divisors of the inputs. The pull is then no weaker than the penalty `l2`."""
        mean, deviation = np.broadcast_to(self._inputs, (2, estimator.n_features_in_))
        if not estimator.fit_intercept:
            deviation = np.hypot(mean, deviation)
            mean = np.zeros_like(mean)
        is_constant = deviation <= 1e-9 * abs(mean)
        variance = np.where(is_constant, 1.0, deviation**2)
        if self._rows:
            variance = variance + l2 / (self._rows * self._pull)
        return mean, np.sqrt(variance)

    def state_dict(self) -> dict[str, Any]:
        """Return what the client remembers between rounds, for a checkpoint."""
        return {"turns": self._turns, "last_answer": self._last_answer, "has_answered": self.has_answered}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the result of `state_dict`."""
        self._turns = state_dict["turns"]
        self._last_answer = state_dict["last_answer"]
        self.has_answered = state_dict["has_answered"]


@dataclass(frozen=True)
class _LocalProblem:
    """The weights `w` that minimise `mean loss + l1 |w| + l2 w² / 2 + pull (w - centre)² / 2`."""

    #: the standardised inputs, and a column for the intercept
    design: Array
    centre: Array
    pull: float
    l1: Array
    l2: Array

    def fit_numbers(self, y: Array) -> Array:
        """Return the weights for half the squared error. `y` has a column for each target."""
        gram = self.design.T @ self.design / len(y)
        right_sides = self.design.T @ y / len(y) + self.pull * self.centre
        diagonals = np.broadcast_to(self.l2 + self.pull, right_sides.shape)
        targets = zip(diagonals.T, right_sides.T, strict=True)
        return np.column_stack(
            [np.linalg.solve(gram + np.diag(diagonal), side) for diagonal, side in targets]
        )

    def fit_classes(self, one_hot: Array, row_weights: Array, start: Array) -> Array:
        """Return the weights for the cross entropy. Of two classes, only the second has an output."""
        outputs = start.shape[1]
        shares = row_weights[:, None] / len(one_hot)

        def smooth_part(flat: Array) -> tuple[float, Array]:
            check_cancelled()
            weights = flat.reshape(start.shape)
            logits = np.zeros(one_hot.shape)
            logits[:, -outputs:] = self.design @ weights
            logs = log_softmax(logits, axis=1)
            errors = shares * (np.exp(logs) - one_hot)
            distance = weights - self.centre
            penalty = (self.l2 * weights**2 + self.pull * distance**2).sum() / 2
            value = penalty - (shares * logs)[one_hot].sum()
            gradient = self.design.T @ errors[:, -outputs:] + self.l2 * weights + self.pull * distance
            return value, gradient.ravel()

        l1 = np.broadcast_to(self.l1, start.shape).ravel()
        return _minimise(smooth_part, l1, start.ravel()).reshape(start.shape)


def _minimise(smooth_part: Callable[[Array], tuple[float, Array]], l1: Array, start: Array) -> Array:
    """Minimise `smooth_part(w) + l1 |w|`, where the function returns its value and its gradient."""
    if not l1.any():
        return np.asarray(minimize(smooth_part, start, jac=True, method="L-BFGS-B").x)

    def of_signed_parts(parts: Array) -> tuple[float, Array]:  # in these, the penalty is smooth too
        positive, negative = parts.reshape(2, -1)
        value, gradient = smooth_part(positive - negative)
        return value + float(l1 @ (positive + negative)), np.concatenate([l1 + gradient, l1 - gradient])

    first = np.concatenate([start, -start]).clip(0)
    found = minimize(of_signed_parts, first, jac=True, method="L-BFGS-B", bounds=Bounds(0, np.inf))
    positive, negative = found.x.reshape(2, -1)
    return np.asarray(positive - negative)


def _penalties(estimator: Any) -> tuple[float, float | Array]:
    """Return the factors of `|w|` and `w² / 2` that an estimator adds to the sum of all losses."""
    if not is_logistic(estimator):
        return 0.0, np.asarray(getattr(estimator, "alpha", 0.0), float)
    penalty = getattr(estimator, "penalty", "")  # since scikit-learn 1.8, `l1_ratio` and `C` suffice
    if penalty is None:
        return 0.0, 0.0
    ratio = {"l1": 1.0, "l2": 0.0}.get(penalty, estimator.l1_ratio or 0.0)
    inverse_strength = getattr(estimator, "C", None)
    if isinstance(inverse_strength, str | None):  # since scikit-learn 1.10, `alpha` counts unless `C` is set
        return ratio * estimator.alpha, (1 - ratio) * estimator.alpha
    return ratio / inverse_strength, (1 - ratio) / inverse_strength


def _row_weights(estimator: Any, one_hot: Array) -> Array:
    """Return each row's weight by the estimator's `class_weight`. "balanced" counts this client's rows."""
    if estimator.class_weight == "balanced":
        by_class = len(one_hot) / (one_hot.shape[1] * one_hot.sum(axis=0).clip(1))
    else:
        given = estimator.class_weight or {}
        by_class = np.array([given.get(label, 1.0) for label in estimator.classes_.tolist()])
    return np.asarray(one_hot @ by_class)
