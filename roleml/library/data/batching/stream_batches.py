"""The training batches of a client whose data are a stream."""

from __future__ import annotations

import logging
import pickle
import random
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import chain, count, islice, zip_longest
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.batching.batches import BEGAN_WITH_FIRST_ITEMS, Batches, Share
from roleml.library.data.common.options import SOUGHT_END, BatchOptions, DataOptions
from roleml.library.data.common.pickling import pickle_item
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.item_sources import ItemSource
from roleml.library.data.in_python.stored_items import SecondReading
from roleml.library.data.in_python.training_items import TrainingItems
from roleml.shared.errors import option_error
from roleml.shared.running_passes import add_wait_for_data

logger = logging.getLogger("roleml.data")

#: an epoch with so many batches gets a warning, unless the stream has a length
_SUSPICIOUS_BATCHES = 10_000
#: the size of the buffer in which an epoch shuffles a stream's items
_SHUFFLED_BYTES = 16 << 20
_RANKS_KEEP_COPY = (
    "a stream has changed, but the ranks of a script can only divide the copy that was stored before round "
    "1; use one rank for each client"
)


def _shuffle_in_buffer(items: Iterator[Any], generator: random.Random) -> Iterator[Any]:
    """Yield all items, each drawn at random from a buffer of limited size that the next ones refill."""
    buffer = []
    total_bytes = 0
    for item in items:
        buffer.append(pickle_item(item))
        total_bytes += len(buffer[-1])
        while total_bytes > _SHUFFLED_BYTES:
            drawn = buffer.pop(generator.randrange(len(buffer)))
            total_bytes -= len(drawn)
            yield pickle.loads(drawn)
    generator.shuffle(buffer)
    yield from map(pickle.loads, buffer)


def share_class(source: Source, part: str) -> type[Share]:
    """Return the class for the shares of a part. Only training reads a stream; other parts are stored."""
    if part != "train" or not isinstance(source, ItemSource):
        return Share
    if source.is_streamed:
        return StreamShare
    return StoredStreamShare if source.has_restartable_streams else Share


class _ShareOfStreams(Share):
    """The training samples of streams, whose number may change with each pass."""

    sample_source: ItemSource
    #: the number of samples in the last pass, or None unless that has streamed them
    streamed_samples: int | None = None

    def __len__(self) -> int:
        return self.streamed_samples or len(self.indices)


class StoredStreamShare(_ShareOfStreams):
    """The training samples of streams that are stored whole. An index reads the stored copy."""

    def in_batches(self, part: str, options: DataOptions, client: int | None) -> Batches:
        return StoredStreamBatches(self, options, client)

    def check_records(self) -> None:
        super().check_records()
        if not self.data.clients:  # a simulation has these notes in its summary
            for note in self.sample_source.notes_for_records():
                warn_once(logger, note)


class StreamShare(_ShareOfStreams):
    """The training samples of streams. The `indices` are only those of their first items."""

    def __getitem__(self, index: int) -> Any:
        raise TypeError("the samples of a stream have no index; iterate over its batches")

    def in_batches(self, part: str, options: DataOptions, client: int | None) -> Batches:
        return StreamBatches(self, options, client, options.seed)

    def as_arrays(self) -> tuple[Array, Array]:
        if self.is_raw:
            return super().as_arrays()  # this explains why there are none
        in_order = replace(self.data.options, shuffle=False, drop_last=False, prefetch=0)
        x, y = zip(*self.in_batches("train", in_order, self.client), strict=True)
        return np.concatenate(x), np.concatenate(y)

    def check_records(self) -> None:
        raise option_error(
            "of",
            "is records, which draws each record with the same chance, and a stream has its own order; use "
            "a dataset with an index, or use client-level DP",
        )


