"""A client's `Share` of a source, and its `Batches`: their order, seeds and workers."""

from __future__ import annotations

import copy
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.batching.array_views import combine, sampler_for
from roleml.library.data.batching.joint_reads import batches_per_read, read_jointly
from roleml.library.data.common.batch_transform import BatchTransform
from roleml.library.data.common.options import BatchOptions, DataOptions
from roleml.library.data.common.rare_targets import RareTargets
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.source import MissingItemError, Source
from roleml.library.data.common.workers import Job, Workers
from roleml.library.data.generic.samplers import RandomOneOffIndexSampler, SequentialOneOffIndexSampler
from roleml.library.data.generic.views import DatasetBatchView, identity
from roleml.library.data.series.schemas import why_records_are_exposed
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors
from roleml.shared.allocator import return_freed_memory
from roleml.shared.running_passes import add_wait_for_data

logger = logging.getLogger("roleml.data")

#: Persistent workers end with their pass if several simulated clients would together train with more.
_MOST_PERSISTENT_WORKERS = 32
#: After a batch with larger targets, freed memory goes back to the system.
_TRIMMED_FROM_BYTES = 2 << 20
BEGAN_WITH_FIRST_ITEMS = (
    "this run began to read its stream in each pass, and the whole stream has a different test set; to "
    "continue it, add 'in_steps: true' to the options of all splits of its data"
)


