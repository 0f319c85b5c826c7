"""The source of datasets and loaders. Each pass reads their items anew.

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
from roleml.library.data.dataset_items import Items, Layout, collate, fields_of, next_draws
from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import Array, name_of
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import IGNORED, RawBatch
from roleml.shared.errors import option_error

__all__ = ["Datasets", "plain"]


def plain(label: Any) -> Any:
    """Return a label without tensors."""
    if not hasattr(label, "shape"):
        return label
    if label.shape:
        return as_array(label)
    return label.item()


class _MissingItemError(ValueError):
    """An item of a dataset is None."""


class Datasets:
    """The items of several datasets or loaders, one after the other, with the labels that they first had.

    Raises:
        ValueError: the options do not fit the items.
    """

    def __init__(self, given: Sequence[Any], options: ReadOptions) -> None:
        self._options = options
        #: True if the batches stay as they are
        self.raw = bool(options.raw)
        #: the shapes of one sample's first input; `()` stands for a value that is not an array
        self.shapes: set[tuple[int, ...]] = set()
        #: True if the samples are images of whole numbers, which are scaled unless they are raw
        self.has_pixels = False
        with rng_state.seeded("data"):
            self.each = [Items(each) for each in given]
            for items in self.each:  # else one part or client would get the samples of another
                if items.sampler is not None and sum(each.dataset is items.dataset for each in self.each) > 1:
                    items.keep_drawn()
        own = next((each.collate for each in self.each if each.collate), None)
        self._collates = [each.collate if each.is_loader else own for each in self.each]
        before = sum(map(len, self.each))
        try:
            self._survey()
        except _MissingItemError:
            with rng_state.seeded("data"):
                for items in self.each:
                    items.keep_present()
            self._survey()
        #: the number of items that are None, and so are left out
        self.missing = before - sum(map(len, self.each))
        # a `collate_fn` may pad the samples, or mix the labels of only the training part
        dimensions = {getattr(labels[0], "ndim", 0) for labels in self.labels if labels}
        self.raw |= (len(self.shapes) > 1 or len(dimensions) > 1) and own is not None
        if self.raw and options.raw is False:
            raise option_error("raw", "is false, but the items are not pairs of one array and one label")

    def _survey(self) -> None:
        """Find the fields and the labels of the items."""
        self._begins = np.cumsum([0, *map(len, self.each)])
        with rng_state.seeded("data"):
            self.layout = self._layout()
        with rng_state.seeded("data"):
            untouched = next_draws()
        with rng_state.seeded("data"):
            #: the labels of each dataset
            self.labels = [self._scan(at) for at in range(len(self.each))]
            #: True if reading an item draws random numbers
            self.is_random = next_draws() != untouched

    def _present(self, at: int, positions: Sequence[int]) -> list[Any]:
        """Return items for the survey. Raises _MissingItemError if one is None."""
        items = self.each[at].read(positions)
        if any(each is None for each in items):
            raise _MissingItemError("the dataset gives None at random; let it return a sample for each index")
        return items

    @property
    def samplers(self) -> list[str]:
        """The names of the samplers that do more than to select and shuffle."""
        return sorted({type(each.sampler).__name__ for each in self.each if each.sampler is not None})

    def classes(self, at: int) -> list[str] | None:
        """Return the names of the classes that a dataset of torchvision has."""
        dataset = self.each[at].dataset
        if self._is_unchanged(at):
            return list(map(name_of, getattr(dataset, "classes", ())))
        return None

    def pairs(self, at: int, positions: Array) -> tuple[Any, list[Any]]:
        """Return samples of one dataset and their labels."""
        items = self.each[at].read(positions.tolist())
        (x,) = self.layout.columns
        (y,) = self.layout.target
        own = self._collates[at]
        if own is not None:
            fields = fields_of(own(items))
            return fields[x], list(map(plain, fields[y]))
        return [item[x] for item in items], [plain(item[y]) for item in items]

    def batch(self, indices: Array) -> RawBatch:
        """Return a raw batch."""
        where = self._where(indices)
        items = [
            self.each[at].read([index - self._begins[at]])[0]
            for at, index in zip(where, indices, strict=True)
        ]
        return self.layout.split((self._collates[where[0]] or collate)(items), len(items))

    def drawn(self, indices: Array, size: int, *, drop_last: bool) -> Iterator[list[int]]:
        """Yield the batches of a pass as the samplers draw them, as places in `indices`."""
        where = self._where(indices)
        single = []
        batches = []
        for at in np.unique(where):
            places = np.flatnonzero(where == at)
            items = self.each[at]
            if items.sampler is None:
                single += places.tolist()
                continue
            for each in items.drawn(indices[places] - self._begins[at]):
                if items.draws_batches:
                    batches.append(places[each].tolist())
                else:
                    single += places[each].tolist()
        if len(np.unique(where)) > 1:
            np.random.shuffle(single)
        yield from batches
        whole, rest = divmod(len(single), size)
        ends = [*range(size, len(single) + 1, size)]
        if rest and not drop_last:
            if rest == 1 and whole > 0:  # batch normalisation cannot train on one sample
                ends.pop()
            ends.append(len(single))
        yield from (single[begin:end] for begin, end in pairwise([0, *ends]))

    def has_sampler(self, indices: Array) -> bool:
        """Tell whether a sampler decides how often or in which order some of these samples are read."""
        return any(self.each[at].sampler is not None for at in np.unique(self._where(indices)))

    def raw_labels(self) -> Array | None:
        """Return the labels of raw batches as one array, if they are numbers. Sequences are padded."""
        labels = [label for own in self.labels for label in own]
        if not all(isinstance(each, np.ndarray | Number) for each in labels):
            return None
        arrays = list(map(np.asarray, labels))
        if any(each.dtype.kind not in "fiub" for each in arrays):
            return None
        if len({each.shape for each in arrays}) == 1:
            return np.stack(arrays)
        if any(each.dtype.kind == "f" for each in arrays):
            return None
        padded = np.full((len(arrays), max(each.size for each in arrays)), IGNORED)
        for row, each in zip(padded, arrays, strict=True):
            row[: each.size] = each.ravel()
        return padded

    def _where(self, indices: Array) -> Array:
        return np.searchsorted(self._begins, indices, side="right") - 1

    def _layout(self) -> Layout:
        at = next((at for at, each in enumerate(self.each) if len(each)), None)
        if at is None:
            raise ValueError("the data have no samples")
        items = self.each[at]
        own = self._collates[at]
        first = self._present(at, [0])
        keys = list(fields_of(own(first) if own else first[0]))
        if own and len(keys) != len(fields_of(own(self._present(at, [0, len(items) - 1])))):
            keys = [0]  # the batch is a list of the samples
        layout = Layout.of(keys, self._options)
        self.raw |= (len(layout.columns), len(layout.target)) != (1, 1) or keys == [0]
        return layout

    def _is_unchanged(self, at: int) -> bool:
        """Tell whether a dataset is one of torchvision that passes on its labels."""
        dataset = self.each[at].dataset
        is_own = not type(dataset).__module__.startswith("torchvision.")
        return not (is_own or self._collates[at] or getattr(dataset, "target_transform", None))

    def _scan(self, at: int) -> list[Any]:
        """Return the label of each item. Read only the first item if the labels are known without them."""
        items = self.each[at]
        if not len(items):
            return []
        first = self._label(at, 0)
        known = getattr(items.dataset, "targets", None)
        if known is not None and self._is_unchanged(at) and self.layout.target == (1,) and type(first) is int:
            return list(as_array(known)[items.indices].tolist())
        return [first, *(self._label(at, position) for position in range(1, len(items)))]

    def _label(self, at: int, position: int) -> Any:
        """Return the label of an item, and record whether the item is a plain pair."""
        (item,) = self._present(at, [position])
        own = self._collates[at]
        if own:
            item = own([item])
        inputs, y = self.layout.split(item, 1)
        x: Any = next(iter(inputs.values()), None)
        if own:
            stacked = [getattr(each, "shape", ())[:1] == (1,) or _is_one_text(each) for each in (x, y)]
            self.raw |= not all(stacked)
            if stacked[0]:
                x = x[0]
            if stacked[1]:
                y = y[0]
        self.raw |= not (_is_array(x) and _is_array(y))
        self.shapes.add(tuple(getattr(x, "shape", ())))
        self.has_pixels |= hasattr(x, "getbands") or ("uint" in str(getattr(x, "dtype", "")) and x.ndim > 1)
        if hasattr(y, "getbands"):  # a mask as an image of Pillow
            return np.asarray(y)
        is_numbers = self.raw and isinstance(y, list) and all(isinstance(each, Number) for each in y)
        if is_numbers:
            return np.array(y)
        if _is_array(y):
            return plain(y)
        return None


def _is_one_text(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 1 and isinstance(value[0], str)


def _is_array(value: Any) -> bool:
    """Tell whether a value can be one array, or the names of labels."""
    if isinstance(value, Mapping) or hasattr(value, "batch_sizes"):
        return False
    if isinstance(value, tuple | list):
        shapes = {tuple(getattr(each, "shape", ())) for each in value}
        return len(shapes) <= 1 and not any(isinstance(each, Mapping) for each in value)
    return True
