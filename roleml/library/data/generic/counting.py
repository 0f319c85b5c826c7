"""The number of samples in the data of a client, in any form that a model can read."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from roleml.library.data.generic.bases import Dataset
from roleml.library.data.generic.templates import SimpleDataset, XYDataset
from roleml.library.data.generic.views import DatasetBatchView
from roleml.library.models.batch_size import samples_in
from roleml.shared.running_passes import RunningPass


def count_samples(data: Any) -> int | None:
    """Return the number of samples in a dataset, loader or list, or None if only reading it would tell.

    In that case, wrap it with `with_sample_counter` before it is read.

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
    if isinstance(data, DatasetBatchView):
        return _count_usable_samples(len(data), data)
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
        return _count_loader_samples(data, utils)
    if isinstance(data, Dataset):
        return _count_indexed(data, utils)
    return None


def shown_pass(actor: str, activity: str, data: Any, *, is_public: bool = False) -> RunningPass:
    """Return a context in which progress displays show how many batches of `data` a model has read."""
    return RunningPass(actor, activity, lambda: getattr(data, "expected_batches", 0), is_public=is_public)


def with_sample_counter(data: Any) -> Any:
    """Wrap an iterable of unknown size in a proxy that counts its samples while they are read.

    `count_samples` returns that count afterwards. Data of a known size are returned unchanged.
    """
    if count_samples(data) is not None or isinstance(data, CountedData):
        return data
    data_type = type(data)
    methods = {name: _forwarding_method(name) for name in _SPECIAL_METHODS if hasattr(data_type, name)}
    base = _CountedIterator if hasattr(data_type, "__next__") else CountedData
    return type(base.__name__, (base,), methods)(data)


class Passes:
    """A record of a model's passes over one dataset, which counts samples and detects exhausted iterators."""

    def __init__(self) -> None:
        """Start with an unknown number of samples, before the first pass over the dataset."""
        self.samples: int | None = None
        """The number of samples in the last pass that could be counted. A model may keep what it has read."""
        self._iterator: Any = None

    @contextmanager
    def over(self, data: Any) -> Iterator[Any]:
        """Yield `data` for one training or test pass, and then store the number of samples in `self.samples`.

        Raise ValueError if `data` is an iterator that an earlier pass has exhausted.
        """
        counted_data = with_sample_counter(data)
        try:
            yield counted_data
        finally:  # a model without samples may fail, too, with an error that says less
            size = count_samples(counted_data)
            if size == 0 and data is self._iterator:
                raise ValueError(
                    f"the data, a {type(data).__qualname__}, can be read only once, and are used up; return "
                    "a list of the batches, or an object whose __iter__ starts over each time"
                )
        if size is not None:
            self.samples = size
        if size and isinstance(data, Iterator):
            self._iterator = data


def _count_item_samples(data: Any, item: Any) -> int:
    """Return the number of samples in an `item` that `data` has yielded: its batch size, or 1
    for a sample.
    """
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
        """Wrap an iterable of samples or batches. Its number of samples is unknown until it is iterated."""
        vars(self).update(_data=data, _samples=None)  # the number in the longest pass; None before the first

    def __iter__(self) -> Iterator[Any]:
        """Yield the items of the wrapped iterable, and remember the largest number of samples in any pass."""
        count = 0
        longest = self._samples or 0
        vars(self)["_samples"] = longest
        for item in self._data:
            count += _count_item_samples(self._data, item)
            vars(self)["_samples"] = max(longest, count)
            yield item

    @property  # type: ignore[misc]  # a class attribute of each object
    def __class__(self) -> type:
        """The type of the wrapped object, so that `isinstance` sees through this proxy."""
        return type(self._data)

    def __getattr__(self, name: str) -> Any:
        """Read an attribute of the wrapped object."""
        return getattr(self._data, name)

    def __setattr__(self, name: str, value: Any) -> None:
        """Set an attribute on the wrapped object."""
        setattr(self._data, name, value)

    def __reduce_ex__(self, _: Any) -> tuple[Any, ...]:
        """Pickle or copy only the wrapped object. The copy gets a new sample counter."""
        return with_sample_counter, (self._data,)  # a copy, or the data in a process that loads them


class _CountedIterator(CountedData):
    """An iterator, such as a generator. It has a single pass, unless its `__iter__` begins anew."""

    def __iter__(self) -> Iterator[Any]:
        """Call `iter` on the wrapped iterator, which may restart it, and return this proxy."""
        vars(self)["_pass"] = iter(self._data)
        return self

    def __next__(self) -> Any:
        """Return the next sample or batch of the wrapped iterator, and add its size to the sample count."""
        vars(self)["_samples"] = self._samples or 0
        item = next(vars(self).get("_pass", self._data))
        vars(self)["_samples"] += _count_item_samples(self._data, item)
        return item


#: methods that Python looks up in the type of an object
_SPECIAL_METHODS = ("__len__", "__bool__", "__getitem__", "__contains__", "__add__")


def _forwarding_method(name: str) -> Callable[..., Any]:
    """Build a proxy method that calls the method `name`, such as `__len__`, of the wrapped object."""
    return lambda self, *args: getattr(self._data, name)(*args)


def _count_indexed(data: Any, torch_data: Any) -> int | None:
    """Count the samples in an object with a length and an index, whose items are samples or batches.

    `torch_data` is the module `torch.utils.data`, or None. Return None if integer indices do not work.
    """
    size = len(data)
    is_torch_dataset = torch_data is not None and isinstance(data, torch_data.Dataset)
    if not size or hasattr(data, "shape") or isinstance(data, XYDataset):
        return size
    if is_torch_dataset and isinstance(data, torch_data.IterableDataset | torch_data.TensorDataset):
        return size
    try:
        first = data[0]
        if samples_in(first) is None or (is_torch_dataset and hasattr(first, "shape")):  # such as an image
            return size
        return (size - 1) * _count_item_samples(data, first) + _count_item_samples(data, data[size - 1])
    except LookupError, TypeError, NotImplementedError:  # the index is for something else
        return None


def _count_loader_samples(loader: Any, torch_data: Any) -> int | None:
    """Return the number of samples that a DataLoader selects in an epoch, or None if it is unknown.

    `torch_data` is the module `torch.utils.data`.
    """
    if isinstance(loader.dataset, torch_data.IterableDataset):
        if hasattr(loader.dataset, "__len__"):
            return len(loader.dataset)
        return None
    batches = loader.batch_sampler
    if isinstance(batches, torch_data.BatchSampler):
        if hasattr(batches.sampler, "__len__"):
            return _count_usable_samples(len(batches.sampler), batches)
        return None
    if isinstance(batches, list | tuple):
        return sum(map(len, batches))
    return None


def _count_usable_samples(sample_count: int, batcher: Any) -> int:
    """Return `sample_count`, or 0 if `batcher.drop_last` discards all samples as one incomplete batch."""
    if batcher.drop_last and sample_count < batcher.batch_size:
        return 0
    return sample_count