class Share:
    """A dataset with the samples of one split or client, which are read on demand. Item `i` is `(x, y)`."""

    #: the changes of a site's rule `min_count` to labels that are read again; `y` has them already
    rare_targets: RareTargets | None = None

    def __init__(
        self,
        take: Callable[[Array], Array],
        indices: Array,
        y: Array | None,
        schema: Schema,
        finish: BatchTransform,
        *,
        data: Any = None,
        client: int | None = None,
    ) -> None:
        """Create a lazily read dataset of the samples `indices`, whose labels are `y` if they are kept.

        `take` reads samples by their indices, and `finish` augments and normalises them.
        """
        #: the `Data` that the samples belong to, or None
        self.data = data
        #: the source that reads the samples. Without data, they are read as arrays are.
        self.sample_source: Source
        if data is None:
            self.sample_source = Source("samples", take, None, *Source.places([]))
        else:
            self.sample_source = data.source
        #: the number of the client that has the samples, from 0; None for those of all clients
        self.client = client
        self.take_inputs = take
        self.indices = indices
        self.__y = y
        self.schema = schema
        self.finish = finish
        #: the names of the classes; a label is a position in this list
        self.classes = schema.classes

    @property
    def y(self) -> Array:
        """The labels of all samples. If they are not kept in memory, as masks are not, this reads them."""
        if self.__y is None:
            self.__y = self.data.labels(self.indices)
        return self.__y

    @y.setter
    def y(self, labels: Array) -> None:
        self.__y = labels

    @property
    def is_raw(self) -> bool:
        """True if the batches stay as the user's `collate_fn` makes them."""
        return self.sample_source.raw

    def __len__(self) -> int:
        """Return the number of samples."""
        return len(self.indices)

    def __getitem__(self, index: int) -> Any:
        """Read one sample, transform and normalise it, and return it with its label. A raw item stays."""
        return self.sample_source.read_record(self, index)

    def read(self, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        """Return the samples at `positions` of this dataset, before transforms are applied, and
        their labels.
        """
        return self.sample_source.read_pairs(self, positions)

    def encode_read_labels(self, indices: Array, labels: Array) -> Array:
        """Encode the labels that the source has just read for the samples `indices`."""
        encoded: Array = self.data.targets.encode_again(indices, labels)
        return encoded if self.rare_targets is None else self.rare_targets.replace(indices, encoded)

    def as_arrays(self) -> tuple[Array, Array]:
        """Return all preprocessed samples, and their labels."""
        if not len(self):
            return np.empty((0, *self.schema.shape), np.float32), self.y
        return self.finish.pair(*self.read(np.arange(len(self.indices))))

    def in_batches(self, part: str, options: DataOptions, client: int | None) -> Batches:
        """Return the samples in batches, with the order and random items of the client with this number."""
        return Batches(self, part, options, client, options.seed)

    def subset(self, positions: Array) -> Share:
        """Return a dataset with only the samples at these positions."""
        subset = copy.copy(self)
        subset.indices = self.indices[positions]
        if self.__y is not None:
            subset.y = self.__y[positions]
        return subset

    def read_records(self, index_batches: Iterable[list[int]]) -> Iterator[list[Any]]:
        """Yield the items of each batch. Each is read alone, since a `collate_fn` may mix records."""
        if not (self.sample_source.may_change or self.finish.types or self.requested_workers().count):
            return map(self.__items, index_batches)  # nothing draws a random number
        read = copy.copy(self).__items  # idle workers must not keep their owner alive
        owner = self if self.keeps_workers() else None
        return _read_with_secret_seeds(self.requested_workers(), read, index_batches, owner)

    def keeps_workers(self) -> bool:
        """Return True if the user's loader has persistent workers, and the clients are few enough."""
        workers = self.requested_workers()
        if not workers.are_persistent:
            return False
        clients = len(self.data.clients)
        return clients <= 1 or clients * workers.count <= _MOST_PERSISTENT_WORKERS

    def __items(self, positions: list[int]) -> list[Any]:
        items = []
        for position in positions:
            with suppress(MissingItemError):
                items.append(self[position])
        return items

    def requested_workers(self) -> Workers:
        """Return the workers that the user has requested for these samples."""
        if self.data is None:
            return Workers()
        return self.sample_source.workers(self.indices, self.data.options)

    def check_records(self) -> None:
        """Raise ValueError if this dataset cannot be used with record-level differential privacy.

        That needs `(array, label)` items of one shape, each drawn with the same probability, so no custom
        sampler.
        """
        reason = why_records_are_exposed(self.schema)
        if reason:
            raise ValueError(f"{reason}; use client-level DP")
        self.sample_source.check_records(self.indices)


class Batches(DatasetBatchView):
    """The batches `(x, y)` of a split. `shuffle` and `drop_last` apply only to the training split."""

    dataset: Share
    #: In a script with several ranks: gets the function that draws a pass, and returns this rank's batches.
    divider: Callable[[Callable[[], Iterator[list[int]]]], Iterator[list[int]]] | None = None

    def __init__(self, share: Share, part: str, options: BatchOptions, client: int | None, seed: int) -> None:
        """Set up the batching of the dataset `share`, which belongs to the split `part`.

        Only "train" is shuffled, in an order that depends on the client's number and `seed`.
        """
        is_training = part == "train"
        source = share.sample_source
        batch_size = options.batch_size
        if not is_training:
            own_size = source.held_out_batch_size(share.indices)
            if own_size and (own_size > 1 or part not in share.data.rebatched_parts):
                batch_size = own_size
        super().__init__(
            share,
            batch_size=batch_size,
            drop_last=is_training and options.drop_last,
            combiner=combine,
            index_sampler=sampler_for(client, seed, shuffle=is_training and options.shuffle),
        )
        self.is_for_training = is_training
        self.is_for_test = part in ("test", "all")
        self.joins_single = is_training and not options.drop_last
        self.prefetch = options.prefetch
        #: a last batch with fewer samples belongs to the one before it
        self.__min_batch_size = floors().least_rows if is_training else 1
        if is_training:
            floors().require_batches(options.batch_size)
        elif floors().trains_on(part) and len(share) >= floors().least_rows:  # `Data.sample` may have fewer
            self.joins_single = True
            self.__min_batch_size = floors().least_rows
        if self.__min_batch_size > 1:  # with `local_steps`, a short last batch could be a whole round
            self.__min_batch_size = max(self.__min_batch_size, min(floors().least_step_rows, len(share)))
        self.__workers = share.requested_workers()
        #: the number of worker processes that the user has requested
        self.workers = self.__workers.count
        self.__seed = f"{seed} {client or 0}"
        #: the number of passes with workers so far, which is part of each training batch's seed
        self.__passes = 0
        self.__draw = source.own_sampler(share.indices) if is_training else None
        #: True if a pass draws numbers from the global generators
        self.is_random = self.__draw is not None or (source.is_random and not self.workers)
        #: random items of the other parts are the same in each pass, so that tests can be compared
        self.__is_fixed = self.is_random and not is_training

    @property
    def transform_types(self) -> tuple[type, ...]:
        """The classes of the transforms that each sample passes, some of which may draw random numbers."""
        return self.dataset.finish.types

    @property
    def reads_on_demand(self) -> bool:
        """True if each pass reads images or a dataset's items again, and not just arrays in memory."""
        return self.dataset.sample_source.reads_on_demand

    @property
    def expected_batches(self) -> int:
        """The number of batches for a progress display, or 0 if only the user's sampler could tell."""
        return self.number_of_batches if self.__draw is None else 0

    @property
    def number_of_batches(self) -> int:
        """The number of batches in one epoch. A custom sampler is run once to count them."""
        if self.__draw is None:
            rest = len(self) % self.batch_size
            is_joined = self.joins_single and len(self) > self.batch_size and 1 < rest < self.__min_batch_size
            return super().number_of_batches - is_joined
        with rng_state.preserved():
            return sum(1 for _ in self._index_batches())

    def _index_batches(self) -> Iterator[list[int]]:
        """Return the sample positions of each batch of one epoch.

        A batch with fewer different samples than the site's privacy rules allow joins another one.
        """
        if self.__draw is None:
            batches = super()._index_batches()
        else:
            batches = self.__draw(self.dataset.indices, self.batch_size, drop_last=self.drop_last)
        if self.__min_batch_size == 1:
            return batches
        return iter(_join_small_batches(batches, self.__min_batch_size))

    def state_dict(self) -> dict[str, Any]:
        """Return the state from which the order and the random items of further passes follow."""
        state = super().state_dict()
        if self.workers and self.is_for_training:
            state["passes"] = self.__passes
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a result of `state_dict`."""
        if "position" in state_dict:
            raise ValueError(BEGAN_WITH_FIRST_ITEMS)
        super().load_state_dict(state_dict)
        self.__passes = state_dict.get("passes", 0)

    def _batches(self) -> Iterator[Any]:
        """Return an iterator that reads and transforms the batches of one epoch."""
        if self.divider is None:
            return self.load(self._index_batches())
        return self.load(self.divider(self._index_batches))

    def load(self, index_batches: Iterable[list[int]]) -> Iterator[Any]:
        """Return an iterator that reads and transforms the batches with these positions, which must end."""
        if self.modifier is not identity or self.combiner is not combine:
            return super().load(index_batches)
        share = self.dataset
        if self.workers:
            batches = self.__load_in_workers(list(index_batches))
        else:
            batches = self.__load_here(index_batches)
        if self.reads_on_demand and not self.workers:
            batches = self.__timed(batches)
        if self.reads_on_demand:
            batches = map(_trim_after_large_targets, batches)
        return share.sample_source.with_field_names(batches)

    def __load_in_workers(self, index_batches: list[list[int]]) -> Iterator[Any]:
        """Let torch's workers read the batches, each with its own seed. Only training has new seeds."""
        share = self.dataset
        seed = "test"
        self.__passes += 1
        if self.is_for_training:
            seed = f"train {self.__seed} {self.__passes}"
        jobs = [Job(batch, f"{seed} {number} {batch[0]}") for number, batch in enumerate(index_batches)]
        workers = self.__workers
        if self.prefetch:
            workers = replace(workers, arguments={**workers.arguments, "prefetch_factor": self.prefetch})
        # The workers of the user's loader do only its work, so `augment` keeps its random numbers.
        transforms = bool(share.data.options.loader_workers)
        is_repeated = self.is_for_training or self.__passes > 1  # most tests have only one pass
        owner = self if is_repeated and share.keeps_workers() else None
        source = share.sample_source
        results = workers.map(partial(source.read_in_worker, share, transforms=transforms), jobs, owner=owner)
        batches = source.receive_batches(results, map(len, index_batches))
        return batches if transforms else source.finish_batches(share, batches)

    def __load_here(self, index_batches: Iterable[list[int]]) -> Iterator[Any]:
        """Read the batches in this process, with the global generators as they are."""
        share = self.dataset
        # fixed items need the generators, which the model's thread may hold while it waits for them
        if self.prefetch and not self.__is_fixed:
            if self.is_for_training and share.sample_source.is_random:
                warn_once(
                    logger,
                    "this run is not reproducible: the dataset draws random numbers, and 'prefetch' reads "
                    "it in a background thread; replace 'prefetch' with 'loader_workers'",
                )
            read = _prefetch(self.__read, index_batches, self.prefetch)
        elif (count := self.__batches_per_read()) > 1:
            read = read_jointly(self.__read, index_batches, count)
        else:
            read = map(self.__read, index_batches)
        # transforms draw from the generator of torch, as dropout does, so they run in the model's thread
        return share.sample_source.finish_batches(share, read)

    def __batches_per_read(self) -> int:
        """Return the number of batches to read at once. Another sampler may depend on the time of a draw."""
        has_fixed_order = type(self.index_sampler) in (RandomOneOffIndexSampler, SequentialOneOffIndexSampler)
        if has_fixed_order and self.divider is None and isinstance(self.dataset.sample_source, TableSource):
            return batches_per_read(self.dataset.schema, self.batch_size)
        return 1

    def __timed(self, batches: Iterator[Any]) -> Iterator[Any]:
        """Yield the batches, and count the time until each one arrives."""
        asked_s = time.perf_counter()
        for batch in batches:
            add_wait_for_data(time.perf_counter() - asked_s)
            yield batch
            asked_s = time.perf_counter()

    def __read(self, positions: list[int]) -> Any:
        """Read the samples at `positions` as one batch, before RoleML's transforms.

        For validation and testing, a random dataset gets a fixed seed, so that each pass sees the same
        items.
        """
        share = self.dataset
        with rng_state.seeded(f"item {share.indices[positions[0]]}") if self.__is_fixed else nullcontext():
            return share.sample_source.read_batch(share, positions)


def records_in(dataset: Any, index_batches: Iterable[list[int]]) -> Iterator[list[Any]]:
    """Yield the items of each batch of any dataset, for a training that protects records."""
    if isinstance(dataset, Share):
        return dataset.read_records(index_batches)
    in_this_process = Workers.of(dataset, None, 0)
    return _read_with_secret_seeds(
        in_this_process, lambda batch: [dataset[at] for at in batch], index_batches
    )


def _read_with_secret_seeds(
    workers: Workers,
    read: Callable[[list[int]], list[Any]],
    index_batches: Iterable[list[int]],
    owner: object = None,
) -> Iterator[list[Any]]:
    """Read each batch with a secret seed. With a known one, a record would decide the numbers of the next."""
    jobs = (Job(batch, rng_state.secret_seed()) for batch in index_batches)
    return replace(workers, seeds_own_generators=True).map(read, jobs, owner=owner)


def _trim_after_large_targets(batch: Any) -> Any:
    """Pass a batch on. If it has large masks, first give freed memory back to the system.

    The tensors of such batches leave gaps in each thread's heap, which add up to many times their size.
    """
    if getattr(batch[1], "nbytes", 0) >= _TRIMMED_FROM_BYTES:
        return_freed_memory()
    return batch


class FirstBatch:
    """A loader that ends after one batch. It has the other attributes of the loader that it wraps."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __iter__(self) -> Iterator[Any]:
        return islice(self._loader, 1)

    def __len__(self) -> int:
        return min(len(self._loader), 1)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)


def _join_small_batches(batches: Iterable[list[int]], minimum: int) -> list[list[int]]:
    """Join neighbouring batches until each has `minimum` different samples. A sampler may repeat samples.

    If all batches together have fewer, they are one batch. Raise ValueError if `min_count` forbids that one.
    """
    joined: list[list[int]] = []
    pending: list[int] = []
    for batch in batches:
        pending += batch
        if len(set(pending)) >= minimum:
            joined.append(pending)
            pending = []
    if joined:
        joined[-1] += pending
    elif pending:
        floors().require_rows(len(set(pending)))
        joined.append(pending)
    return joined


def _prefetch(read: Callable[[Any], Any], batches: Iterable[Any], count: int) -> Iterator[Any]:
    """Yield `read(batch)` for each batch in order, while a thread reads up to `count` batches ahead."""
    pending: deque[Future[Any]] = deque()
    with ThreadPoolExecutor(1, "roleml-prefetch") as pool:
        for batch in batches:
            pending.append(pool.submit(read, batch))
            if len(pending) > count:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
