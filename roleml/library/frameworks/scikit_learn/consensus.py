"""The training of a linear model whose mean over the clients approaches scikit-learn's fit on all rows.

A mean of complete fits does not: a client that lacks a class sends an arbitrarily low intercept for it. So a
client fits its rows with a *pull* towards the common model, and corrects its answer by how far its last one
was from the mean. That is consensus ADMM, arranged so that the server only takes its usual weighted mean.

The fit on all rows minimises the sum of their losses plus one penalty. Each client takes an equal part of
that penalty, so it need not know how many rows the others have. `Lasso`, `ElasticNet` and `PoissonRegressor`
penalise the mean loss, so each client takes their whole penalty. In a solver, the server applies its L1 part
instead, which gives exact zeros: Boyd et al., "Distributed Optimization and Statistical Learning via the
Alternating Direction Method of Multipliers", 2011, section 7.1.1. A client's first answer already has that
penalty, so its corrections begin with the penalty's gradient. From zero, the server would apply it twice.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from numbers import Real
from typing import Any

import numpy as np
from sklearn.linear_model import ElasticNet, LinearRegression, LogisticRegression, PoissonRegressor, Ridge

from roleml.library.frameworks.scikit_learn.local_problem import Array, LocalProblem
from roleml.library.frameworks.scikit_learn.options import FOR_ALL_ROUNDS, UNTIL_CONVERGED
from roleml.shared.errors import option_error

#: The pulls, for standardised inputs. Each is about a sixth of the largest curvature of its loss.
_LOGISTIC_PULL = 0.04
_SQUARES_PULL = 0.15
#: Without corrections, the pull grows up to this factor. That shrinks the bias of differing clients.
_MOST_GROWTH = 20
#: Least squares on fewer rows for each input are too erratic to be a first answer.
_ROWS_FOR_EACH_INPUT = 3
#: A solver has converged if so many further steps like its last would move it by at most this standard error.
_FURTHER_STEPS = 500
_STANDARD_ERRORS = 0.05
#: The server does not know the residuals of least squares. It assumes this share of the weights' norm.
_RESIDUALS = 0.05
#: Without scales, a step must also be below this share of each weight. Least squares need a smaller one,
#: since their weights tell nothing about the size of their inputs.
_UNSCALED_STEP = 1e-7
_UNSCALED_SQUARES_STEP = 1e-9
#: Without scales, a weight below this share of the largest may belong to an input with huge values.
_TINY_WEIGHT = 1e-3


def is_logistic(estimator: Any) -> bool:
    """Tell whether an estimator has the `fit` of `LogisticRegression`."""
    return getattr(type(estimator), "fit", None) is LogisticRegression.fit


@contextmanager
def alpha_instead_of_c(estimator: Any) -> Iterator[None]:
    """Give a `LogisticRegression` its deprecated `C` as `alpha`, within the context.

    Stored models and runs have `C`, and `fit` would warn of it. Invalid options stay, for `fit` to reject.
    """
    inverse_strength: Any = getattr(estimator, "C", None)
    is_logistic_with_c = (
        is_logistic(estimator) and isinstance(inverse_strength, Real) and float(inverse_strength) > 0
    )
    if not is_logistic_with_c or estimator.alpha != 1:
        yield
        return
    estimator.C, estimator.alpha = "deprecated", 1 / inverse_strength
    try:
        yield
    finally:
        estimator.C, estimator.alpha = inverse_strength, 1.0


def is_least_squares(estimator: Any) -> bool:
    """Tell whether an estimator has the `fit` of `LinearRegression` or `Ridge`."""
    return getattr(type(estimator), "fit", None) in (LinearRegression.fit, Ridge.fit)


def is_poisson(estimator: Any) -> bool:
    """Tell whether an estimator is a `PoissonRegressor` with its usual `fit`."""
    return isinstance(estimator, PoissonRegressor) and type(estimator).fit is PoissonRegressor.fit


def penalises_mean_loss(estimator: Any) -> bool:
    """Tell whether an estimator has the `fit` of `Lasso`, `ElasticNet` or `PoissonRegressor`."""
    return is_poisson(estimator) or getattr(type(estimator), "fit", None) is ElasticNet.fit


class Consensus:
    """The part of one client, or of the server, in fitting a linear model on all rows.

    Its weights are a matrix for standardised inputs, with a column for each output and the intercepts last.
    """

    def __init__(
        self,
        estimator: Any,
        clients: int,
        corrects: bool | str = False,
        inputs: Sequence[Sequence[float]] | None = None,
        rows: int = 0,
        grows: bool = True,
        curvature: float = 1.0,
    ) -> None:
        """Prepare the training. All clients need the same arguments. Raises TypeError for other estimators.

        Args:
            clients: the number of clients that have rows.
            corrects: True if each round takes the mean of all clients. Only then do corrections cancel out.
                With `FOR_ALL_ROUNDS` or `UNTIL_CONVERGED`, the server also treats the rounds as a solver.
            inputs: estimates of the inputs' means and deviations over all clients.
            rows: an estimate of the number of all rows, or 0. Estimates only affect the speed.
            grows: False if the pull must stay constant even without corrections.
            curvature: a factor for the pull, such as the mean count of a Poisson regression.
        """
        self._is_logistic = is_logistic(estimator)
        self._is_poisson = is_poisson(estimator)
        self._penalises_mean = penalises_mean_loss(estimator)
        if not (self._is_logistic or self._penalises_mean or is_least_squares(estimator)):
            suitable = "LogisticRegression, LinearRegression, Ridge, Lasso, ElasticNet or PoissonRegressor"
            raise option_error("consensus", f"needs a {suitable}; remove it", TypeError)
        self.clients = clients
        self.corrects = corrects
        self.is_solver = corrects in (FOR_ALL_ROUNDS, UNTIL_CONVERGED)
        self.has_scales = bool(inputs)
        self._server_shrinks = self.is_solver and self._penalises_mean and clients != 1
        self._grows = grows and not corrects
        self._inputs = inputs or ([0.0], [1.0])
        self._rows = rows
        self._pull = curvature * (_LOGISTIC_PULL if self._is_logistic else _SQUARES_PULL)
        self._turns = 0
        self._last_answer: Array | None = None
        self.has_answered = False
        """True while the estimator has this client's answer, which further epochs must not change."""

    def train(self, estimator: Any, x: Array, y: Array) -> None:
        """Replace the common weights in an estimator by this client's answer, given all of its rows."""
        if self.has_answered:
            return
        is_untrained = not estimator.coef_.any() and not np.any(estimator.intercept_)
        centre = None
        if not (is_untrained and self._can_fit_alone(estimator, x, y)):
            centre = self.standardised_weights(estimator)
            self._step(estimator, x, y)
        elif self._is_poisson:
            _fit_counts_alone(estimator, x, y)
        else:
            estimator.fit(x, y)  # for similar clients, the mean of such fits is nearly the result
        if self._server_shrinks and not self._turns and not self._is_poisson:
            self._last_answer = self._answer_without_l1(estimator, x, y, centre)
        self._turns += 1
        self.has_answered = True

    def _answer_without_l1(self, estimator: Any, x: Array, y: Array, centre: Array | None) -> Array:
        """Return the answer from which the server's `shrink` would make the estimator's weights.

        These were fitted with the L1 penalty, and with a pull towards `centre`, or with none.
        """
        _, deviation = self._input_scale(estimator)
        weights = self.standardised_weights(estimator)
        design = self._design(estimator, x)
        gradient = design.T @ (design @ weights - y.reshape(len(y), -1)) / len(y)
        gradient[:-1] += _penalties(estimator)[1] * weights[:-1] / deviation[:, None] ** 2
        return np.asarray((weights if centre is None else centre) - gradient / self._pull)

    def _design(self, estimator: Any, x: Array) -> Array:
        """Return the standardised inputs, with a last column for the intercept."""
        mean, deviation = self._input_scale(estimator)
        return np.column_stack([(x - mean) / deviation, np.full(len(x), float(estimator.fit_intercept))])

    def _can_fit_alone(self, estimator: Any, x: Array, y: Array) -> bool:
        """Tell whether a client's own fit is a useful answer: it may lack classes, or have too few rows."""
        if self._is_logistic:
            return len(np.unique(y)) == len(estimator.classes_)
        if self._penalises_mean and not self._turns:
            return True
        return not self._is_poisson and bool(len(x) >= _ROWS_FOR_EACH_INPUT * (x.shape[1] + 1))

    def _step(self, estimator: Any, x: Array, y: Array) -> None:
        """Fit the rows with a pull towards the estimator's weights, and give it the corrected result."""
        # 1. Standardise the inputs, so that one pull suits all of them.
        l1, l2 = _penalties(estimator)
        _, deviation = self._input_scale(estimator)
        design = self._design(estimator, x)
        common = self.standardised_weights(estimator)

        # 2. The weighted mean of the clients' corrections is zero.
        correction = np.zeros_like(common)
        pull = self._pull
        if self._grows:
            pull *= min(1 + self._turns / 2, _MOST_GROWTH)
        elif self._last_answer is not None:
            correction = self._last_answer - common

        # 3. Fit the rows. Intercepts have no penalty.
        unit = np.append(1 / deviation, 0)[:, None]
        share = 1.0 if self._penalises_mean else 1 / (self.clients * len(x))
        leaves_l1_to_server = self._server_shrinks and self._turns > 0
        problem = LocalProblem(
            design,
            common - correction,
            pull,
            l1=share * (0.0 if leaves_l1_to_server else l1) * unit,
            l2=share * l2 * unit**2,
            positive=getattr(estimator, "positive", False) and not leaves_l1_to_server,
            is_precise=self.is_solver or self._penalises_mean,
        )
        if self._is_logistic:
            one_hot = y[:, None] == estimator.classes_
            answer = problem.fit_classes(one_hot, _row_weights(estimator, one_hot), common) + correction
        else:
            fit = problem.fit_counts if self._is_poisson else problem.fit_numbers
            answer = fit(y.reshape(len(y), -1), common) + correction
        if self.corrects and self._turns:  # in the first round, other clients may have fitted alone
            self._last_answer = answer

        # 4. Return to the unit of the inputs.
        self._load_standardised(estimator, answer)

    def shrink(self, estimator: Any) -> None:
        """Apply the server's L1 penalty, if it has one, to the mean of the answers in an estimator."""
        if not self._server_shrinks:
            return
        l1, _ = _penalties(estimator)
        _, deviation = self._input_scale(estimator)
        threshold = l1 / (self._pull * deviation[:, None])
        lowest = -np.inf if getattr(estimator, "positive", False) else -threshold
        weights = self.standardised_weights(estimator)
        weights[:-1] -= weights[:-1].clip(lowest, threshold)
        self._load_standardised(estimator, weights)

    def is_negligible_step(self, before: Array, after: Array, rows: float) -> bool:
        """Tell whether two successive means of `standardised_weights` show that a solver is at its end.

        The gradient of the mean loss is about `pull * step`. So at a distance `d` from the fit, no weight is
        off by more than `sqrt(rows * pull * step * d)` standard errors.
        """
        step = abs(after - before)
        is_squares = not (self._is_logistic or self._is_poisson)
        if not self.has_scales:
            share = _UNSCALED_SQUARES_STEP if is_squares else _UNSCALED_STEP
            sizes = abs(after).clip(_TINY_WEIGHT * abs(after).max(axis=0))
            if (step > share * sizes).any():
                return False
        limit = _STANDARD_ERRORS / math.sqrt(max(rows, self._rows, 1) * self._pull * _FURTHER_STEPS)
        unit = _RESIDUALS * np.linalg.norm(after[:-1], axis=0) if is_squares else 1.0
        return bool((np.linalg.norm(step, axis=0) <= limit * unit).all())

    @staticmethod
    def may_have_stalled(weights: Array) -> bool:
        """Tell whether an unscaled input may be so large that the pull does not visibly move its weight."""
        sizes = abs(weights).max(axis=1)
        of_inputs = sizes[:-1]
        return bool((of_inputs[of_inputs > 0] < _TINY_WEIGHT * sizes.max()).any())

    def standardised_weights(self, estimator: Any) -> Array:
        """Return the weights of an estimator as the matrix for standardised inputs."""
        mean, deviation = self._input_scale(estimator)
        coefficients = np.atleast_2d(estimator.coef_)
        return np.vstack([(coefficients * deviation).T, estimator.intercept_ + coefficients @ mean])

    def _load_standardised(self, estimator: Any, weights: Array) -> None:
        """Give an estimator the weights of a matrix like that of `standardised_weights`."""
        mean, deviation = self._input_scale(estimator)
        coefficients = weights[:-1].T / deviation
        estimator.coef_ = coefficients.reshape(estimator.coef_.shape)
        if estimator.fit_intercept:
            estimator.intercept_ = (weights[-1] - coefficients @ mean).reshape(np.shape(estimator.intercept_))

    def _input_scale(self, estimator: Any) -> tuple[Array, Array]:
        """Return the means and divisors of the inputs. The pull is then no weaker than the L2 penalty."""
        l2 = float(np.mean(_penalties(estimator)[1]))
        mean, deviation = np.broadcast_to(self._inputs, (2, estimator.n_features_in_))
        if not estimator.fit_intercept:
            deviation = np.hypot(mean, deviation)
            mean = np.zeros_like(mean)
        is_constant = deviation <= 1e-9 * abs(mean)
        variance = np.where(is_constant, 1.0, deviation**2)
        if self._penalises_mean:
            variance = variance + l2 / self._pull
        elif self._rows:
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


