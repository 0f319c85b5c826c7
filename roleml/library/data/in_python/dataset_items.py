"""A dataset or loader of the user's, which is used as it is: its items, `collate_fn` and sampler."""

from __future__ import annotations

import operator
import random
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from numbers import Number
from typing import Any

import numpy as np

from roleml.library.data.common.field_layout import fields_of
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import some
from roleml.library.data.common.workers import Workers
from roleml.library.data.in_python.broken_files import note_broken_files, record_paths_of_retry
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import LABELS, Inputs

#: a sampler that draws each item this often in a pass is taken for endless
_MAX_DRAWS_PER_ITEM = 100
#: the number of passes that show which items a random sampler selects
_PROBE_EPOCHS = 20


def is_array(data: Any) -> bool:
    """Return True for an array, tensor, sparse matrix or table. A dataset may have a `shape`, too."""
    if not hasattr(data, "shape"):
        return False
    torch_data = sys.modules.get("torch.utils.data")
    if torch_data is not None and isinstance(data, torch_data.Dataset):
        return False
    return any(hasattr(data, name) for name in ("__array__", "dtype", "columns", "column_names"))


def collate(items: Sequence[Any]) -> Any:
    """Stack dataset items into a batch like torch's `default_collate`, but treat lists of
    numbers as tensors.
    """
    import torch

    def list_to_tensor(field: Any) -> Any:
        """Convert a list of numbers, which may be nested, to a tensor. Other values keep their type."""
        numbers = field = _writable(field)
        while isinstance(numbers, list) and numbers:
            numbers = numbers[0]
        if isinstance(field, list) and isinstance(numbers, Number):
            return torch.as_tensor(field)
        return field

    def with_tensors(item: Any) -> Any:
        """Return a dict or tuple item with each list of numbers in it converted to a tensor."""
        if isinstance(item, Mapping):
            return {key: list_to_tensor(value) for key, value in item.items()}
        if type(item) is tuple:
            return tuple(map(list_to_tensor, item))
        return _writable(item)

    try:
        return torch.utils.data.default_collate(list(map(with_tensors, items)))
    except (RuntimeError, TypeError) as error:
        raise ValueError(
            f"the samples have different shapes, or cannot be stacked ({error}); pass a DataLoader whose "
            "collate_fn makes the batches"
        ) from error


def _writable(value: Any) -> Any:
    """Return a copy of a read-only array, and any other value unchanged.

    The arrays of pandas are read-only, and torch warns about those.
    """
    if isinstance(value, np.ndarray) and not value.flags.writeable:
        return value.copy()
    return value


def new_batches(
    samples: Any,
    columns: Sequence[Any],
    size: int,
    check_first: Callable[[Callable[[Sequence[int]], Inputs], int], None] | None = None,
) -> Iterator[tuple[Inputs, int]]:
    """Collate samples for prediction in their order, and yield `(model inputs, sample count)` for each batch.

    `columns` are the keys of the fields that the model takes. `size` is the batch size, unless a loader
    has its own.

    The samples are a loader, a dataset, a list of items, or one batch as an array, a tuple or a dict.
    `check_first` gets a function that returns the inputs of the items at some positions, and the size of the
    first batch.

    Raises:
        ValueError: the items lack the fields that the model gets.
    """
    if isinstance(samples, tuple | Mapping) or (is_array(samples) and not hasattr(samples, "features")):
        fields = fields_of(samples)
        rows = zip(*fields.values(), strict=True)
        if 0 in fields:
            samples = list(rows)
        else:
            samples = [dict(zip(fields, row, strict=True)) for row in rows]
    items = Items(samples)
    size = getattr(samples, "batch_size", None) or size

    def inputs_at(positions: Sequence[int]) -> Inputs:
        """Collate the items at `positions`, and return the fields that the model takes.

        Raise ValueError if the items lack them.
        """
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
    """Draw one number from each global random generator: those of Python, NumPy and torch.

    Comparing two results after the same seed shows whether the code in between used random numbers.
    """
    torch = sys.modules.get("torch")
    return random.random(), np.random.random(), torch.rand(()).item() if torch else 0.0


