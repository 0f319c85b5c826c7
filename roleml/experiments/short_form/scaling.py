"""The decision whether a model learns the standardised numbers of a regression, or the real ones."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.experiments.short_form.plan import Plan
from roleml.library.models.arrays import as_array
from roleml.shared.errors import option_error

__all__ = ["own_training", "predicts_target", "scale_of"]

#: losses of differences, which work on standardised numbers too
_OF_DIFFERENCES = (None, "mse", "mae", "huber")
#: the number of batches on which a module is tried
_BATCHES = 8
#: A module counts as trained if its squared error is below this share of that of its alternatives.
_BETTER = 0.8


def scale_of(plan: Plan, is_trained: Callable[[], bool], *, wraps: bool) -> list[list[float]] | None:
    """Return the means and deviations that convert a model's outputs to the target's unit, or None.

    Args:
        is_trained: tells whether the model predicts the real numbers already.
        wraps: True if `fit` and `loss` would get the converted outputs, as they do of a torch module.

    Raises:
        ValueError: the option `scale_target`, or the model of `start_from`, does not fit the others.
    """
    options = plan.options
    if plan.schema.task != "regression":
        plan.refuse({"scale_target"}, f"on the task {plan.schema.task}")
        return None
    seen_by, is_raw = own_training(plan), plan.is_raw
    if plan.earlier is not None and plan.earlier.schema.task == "regression":
        scale: list[list[float]] | None = plan.earlier.scale
        learnt = f"has learnt {'standardised' if scale else 'the real'} numbers"
        if options.scale_target not in (None, bool(scale)):
            raise option_error(
                "scale_target", f"does not fit the model of 'start_from', which {learnt}; remove it"
            )
        if scale and (is_raw or (seen_by and (options.script or not wraps))):
            raise option_error(
                "start_from",
                f"has a model that {learnt}, and {'raw' if is_raw else seen_by!r} trains on the "
                "real ones; train the first model with 'scale_target: false'",
            )
        return scale
    if options.scale_target and seen_by:
        raise option_error(
            "scale_target", f"does not fit {seen_by!r}, which gets the real numbers; remove one of them"
        )
    if is_raw:
        if options.scale_target:
            raise option_error(
                "scale_target", "has no effect on raw batches; scale the target in the dataset"
            )
        return None
    if seen_by or options.scale_target is False or (options.scale_target is None and is_trained()):
        return None
    return [list(plan.schema.target_mean), [each or 1.0 for each in plan.schema.target_std]]


def own_training(plan: Plan) -> str | None:
    """Return the option whose code sees the outputs of the model, if there is one."""
    options = plan.options
    own = {"script": options.script, "fit": options.fit, "loss": options.loss not in _OF_DIFFERENCES}
    return next((name for name, given in own.items() if given), None)


def predicts_target(plan: Plan, make: Callable[[], Any]) -> bool:
    """Tell whether a model's own outputs fit the target better than zeros do, and than converted ones."""
    if plan.data is None:
        return False
    model = make()
    if not model.has_scores:
        return False
    with rng_state.seeded("sample"):  # items, samplers and transforms may draw numbers
        batches = list(islice(plan.data.batches("train"), _BATCHES))
    outputs = np.concatenate([as_array(model.scores(x)).reshape(len(y), -1) for x, y in batches])
    y = np.concatenate([as_array(y).reshape(len(y), -1) for _, y in batches])
    if outputs.shape != y.shape or y.shape[1] != len(plan.schema.target_mean):
        return False
    mean, deviation = (
        np.array(plan.schema.target_mean),
        np.array([each or 1.0 for each in plan.schema.target_std]),
    )
    own, *others = (
        np.mean(((each - y) / deviation) ** 2) for each in (outputs, 0, outputs * deviation + mean)
    )
    return bool(own < _BETTER * min(others))
