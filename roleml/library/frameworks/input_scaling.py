"""The scale of a model's inputs, and the messages about a table whose numbers RoleML standardises."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import blocks
from roleml.library.data.common.schema import Input, moments
from roleml.library.data.data import Data
from roleml.library.frameworks.trial import Trial
from roleml.library.models.arrays import as_array

STANDARDISED = (
    "the table's numbers are standardised; if the model expects the raw values, write 'normalize: false'"
)


def measure_inputs(data: Data, preprocess: Callable[[Any], Any]) -> list[list[float]]:
    """Return the means and deviations of the training inputs of all clients, after `preprocess`."""
    samples = data.silenced().share("train")
    inputs = (samples.finish(samples.read(indices)[0]) for indices in blocks(np.arange(len(samples))))
    return list(moments(map(preprocess, inputs))[1:])


def standardised_columns(trial: Trial) -> list[Input]:
    """Return the columns that a model gets standardised."""
    normalize = trial.reading.get("normalize") if trial.data is None else trial.data.options.normalize
    if normalize is False:
        return []
    return [column for column in trial.schema.inputs if column.kind in ("number", "date")]


@advisory("the scaling of the inputs")
def double_scaling_warnings(trial: Trial, untrained: Iterator[Any]) -> Iterator[str]:
    """Yield a warning if a model's `untrained` tensors hold the scales of standardised columns."""
    columns = standardised_columns(trial)
    mean = np.array([column.mean for column in columns])
    deviation = np.array([column.std or 1.0 for column in columns])
    # Only scales far from 0 and 1 do harm, and only these differ from the constants of other layers.
    telling = []
    if (abs(mean) > deviation).any() and not np.allclose(mean, 1, atol=deviation / 2):
        telling.append(mean)
    if (deviation > 3).any():
        telling.append(deviation)
    if not telling:
        return
    constants = [as_array(each).ravel() for each in untrained if np.prod(each.shape) == len(columns)]
    if any((abs(each - scale) < deviation / 2).all() for each in constants for scale in telling):
        yield (
            "the table's numbers are standardised, and the model standardises them again with statistics of "
            "the raw values; write 'normalize: false'"
        )
