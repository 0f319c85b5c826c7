"""The scale of a model's inputs, and the messages about a table whose numbers RoleML standardises."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from roleml.library.data.data import Data
from roleml.library.data.schema import Input, Schema, moments
from roleml.library.data.sources import blocks
from roleml.library.models.arrays import as_array, is_float
from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.keras import KerasModel, layers_of

STANDARDISED = (
    "the table's numbers are standardised; if the model expects the real ones, write 'normalize: false'"
)


def measure_inputs(data: Data, preprocess: Callable[[Any], Any]) -> list[list[float]]:
    """Return the means and deviations of the training inputs of all clients, after `preprocess`."""
    samples = data.share("train")
    inputs = (samples.finish(samples.read(indices)[0]) for indices in blocks(np.arange(len(samples))))
    return list(moments(map(preprocess, inputs))[1:])


def standardised_columns(schema: Schema, normalize: bool | None) -> list[Input]:
    """Return the columns that a model gets standardised, given the value of the option `normalize`."""
    if normalize is False:
        return []
    return [column for column in schema.inputs if column.kind in ("number", "date")]


def double_scaling_warnings(columns: list[Input], model: Any) -> Iterator[str]:
    """Yield a warning if a model holds the means or deviations of columns that are standardised already."""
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
    constants = [
        as_array(each).ravel() for each in _constants_of(model) if np.prod(each.shape) == len(columns)
    ]
    if any((abs(each - scale) < deviation / 2).all() for each in constants for scale in telling):
        yield (
            "the table's numbers are standardised, and the model standardises them again with the scales of "
            "the real ones; write 'normalize: false'"
        )


def _constants_of(model: Any) -> Iterator[Any]:
    """Yield the untrained tensors with which the user's Keras model or torch module may scale its inputs."""
    if isinstance(model, KerasModel):
        for layer in layers_of(model.network, "Normalization"):
            if layer.built and not layer.invert:
                yield from (layer.mean, layer.variance**0.5)
    elif is_instance_by_name(model, "roleml.library.models.torch.wrapped", "ModuleModel"):
        module = model.module.module if model.scales_target else model.module
        for layer in module.modules():
            for value in (
                *layer.buffers(recurse=False),
                *layer.parameters(recurse=False),
                *vars(layer).values(),
            ):
                is_tensor = is_instance_by_name(value, "torch", "Tensor")
                if is_tensor and is_float(value) and not (value.requires_grad or value.is_sparse):
                    yield value
