"""Views, which define how a dataset is read: its order, a change to each sample, and the batches.

The dataset itself is shared and never changed, so it can have several views at the same time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, SupportsIndex

from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Stateful
from roleml.library.data.generic.bases import (
    DataCombiner,
    DataModifier,
    Dataset,
    IndexSampler,
)
from roleml.library.data.generic.samplers import BUILTIN_SAMPLERS
from roleml.library.data.generic.templates import XYDataset, reader_of
from roleml.library.declarations import declared
from roleml.shared.errors import noted
from roleml.shared.importing import load
from roleml.shared.running_passes import count_batch


def identity(data: Any) -> Any:
    """Return `data` itself: a modifier or combiner that does nothing."""
    return data


class DatasetView(ABC):
    """A dataset together with a way to read it.

    The length is the number of samples in the dataset, regardless of how many of them a pass reads. `view[i]`
    is the modified sample `i`. Each `iter()` starts a new, independent pass. In a cancelled task, reading the
    next batch raises `TaskCancelledError`; another task may continue the pass.
    """

    has_plain_items = True
    """True if `view[i]` only applies the modifier, so that a batch may be read from the dataset at once."""

    def __init__(
        self,
        dataset: Dataset,
        *,
        modifier: DataModifier = identity,
        index_sampler: Any,
        index_sampler_options: Mapping[str, Any] | None = None,
    ) -> None:
        """Create a view that reads `dataset` in the order of a sampler, and applies `modifier` to each
        sample.

        `index_sampler` is a name in `BUILTIN_SAMPLERS`, a class, the dotted name of a class, or `{"type":
        ..., "options": ...}`. Its first argument is `dataset`.
        """
        self.dataset = dataset
        self.modifier = modifier
        self.index_sampler: IndexSampler
        self.set_index_sampler(index_sampler, **(index_sampler_options or {}))

    def set_index_sampler(self, cls: Any, **options: Any) -> None:
        """Replace the sampler that orders the samples, from the next pass on.

        `cls` is a sampler class or its name, such as "sequential". `options` go to its constructor.
        """
        self.index_sampler = load(
            cls, IndexSampler, args=(self.dataset,), kwargs=options, builtin_sources=BUILTIN_SAMPLERS
        )

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the sampler, for the order of further passes. It excludes the current pass."""
        sampler = self.index_sampler
        if isinstance(sampler, Stateful):
            return {"index_sampler": sampler.state_dict()}
        return {}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the sampler's state from a checkpoint, so that further passes have the same order as
        before.
        """
        sampler = self.index_sampler
        if isinstance(sampler, Stateful) and "index_sampler" in state_dict:
            sampler.load_state_dict(state_dict["index_sampler"])

    def get_original_item(self, index: Any) -> Any:
        """Return the unmodified sample from the dataset."""
        return self.dataset[index]

    def __getitem__(self, index: Any) -> Any:
        """Return one sample of the dataset, after applying the view's `modifier` to it."""
        return self.modifier(self.dataset[index])

    def __len__(self) -> int:
        """Return the number of samples in the dataset, and not the number of batches."""
        return len(self.dataset)

    @abstractmethod
    def __iter__(self) -> Iterator[Any]: ...


class _Pass:
    """A pass over a dataset. Unlike a generator, it survives the cancellation of a task that reads it."""

    def __init__(self, items: Iterator[Any]) -> None:
        """Wrap an iterator of samples or batches, so that each step first checks for a cancelled task."""
        self._items = items

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        """Return the next sample or batch. Raise `TaskCancelledError` if the current task was cancelled."""
        check_cancelled()
        item = next(self._items)
        count_batch()
        return item


class DatasetPointView(DatasetView):
    """A view that yields single samples."""

    def __iter__(self) -> Iterator[Any]:
        """Start a pass that yields single samples in the sampler's order."""
        return _Pass(self[index] for index in self.index_sampler)


class _BatchReader:
    """A reader that indexes a whole batch at once, where the dataset allows it. It serves one pass."""

    def __init__(self, view: DatasetView) -> None:
        """Prepare to read whole batches of `view`. Its dataset is examined on the first read."""
        self._view = view
        self._dataset: Any = None
        self._take: Callable[[list[int]], tuple[Any, Any] | None] | None = None

    def arrays(self, indices: list[int]) -> tuple[Any, Any] | None:
        """Return the samples and labels at `indices` as two arrays, or None if they must be
        read one by one.
        """
        view = self._view
        if view.modifier is not identity:
            return None
        if view.dataset is not self._dataset:
            self._dataset = view.dataset
            self._take = None
            if isinstance(view.dataset, XYDataset) and declared(view, "has_plain_items"):
                self._take = reader_of(view.dataset)
        if self._take is None:
            return None
        return self._take(indices)


