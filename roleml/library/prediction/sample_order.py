"""The check that each row of a module's outputs belongs to one sample.

The shape alone does not tell that. A module that has time in its first dimension returns as many rows as
there are samples whenever the sequences are as long as the batch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.models.arrays import as_array

#: the share of the largest output by which rounding may change an output, by the bytes of its type
_ROUNDING = {2: 5e-2, 4: 1e-3}


def follows_order_of_samples(outputs_for: Callable[[Sequence[int]], Any], size: int) -> bool:
    """Tell whether the rows of a module's outputs change places when the samples of its batch do.

    Outputs that are random pass, since they prove nothing.

    Args:
        outputs_for: returns the outputs for a batch of the samples at some positions.
        size: the number of samples in the batch.
    """
    positions = list(range(size)) if size > 1 else [0, 0]
    with rng_state.seeded("sample"):
        outputs = _arrays_in(outputs_for(positions))
        rotated = _arrays_in(outputs_for(positions[-1:] + positions[:-1]))
        if _are_close([np.roll(each, 1, axis=0) for each in outputs], rotated):
            return True
        return not _are_close(outputs, _arrays_in(outputs_for(positions)))


def _arrays_in(outputs: Any) -> list[Any]:
    """Return the tensors among some outputs, except for single numbers and lists of detections."""
    if isinstance(outputs, Mapping):
        outputs = list(outputs.values())
    elif isinstance(outputs, list) and all(isinstance(each, Mapping) for each in outputs):
        return []
    if isinstance(outputs, tuple | list):
        return [array for each in outputs for array in _arrays_in(each)]
    return [as_array(outputs)] if getattr(outputs, "shape", None) else []


def _are_close(first: Sequence[Any], second: Sequence[Any]) -> bool:
    if [each.shape for each in first] != [each.shape for each in second]:
        return False
    for one, other in zip(first, second, strict=True):
        largest = np.abs(one[np.isfinite(one)].astype(float)).max(initial=0)
        tolerance = _ROUNDING.get(one.itemsize, _ROUNDING[4]) * largest
        if not np.allclose(one, other, rtol=0, atol=tolerance, equal_nan=True):
            return False
    return True
