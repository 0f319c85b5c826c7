"""The outputs of a model for made-up samples. They tell whether a later program has built the same model.

Weights also fit a network with another activation, and a pipeline with other steps.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from roleml.library.data.preparation import Preparation
from roleml.library.models.arrays import as_array

_SAMPLES, _MOST_NUMBERS = 4, 64
#: for the rounding of other devices and versions: a share of the outputs' range, and an amount
_SHARE, _AMOUNT = 0.01, 0.001


def fingerprint(model: Any, preparation: Preparation, *, whole: bool) -> list[float] | None:
    """Return some outputs, or None if they are random or not finite. With `whole`, samples are integers."""
    first, second = (_outputs(model, preparation, whole) for _ in range(2))
    return first if first == second and np.isfinite(first).all() else None


def matches(saved: Sequence[float], model: Any, preparation: Preparation, *, whole: bool) -> bool:
    """Tell whether a model has this fingerprint."""
    found = _outputs(model, preparation, whole)
    tolerance = _AMOUNT + _SHARE * np.ptp(saved)
    return len(found) == len(saved) and np.allclose(found, saved, rtol=_AMOUNT, atol=tolerance)


def _outputs(model: Any, preparation: Preparation, whole: bool) -> list[float]:
    schema = preparation.schema
    steps = np.arange(1, _SAMPLES * math.prod(schema.shape) + 1, dtype=float)
    x = (steps**2 * math.sqrt(2) % 1).reshape(_SAMPLES, *schema.shape)  # as if random, from 0 to 1
    if schema.inputs and preparation.options.normalize is False:
        widths = [each.width for each in schema.inputs]
        mean, deviation = np.repeat([(each.mean, each.std) for each in schema.inputs], widths, axis=0).T
        x = mean + x * deviation
    with np.errstate(all="ignore"):
        scores = as_array(model.scores(x.round().astype(np.int64) if whole else x.astype(np.float32)))
    scores = scores.reshape(_SAMPLES, -1)
    if not schema.classes and scores.shape[1] == len(schema.target_mean):
        scores = (scores.astype(float) - schema.target_mean) / [each or 1.0 for each in schema.target_std]
    chosen = scores.ravel()[:: math.ceil(scores.size / _MOST_NUMBERS)].astype(float)
    if schema.classes:
        chosen = np.log(chosen.clip(1e-30))
    return list(chosen.tolist())