class Samples(Iterator[Any]):
    """The modified samples of one batch, which are read one by one as a combiner asks for them."""

    def __init__(self, view: DatasetView, indices: list[int], reader: _BatchReader | None = None) -> None:
        """Create a lazy iterator over `view[i]` for the `indices` of one batch.

        The batches of a pass may share a `reader`, which reads whole batches as arrays.
        """
        self._reader = reader or _BatchReader(view)
        self._indices = indices
        self._each = (view[index] for index in indices)

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the samples of the batch that have not been read yet."""
        return self._each

    def __next__(self) -> Any:
        """Read and return the next sample of the batch."""
        return next(self._each)

    def arrays(self) -> tuple[Any, Any] | None:
        """Return one array with all samples, and one with their labels, which is faster than one by one.

        Return None if the dataset is not an `XYDataset` of arrays or tensors, or if there is a modifier.
        """
        return self._reader.arrays(self._indices)


class DatasetBatchView(DatasetView):
    """A view that yields batches of `batch_size` samples.

    `combiner` gets the `Samples` of one batch, and returns the batch. A batch need not be consumed before the
    next one is requested.
    """

    def __init__(
        self,
        dataset: Dataset,
        *,
        batch_size: int = 32,
        drop_last: bool = False,
        modifier: DataModifier = identity,
        combiner: DataCombiner = identity,
        index_sampler: Any,
        index_sampler_options: Mapping[str, Any] | None = None,
    ) -> None:
        """Create a view that reads `dataset` in batches, in the order of `index_sampler`.

        `modifier` transforms each sample, and `combiner` collates samples into a batch. `drop_last`
        discards an incomplete last batch.
        """
        if batch_size < 1:
            raise ValueError(f"batch_size must be at least 1, not {batch_size}")
        super().__init__(
            dataset,
            modifier=modifier,
            index_sampler=index_sampler,
            index_sampler_options=index_sampler_options,
        )
        self.batch_size = batch_size
        self.drop_last = drop_last
        #: True if a single last sample belongs to the batch before it, which is then larger than the others
        self.joins_single = False
        self.combiner = combiner

    @property
    def number_of_batches(self) -> int:
        """The number of batches in a pass over all samples."""
        whole, rest = divmod(len(self), self.batch_size)
        is_joined = self.joins_single and whole > 0 and rest == 1
        if self.drop_last or rest == 0 or is_joined:
            return whole
        return whole + 1

    def __iter__(self) -> Iterator[Any]:
        """Start a new pass over the batches."""
        return _Pass(self._batches())

    def _batches(self) -> Iterator[Any]:
        """Return an iterator that reads and collates the batches of one pass."""
        return DatasetBatchView.load(self, self._index_batches())  # a subclass may use this name

    def load(self, index_batches: Iterable[list[int]]) -> Iterator[Any]:
        """Return an iterator that reads and collates the batches with these sample indices."""
        reader = _BatchReader(self)
        return (self.combiner(Samples(self, batch, reader)) for batch in index_batches)

    def _index_batches(self) -> Iterator[list[int]]:
        """Yield the sample indices of each batch of one pass, in the sampler's order."""
        indices = iter(self.index_sampler)
        # all indices of a batch are drawn at once, so a combiner that skips samples does not shift the next
        # batch
        batch = list(islice(indices, self.batch_size))
        while batch:
            if len(batch) < self.batch_size and self.drop_last:
                return
            if self.joins_single:
                following = list(islice(indices, self.batch_size))
            else:
                following = []
            if len(following) == 1 < self.batch_size:
                batch += following
                following = []
            yield batch
            batch = following or list(islice(indices, self.batch_size))


def DatasetViewFactory(  # noqa: N802 - it was a class, and configurations use its name
    dataset: Any,
    *,
    converters: Iterable[Any] | None = None,
    sampler: Any = "sequential",
    batch_size: int = 32,
    drop_last: bool = False,
    always_combine: bool = False,
    modifier: Any = identity,
    combiner: Any = list,
) -> DatasetView:
    """Create the view that a configuration describes.

    `dataset`, `modifier`, `combiner` and each of `converters` may be an object, a dotted name, or
    `{"type": ..., "options": ...}`. `sampler` may also be a name in `BUILTIN_SAMPLERS`. The converters are
    applied to the whole dataset, once, in the given order. With a `batch_size` of 1, the view yields samples
    instead of batches, unless `always_combine` is true.

    Raises:
        TypeError: an argument has the wrong type, for example a dataset without `__len__`.
        ValueError: `batch_size` is below 1.
    """
    if not isinstance(batch_size, SupportsIndex):
        raise TypeError(f"batch_size must be a whole number, not {batch_size!r}")
    if batch_size.__index__() < 1:
        raise ValueError(f"batch_size must be at least 1, not {batch_size}")
    if isinstance(converters, str | Mapping) or callable(converters):
        raise TypeError(f"converters must be a list: write [{converters}]")
    with noted("this is the 'dataset' of a DatasetViewFactory"):
        source = load(dataset, Dataset)
    for converter in converters or ():
        with noted("this is one of the 'converters' of a DatasetViewFactory"):
            source = load(converter, Callable)(source)
    if converters and not isinstance(source, Dataset):
        raise TypeError(
            f"the converters returned a {type(source).__qualname__}, which is not a dataset: it needs both "
            "__getitem__ and __len__"
        )
    with noted("this is the 'modifier' of a DatasetViewFactory"):
        loaded_modifier = load(modifier, Callable)
    with noted("this is the 'combiner' of a DatasetViewFactory"):
        loaded_combiner = load(combiner, Callable)
    with noted("this is the 'sampler' of a DatasetViewFactory"):
        if batch_size.__index__() == 1 and not always_combine:
            return DatasetPointView(source, modifier=loaded_modifier, index_sampler=sampler)
        return DatasetBatchView(
            source,
            batch_size=batch_size,
            drop_last=drop_last,
            modifier=loaded_modifier,
            combiner=loaded_combiner,
            index_sampler=sampler,
        )
