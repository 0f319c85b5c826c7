"""The facts of a run that the clients of a linear model need in order to approach the fit on all rows."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.conductor.clients import ClientNames
from roleml.library.frameworks.input_scaling import measure_inputs, standardised_columns
from roleml.library.frameworks.scikit_learn.consensus import (
    is_least_squares,
    is_logistic,
    is_poisson,
    penalises_mean_loss,
)
from roleml.library.frameworks.scikit_learn.local_problem import Array
from roleml.library.frameworks.scikit_learn.options import FOR_ALL_ROUNDS, UNTIL_CONVERGED
from roleml.library.frameworks.trial import Trial
from roleml.library.models.arrays import as_labels
from roleml.shared.errors import option_error

#: the features of a run with which the next model is still the mean of the clients' answers
_KEEPING_THE_MEAN = frozenset({"secure-sum", "rounding", "wait-for-lost"})
#: The features that blur updates in the unit of the weights. The pull must then have that unit too, and stay
#: weak enough to undo their errors. Besides, a run with noise must not depend on exact means of the rows.
_BLURRING = frozenset({"noise", "selection"})
#: A weight that the L1 penalty holds at 0 settles faster with a stronger pull.
_LASSO_CURVATURE = 2.0


def consensus_argument(trial: Trial, estimator: Any, steps: Callable[[Any], Any] | None) -> dict[str, Any]:
    """Return the argument `consensus` of an estimator's model, or `{}` if it trains in its own way.

    `steps` is the preprocessing of the estimator's pipeline, if it has one.
    """
    if trial.options.fit or trial.options.script:
        return {}
    trains_alone = trial.rounds.trains_alone
    keeps_its_own_fit = trains_alone or not trial.allows_rule("consensus")
    is_iterative = is_logistic(estimator) or penalises_mean_loss(estimator)
    if not is_least_squares(estimator) and (keeps_its_own_fit or not is_iterative):
        return {}
    if trains_alone:
        return {"consensus": {"clients": 1}}
    consensus: dict[str, Any] = {"clients": _count_clients(trial), "corrects": _choose_corrections(trial)}
    if is_poisson(estimator):
        consensus["curvature"] = _mean_count(trial)
    elif penalises_mean_loss(estimator):
        consensus["curvature"] = _LASSO_CURVATURE
    if _BLURRING.isdisjoint(trial.rounds.features):
        consensus |= {"inputs": _input_scale(trial, steps), "rows": trial.schema.samples}
    else:
        consensus["grows"] = False
    stored = dict(trial.stored.get("consensus", {}))
    if stored.get("corrects") == FOR_ALL_ROUNDS and consensus["corrects"] == UNTIL_CONVERGED:
        del stored["corrects"]  # the run is resumed without its `rounds`
    return {"consensus": consensus | stored}


def _choose_corrections(trial: Trial) -> bool | str:
    """Return the argument `corrects` of `Consensus`."""
    rounds = trial.rounds
    if not (rounds.takes_one_mean and rounds.features <= _KEEPING_THE_MEAN):
        return False
    has_schedule = not isinstance(trial.given.get("epochs", 1), int)
    if "rounds" in trial.given or has_schedule or rounds.has_rounded_updates:
        return FOR_ALL_ROUNDS
    return UNTIL_CONVERGED


def _mean_count(trial: Trial) -> float:
    """Return the mean of a Poisson regression's target, or 1 if it is unknown or noise has to hide it."""
    mean = sum(trial.schema.target_mean)
    return mean if mean > 0 and "noise" not in trial.rounds.features else 1.0


def class_weights_argument(trial: Trial, estimator: Any) -> dict[str, Any]:
    """Return the argument `class_weights`, with which "balanced" counts the rows of all clients, or `{}`.

    Raises:
        ValueError: the run may not know these counts.
    """
    is_balanced = getattr(estimator, "class_weight", None) == "balanced"
    if not is_balanced or trial.schema.task != "classification" or trial.options.script:
        return {}
    if trial.rounds.trains_alone or not trial.allows_rule("class_weights"):
        return {}
    if "class_weights" in trial.stored:
        return {"class_weights": trial.stored["class_weights"]}
    counts = _count_classes(trial)
    return {"class_weights": (counts[counts > 0].mean() / counts.clip(1)).tolist()}


def _count_classes(trial: Trial) -> Array:
    """Return the number of each class's rows at all clients. Raise ValueError if these are not known."""
    data, schema = trial.data, trial.schema
    has_noise = "noise" in trial.rounds.features
    if data is not None and not has_noise:
        data = data.collected()
        return np.bincount(data.labels(data.indices("train")).ravel(), minlength=schema.outputs)
    counts = schema.class_counts
    if counts and (len(counts) != schema.outputs or not all(type(n) is int and n > 0 for n in counts)):
        raise option_error("schema", "has wrong 'class_counts'; write a positive integer for each class")
    if counts:
        return np.array(counts)
    reason = "differential privacy hides" if has_noise else "no study of the sites has shown"
    entries = ", ".join(f"{label!r}: WEIGHT" for label in as_labels(schema.classes).tolist())
    raise option_error(
        "model",
        f"has class_weight='balanced', which needs the sizes of all classes, and {reason} them; write "
        f"class_weight={{{entries}}}, or add 'class_counts' to the 'schema'",
    )


def _count_clients(trial: Trial) -> int | str:
    """Return the number of clients that have rows to train on, or its placeholder for real sites."""
    if trial.data is None:
        return ClientNames.COUNT
    return sum(
        len(trial.data.parts.indices("train", client)) > 0 for client in range(len(trial.data.clients))
    )


def _input_scale(trial: Trial, steps: Callable[[Any], Any] | None) -> list[list[float]] | None:
    """Return the means and deviations of the estimator's inputs, or None if only the sites know them."""
    if steps is None and trial.schema.inputs:
        return _scale_of_table(trial)
    if trial.data is None:
        return [[0.0], [1.0]] if trial.reading.get("normalize") else None
    with rng_state.seeded("sample"):  # transforms may draw numbers
        return measure_inputs(trial.data, steps or (lambda x: np.reshape(x, (len(x), -1))))


def _scale_of_table(trial: Trial) -> list[list[float]]:
    """Estimate the means and deviations of a table's encoded rows from its schema, which all sites have."""
    standardised = {column.name for column in standardised_columns(trial)}
    scales = []
    for column in trial.schema.inputs:
        if column.categories:
            share = 1 / column.width
            scale = share, math.sqrt(share * (1 - share))
        elif column.name in standardised:
            scale = 0.0, 1.0
        else:
            scale = column.mean, column.std
        scales += [scale] * column.width
    scales *= trial.schema.window or 1
    return [list(values) for values in zip(*scales, strict=True)]
