"""The number of samples in the data of a client, in any form that a model can read."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from roleml.library.data.bases import Dataset
from roleml.library.data.templates import SimpleDataset, XYDataset
from roleml.library.data.views import DatasetBatchView

__all__ = ["CountedData", "Passes", "count_samples", "counted", "samples_in"]


def count_samples(data: Any) -> int | None:
    """Return the number of samples, or None if it is unknown until the data are read: see `counted`.

    - A list, or an object with a length and an index, may contain samples or batches, such as `(x, y)`. The
      samples of batches are counted. In an object, all batches but the last have the size of the first.
    - In a `DataLoader` of torch, it is the number of samples that its sampler selects for a pass.

    Samples that `drop_last` leaves out count, too, because another pass may read them. But if no batch is
    complete, there are no samples.
    """
    if isinstance(data, CountedData):
        return data._samples
    if type(data) is SimpleDataset:
        data = data.source
    if isinstance(data, Mapping) or (isinstance(data, tuple) and data and hasattr(data[0], "shape")):
        size = samples_in(data, is_batch=True)  # all data in one batch
        if size is None:
            return len(data)
        return size
    if isinstance(data, list | tuple):
        if not data or samples_in(data[0]) is None:
            return len(data)
        return sum(samples_in(item) or 0 for item in data)
    utils = sys.modules.get("torch.utils.data")  # without it, there is no DataLoader
    if utils is not None and isinstance(data, utils.DataLoader):
        return _count_loaded(data, utils)
    if isinstance(data, DatasetBatchView):
        return _in_passes(len(data), data)
    if isinstance(data, Dataset):
        return _count_indexed(data, utils)
    return None


def counted(data: Any) -> Any:
    """Return the data for a model to read, in a form that `count_samples` can count at least afterwards."""
    if count_samples(data) is not None or isinstance(data, CountedData):
        return data
    own = type(data)
    methods = {name: _forwarded(name) for name in _SPECIAL if hasattr(own, name)}
    base = _CountedIterator if hasattr(own, "__next__") else CountedData
    return type(base.__name__, (base,), methods)(data)


class Passes:
    """The passes of a model over the data of one element."""

    def __init__(self) -> None:
        self.samples: int | None = None
        """The number of samples in the last pass that could be counted. A model may keep what it has read."""
        self._iterator: Any = None

    @contextmanager
    def over(self, data: Any) -> Iterator[Any]:
        """Provide the data for one pass. Raises ValueError if an earlier pass has used them up."""
        given = counted(data)
        try:
            yield given
        finally:  # a model without samples may fail, too, with an error that says less
            size = count_samples(given)
            if size == 0 and data is self._iterator:
                raise ValueError(
                    f"the data, a {type(data).__qualname__}, can be read only once, and are used up; return "
                    "a list of the batches, or an object whose __iter__ begins anew"
                )
        if size is not None:
            self.samples = size
        if size and isinstance(data, Iterator):
            self._iterator = data


def _size_in(data: Any, item: Any) -> int:
    """Return the number of samples in an item that was read from the data."""
    utils = sys.modules.get("torch.utils.data")
    loads_batches = utils is not None and isinstance(data, utils.DataLoader) and data.batch_size is not None
    size = samples_in(item, is_batch=loads_batches)
    if size is None:
        return 1
    return size


class CountedData:
    """Data whose samples are counted while they are read. Everything else is as in the original.

    `isinstance` finds the type of the original, since loaders treat streams in another way than datasets.
    """

    _data: Any
    _samples: int | None

    def __init__(self, data: Any) -> None:
        vars(self).update(_data=data, _samples=None)  # the number in the longest pass; None before the first

    def __iter__(self) -> Iterator[Any]:
        read = 0
        longest = self._samples or 0
        vars(self)["_samples"] = longest
        for item in self._data:
            read += _size_in(self._data, item)
            vars(self)["_samples"] = max(longest, read)
            yield item

    @property  # type: ignore[misc]  # a class attribute of each object
    def __class__(self) -> type:
        return type(self._data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._data, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._data, name, value)

    def __reduce_ex__(self, _: Any) -> tuple[Any, ...]:
        return counted, (self._data,)  # a copy, or the data in a process that loads them


class _CountedIterator(CountedData):
    """An iterator, such as a generator. It has a single pass, unless its `__iter__` begins anew."""

    def __iter__(self) -> Iterator[Any]:
        vars(self)["_pass"] = iter(self._data)
        return self

    def __next__(self) -> Any:
        vars(self)["_samples"] = self._samples or 0
        item = next(vars(self).get("_pass", self._data))
        vars(self)["_samples"] += _size_in(self._data, item)
        return item


#: methods that Python looks up in the type of an object
_SPECIAL = ("__len__", "__bool__", "__getitem__", "__contains__", "__add__")


def _forwarded(name: str) -> Callable[..., Any]:
    return lambda self, *args: getattr(self._data, name)(*args)


def samples_in(item: Any, *, is_batch: bool = False) -> int | None:
    """Return the number of samples in a batch, or None if `item` is a single sample.

    A batch is a list of samples, or has samples and labels of the same length. Without labels, it is an array
    with at least two dimensions. A dictionary of words and whole numbers is a single text, perhaps with a
    label for each word, unless the caller knows that `item` is a batch.
    """
    if hasattr(item, "shape"):
        min_dimensions = 1 if is_batch else 2
        if len(item.shape) >= min_dimensions:
            return int(item.shape[0])
        return None
    if isinstance(item, list) and item and all(isinstance(each, tuple | Mapping) for each in item):
        return len(item)
    parts: Any = item
    if isinstance(item, Mapping):
        parts = list(item.values())
    if not isinstance(parts, list | tuple) or not parts:
        return None
    if isinstance(item, Mapping) and not is_batch and all(map(_is_text, parts)):
        return None
    size = _length(parts[-1])
    if hasattr(parts[0], "shape") and _length(parts[0]) != size:
        return None
    return size


def _is_text(part: Any) -> bool:
    """Tell whether a part is one value, or a sequence of words, tokens or their labels."""
    if hasattr(part, "shape"):
        return not part.shape or (
            len(part.shape) == 1 and any(kind in str(part.dtype) for kind in ("int", "bool"))
        )
    return not isinstance(part, list | tuple) or all(isinstance(each, int | str) for each in part)


def _length(part: Any) -> int | None:
    if hasattr(part, "shape"):
        if len(part.shape):
            return int(part.shape[0])
        return None
    if isinstance(part, list):
        return len(part)
    return samples_in(part)


def _count_indexed(data: Any, utils: Any) -> int | None:
    size = len(data)
    of_torch = utils is not None and isinstance(data, utils.Dataset)
    if not size or hasattr(data, "shape") or isinstance(data, XYDataset):
        return size
    if of_torch and isinstance(data, utils.IterableDataset | utils.TensorDataset):
        return size
    try:
        first = data[0]
        if samples_in(first) is None or (of_torch and hasattr(first, "shape")):  # such as an image
            return size
        return (size - 1) * _size_in(data, first) + _size_in(data, data[size - 1])
    except (LookupError, TypeError, NotImplementedError):  # the index is for something else
        return None


def _count_loaded(loader: Any, utils: Any) -> int | None:
    if isinstance(loader.dataset, utils.IterableDataset):
        if hasattr(loader.dataset, "__len__"):
            return len(loader.dataset)
        return None
    batches = loader.batch_sampler
    if isinstance(batches, utils.BatchSampler):
        if hasattr(batches.sampler, "__len__"):
            return _in_passes(len(batches.sampler), batches)
        return None
    if isinstance(batches, list | tuple):
        return sum(map(len, batches))
    return None


def _in_passes(size: int, batches: Any) -> int:
    """Return the number of samples that passes read."""
    if batches.drop_last and size < batches.batch_size:
        return 0
    return size
