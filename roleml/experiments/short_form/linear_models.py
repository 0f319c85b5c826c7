"""The facts of a run that the clients of a linear model need in order to approach the fit on all rows."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.experiments.short_form.architecture import architecture_of, used_features
from roleml.experiments.short_form.input_scaling import measure_inputs, standardised_columns
from roleml.experiments.short_form.plan import Plan
from roleml.library.architectures import ClientNames, Hierarchy, Local, Pooled, Server
from roleml.library.models.arrays import as_labels
from roleml.library.models.consensus import is_least_squares, is_logistic

#: the features of a run with which the next model is still the mean of the clients' answers
_KEEPING_THE_MEAN = frozenset({"secure-sum", "rounding", "wait-for-lost"})
#: The features that blur updates in the unit of the weights. The pull must then have that unit too, and stay
#: weak enough to undo their errors. Besides, a run with noise must not depend on exact means of the rows.
_BLURRING = frozenset({"noise", "selection"})
#: Clients differ if a class has this many times the share at one of them that it has at another.
_UNEQUAL_SHARES = 2


def consensus_argument(plan: Plan, estimator: Any, steps: Callable[[Any], Any] | None) -> dict[str, Any]:
    """Return the argument `consensus` of an estimator's model, or `{}` if it trains in its own way.

    `steps` is the preprocessing of the estimator's pipeline, if it has one.
    """
    if plan.options.fit or plan.options.script:
        return {}
    trains_alone = isinstance(architecture_of(plan), Local | Pooled)
    keeps_its_own_fit = trains_alone or not plan.decisions.allows_rule("consensus")
    if not is_least_squares(estimator) and (keeps_its_own_fit or not is_logistic(estimator)):
        return {}
    if trains_alone:
        return {"consensus": {"clients": 1}}
    consensus: dict[str, Any] = {"clients": _count_clients(plan), "corrects": _takes_mean_of_all(plan)}
    if _BLURRING.isdisjoint(dict(used_features(plan))):
        consensus |= {"inputs": _input_scale(plan, steps), "rows": plan.schema.samples}
    else:
        consensus["grows"] = False
    stored = plan.decisions.model_arguments.get("consensus", {})
    return {"consensus": consensus | stored}


def class_weight_warnings(plan: Plan, estimator: Any) -> Iterator[str]:
    """Yield a warning if `class_weight="balanced"` may weigh the classes unlike the fit on all rows."""
    is_balanced = is_logistic(estimator) and estimator.class_weight == "balanced"
    if not is_balanced or isinstance(architecture_of(plan), Local | Pooled):
        return
    text = "class_weight='balanced' counts only each client's own rows; to weigh the classes as in all rows"
    data = plan.data
    if data is None:
        yield f"{text}, pass a dict"
        return
    labels = (data.targets.y[data.parts.indices("train", client)] for client in range(plan.clients))
    counts = np.array([np.bincount(y.ravel(), minlength=plan.schema.outputs) for y in labels if len(y)])
    shares = counts / counts.sum(axis=1, keepdims=True)
    if (shares.max(axis=0) > _UNEQUAL_SHARES * shares.min(axis=0)).any():
        totals = counts.sum(axis=0)
        weights = zip(as_labels(plan.schema.classes).tolist(), totals.mean() / totals.clip(1), strict=True)
        entries = ", ".join(f"{label!r}: {weight:.3g}" for label, weight in weights)
        yield f"{text}, write class_weight={{{entries}}}"


def _count_clients(plan: Plan) -> int | str:
    """Return the number of clients that have rows to train on, or its placeholder for real sites."""
    if plan.data is None:
        return ClientNames.COUNT
    return sum(len(plan.data.parts.indices("train", client)) > 0 for client in range(plan.clients))


def _takes_mean_of_all(plan: Plan) -> bool:
    """Tell whether each round waits for all clients, and ends with the plain mean of their answers."""
    architecture = architecture_of(plan)
    has_one_mean = isinstance(architecture, Server) or (
        isinstance(architecture, Hierarchy) and np.max(architecture.steps) == 1
    )
    return bool(has_one_mean) and dict(used_features(plan)).keys() <= _KEEPING_THE_MEAN


def _input_scale(plan: Plan, steps: Callable[[Any], Any] | None) -> list[list[float]] | None:
    """Return the means and deviations of the estimator's inputs, or None if only the sites know them."""
    if steps is None and plan.schema.inputs:
        return _scale_of_table(plan)
    if plan.data is None:
        return None
    with rng_state.seeded("sample"):  # transforms may draw numbers
        return measure_inputs(plan.data, steps or (lambda x: np.reshape(x, (len(x), -1))))


def _scale_of_table(plan: Plan) -> list[list[float]]:
    """Estimate the means and deviations of a table's encoded rows from its schema, which all sites have."""
    normalize = plan.reading.get("normalize") if plan.data is None else plan.data.options.normalize
    standardised = {column.name for column in standardised_columns(plan.schema, normalize)}
    scales = []
    for column in plan.schema.inputs:
        if column.categories:
            share = 1 / column.width
            scale = share, math.sqrt(share * (1 - share))
        elif column.name in standardised:
            scale = 0.0, 1.0
        else:
            scale = column.mean, column.std
        scales += [scale] * column.width
    return [list(values) for values in zip(*scales, strict=True)]