class StreamBatches(Batches):
    """The batches of a stream that is read in each pass. Several streams take turns.

    The length is the number of samples in the last epoch, or in the last call of `next_batches`. It is the
    client's weight. Before that, it is the number of the stored items that are for training.
    """

    dataset: _ShareOfStreams

    def __init__(self, share: _ShareOfStreams, options: BatchOptions, client: int | None, seed: int) -> None:
        if options.prefetch:
            raise option_error("prefetch", "has no effect on a stream that is read in each pass; remove it")
        super().__init__(share, "train", options, client, seed)
        self._streams = list(share.sample_source.training_streams(share.indices, share.data.options))
        self._shuffles_epochs = options.shuffle
        self._seed = f"stream {seed} {client or 0}"
        #: the number of the current pass, and the number of its batches that `next_batches` has given
        self._pass = 0
        self._position = 0
        #: the rest of the current pass; None if the stream has to be opened again
        self._rest: Iterator[tuple[int, list[Any]]] | None = None
        self._batch_count: int | None = None

    @property
    def expected_batches(self) -> int:
        return self._batch_count or 0

    @property
    def number_of_batches(self) -> int:
        """The number of batches in the last epoch. Before the first one, this reads the stream to count."""
        if self._batch_count is None:
            self._batch_count = sum(1 for _ in self._whole_pass())
        return self._batch_count

    def state_dict(self) -> dict[str, Any]:
        """Return the place in the stream."""
        state = {"pass": self._pass, "position": self._position, "samples": len(self)}
        if any(stream.may_shuffle for stream in self._streams):
            state[SOUGHT_END] = True
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Continue at a stored place. The next batch has to read and skip the items before it."""
        if SOUGHT_END in self.state_dict() and SOUGHT_END not in state_dict:
            raise ValueError(BEGAN_WITH_FIRST_ITEMS)
        if state_dict != self.state_dict():
            self._pass = state_dict["pass"]
            self._position = state_dict["position"]
            self.dataset.streamed_samples = state_dict["samples"]
            self._rest = None

    def next_batches(self, number: int) -> Iterator[Any]:
        """Return the next batches, which are read on demand. A stream that ends begins again."""
        return self._finish(islice(self._continue(), number))

    def _batches(self) -> Iterator[Any]:
        """Return the batches of a new pass over the whole stream."""
        if self.divider is not None:
            raise ValueError("the ranks of a script cannot divide a stream; use a dataset with an index")
        self._begin_next_pass()
        return self._finish(self._whole_pass())

    def _begin_next_pass(self) -> None:
        self._pass += 1
        self._position = 0
        self._rest = None

    def _continue(self) -> Iterator[tuple[int, list[Any]]]:
        """Yield the items of each further batch, without end, unless `drop_last` leaves no batch."""
        while True:
            # after an error, the stream is opened again at the same position
            rest = self._rest or islice(self._read_pass(shuffle=False), self._position, None)
            self._rest = None
            batch = next(rest, None)
            if batch is not None:
                self._rest = rest
                self._position += 1
                yield batch
            elif self._position:
                self._begin_next_pass()
            else:
                return

    def _whole_pass(self) -> Iterator[tuple[int, list[Any]]]:
        """Yield the items of each batch of an epoch, and warn if there seems to be no end."""
        may_be_endless = not all(hasattr(each.stream, "__len__") for each in self._streams)
        number = 0
        for number, batch in enumerate(self._read_pass(shuffle=self._shuffles_epochs), 1):
            if number == _SUSPICIOUS_BATCHES and may_be_endless:
                warn_once(
                    logger, "an epoch of a stream is still running; an endless stream needs 'local_steps'"
                )
            yield batch
        self._batch_count = number

    def _read_pass(self, *, shuffle: bool) -> Iterator[tuple[int, list[Any]]]:
        """Yield the number of a stream with the items of a batch. Their random numbers follow the seed."""
        seed = f"{self._seed} {self._pass}"
        by_stream = [self._in_batches(stream, shuffle=shuffle) for stream in self._streams]
        in_turns = filter(None, chain.from_iterable(zip_longest(*by_stream)))
        for position in count():
            with rng_state.seeded(f"{seed} {position}"):
                batch = next(in_turns, None)
            if batch is None:
                return
            yield batch

    def _in_batches(self, stream: TrainingItems, *, shuffle: bool) -> Iterator[tuple[int, list[Any]]]:
        """Group a stream's items. A single last one joins the batch before it, for batch normalisation."""
        size = self.batch_size
        items = iter(stream)
        if shuffle and stream.may_shuffle:
            items = _shuffle_in_buffer(items, random.Random(f"{self._seed} {self._pass} {stream.number}"))
        pending = list(islice(items, size + 2))
        if not pending:
            raise ValueError(
                "a stream has no items for a further pass; make its __iter__ start over each time"
            )
        while len(pending) >= (size if self.drop_last else 1):
            joins_last = self.joins_single and len(pending) == size + 1 > 2
            end = size + joins_last
            stream.read_ahead = pending[end:]
            yield stream.number, pending[:end]
            pending = [*pending[end:], *islice(items, size)]

    def _finish(self, batches: Iterator[tuple[int, list[Any]]]) -> Iterator[Any]:
        """Collate and transform the items of each batch, and count them."""
        source = self.dataset.sample_source
        return source.with_field_names(source.finish_batches(self.dataset, self._collate(batches)))

    def _collate(self, batches: Iterator[tuple[int, list[Any]]]) -> Iterator[Any]:
        share = self.dataset
        samples = 0
        for number, items in batches:
            samples += len(items)
            share.streamed_samples = samples
            yield share.sample_source.stream_batch(number, items, share.data.targets.encode)


