"""The mergers of `numpy`, for torch state dicts. Only dense tensors are accepted.

A merger reads a pushed state dict and does not keep it: `state_dict()` returns the live tensors of a model,
which may still be training. Merged values are new tensors, with the type and device of the first dict.
Integers, such as the batch counter of batch normalisation, become float64, and `load_state_dict` casts them
back.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch

from roleml.library.mergers.numpy import (
    ArrayDictAverager,
    ArrayDictCumulator,
    ArrayDictSum,
    WeightedArrayDictAverager,
    require_dict,
)


class StateDictSum(ArrayDictSum):
    """An `ArrayDictSum` of dense tensors."""

    adds_any = "tensors"

    def add(self, values: Mapping[str, Any], weight: float = 1.0) -> None:
        """Work like `ArrayDictSum.add`, but raise TypeError for anything but a dense tensor."""
        require_dict(values)
        for name, tensor in values.items():
            if not isinstance(tensor, torch.Tensor):
                raise TypeError(
                    f"cannot merge {name!r}: it is a {type(tensor).__name__}, not a tensor; for arrays there "
                    "are the mergers in the module 'numpy' beside this one"
                )
            if tensor.layout is not torch.strided:
                raise TypeError(
                    f"cannot merge {name!r}: it is a {tensor.layout}, not a dense tensor (see to_dense)"
                )
        super().add(values, weight)


class TorchStateDictAverager(ArrayDictAverager):
    """The mean of all pushed state dicts, or `{}` without any."""

    merges_only_models = True
    new_sum = StateDictSum


class WeightedTorchStateDictAverager[Key](WeightedArrayDictAverager[Key]):
    """The weighted mean `sum(w[k] * v[k]) / sum(w[k])` over the keys that arrived, or `{}` without any.

    `merge` raises `ZeroDivisionError` if the sum of the weights is 0.
    """

    merges_only_models = True
    new_sum = StateDictSum


class TorchStateDictCumulator(ArrayDictCumulator):
    """The element-wise sum of all pushed state dicts, or `None` without any."""

    merges_only_models = True
    new_sum = StateDictSum
