"""A dataset or loader of the user's, which is used as it is: its items, `collate_fn` and sampler."""

from __future__ import annotations

import random
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from numbers import Number
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, some
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import LABELS, Inputs, RawBatch
from roleml.shared.errors import option_error

__all__ = ["Items", "Layout", "collate", "fields_of", "new_batches", "next_draws"]

#: a sampler that draws each item this often in a pass is taken for endless
_MOST_DRAWS = 100
#: the number of passes that show which items a random sampler selects
_PASSES = 20


def fields_of(batch: Any) -> dict[Any, Any]:
    """Return the fields of a batch or an item. Anything but a dict, tuple or list is a single field."""
    if isinstance(batch, Mapping):
        return dict(batch)
    is_packed = hasattr(batch, "batch_sizes")  # a PackedSequence is a tuple
    if isinstance(batch, tuple | list) and not is_packed:
        return dict(enumerate(batch))
    return {0: batch}


@dataclass(frozen=True)
class Layout:
    """The fields of the batches: all of them, those for the model, and those for the loss."""

    keys: tuple[Any, ...]
    columns: tuple[Any, ...]
    target: tuple[Any, ...]

    @staticmethod
    def of(keys: Sequence[Any], options: ReadOptions) -> Layout:
        """Return the layout that the options name. By default, the label is last, or has a usual key."""
        by_text = {str(key): key for key in keys}

        def named(option: str, value: Any) -> list[Any]:
            for name in listed(value):
                if str(name) not in by_text:
                    raise option_error(
                        option,
                        f"has {name!r}, and the items have the fields {some(keys)}; name one in "
                        "'target' and one in 'columns', or several",
                    )
            return [by_text[str(name)] for name in listed(value)]

        columns = named("columns", options.columns or options.text)
        if 0 not in keys:
            usual = [key for key in LABELS if key in keys][:1]
        else:
            usual = list(keys[1:][-1:])
        if columns and 0 in keys:
            usual = [key for key in keys if key not in columns][-1:]
        target = named("target", options.target) or usual
        columns = columns or [key for key in keys if key not in target]
        if 0 in target and not options.columns and len(keys) <= 2:  # an autoencoder
            columns = [0]
        if options.raw and options.target is False:
            target = []
        return Layout(tuple(keys), tuple(columns or keys), tuple(target))

    def split(self, batch: Any, size: int) -> RawBatch:
        """Return a batch with its inputs and targets. New samples may lack the targets."""
        if self.keys != (0,) or len(fields_of(batch)) == 1:
            fields = fields_of(batch)
        else:
            fields = {0: batch}
        targets = {key: fields[key] for key in self.target if key in fields}
        inputs = Inputs({key: fields[key] for key in self.columns if key in fields})
        made = RawBatch((inputs, next(iter(targets.values()), None)))
        made.whole = batch
        made.targets = targets
        made.size = size
        return made


def collate(items: Sequence[Any]) -> Any:
    """Work like the `default_collate` of torch, but take a list of numbers for a tensor."""
    import torch

    def converted(field: Any) -> Any:
        numbers = field = _writable(field)
        while isinstance(numbers, list) and numbers:
            numbers = numbers[0]
        if isinstance(field, list) and isinstance(numbers, Number):
            return torch.as_tensor(field)
        return field

    def with_tensors(item: Any) -> Any:
        if isinstance(item, Mapping):
            return {key: converted(each) for key, each in item.items()}
        if type(item) is tuple:
            return tuple(map(converted, item))
        return _writable(item)

    try:
        return torch.utils.data.default_collate(list(map(with_tensors, items)))
    except (RuntimeError, TypeError) as error:
        raise ValueError(
            f"the samples have different shapes, or cannot be stacked ({error}); pass a DataLoader whose "
            "collate_fn makes the batches"
        ) from error


def _writable(value: Any) -> Any:
    """Copy an array that is read-only, as those of pandas are, since torch warns of it."""
    if isinstance(value, np.ndarray) and not value.flags.writeable:
        return value.copy()
    return value


def new_batches(
    samples: Any,
    columns: Sequence[Any],
    size: int,
    check_first: Callable[[Callable[[Sequence[int]], Inputs], int], None] | None = None,
) -> Iterator[tuple[Inputs, int]]:
    """Yield the inputs of new samples in raw batches, in their order, each with its number of samples.

    The samples are a loader, a dataset, a list of items, or one batch as an array, a tuple or a dict.
    `check_first` gets a function that returns the inputs of the items at some positions, and the size of the
    first batch.

    Raises:
        ValueError: the items lack the fields that the model gets.
    """
    if isinstance(samples, tuple | Mapping) or (
        hasattr(samples, "shape") and not hasattr(samples, "features")
    ):
        fields = fields_of(samples)
        rows = zip(*fields.values(), strict=True)
        if 0 in fields:
            samples = list(rows)
        else:
            samples = [dict(zip(fields, row, strict=True)) for row in rows]
    items = Items(samples)
    size = getattr(samples, "batch_size", None) or size

    def inputs_at(positions: Sequence[int]) -> Inputs:
        fields = fields_of((items.collate or collate)(items.read(positions)))
        if 0 in fields and len(fields) == len(columns):  # there are no labels
            fields = dict(zip(columns, fields.values(), strict=True))
        inputs = Inputs({key: fields[key] for key in columns if key in fields})
        if not inputs or any(key not in (*inputs, *LABELS) and key != columns[-1] for key in columns):
            raise ValueError(
                f"the samples have the fields {some(fields)}, and the model gets {some(columns)}"
            )
        return inputs

    if check_first is not None and len(items):
        check_first(inputs_at, min(size, len(items)))
    for begin in range(0, len(items), size):
        positions = range(begin, min(begin + size, len(items)))
        yield inputs_at(positions), len(positions)