class _NewReading(StreamBatches):
    """One further reading of streams that are stored whole. It serves at most one pass."""

    def __init__(
        self, share: StoredStreamShare, options: BatchOptions, client: int | None, number: int
    ) -> None:
        """Read the streams up to their first new item. `number` is that of the pass."""
        super().__init__(share, replace(options, prefetch=0), client, share.data.options.seed)
        self._pass = number
        with rng_state.seeded(f"{self._seed} {number}"):
            differences = {stream.read_origin() for stream in self._streams}
        has_other_items = SecondReading.OTHERS in differences
        #: False if the stored items can stand for this reading
        self.differs = has_other_items or (SecondReading.REORDERED in differences and not options.shuffle)
        if has_other_items and any(stream.has_held_out for stream in self._streams):
            warn_once(logger, str(Caveat(CaveatKind.FIRST_ITEMS_TESTED)))

    def _batches(self) -> Iterator[Any]:
        return self._finish(self._whole_pass())


class StoredStreamBatches(Batches):
    """The batches of streams that are stored whole. Each epoch reads the streams, to see if they change.

    While they give the stored items, these are shuffled like a dataset. Otherwise, the epoch is that of a
    stream which is not stored.
    """

    dataset: StoredStreamShare

    def __init__(self, share: StoredStreamShare, options: DataOptions, client: int | None) -> None:
        super().__init__(share, "train", options, client, options.seed)
        self._options = options
        self._client = client
        #: the number of passes so far; None for a run that 1.0.0 has begun, which keeps the stored items
        self._readings: int | None = 0
        #: the batches of the last reading that was counted; None while the stored items are used
        self._batch_count: int | None = None
        #: True from `begin_epoch` until the streams are read
        self._is_count_outdated = False

    def begin_epoch(self) -> None:
        """Let `number_of_batches` count again, since a training loop may stop after so many."""
        self._is_count_outdated = True

    @property
    def expected_batches(self) -> int:
        return self._batch_count or super().number_of_batches

    @property
    def number_of_batches(self) -> int:
        """The number of batches in the current epoch. Before its pass, this reads the streams to count."""
        if self._is_count_outdated:
            reading = self._read_streams()
            self._batch_count = None if reading is None else reading.number_of_batches
        return self.expected_batches

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the shuffling, and the number of passes."""
        state = super().state_dict()
        return state if self._readings is None else {**state, "readings": self._readings}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a result of `state_dict`."""
        super().load_state_dict(state_dict)
        self._readings = state_dict.get("readings")

    def _batches(self) -> Iterator[Any]:
        if self._is_count_outdated:
            self._batch_count = None
        reading = self._read_streams()
        if self._readings is not None:
            self._readings += 1
        return super()._batches() if reading is None else reading._batches()

    def _read_streams(self) -> _NewReading | None:
        """Begin the reading for the next pass. Return None if that pass has the stored items."""
        self._is_count_outdated = False
        if self._readings is None or self._options.reread_streams is False:
            return None
        began_s = time.perf_counter()
        reading = _NewReading(self.dataset, self._options, self._client, self._readings + 1)
        if reading.differs:
            if not getattr(self.divider, "has_several_ranks", False):
                return reading
            warn_once(logger, _RANKS_KEEP_COPY)
        add_wait_for_data(time.perf_counter() - began_s)
        self.dataset.streamed_samples = None
        return None
