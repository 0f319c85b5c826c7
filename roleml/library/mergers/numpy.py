"""Averages of models that are dicts of NumPy arrays or torch tensors.

The result does not depend on the order in which the models arrive, so runs with the same seed have identical
weights. See `exact` for the method and its limits.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt

from roleml.library.declarations import declared
from roleml.library.mergers.base import WeightedMerger
from roleml.library.mergers.exact import ArraySum
from roleml.library.models.arrays import as_array, as_like, is_tensor
from roleml.shared.collections.merger import CumulativeValueMerger, ValueMerger

Arrays = Mapping[str, npt.NDArray[Any]]


class ArrayDictSum:
    """The weighted sum of dicts of arrays.

    The first dict defines the keys, shapes and types. Additional keys of later dicts are ignored. A dict that
    does not match is rejected before any of it is added. The memory does not depend on the number of dicts.
    """

    converts_plainly = True
    """True if `value` may convert the sums one by one, which takes less memory."""

    def __init__(self) -> None:
        self._sums: dict[str, ArraySum] = {}
        #: for each name something of the type of the first value, without its content
        self._like: dict[str, Any] = {}
        self._empty = True

    adds_any = "arrays"
    """The values that `add` takes as they are. Others may then add them, and pass the sum to `add_parts`."""

    def add(self, values: Arrays, weight: float = 1.0) -> None:
        """
        Raises:
            KeyError: an array of the first dict is missing.
            ValueError: an array has another shape than in the first dict.
            TypeError: an array does not contain real numbers, or `values` is not a dict.
        """
        require_dict(values)
        names = list(values) if self._empty else list(self._sums)
        if missing := [name for name in names if name not in values]:
            raise KeyError(f"cannot merge: {missing} missing, which the first value had; got {list(values)}")
        arrays = {name: as_array(values[name]) for name in names}
        for name, array in arrays.items():
            if array.dtype.kind not in "fiub":
                raise TypeError(f"cannot merge {name!r}: it holds {array.dtype}, not real numbers")
            if not self._empty and array.shape != self._sums[name].shape:
                raise ValueError(
                    f"cannot merge {name!r}: its shape is {array.shape}, but the first value's is "
                    f"{self._sums[name].shape}"
                )
        if self._empty:
            self._sums = {name: ArraySum(array.shape) for name, array in arrays.items()}
            self._like = {name: _empty_like(values[name]) for name in names}
            self._empty = False
        for name, array in arrays.items():
            self._sums[name].add(array, weight)

    def value(self, divisor: float = 1.0) -> dict[str, npt.NDArray[Any]]:
        """Return new arrays or tensors, as in the first dict. Integers and booleans become float64."""
        if not declared(self, "converts_plainly"):
            return self.as_first(self.arrays(divisor))
        return {name: self._converted(name, divisor) for name in self._sums}

    def _converted(self, name: str, divisor: float) -> Any:
        """Return one entry of `value`. For float32, it needs no array in full precision."""
        like = self._like[name]
        is_single = str(like.dtype).removeprefix("torch.") == "float32"
        array = self._sums[name].value(divisor, np.float32 if is_single else np.float64)
        return array if is_single and not is_tensor(like) else self.as_first({name: array})[name]

    def arrays(self, divisor: float = 1.0) -> dict[str, npt.NDArray[np.float64]]:
        """Return the sums in full precision, whatever the first dict contains."""
        return {name: total.value(divisor) for name, total in self._sums.items()}

    def as_first(self, arrays: Arrays) -> dict[str, Any]:
        """Convert arrays to tensors and float types where the first dict had them."""
        # an average that overflows the narrower type becomes infinite, without an error
        with np.errstate(over="ignore"):
            return {name: as_like(array, self._like[name]) for name, array in arrays.items()}

    def parts(self) -> dict[str, Any]:
        """Return the sums without rounding, for `add_parts`. They have 16 bytes for each number."""
        parts = {name: total.parts() for name, total in self._sums.items()}
        high, low = ({name: pair[i] for name, pair in parts.items()} for i in (0, 1))
        return {"high": high, "low": low, "like": dict(self._like)}

    def add_parts(self, parts: Mapping[str, Any]) -> None:
        """Add all terms of another sum, given its `parts`. Raises the errors of `add`."""
        like = dict(parts["like"]) if self._empty else self._like
        ArrayDictSum.add(self, parts["high"])  # they are arrays, whatever the terms were
        if any(map(np.any, parts["low"].values())):  # most sums of float32 have no rounding error
            ArrayDictSum.add(self, parts["low"])
        self._like = like

    def floats(self) -> set[str]:
        """Return the names of the arrays that the first dict had in a float type."""
        return {name for name, like in self._like.items() if as_array(like).dtype.kind == "f"}


class ArrayDictAverager(ValueMerger[Arrays, dict[str, npt.NDArray[Any]]]):
    """The mean of all pushed dicts, or `{}` without any. For key-value pairs, use `make_kv_merger`."""

    merges_only_models = True
    """True if this very class needs dicts of arrays. Others get whatever a trainer returns."""
    is_plain_mean = True
    """True if one mean of all models may replace the single ones, as it does with `secure-sum`."""
    needs_numbers = True
    """True if a single NaN would spoil the result, so that a model with one is left out."""

    new_sum: ClassVar[type[ArrayDictSum]] = ArrayDictSum

    def __init__(self) -> None:
        self._sum = self.new_sum()
        self._count = 0

    def push(self, value: Arrays) -> None:
        self._sum.add(value)
        self._count += 1

    def push_sum(self, parts: Mapping[str, Any], weights: Sequence[float]) -> None:
        """Push several dicts, given the `parts` of their sum, in which each has the weight 1."""
        self._sum.add_parts(parts)
        self._count += len(weights)

    def merge(self) -> dict[str, npt.NDArray[Any]]:
        return self._sum.value(self._count or 1)


class ArrayDictCumulator(CumulativeValueMerger[Arrays]):
    """The element-wise sum of all pushed dicts, or `None` without any."""

    merges_only_models = True
    new_sum: ClassVar[type[ArrayDictSum]] = ArrayDictSum

    def __init__(self) -> None:
        super().__init__()
        self._sum = self.new_sum()
        self._pushed = False

    def push(self, value: Arrays) -> None:
        self._sum.add(value)
        self._pushed = True

    def cumulate(self, current: Arrays, new: Arrays) -> Arrays:
        """Return the sum of two dicts, without a change to the running sum. `push` does not use this."""
        pair = self.new_sum()
        pair.add(current)
        pair.add(new)
        return pair.value()

    def merge(self) -> dict[str, npt.NDArray[Any]] | None:
        return self._sum.value() if self._pushed else None


class WeightedArrayDictAverager[Key](WeightedMerger[Key, Arrays, dict[str, npt.NDArray[Any]]]):
    """The weighted mean `sum(w[k] * v[k]) / sum(w[k])` over the keys that arrived, or `{}` without any.

    With numbers of samples as weights, this is the server's step of FedAvg: McMahan et al.,
    "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017
    (arXiv:1602.05629), algorithm 1. `merge` raises `ZeroDivisionError` if the sum of the weights is 0.
    """

    merges_only_models = True
    is_plain_mean = True
    needs_numbers = True
    new_sum: ClassVar[type[ArrayDictSum]] = ArrayDictSum

    def __init__(self, weights: Mapping[Key, float]) -> None:
        super().__init__(weights)
        self._sum = self.new_sum()
        self._arrived: list[float] = []

    def _push(self, key: Key, value: Arrays) -> None:
        weight = weight_of(self.weights, key)
        self._sum.add(value, weight)
        self._arrived.append(weight)

    def push_sum(self, parts: Mapping[str, Any], weights: Sequence[float]) -> None:
        """Push several dicts, given the `parts` of their sum, and their weights in it."""
        self._sum.add_parts(parts)
        self._arrived += weights

    def merge(self) -> dict[str, npt.NDArray[Any]]:
        return self._sum.value(total_weight(self._arrived)) if self._arrived else {}


def require_dict(model: Any) -> None:
    """Raise TypeError unless `model` is a dict, for example if a client's `train` returns nothing."""
    if not isinstance(model, Mapping):
        raise TypeError(f"cannot merge a {type(model).__name__}: a model is a dict of names to arrays")


def weight_of(weights: Mapping[Any, Any], key: Any) -> float:
    """Return the weight of a client. Raises TypeError or ValueError unless it is a finite number."""
    try:
        weight = float(weights[key])
    except TypeError, ValueError:
        raise TypeError(f"the weight of {key} must be a number, not {weights[key]!r}") from None
    if not math.isfinite(weight):
        raise ValueError(f"the weight of {key} is {weight}; it must be finite")
    return weight


def total_weight(weights: list[float]) -> float:
    """Return the sum, rounded only once, so that it does not depend on the order."""
    total = math.fsum(weights)
    if not total:
        raise ZeroDivisionError(f"the weights of the {len(weights)} values that arrived add up to 0")
    return total


def _empty_like(value: Any) -> Any:
    return value.new_empty(0) if is_tensor(value) else np.empty(0, np.asarray(value).dtype)