def next_draws() -> tuple[float, ...]:
    """Return the next number of each global generator, which tells whether code has drawn any before."""
    torch = sys.modules.get("torch")
    return random.random(), np.random.random(), torch.rand(()).item() if torch else 0.0


class Items:
    """The items of a dataset, or those that a loader selects from its dataset, each index once."""

    def __init__(self, data: Any) -> None:
        self.is_loader = hasattr(data, "batch_sampler")
        self.loader = data if self.is_loader else None
        self.dataset = data.dataset if self.is_loader else data
        #: the loader's `collate_fn`, unless it is the default one
        self.collate: Callable[[list[Any]], Any] | None = None
        #: the index in the dataset of each item
        self.indices: Array = np.arange(len(self.dataset))
        #: the loader's sampler, if it does more than to select and shuffle
        self.sampler: Any = None
        self.draws_batches = False
        self.drop_last = bool(getattr(data, "drop_last", False)) and self.is_loader
        self._lock = threading.Lock()  # all clients share the sampler
        if self.is_loader:
            self._take_from(data)

    def __len__(self) -> int:
        return len(self.indices)

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Return items, each from one call of the dataset."""
        return [self.dataset[index] for index in self.indices[list(positions)].tolist()]

    def drawn(self, positions: Array) -> list[list[int]]:
        """Return what the sampler draws from these items in one pass, as places in `positions`.

        The result has a list for each batch of a `batch_sampler`, and else one list.
        """
        from torch.utils import data

        sampler = self.sampler
        indices = self.indices[positions]
        if type(sampler) in (data.WeightedRandomSampler, data.RandomSampler):
            count = max(1, round(len(sampler) * len(indices) / len(self)))
            if isinstance(sampler, data.RandomSampler):
                return [list(data.RandomSampler(range(len(indices)), sampler.replacement, count))]
            weights = sampler.weights[indices]
            if sampler.replacement and weights.any():
                most = count
            else:
                most = int(weights.count_nonzero())
            count = min(count, most)
            if count:
                return [list(data.WeightedRandomSampler(weights, count, sampler.replacement))]
            return []
        places = {index: at for at, index in enumerate(indices.tolist())}
        batches = []
        for batch in self._pass():
            selected = [places[index] for index in batch if index in places]
            if selected:
                batches.append(selected)
        return batches

    def keep_drawn(self) -> None:
        """Leave out the items that a random sampler does not draw."""
        from torch.utils import data

        if type(self.sampler) is data.WeightedRandomSampler:
            self.indices = np.flatnonzero(as_array(self.sampler.weights))
        elif type(self.sampler) is not data.RandomSampler:
            self.indices = np.unique(np.concatenate([each for _ in range(_PASSES) for each in self._pass()]))

    def keep_present(self) -> None:
        """Leave out the items that are None. A `collate_fn` often skips these, such as damaged files."""
        self.indices = self.indices[[self.dataset[index] is not None for index in self.indices.tolist()]]

    def _pass(self) -> list[list[int]]:
        with self._lock:
            drawn = self._drawn_by(self.sampler)
        if self.draws_batches:
            return [list(map(int, batch)) for batch in drawn]
        return [list(map(int, drawn))]

    def _drawn_by(self, sampler: Any) -> list[Any]:
        most = _MOST_DRAWS * len(self.dataset)
        if hasattr(sampler, "__len__"):
            most = max(most, len(sampler))
        drawn = list(islice(sampler, most + 1))
        if len(drawn) > most:
            raise ValueError(
                f"the loader's sampler, a {type(sampler).__name__}, does not end; let it end after an "
                "epoch, or use the loader in a 'script'"
            )
        return drawn

    def _take_from(self, loader: Any) -> None:
        from torch.utils import data

        if loader.collate_fn is data.default_collate:
            self.collate = None
        else:
            self.collate = loader.collate_fn
        self.draws_batches = type(loader.batch_sampler) is not data.BatchSampler
        sampler = loader.batch_sampler
        if not self.draws_batches:
            sampler = sampler.sampler
        self.sampler = sampler
        if type(sampler) is data.WeightedRandomSampler:
            self.indices = np.arange(len(sampler.weights))
        elif type(sampler) in (data.SequentialSampler, data.RandomSampler):
            self.indices = np.arange(len(sampler.data_source))
            if not getattr(sampler, "replacement", False) and len(sampler) == len(self):
                self.sampler = None
        else:
            if isinstance(sampler, Iterator):
                self.sampler = self._drawn_by(sampler)
            is_subset = type(sampler) is data.SubsetRandomSampler
            if is_subset:
                passes = [as_array(sampler.indices)]
            else:
                passes = [np.concatenate(self._pass()) for _ in range(2)]
            if set(passes[0].tolist()) == set(passes[-1].tolist()):  # else it may draw any item
                self.indices = np.array(list(dict.fromkeys(passes[0].tolist())), np.int64)
            selects = is_subset or isinstance(
                self.sampler, data.DistributedSampler | list | range | np.ndarray
            )
            if selects and not self.draws_batches and len(self) == len(passes[0]):
                self.sampler = None
            else:
                self.indices = np.sort(self.indices)