def _fit_counts_alone(estimator: Any, x: Array, y: Array) -> None:
    """Fit a `PoissonRegressor` to one client's rows. Its own `fit` overflows for large inputs.

    A pull with the weight of one event keeps the result finite if the client has hardly any.
    """
    has_intercept = estimator.fit_intercept
    mean = x.mean(axis=0) * has_intercept
    mean_count = max(float(y.mean()), 1 / len(y))
    variance = ((x - mean) ** 2).mean(axis=0) + estimator.alpha / mean_count
    deviation = np.where(variance > (1e-9 * mean) ** 2, np.sqrt(variance), 1.0)
    design = np.column_stack([(x - mean) / deviation, np.full(len(x), float(has_intercept))])
    centre = np.zeros((design.shape[1], 1))
    centre[-1] = math.log(mean_count)
    l2 = estimator.alpha * np.append(1 / deviation**2, 0)[:, None]
    problem = LocalProblem(design, centre, 1 / len(y), np.zeros(1), l2, positive=False, is_precise=True)
    weights = problem.fit_counts(y.reshape(-1, 1), centre).ravel()
    estimator.coef_ = weights[:-1] / deviation
    if has_intercept:
        estimator.intercept_ = weights[-1] - estimator.coef_ @ mean


def _penalties(estimator: Any) -> tuple[float, float | Array]:
    """Return the factors of `|w|` and `w² / 2` that an estimator adds to the sum or mean of all losses."""
    if penalises_mean_loss(estimator):
        ratio = getattr(estimator, "l1_ratio", 0.0)
        return ratio * estimator.alpha, (1 - ratio) * estimator.alpha
    if not is_logistic(estimator):
        return 0.0, np.asarray(getattr(estimator, "alpha", 0.0), float)
    inverse_strength = getattr(estimator, "C", None)
    alpha = 1 / float(inverse_strength) if isinstance(inverse_strength, Real) else estimator.alpha
    ratio = estimator.l1_ratio or 0.0
    return ratio * alpha, (1 - ratio) * alpha


def _row_weights(estimator: Any, one_hot: Array) -> Array:
    """Return each row's weight by the estimator's `class_weight`. "balanced" counts this client's rows.

    The share of a class that the client lacks does not go to its other classes, unlike in a client's lone
    fit. Otherwise, the healthy rows of a site without ill patients would count twice as much as elsewhere.
    """
    if estimator.class_weight == "balanced":
        by_class = len(one_hot) / (one_hot.shape[1] * one_hot.sum(axis=0).clip(1))
    else:
        given = estimator.class_weight or {}
        by_class = np.array([given.get(label, 1.0) for label in estimator.classes_.tolist()])
    return np.asarray(one_hot @ by_class)
