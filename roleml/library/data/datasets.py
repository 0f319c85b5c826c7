"""Several of the user's datasets or DataLoaders, read as one.

Each epoch reads their items anew.

Items that are one array and one label give batches `(x, y)`, with the preprocessing of arrays. All others
give *raw* batches, which stay as `collate_fn` makes them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from numbers import Number
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.dataset_items import FieldLayout, Items, collate, fields_of, next_draws
from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import Array
from roleml.library.data.strings import name_of
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import IGNORED, RawBatch
from roleml.shared.errors import option_error


def label_without_tensor(label: Any) -> Any:
    """Convert a tensor or array label to a NumPy array, or to a Python number if it is a scalar.

    Return other labels unchanged.
    """
    if not hasattr(label, "shape"):
        return label
    if label.shape:
        return as_array(label)
    return label.item()


class _MissingItemError(ValueError):
    """An item of a dataset is None."""


class Datasets:
    """The concatenation of several datasets or DataLoaders, with the labels found in a first scan.

    Raises:
        ValueError: the options do not fit the items.
    """

    def __init__(self, datasets: Sequence[Any], options: ReadOptions) -> None:
        """Wrap the user's datasets or DataLoaders, and scan their items for fields, shapes and labels.

        Items that are None are left out.
        """
        self._options = options
        #: True if the batches stay as they are
        self.raw = bool(options.raw)
        #: the shapes of one sample's first input; `()` stands for a value that is not an array
        self.shapes: set[tuple[int, ...]] = set()
        #: True if the samples are images of whole numbers, which are scaled unless they are raw
        self.has_pixels = False
        with rng_state.seeded("data"):
            self.each = [Items(each) for each in datasets]
            for items in self.each:  # else one part or client would get the samples of another
                if items.sampler is not None and sum(each.dataset is items.dataset for each in self.each) > 1:
                    items.drop_undrawn_items()
        custom_collate = next((each.collate for each in self.each if each.collate), None)
        self._collate_fns = [each.collate if each.is_loader else custom_collate for each in self.each]
        total_items = sum(map(len, self.each))
        try:
            self._scan_all()
        except _MissingItemError:
            with rng_state.seeded("data"):
                for items in self.each:
                    items.drop_none_items()
            self._scan_all()
        #: the number of items that are None, and so are left out
        self.missing = total_items - sum(map(len, self.each))
        # a `collate_fn` may pad the samples, or mix the labels of only the training part
        dimensions = {getattr(labels[0], "ndim", 0) for labels in self.labels if labels}
        self.raw |= (len(self.shapes) > 1 or len(dimensions) > 1) and custom_collate is not None
        if self.raw and options.raw is False:
            raise option_error("raw", "is false, but the items are not pairs of one array and one label")

    def _scan_all(self) -> None:
        """Scan all datasets, and record their input and target fields, their labels, and if reading is
        random.
        """
        self._offsets = np.cumsum([0, *map(len, self.each)])
        with rng_state.seeded("data"):
            self.layout = self._infer_field_layout()
        with rng_state.seeded("data"):
            draws_without_reading = next_draws()
        with rng_state.seeded("data"):
            #: the labels of each dataset
            self.labels = [self._scan_labels(dataset_index) for dataset_index in range(len(self.each))]
            #: True if reading an item draws random numbers
            self.is_random = next_draws() != draws_without_reading
        if self.is_random and self._options.reader is not None:
            # A site scans only its own datasets, so random labels must not depend on those of other clients.
            for dataset_index in range(1, len(self.each)):
                with rng_state.seeded("data"):
                    self.labels[dataset_index] = self._scan_labels(dataset_index)

    def _read_required_items(self, dataset_index: int, positions: Sequence[int]) -> list[Any]:
        """Return the items at `positions` of one dataset.

        Raise `_MissingItemError` if any of them is None.
        """
        items = self.each[dataset_index].read(positions)
        if any(item is None for item in items):
            raise _MissingItemError("the dataset gives None at random; let it return a sample for each index")
        return items

    @property
    def samplers(self) -> list[str]:
        """The class names of the loaders' samplers, except those that only select a subset or shuffle."""
        return sorted({type(items.sampler).__name__ for items in self.each if items.sampler is not None})

    def classes(self, dataset_index: int) -> list[str] | None:
        """Return the class names of one dataset, or None unless it is torchvision's, with
        unchanged labels.
        """
        dataset = self.each[dataset_index].dataset
        if self._has_torchvision_labels(dataset_index):
            return list(map(name_of, getattr(dataset, "classes", ())))
        return None

    def read_pairs(self, dataset_index: int, positions: Array) -> tuple[Any, list[Any]]:
        """Read the items at `positions` of one dataset, and return `(inputs, labels)`."""
        items = self.each[dataset_index].read(positions.tolist())
        (input_key,) = self.layout.columns
        (target_key,) = self.layout.target
        collate_fn = self._collate_fns[dataset_index]
        if collate_fn is not None:
            fields = fields_of(collate_fn(items))
            return fields[input_key], list(map(label_without_tensor, fields[target_key]))
        return [item[input_key] for item in items], [label_without_tensor(item[target_key]) for item in items]

    def batch(self, indices: Array) -> RawBatch:
        """Read the samples with these indices, and collate them into one batch, without any preprocessing."""
        dataset_indices = self._dataset_indices(indices)
        items = [
            self.each[dataset_index].read([index - self._offsets[dataset_index]])[0]
            for dataset_index, index in zip(dataset_indices, indices, strict=True)
        ]
        return self.layout.split((self._collate_fns[dataset_indices[0]] or collate)(items), len(items))

    def draw_batches(self, indices: Array, batch_size: int, *, drop_last: bool) -> Iterator[list[int]]:
        """Yield one epoch's batches of the samples `indices`, as the samplers of the user's loaders draw
        them.

        Each batch is a list of positions in `indices`. The batches of a custom `batch_sampler` keep their
        size.
        """
        dataset_indices = self._dataset_indices(indices)
        unbatched = []
        batches = []
        for dataset_index in np.unique(dataset_indices):
            places = np.flatnonzero(dataset_indices == dataset_index)
            items = self.each[dataset_index]
            if items.sampler is None:
                unbatched += places.tolist()
                continue
            for draw in items.draw_from(indices[places] - self._offsets[dataset_index]):
                if items.draws_batches:
                    batches.append(places[draw].tolist())
                else:
                    unbatched += places[draw].tolist()
        if len(np.unique(dataset_indices)) > 1:
            np.random.shuffle(unbatched)
        yield from batches
        whole, rest = divmod(len(unbatched), batch_size)
        ends = [*range(batch_size, len(unbatched) + 1, batch_size)]
        if rest and not drop_last:
            if rest == 1 and whole > 0:  # batch normalisation cannot train on one sample
                ends.pop()
            ends.append(len(unbatched))
        yield from (unbatched[begin:end] for begin, end in pairwise([0, *ends]))

    def has_sampler(self, indices: Array) -> bool:
        """Return True if any of these samples comes from a loader with a weighted or custom sampler."""
        return any(self.each[at].sampler is not None for at in np.unique(self._dataset_indices(indices)))

    def raw_labels(self) -> Array | None:
        """Stack the labels of all items into one array, padding integer sequences with -100.

        Return None if the labels are not numbers, or are floating-point arrays of different shapes.
        """
        labels = [label for dataset_labels in self.labels for label in dataset_labels]
        if not all(isinstance(value, np.ndarray | Number) for value in labels):
            return None
        arrays = list(map(np.asarray, labels))
        if any(value.dtype.kind not in "fiub" for value in arrays):
            return None
        if len({value.shape for value in arrays}) == 1:
            return np.stack(arrays)
        if any(value.dtype.kind == "f" for value in arrays):
            return None
        padded = np.full((len(arrays), max(value.size for value in arrays)), IGNORED)
        for row, value in zip(padded, arrays, strict=True):
            row[: value.size] = value.ravel()
        return padded

    def _dataset_indices(self, indices: Array) -> Array:
        """Return, for each index into the concatenated datasets, the number of the dataset that
        contains it.
        """
        return np.searchsorted(self._offsets, indices, side="right") - 1

    def _infer_field_layout(self) -> FieldLayout:
        """Inspect the first item to find out which of its fields are model inputs and which are targets.

        Set `self.raw`, which turns preprocessing off, unless there is exactly one input and one target.
        """
        at = next((at for at, each in enumerate(self.each) if len(each)), None)
        if at is None:
            raise ValueError("the data have no samples")
        items = self.each[at]
        collate_fn = self._collate_fns[at]
        first = self._read_required_items(at, [0])
        keys = list(fields_of(collate_fn(first) if collate_fn else first[0]))
        if collate_fn and len(keys) != len(
            fields_of(collate_fn(self._read_required_items(at, [0, len(items) - 1])))
        ):
            keys = [0]  # the batch is a list of the samples
        layout = FieldLayout.of(keys, self._options)
        self.raw |= (len(layout.columns), len(layout.target)) != (1, 1) or keys == [0]
        return layout

    def _has_torchvision_labels(self, dataset_index: int) -> bool:
        """Return True if a dataset is torchvision's, and no `target_transform` or `collate_fn` changes its
        labels.
        """
        dataset = self.each[dataset_index].dataset
        is_custom = not type(dataset).__module__.startswith("torchvision.")
        return not (
            is_custom or self._collate_fns[dataset_index] or getattr(dataset, "target_transform", None)
        )

    def _scan_labels(self, dataset_index: int) -> list[Any]:
        """Return the labels of all items of one dataset.

        If torchvision's attribute `targets` lists them, read only the first item.
        """
        items = self.each[dataset_index]
        if not len(items):
            return []
        first = self._inspect_item(dataset_index, 0)
        targets = getattr(items.dataset, "targets", None)
        if (
            targets is not None
            and self._has_torchvision_labels(dataset_index)
            and self.layout.target == (1,)
            and type(first) is int
        ):
            return list(as_array(targets)[items.indices].tolist())
        return [first, *(self._inspect_item(dataset_index, position) for position in range(1, len(items)))]

    def _inspect_item(self, dataset_index: int, position: int) -> Any:
        """Read one item of a dataset, record its input's shape, and return its label, or None if that is
        nested.

        Set `self.raw`, which turns preprocessing off, unless the item is one array with one label.
        """
        (item,) = self._read_required_items(dataset_index, [position])
        collate_fn = self._collate_fns[dataset_index]
        if collate_fn:
            item = collate_fn([item])
        inputs, y = self.layout.split(item, 1)
        x: Any = next(iter(inputs.values()), None)
        if collate_fn:
            stacked = [getattr(value, "shape", ())[:1] == (1,) or _is_one_text(value) for value in (x, y)]
            self.raw |= not all(stacked)
            if stacked[0]:
                x = x[0]
            if stacked[1]:
                y = y[0]
        self.raw |= not (_is_array_like(x) and _is_array_like(y))
        self.shapes.add(tuple(getattr(x, "shape", ())))
        self.has_pixels |= hasattr(x, "getbands") or ("uint" in str(getattr(x, "dtype", "")) and x.ndim > 1)
        if hasattr(y, "getbands"):  # a mask as an image of Pillow
            return np.asarray(y)
        is_numbers = self.raw and isinstance(y, list) and all(isinstance(value, Number) for value in y)
        if is_numbers:
            return np.array(y)
        if _is_array_like(y):
            return label_without_tensor(y)
        return None


def _is_one_text(value: Any) -> bool:
    """Return True for a list or tuple that contains exactly one string."""
    return isinstance(value, list | tuple) and len(value) == 1 and isinstance(value[0], str)


def _is_array_like(value: Any) -> bool:
    """Return True if a value could become one array of numbers or strings.

    Mappings, packed sequences, and lists of mappings or of differently shaped tensors cannot.
    """
    if isinstance(value, Mapping) or hasattr(value, "batch_sizes"):
        return False
    if isinstance(value, tuple | list):
        shapes = {tuple(getattr(entry, "shape", ())) for entry in value}
        return len(shapes) <= 1 and not any(isinstance(entry, Mapping) for entry in value)
    return True
