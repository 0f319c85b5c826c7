"""An array with a value for each sample, which the options `by` and `group` take in place of a column."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import name_of
from roleml.shared.errors import option_error
from roleml.shared.named import UNSAVED

#: how Python, NumPy and pandas print a missing value
_MISSING = ("None", "nan", "NaT", "<NA>")
_PREFIX = f"{UNSAVED}array#"


class SampleValues(str):
    """The values of an array. As a string, it is their checksum, so settings and caches never hold them."""

    #: the name of each sample's value, or None
    names: Array

    @staticmethod
    def of(option: str, values: Any) -> SampleValues:
        """Convert a list, an array, a tensor or a Series. Raise ValueError if it has several dimensions."""
        names = value_names(option, values)
        digest = hashlib.sha256(json.dumps(names.tolist()).encode())
        converted = SampleValues(f"{_PREFIX}{digest.hexdigest()[:16]}")
        converted.names = names
        return converted

    def __repr__(self) -> str:
        return "an array"


def is_array_of_values(option_value: object) -> bool:
    """Return True for `SampleValues`, and for the checksum that a run has stored in their place."""
    return isinstance(option_value, str) and option_value.startswith(_PREFIX)


def value_names(option: str, values: Any) -> Array:
    """Return an option's values as strings, such as "7" for 7.0, with None for a missing one."""
    if hasattr(values, "detach"):
        values = values.detach().cpu()
    # NumPy would turn NaN into a word in a list that also has strings
    array = np.asarray(values) if hasattr(values, "__array__") else np.array(list(values), object)
    if array.shape[1:] not in ((), (1,)):
        raise option_error(option, f"has the shape {array.shape}; pass one value for each sample")
    if array.dtype == object:
        return np.array(list(map(_name_or_none, array.ravel())), object)
    distinct, places = np.unique(array.ravel(), return_inverse=True)
    names: Array = np.array(list(map(_name_or_none, distinct)), object)
    return names.take(places)


def _name_or_none(value: Any) -> str | None:
    if getattr(value, "ndim", None) == 0 and not isinstance(value, np.generic):  # an item of a tensor
        value = value.item()
    name = name_of(value).strip()
    is_missing = name in _MISSING and not isinstance(value, str)
    return None if is_missing or not name else name
