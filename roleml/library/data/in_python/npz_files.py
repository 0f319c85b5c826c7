"""The arrays in an `.npz` file: `x` and `y` for each split, and further ones for `by` and `group`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import some


class NpzPair(tuple[Any, ...]):
    """The arrays `(x, y)` of one split in an `.npz` file."""

    file: Path
    #: the file's word for the split, as in `x_train`, or ""
    split: str
    #: the file's arrays that are neither samples nor labels, by their keys in lower case
    others: dict[str, Array]

    def values(self, key: str) -> Array | None:
        """Return this split's array with a key such as `subject`, `subject_test` or `test_subject`."""
        key = key.lower()
        keys = [f"{key}_{self.split}", f"{self.split}_{key}"]
        if self.split in ("", "train"):
            keys.append(key)
        return next((self.others[each] for each in keys if each in self.others), None)


def read_npz(file: Path) -> dict[str, NpzPair]:
    """Return the pairs of a file by the names of their splits. Raise ValueError if labels are missing."""
    with np.load(file) as content:
        arrays = {_keras_array_name(key.lower()): content[key] for key in content}
    suffixes = [key[1:] for key in arrays if key[0] == "x"]
    if not suffixes or any(f"y{suffix}" not in arrays for suffix in suffixes):
        raise ValueError(f"{file} has {some(arrays)}; it needs x and y, or x_train, y_train and so on")
    others = {key: array for key, array in arrays.items() if key[0] not in "xy" or key[1:] not in suffixes}
    pairs = {}
    for suffix in suffixes:
        pair = NpzPair((arrays[f"x{suffix}"], arrays[f"y{suffix}"]))
        pair.file = file
        pair.split = suffix[1:]
        pair.others = others
        pairs[pair.split or "train"] = pair
    return pairs


def _keras_array_name(key: str) -> str:
    """Convert an array name in an `.npz` file from MedMNIST's style to that of Keras.

    `train_images` gives `x_train`, and `train_labels` gives `y_train`. Unknown names stay unchanged.
    """
    part, _, kind = key.rpartition("_")
    axis = {"images": "x", "x": "x", "labels": "y", "y": "y"}.get(kind)
    if axis:
        return f"{axis}_{part}".rstrip("_")
    return key