class Items:
    """The items of a dataset, or those that a loader selects from its dataset, each index once."""

    def __init__(self, data: Any, workers: int | None = None, *, restarts_each_pass: bool = False) -> None:
        """Wrap a dataset or a DataLoader. `workers` replaces the loader's `num_workers`."""
        self.is_loader = hasattr(data, "batch_sampler")
        self.loader = data if self.is_loader else None
        self.dataset = data.dataset if self.is_loader else data
        self.workers = Workers.of(self.dataset, self.loader, workers, restarts_each_pass=restarts_each_pass)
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
            self._adopt_loader_settings(data)

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes that a worker needs to read items."""
        return {**vars(self), "loader": None, "sampler": None, "_lock": None}

    def __len__(self) -> int:
        """Return the number of distinct dataset items that are selected."""
        return len(self.indices)

    def read(self, positions: Sequence[int]) -> list[Any]:
        """Fetch items from the dataset.

        `positions` count within the subset that the loader selects.
        """
        indices = self.indices[list(positions)].tolist()
        if self.workers.count and len(indices) > 1 and getattr(self.dataset, "__getitems__", None):
            items = self.dataset.__getitems__(indices)
            if isinstance(items, list):  # else it is a finished batch
                return items
        items = []
        for index in indices:
            try:
                items.append(self.dataset[index])
            except Exception as error:
                error.add_note(f"this read the item with the index {index} of {type(self.dataset).__name__}")
                read_again = partial(operator.getitem, self.dataset, index)
                note_broken_files(error, record_paths_of_retry(error, read_again))
                raise
        return items

    def draw_from(self, positions: Array) -> list[list[int]]:
        """Run the loader's sampler for one epoch, restricted to the items at `positions`, such as one
        client's.

        Return the drawn items as indices into `positions`: a list for each batch of a custom
        `batch_sampler`, or else a single list.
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
                max_count = count
            else:
                max_count = int(weights.count_nonzero())
            count = min(count, max_count)
            if count:
                return [list(data.WeightedRandomSampler(weights, count, sampler.replacement))]
            return []
        places = {index: at for at, index in enumerate(indices.tolist())}
        batches = []
        for batch in self._draw_epoch():
            selected = [places[index] for index in batch if index in places]
            if selected:
                batches.append(selected)
        return batches

    def drop_undrawn_items(self) -> None:
        """Restrict the selected items to those that the loader's random sampler can draw.

        These are the items with a nonzero weight or, for a custom sampler, those seen in 20 trial epochs.
        """
        from torch.utils import data

        if type(self.sampler) is data.WeightedRandomSampler:
            self.indices = np.flatnonzero(as_array(self.sampler.weights))
        elif type(self.sampler) is not data.RandomSampler:
            self.indices = np.unique(
                np.concatenate([batch for _ in range(_PROBE_EPOCHS) for batch in self._draw_epoch()])
            )

    def _draw_epoch(self) -> list[list[int]]:
        """Return the dataset indices that the sampler draws in one epoch.

        A batch sampler gives a list for each batch, and any other sampler a single list.
        """
        with self._lock:
            drawn = self._exhaust_sampler(self.sampler)
        if self.draws_batches:
            return [list(map(int, batch)) for batch in drawn]
        return [list(map(int, drawn))]

    def _exhaust_sampler(self, sampler: Any) -> list[Any]:
        """Return everything that a sampler yields in one epoch.

        Raise ValueError if it seems to be endless.
        """
        max_draws = _MAX_DRAWS_PER_ITEM * len(self.dataset)
        if hasattr(sampler, "__len__"):
            max_draws = max(max_draws, len(sampler))
        drawn = list(islice(sampler, max_draws + 1))
        if len(drawn) > max_draws:
            raise ValueError(
                f"the loader's sampler, a {type(sampler).__name__}, does not end; let it end after an "
                "epoch, or use the loader in a 'script'"
            )
        return drawn

    def _adopt_loader_settings(self, loader: Any) -> None:
        """Record a DataLoader's custom `collate_fn`, the dataset indices that it selects, and its sampler.

        A sampler that only selects a subset or shuffles is dropped, since RoleML does that itself.
        """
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
                self.sampler = self._exhaust_sampler(sampler)
            is_subset = type(sampler) is data.SubsetRandomSampler
            if is_subset:
                passes = [as_array(sampler.indices)]
            else:
                passes = [np.concatenate(self._draw_epoch()) for _ in range(2)]
            if set(passes[0].tolist()) == set(passes[-1].tolist()):  # else it may draw any item
                self.indices = np.array(list(dict.fromkeys(passes[0].tolist())), np.int64)
            only_selects = is_subset or isinstance(
                self.sampler, data.DistributedSampler | list | range | np.ndarray
            )
            if only_selects and not self.draws_batches and len(self) == len(passes[0]):
                self.sampler = None
            else:
                self.indices = np.sort(self.indices)
