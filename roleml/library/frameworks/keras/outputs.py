"""The meaning of a Keras model's outputs: its last activation, and the unit of a regression."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np

from roleml.library.frameworks.keras.copies import assign, compile_settings_of, values_of
from roleml.library.models.arrays import as_array
from roleml.library.models.elements import is_instance_by_name

#: the name of a result of `with_real_outputs`
_RESCALED = "roleml_rescaled"


def last_activation(network: Any) -> str:
    """Return the activation of a model's last layer, such as "softmax", or else that layer's class."""
    layer = _last_layer(network)
    activation = getattr(layer, "activation", type(layer))
    return str(getattr(activation, "__name__", "")).lower()


def count_outputs(network: Any) -> int | None:
    """Return the number of a model's outputs for each sample, or None if only a call would show it."""
    shape = getattr(network, "output_shape", None)
    if shape is not None:
        return shape[1] if isinstance(shape, tuple) and len(shape) == 2 else None
    is_sequential = is_instance_by_name(network, "keras", "Sequential")
    return getattr(_last_layer(network), "units", None) if is_sequential else None


def _last_layer(network: Any) -> Any:
    layer = network
    while getattr(layer, "layers", None):
        layer = layer.layers[-1]
    return layer


def with_real_outputs(network: Any, x: Any, scale: Sequence[Sequence[float]]) -> Any:
    """Return a compiled model that converts the standardised outputs of `network`, and shares its weights.

    `x` is a batch of inputs, and `scale` has the targets' means and deviations.
    """
    import keras

    mean, deviation = scale
    inputs = keras.Input(x.shape[1:], dtype=x.dtype.name)
    convert = keras.layers.Rescaling(list(deviation), list(mean), dtype="float32")
    rescaled = keras.Model(inputs, convert(network(inputs)), name=_RESCALED)
    rescaled.compile(**compile_settings_of(network))
    return rescaled


def absorb_scale(layer: Any, scale: Sequence[Sequence[float]]) -> None:
    """Change a `Dense` layer's weights so that it converts its outputs with these means and deviations."""
    mean, deviation = np.array(scale, np.float32)
    kernel, bias = values_of(layer.weights)
    assign(layer.weights, [kernel * deviation, bias * deviation + mean])


@contextmanager
def absorbed_scale(layer: Any, scale: Sequence[Sequence[float]]) -> Iterator[None]:
    """Within this context, a `Dense` layer has weights with which it predicts in the targets' unit."""
    before = values_of(layer.weights)
    absorb_scale(layer, scale)
    try:
        yield
    finally:
        assign(layer.weights, before)


def is_output_layer(layer: Any, network: Any, blank: Any) -> bool:
    """Tell whether a `Dense` layer alone makes a model's outputs. `blank` is a batch of zeros."""
    x = np.random.default_rng(0).random(blank.shape).astype(blank.dtype)
    outputs = as_array(network(x)).reshape(len(x), -1)
    if layer.units != outputs.shape[1] or [each.ndim for each in layer.weights] != [2, 1]:
        return False
    constants = -np.arange(1.0, layer.units + 1)
    with absorbed_scale(layer, [list(constants), [0.0] * layer.units]):
        return np.allclose(as_array(network(x)).reshape(outputs.shape), constants)


def split_scale(network: Any) -> tuple[Any, list[list[float]] | None]:
    """Return the model and the scale within a result of `with_real_outputs`, or else `(network, None)`."""
    if network.name != _RESCALED:
        return network, None
    _, inner, convert = network.layers
    return inner, [list(convert.offset), list(convert.scale)]


def ends_with_linear_layer(network: Any, x: Any) -> bool:
    """Tell whether a model's outputs are those of a linear layer, without a limit or a factor.

    If they are, they follow the layer's bias however far it moves. `x` is a batch of inputs.
    """
    import keras

    if isinstance(network, keras.Sequential) and last_activation(network) == "linear":
        return True
    before = as_array(network(x))

    def is_followed(bias: Any, shift: float) -> bool:
        value = np.array(as_array(bias.value))
        bias.assign(value + shift)
        change = (as_array(network(x)) - before) / shift
        bias.assign(value)
        return bool(np.isclose(change, 1, atol=0.01).all(axis=0).any())

    biases = [
        each for each in network.trainable_weights if each.ndim == 1 and each.shape[0] <= before[0].size
    ]
    return any(is_followed(bias, 100) and is_followed(bias, -100) for bias in biases)
