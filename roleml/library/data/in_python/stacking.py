"""The samples and labels of the user's objects as arrays, also from several objects at once."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.source import MissingItemError
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.tables.formats import as_cell
from roleml.library.models.arrays import as_array

#: gets the number of an object and positions in it, and returns arrays such as `(x, y)`
ReadObject = Callable[[int, Array], tuple[Array, ...]]


def gather(bounds: Sequence[int], indices: Array, read: ReadObject) -> list[Array]:
    """Read samples that may lie in several objects, and join each array in the order of `indices`.

    `bounds` has the index of each object's first sample, and then the number of all samples. Items that
    turn out to be None are left out, so the arrays may be empty.
    """
    with suppress(MissingItemError):
        return _gather_all(bounds, indices, read)
    first = _gather_all(bounds, np.zeros(1, int), read)  # if it were None, all items would be scanned
    present = [[array[:0] for array in first]]
    for index in blocks(indices, 1):
        with suppress(MissingItemError):
            present.append(_gather_all(bounds, index, read))
    return [np.concatenate(arrays) for arrays in zip(*present, strict=True)]


def _gather_all(bounds: Sequence[int], indices: Array, read: ReadObject) -> list[Array]:
    if len(bounds) == 2 and len(indices):  # one object
        return list(read(0, indices))
    wanted = indices.tolist()  # for the few indices of a batch, Python is faster than NumPy
    first = bisect_right(bounds, min(wanted, default=0)) - 1
    if wanted and max(wanted) < bounds[first + 1]:
        return list(read(first, indices - bounds[first]))
    numbers = np.array([bisect_right(bounds, index) - 1 for index in wanted])
    results = [read(at, indices[numbers == at] - bounds[at]) for at in sorted(set(numbers.tolist()))]
    require_equal_shapes(arrays[0].shape[1:] for arrays in results)
    order = np.argsort(np.argsort(numbers, kind="stable"))
    return [np.concatenate(arrays)[order] for arrays in zip(*results, strict=True)]


def stack_samples(samples: Any, options: ReadOptions) -> Array:
    """Stack arrays, tensors, Pillow images or strings into one array of float32, int64 or strings.

    Images with integer pixels go from 0 to the `white_level` of the options.
    """
    if type(samples) is np.ndarray and samples.dtype == np.float32 and samples.ndim > 1:
        return samples
    if isinstance(samples[0], str):
        return np.array(list(map(str, samples)), object)
    if hasattr(samples[0], "getbands"):
        from roleml.library.data.image_files.pixels import as_pixels  # needs Pillow

        samples = [as_pixels(image, options) for image in samples]
    if not hasattr(samples, "shape"):
        samples = list(map(as_array, samples))
        require_equal_shapes(sample.shape for sample in samples)
    x = as_array(samples)
    if x.ndim == 1:
        x = x[:, None]
    if is_integer_image_batch(x):
        if x.dtype == np.uint16:
            pixel_range = options.pixel_range
        else:
            pixel_range = None
        black, white = np.array(pixel_range or (0, np.iinfo(x.dtype).max), np.float32)
        x = ((x - black) / np.float32((white - black) / options.white_level)).clip(0, options.white_level)
    try:
        return x.astype(np.int64 if x.dtype.kind in "iu" else np.float32, copy=False)
    except (TypeError, ValueError) as error:
        raise ValueError(f"x needs numbers ({error}); pass a DataFrame, which may have categories") from None


def as_label_array(values: Any, classes: list[str] | None) -> Array:
    """Convert labels to an array of numbers, or of strings with None for missing ones.

    With `classes`, class numbers are replaced by these names.
    """
    try:
        labels = as_array(values)
        if labels.dtype == object:
            values = [np.nan if label is None else label for label in labels.tolist()]
            labels = np.array(values)
    except ValueError:  # lists of different lengths
        return np.array(list(map(as_cell, values)), object)
    if labels.dtype.kind not in "fiub":
        if labels.ndim == 1:
            names = map(name_of, labels)
        elif labels.shape[1:] == (1,):
            names = map(as_cell, labels[:, 0])
        else:
            names = map(as_cell, labels)
        return np.array([None if name in ("", "nan", "<NA>") else name for name in names], object)
    if classes and labels.ndim == 1:
        labels = np.array([*classes, None], object)[np.nan_to_num(labels, nan=-1).astype(int)]
    return labels


def is_integer_image_batch(x: Any) -> bool:
    """Return True if `x` is a uint8 or uint16 array with at least three dimensions."""
    return getattr(x, "ndim", 0) > 2 and as_array(x[:1]).dtype in (np.uint8, np.uint16)


def require_equal_shapes(shapes: Iterable[tuple[int, ...]]) -> None:
    """Raise ValueError if the shapes of samples are not all equal."""
    distinct = set(shapes)
    if len(distinct) > 1:
        raise ValueError(
            f"the samples have different shapes, {some(sorted(distinct), 3)}; resize or pad them"
        )
