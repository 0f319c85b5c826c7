"""A measurement of the offset and the factor that a module applies to the results of its layers."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from roleml.library.models.torch.trial import FAILURES, eagerly
from roleml.library.models.torch.wrapped import ModuleModel

__all__ = ["OutputUnit", "measure_output_unit"]

#: the layers whose results are a module's raw predictions
_LAYERS = (
    *(nn.Linear, nn.Bilinear, nn.Embedding, nn.EmbeddingBag),
    *(nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.ConvTranspose1d, nn.ConvTranspose2d, nn.ConvTranspose3d),
)


class OutputUnit(NamedTuple):
    """The conversion in a module whose outputs are `offsets + factor * the result of its layers`.

    A module that ends with a layer has offsets of 0, and a factor of 1.
    """

    #: the outputs if all layers return 0, with a row for each sample
    offsets: npt.NDArray[np.float64]
    #: the mean change of the outputs if the layers return 1 instead. It is 0 if no layer has an effect.
    factor: float


def measure_output_unit(model: ModuleModel, batches: Sequence[Any]) -> OutputUnit | None:
    """Measure the conversion on batches of inputs. Return None if the module needs its layers' real results.

    The results of the layers are replaced in forward hooks, so the module's weights do not change.
    """
    try:
        offsets, called = _outputs_with_constant_layers(model, batches, ones=())
        first_offsets = offsets[: len(batches[0])]
        factors = []
        # A sum of several heads has the factor 1 for its last head, and their mean has it for all heads.
        for layers in (called[-1:], called):
            outputs, _ = _outputs_with_constant_layers(model, batches[:1], ones=set(layers))
            factors.append(float(np.mean(abs(outputs - first_offsets))))
    except FAILURES:
        return None
    if not np.isfinite(offsets).all():
        return None
    effective = [factor for factor in factors if 0 < factor < np.inf]
    return OutputUnit(offsets, min(effective, key=lambda factor: abs(np.log(factor)), default=0.0))


def _outputs_with_constant_layers(
    model: ModuleModel, batches: Sequence[Any], ones: Collection[nn.Module]
) -> tuple[npt.NDArray[np.float64], list[nn.Module]]:
    """Let the layers in `ones` return 1, and all others 0. Return the outputs, and the layers as called."""
    called = []

    def replace_result(layer: nn.Module, _: Any, result: torch.Tensor) -> torch.Tensor:
        called.append(layer)
        return torch.full_like(result, float(layer in ones))

    with eagerly(), ExitStack() as hooks:
        for layer in model.module.modules():
            if isinstance(layer, _LAYERS):
                hooks.callback(layer.register_forward_hook(replace_result).remove)
        outputs = [model.scores(x).reshape(len(x), -1).numpy() for x in batches]
    return np.concatenate(outputs), called
