"""Functions that compare, change and measure the parameters of models.

Parameters are numbers, arrays or tensors, or nested mappings and lists of them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import numpy as np

from roleml.library.compat import declared
from roleml.library.models.arrays import as_array, as_like, is_float, is_numeric, is_tensor, leaves, named

__all__ = ["fitted", "has_nan", "is_unchanged", "moved", "not_finite", "size_of", "views_of"]


def fitted(update: Any, model: Any, name: str = "", *, unchecked: Collection[str] = ()) -> Any:
    """Return a client's update, converted to the types of the server's model. Neither is modified.

    The entries named in `unchecked` may have any value.

    Raises:
        ValueError: names, shapes or types differ from the model, or a value is not finite.
    """
    where = repr(name) if name else "the update"
    if isinstance(model, Mapping):
        _require(isinstance(update, Mapping), where, f"is a {_type(update)}, not a mapping of names")
        missing = [key for key in model if key not in update]
        _require(not missing, where, f"lacks {_listed(missing)}")
        unknown = [key for key in update if key not in model]
        _require(not unknown, where, f"has {_listed(unknown)}, which the server's model does not have")
        return {
            key: update[key]
            if key in unchecked
            else fitted(update[key], value, f"{name}.{key}" if name else str(key))
            for key, value in model.items()
        }
    if isinstance(model, list | tuple):
        same = isinstance(update, list | tuple) and len(update) == len(model)
        _require(same, where, f"is not a list of {len(model)} values as in the server's model")
        return [fitted(update[i], value, f"{name}[{i}]") for i, value in enumerate(model)]
    if not is_numeric(model):
        _require(type(update) is type(model), where, f"is a {_type(update)}, not a {_type(model)}")
        return update
    same = is_numeric(update) and is_tensor(update) == is_tensor(model)
    _require(same, where, f"is a {_type(update)}, not a {_type(model)} as in the server's model")
    return _fitted_numbers(update, model, where)


def _fitted_numbers(update: Any, model: Any, where: str) -> Any:
    array, wanted = as_array(update), as_array(model)
    if array.dtype.kind not in "fiub":  # without `_require`: the name of a type takes long to write
        raise ValueError(f"{where} holds {array.dtype}, not real numbers")
    if array.shape != wanted.shape:
        raise ValueError(f"{where} has the shape {array.shape}, and the server's model {wanted.shape}")
    if wanted.dtype.kind == "f" and array.dtype != wanted.dtype:
        with np.errstate(over="ignore"):  # values out of range become infinite, and are rejected below
            array = array.astype(wanted.dtype)
        update = as_like(array, model)
    # attention masks contain infinities, which are the same in all models
    finite = np.isfinite(array).all() or (np.isfinite(array) | (array == wanted)).all()
    _require(finite, where, "has values that are not finite numbers")
    return update


def is_unchanged(update: Any, model: Any) -> bool:
    """Tell whether an update that `fitted` has returned has the numbers of the model."""
    pairs = zip(leaves(update), leaves(model), strict=False)
    same = [np.array_equal(as_array(new), as_array(old)) for new, old in pairs if is_numeric(old)]
    return bool(same) and all(same)


def moved(model: Any, before: Any, after: Any, weight: float, statistics: Collection[str] = ()) -> Any:
    """Apply the change between two other models to a model: `model + weight * (after - before)`.

    The `statistics` become a mean, with this weight for those of `after`, since a sum can make a variance
    negative. Counters and other integers are not changed.
    """
    if isinstance(model, Mapping):
        return {
            key: moved(value, value if key in statistics else before[key], after[key], weight)
            for key, value in model.items()
        }
    if isinstance(model, list | tuple):
        return list(moved(named(model), named(before), named(after), weight, statistics).values())
    if not is_numeric(model) or as_array(model).dtype.kind != "f":
        return model
    if np.array_equal(as_array(after), as_array(before)):
        return model  # a mask has infinities, whose difference is not a number
    if is_tensor(model):  # an answer arrives on the CPU
        before, after = before.to(model.device), after.to(model.device)
    return model + weight * (after - before)


def has_nan(params: Any) -> bool:
    """Tell whether parameters have a NaN. An infinity may be intended, as in an attention mask."""
    return any(is_float(leaf) and np.isnan(as_array(leaf)).any() for leaf in leaves(params))


def not_finite(params: Any) -> set[Any]:
    """Return the names of the entries with a float that is infinite or NaN."""
    return {
        name
        for name, value in (named(params) or {"": params}).items()
        if any(is_float(leaf) and not np.isfinite(as_array(leaf)).all() for leaf in leaves(value))
    }


def size_of(value: Any) -> int:
    """Return the total size of all arrays and tensors in a value, in bytes."""
    if isinstance(value, Mapping):
        return sum(size_of(each) for each in value.values())
    if isinstance(value, list | tuple):
        return sum(size_of(each) for each in value)
    return value.nbytes if isinstance(value, np.ndarray | np.generic) or is_tensor(value) else 0


def views_of(model: Any) -> dict[str, Any] | None:
    """Return `get_params()` as views that change with the model. None unless it is a dict of tensors."""
    if not declared(model, "allows_views"):
        return None
    own = model.params_in_place()
    return {name: each.detach() for name, each in own.items()} if all(map(is_tensor, own.values())) else None


def _type(value: Any) -> str:
    return type(value).__name__


def _listed(names: list[Any]) -> str:
    shown = ", ".join(repr(name) for name in names[:3])
    return shown if len(names) <= 3 else f"{shown} and {len(names) - 3} more"


def _require(condition: Any, where: str, text: str) -> None:
    if not condition:
        raise ValueError(f"{where} {text}")
