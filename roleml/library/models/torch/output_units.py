"""A measurement of the offset and the factor that a module applies to the results of its layers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from roleml.library.models.torch.trial import FAILURES, eager_mode
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.models.turns import on_device

#: the layers whose results are a module's raw predictions
_LAYERS = (
    *(nn.Linear, nn.Bilinear, nn.Embedding, nn.EmbeddingBag),
    *(nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.ConvTranspose1d, nn.ConvTranspose2d, nn.ConvTranspose3d),
)
#: a function that writes ones into a layer's result of zeros
_Fill = Callable[[torch.Tensor], None]


class OutputUnit(NamedTuple):
    """The conversion in a module whose outputs are `offsets + factor * the result of its layers`.

    A module that ends with a layer has offsets of 0, and a factor of 1.
    """

    #: the outputs if all layers return 0, with a row for each sample
    offsets: npt.NDArray[np.float64]
    #: the mean change of the outputs if the layers return 1 instead. It is 0 if no layer has an effect.
    factor: float


def measure_output_unit(model: ModuleModel, batches: Sequence[Any]) -> OutputUnit | None:
    """Measure the offset and the factor with which a regression module scales its last layer's output.

    For `forward(x) = 100 + 20 * linear(x)`, they are 100 and 20. The module runs on `batches` of inputs while
    its layers return constants. Return None if it fails then. The module is the same afterwards.
    """
    try:
        with on_device(model), _without_loose_weights(model.module):
            offsets, called = _outputs_with_constant_layers(model, batches)
            factor = _measure_factor(model, batches[0], offsets[: len(batches[0])], called)
    except FAILURES:
        return None
    if not np.isfinite(offsets).all():
        return None
    return OutputUnit(offsets, factor)


def _measure_factor(
    model: ModuleModel, batch: Any, offsets: npt.NDArray[np.float64], called: Sequence[nn.Module]
) -> float:
    """Return by how much a module's outputs change if its layers return 1 instead of 0.

    Args:
        offsets: the outputs for `batch` if all layers return 0.
        called: the layers in the order of their calls.
    """

    def changes(layers: Sequence[nn.Module], fill: _Fill) -> npt.NDArray[np.float64]:
        """Return the absolute change of the module's outputs if `fill` puts ones into those of `layers`.

        The baseline is the module's outputs when all layers return zeros.
        """
        outputs, _ = _outputs_with_constant_layers(model, [batch], set(layers), fill)
        return abs(outputs - offsets)

    factors = []
    # A sum of several heads has the factor 1 for its last head, and their mean has it for all heads.
    for layers in (called[-1:], called):
        # A sum of many results, such as a dot product of embeddings, is large without a conversion.
        for fill in (_set_first_number, _set_first_feature):
            if np.isclose(changes(layers, fill).max(), 1, atol=1e-3):
                return 1.0
        factors.append(float(changes(layers, _set_all).mean()))
    effective = [factor for factor in factors if 0 < factor < np.inf]
    return min(effective, key=lambda factor: abs(np.log(factor)), default=0.0)


def _set_all(result: torch.Tensor) -> None:
    """Set all elements of a layer's output to 1, in place."""
    result.fill_(1)


def _set_first_feature(result: torch.Tensor) -> None:
    """Set index 0 of the last dimension of a layer's output to 1, in place."""
    result[..., 0] = 1


def _set_first_number(result: torch.Tensor) -> None:
    """Set only the very first element of a layer's output to 1, in place."""
    result[(0,) * result.dim()] = 1


def _outputs_with_constant_layers(
    model: ModuleModel, batches: Sequence[Any], filled: Collection[nn.Module] = (), fill: _Fill = _set_all
) -> tuple[npt.NDArray[np.float64], list[nn.Module]]:
    """Run a model on batches while its linear, convolution and embedding layers return zeros.

    For the layers in `filled`, the function `fill` sets some of these zeros to 1. Return the model's outputs,
    and the layers in the order of their calls.
    """
    called = []

    def replace_result(layer: nn.Module, _: Any, result: torch.Tensor) -> torch.Tensor:
        """Record a layer's call, and replace its output with zeros, or with ones where asked (a hook)."""
        called.append(layer)
        constant = torch.zeros_like(result)
        if layer in filled:
            fill(constant)
        return constant

    with eager_mode(), ExitStack() as hooks:
        for layer in model.module.modules():
            if isinstance(layer, _LAYERS):
                hooks.callback(layer.register_forward_hook(replace_result).remove)
        outputs = [model.scores(x).reshape(len(x), -1).numpy() for x in batches]
    return np.concatenate(outputs), called


@contextmanager
def _without_loose_weights(module: nn.Module) -> Iterator[None]:
    """Zero the trainable parameters outside of standard layers, such as `w` in `x @ w`, in the context.

    They are learnt like a layer, so they must not be taken for a scaling of the output. A parameter whose
    values all have one sign may be such a scaling, and stays.
    """
    with ExitStack() as restoring:
        for layer in module.modules():
            if isinstance(layer, _LAYERS):
                continue
            for weight in layer.parameters(recurse=False):
                if weight.requires_grad and (weight > 0).any() and (weight < 0).any():
                    restoring.callback(setattr, weight, "data", weight.data)
                    weight.data = torch.zeros_like(weight)
        yield
