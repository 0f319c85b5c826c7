"""Helpers for the values in a model's parameters: NumPy arrays and torch tensors, also nested ones."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.shared.errors import option_error


def named(params: Any) -> Mapping[str, Any]:
    """Return a model's parameters as a mapping from names to values.

    A mapping is returned as it is. The items of a list or tuple get the names "0", "1" and so on. Anything
    else, such as a single array, gives `{}`.
    """
    if isinstance(params, list | tuple):
        return {str(i): value for i, value in enumerate(params)}
    if not isinstance(params, Mapping):
        return {}
    return params


def leaves(value: Any) -> Iterator[Any]:
    """Yield the innermost values of nested mappings, lists and tuples, in order.

    For example, `{"a": [1, 2], "b": 3}` gives 1, 2 and 3. An array counts as one value.
    """
    if isinstance(value, Mapping):
        for item in value.values():
            yield from leaves(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from leaves(item)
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
    """Convert a value to a NumPy array. A torch tensor may be on any device.

    Floating-point tensors of fewer than 32 bits become float32, since NumPy has no bfloat16.
    """
    if is_tensor(value):
        if value.dtype.is_floating_point and value.element_size() < 4:
            value = value.float()
        return np.asarray(value.numpy(force=True))
    return np.asarray(value)


def as_like(array: npt.NDArray[Any], like: Any) -> Any:
    """Convert a NumPy array back to the type of the model parameter `like`.

    If `like` is a torch tensor, the result is a tensor on its device. The result gets the dtype of `like`
    only if that is floating-point, so a mean of integers is not truncated. Such a float64 mean stays on the
    CPU, since not every device has float64.
    """
    if is_tensor(like):
        import torch

        tensor = torch.from_numpy(np.asarray(array, order="C"))  # keeps arrays without dimensions
        if like.dtype.is_floating_point:
            return tensor.to(like.dtype).to(like.device)
        if tensor.dtype == torch.float64:
            return tensor
        return tensor.to(like.device)
    dtype = np.asarray(like).dtype
    if np.issubdtype(dtype, np.floating):
        return array.astype(dtype)
    return array


def as_labels(classes: Sequence[str]) -> Any:
    """Convert class names to an array of the labels that they spell: integers, booleans or strings.

    For example, `["1", "2"]` gives `[1, 2]`, and `["false", "true"]` gives `[False, True]`.
    """
    if set(classes) == {"false", "true"}:
        return np.array(classes) == "true"
    are_integers = all(name.removeprefix("-").isdecimal() and str(int(name)) == name for name in classes)
    if are_integers:
        return np.array([int(name) for name in classes])
    return np.array(classes)


def as_metrics(result: Any, task: str) -> dict[str, float]:
    """Convert the result of a user's `evaluate` function to a dict of metrics.

    `result` may be a mapping of numbers, or `(loss, mapping)`. Unless `task` is "regression", it may also be
    `(loss, accuracy)`.

    Raises:
        TypeError: the meaning of the result is not evident.
    """
    if isinstance(result, tuple) and len(result) == 2:
        if isinstance(result[1], Mapping):
            result = {"loss": result[0], **result[1]}
        elif task != "regression":
            result = {"loss": result[0], "accuracy": result[1]}
    if not isinstance(result, Mapping) or not all(is_numeric(value) for value in result.values()):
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


def is_image_shape(shape: tuple[int, ...]) -> bool:
    """Return True if one sample's target of this shape is an image or a volume, and not a set of columns.

    A small target with two axes, such as a forecast of several quantities, counts as columns.
    """
    return (len(shape) > 2 and sum(size > 1 for size in shape) > 1) or (
        len(shape) == 2 and shape[0] * shape[1] > 1024
    )


def one_hot_axis_of(model: Any, scores: Any) -> int | None:
    """Return the axis along which a model's labels are one-hot or soft, or None if each stands for itself.

    The model declares it as `one_hot_axis`. For a class that does not, the `scores` of a batch decide.
    """
    if hasattr(model, "one_hot_axis"):
        declared: int | None = model.one_hot_axis
        return declared
    scores = as_array(scores)
    if are_distributions(scores) and np.allclose(scores.sum(axis=1), 1, rtol=0, atol=1e-6):  # as with 32 bits
        return 1
    return None
