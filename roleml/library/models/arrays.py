"""The values in parameters: arrays of NumPy and tensors of torch, alone or in mappings and lists."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.shared.errors import option_error

__all__ = [
    "are_distributions",
    "as_array",
    "as_labels",
    "as_like",
    "as_metrics",
    "is_float",
    "is_numeric",
    "is_tensor",
    "leaves",
    "named",
]


def named(params: Any) -> Mapping[str, Any]:
    """Return the entries of parameters by name. In a list, the names are "0", "1" and so on."""
    if isinstance(params, list | tuple):
        return {str(i): value for i, value in enumerate(params)}
    return params if isinstance(params, Mapping) else {}


def leaves(value: Any) -> Iterator[Any]:
    """Yield the values in nested mappings and lists, in order."""
    if isinstance(value, Mapping | list | tuple):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from leaves(each)
    else:
        yield value


def is_float(value: Any) -> bool:
    """Tell whether a value is a floating-point number, or an array or tensor of them."""
    if is_tensor(value):
        return bool(value.dtype.is_floating_point)
    return isinstance(value, np.ndarray | np.generic | float) and np.asarray(value).dtype.kind == "f"


def is_numeric(value: Any) -> bool:
    """Tell whether a value is a number, an array or a tensor."""
    return isinstance(value, np.ndarray | np.generic | int | float) or is_tensor(value)


def is_tensor(value: Any) -> bool:
    """Tell whether a value is a torch tensor, without importing torch."""
    return type(value).__module__.partition(".")[0] == "torch"


def as_array(value: Any) -> npt.NDArray[Any]:
    """Convert an array, or a torch tensor on any device, to an array."""
    if is_tensor(value):
        narrow = value.dtype.is_floating_point and value.element_size() < 4  # NumPy has no bfloat16
        return np.asarray((value.float() if narrow else value).numpy(force=True))
    return np.asarray(value)


def as_like(array: npt.NDArray[Any], like: Any) -> Any:
    """Convert a merged array to a tensor if `like` is one, and to its type if that is a float type.

    A mean of integers stays on the CPU, since not every device has float64.
    """
    if is_tensor(like):
        import torch

        tensor = torch.from_numpy(np.asarray(array, order="C"))  # keeps arrays without dimensions
        if like.dtype.is_floating_point:
            return tensor.to(like.dtype).to(like.device)
        return tensor if tensor.dtype == torch.float64 else tensor.to(like.device)
    kind = np.asarray(like).dtype
    return array.astype(kind) if np.issubdtype(kind, np.floating) else array


def as_labels(classes: Sequence[str]) -> Any:
    """Return the names of classes as an array: of whole numbers or booleans, if all names are such."""
    if set(classes) == {"false", "true"}:
        return np.array(classes) == "true"
    whole = all(each.removeprefix("-").isdecimal() and str(int(each)) == each for each in classes)
    return np.array([int(each) for each in classes] if whole else classes)


def as_metrics(result: Any, task: str) -> dict[str, float]:
    """Return the metrics of a user's test function, which returns them by name, or `(loss, accuracy)`.

    Raises:
        TypeError: the meaning of the result is not evident.
    """
    if isinstance(result, tuple) and len(result) == 2:
        if isinstance(result[1], Mapping):
            result = {"loss": result[0], **result[1]}
        elif task != "regression":
            result = {"loss": result[0], "accuracy": result[1]}
    if not isinstance(result, Mapping) or not all(is_numeric(each) for each in result.values()):
        raise option_error(
            "evaluate", f"returns {result!r:.80}; return numbers by name, as in {{'loss': 0.3}}", TypeError
        )
    return {name: float(as_array(value).item()) for name, value in result.items()}


def are_distributions(labels: Any) -> bool:
    """Tell whether labels are one-hot or soft: a probability for each class, in the second dimension."""
    labels = as_array(labels)
    if labels.ndim < 2 or labels.shape[1] < 2:
        return False
    # the tolerance admits probabilities that were rounded to two digits
    return bool((labels >= 0).all() and np.allclose(labels.sum(axis=1), 1, rtol=0, atol=0.03))
