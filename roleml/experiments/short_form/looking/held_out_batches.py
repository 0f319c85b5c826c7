"""The trial of loaders for validation and test whose batches have one sample, as torch's have by default.

That size suits whole scans. It does not suit a loss that compares samples, such as that of a Cox regression.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

from roleml.core.actor import rng_state
from roleml.experiments.short_form.looking.models import choose_model, framework_for, trial_of
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import REBATCHED_PARTS
from roleml.library.data.data import Data

#: the errors of a model or a loss that gets a batch of the wrong size
_FAILURES = (ArithmeticError, AssertionError, LookupError, RuntimeError, TypeError, ValueError)
#: the number of samples whose single losses are compared
_COMPARED_SAMPLES = 8
#: the number of larger batches that are tried, since the first ones may lack a rare event
_TRIED_BATCHES = 8


def with_held_out_batch_sizes(plan: Plan) -> Plan:
    """Return `plan` with the run's batch size for each part whose batches of one do not suit the model."""
    options = plan.options
    data = None if options.model is None or options.script else plan.data
    if data is None or data.source.layout is None:
        return plan
    own_size = data.source.held_out_batch_size
    parts = [part for part in ("validation", "test") if own_size(data.indices(part)) == 1]
    if not parts:
        return plan
    try:
        arguments = choose_model(plan).arguments
    except TypeError, ValueError:  # `decide` reports it
        return plan
    trial = trial_of(plan)
    with rng_state.preserved():
        model = framework_for(trial).scratch_model(trial, arguments)
        parts = [part for part in parts if model is not None and _needs_larger_batches(model, data, part)]
    return plan.assuming(**{REBATCHED_PARTS: parts}) if parts else plan


def _needs_larger_batches(model: Any, data: Data, part: str) -> bool:
    """Return True if batches of one fail or give a constant loss, and the run's batches do not."""
    batches = data.silenced().batches(part)
    size = data.options.batch_size
    positions = list(range(min(len(batches), size * _TRIED_BATCHES)))
    singles = [[position] for position in positions]
    losses = (_loss_of(model, [batch]) for batch in batches.load(singles[:_COMPARED_SAMPLES]))
    constant = next(losses, None)
    if constant is not None:
        other = next((loss for loss in losses if not _are_close(loss, constant)), constant)
        if other is not None and other != constant:
            return False
    for begin in range(0, len(positions), size):
        joined = _loss_of(model, batches.load([positions[begin : begin + size]]))
        if joined is not None and not _are_close(joined, constant):
            # the user's own test may need several samples, as an AUC does, but not in one batch
            apart = _loss_of(model, batches.load(singles[begin : begin + size]))
            return apart is None or _are_close(apart, constant)
    return False


def _loss_of(model: Any, batches: Iterable[Any]) -> float | None:
    """Test a model. Return None if that fails or the loss is not finite, and 0 if it reports no loss."""
    try:
        loss = float(model.test(list(batches)).get("loss", 0))
    except _FAILURES:
        return None
    return loss if math.isfinite(loss) else None


def _are_close(first: float | None, second: float | None) -> bool:
    """Return True if both losses exist, and differ only by rounding."""
    return (
        first is not None and second is not None and math.isclose(first, second, rel_tol=1e-5, abs_tol=1e-6)
    )
