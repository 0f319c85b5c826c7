"""The training batches of a client whose data are a stream."""

from __future__ import annotations

import logging
import pickle
import random
from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import chain, count, islice, zip_longest
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.loading import BEGAN_WITH_FIRST_ITEMS, Batches, Share, with_field_names
from roleml.library.data.object_reader import stack_pairs
from roleml.library.data.options import SOUGHT_END, BatchOptions
from roleml.library.data.pickling import pickle_item
from roleml.library.data.stored_items import reopen
from roleml.library.data.streams import hash_of, have_same_label
from roleml.shared.errors import option_error

logger = logging.getLogger("roleml.data")

#: an epoch with so many batches gets a warning, unless the stream has a length
_SUSPICIOUS_BATCHES = 10_000
#: the size of the buffer in which an epoch shuffles a stream's items
_SHUFFLED_BYTES = 16 << 20
_LOST_ITEMS = (
    "a stream is too long to be stored and cannot begin anew, so the training would lack its first items; "
    "let its __iter__ begin anew each time, or use a dataset with an index"
)
_SKIPS_EQUAL_ITEMS = (
    "the training skips further items of a stream that equal one for validation or test. If different "
    "samples can be equal, as with yes/no columns, pass separate data as 'validation' and 'test'"
)


class _TrainingItems:
    """The items of one stream, without those of its stored items that are for validation or test."""

    def __init__(self, share: Share, number: int) -> None:
        """Select the stream with this number among the datasets of a client's `share`."""
        self.number = number
        stored_items = share.datasets.each[number]
        self._stored = stored_items.dataset
        self.stream = self._stored.stream
        self.may_shuffle = self._stored.may_shuffle
        self._needs_restart = self._stored.needs_restart
        self._options = share.data.options
        is_trained = np.isin(share.datasets.offsets[number] + np.arange(len(stored_items)), share.indices)
        self._held_out = {self._stored.places[index] for index in stored_items.indices[~is_trained]}

    @cached_property
    def _hashes(self) -> dict[int, bytes]:
        return {place: hash_of(self._stored[index]) for index, place in enumerate(self._stored.places)}

    def __iter__(self) -> Iterator[Any]:
        yield from self._without_held_out()
        if self._needs_restart:
            with rng_state.preserved():
                if reopen(self.stream) is None:
                    raise ValueError(_LOST_ITEMS)
            self._needs_restart = False

    def _without_held_out(self) -> Iterator[Any]:
        """Know a held-out item by its place, and by its content, since a stream may shuffle or repeat."""
        if not self._held_out:
            yield from (item for item in self.stream if item is not None)
            return
        hashes = self._hashes
        known = set(hashes.values())
        only_held_out = known - {each for place, each in hashes.items() if place not in self._held_out}
        has_same_order = True
        moves_labels = False
        not_found = set(only_held_out)
        skipped = 0
        for place, item in enumerate(self.stream):
            content = hash_of(item)
            not_found.discard(content)
            if place in hashes and content != hashes[place]:
                has_same_order = has_same_order and content not in known
                if not (moves_labels or self._stored.are_unrecognisable):
                    stored = self._stored[int(np.searchsorted(self._stored.places, place))]
                    moves_labels = not have_same_label(item, stored, self._options)
            is_held_out = content in only_held_out or (has_same_order and place in self._held_out)
            if is_held_out:
                skipped += 1
                if skipped == len(self._held_out) + 1:
                    warn_once(logger, _SKIPS_EQUAL_ITEMS)
            elif item is not None:
                yield item
        if moves_labels and not_found:
            warn_once(logger, str(Caveat(CaveatKind.TESTED_ITEMS_UNRECOGNISED)))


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


class StreamBatches(Batches):
    """The batches of a stream that is read in each pass. Several streams take turns.

    The length is the number of samples in the last epoch, or in the last call of `next_batches`. It is the
    client's weight. Before that, it is the number of the stored items that are for training.
    """

    def __init__(self, share: Share, options: BatchOptions, client: int | None, seed: int) -> None:
        if options.prefetch:
            raise option_error("prefetch", "has no effect on a stream that is read in each pass; remove it")
        super().__init__(share, "train", options, client, seed)
        self._streams = [_TrainingItems(share, number) for number in share.datasets.numbers_of(share.indices)]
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
        return with_field_names(self._finish(islice(self._continue(), number)), self.dataset)

    def _batches(self) -> Iterator[Any]:
        """Return the batches of a new pass over the whole stream."""
        if self.divider is not None:
            raise ValueError("the ranks of a script cannot divide a stream; use a dataset with an index")
        self._begin_next_pass()
        return with_field_names(self._finish(self._whole_pass()), self.dataset)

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
                    logger, "an epoch of a stream goes on and on; an endless stream needs 'local_steps'"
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

    def _in_batches(self, stream: _TrainingItems, *, shuffle: bool) -> Iterator[tuple[int, list[Any]]]:
        """Group a stream's items. A single last one joins the batch before it, for batch normalisation."""
        size = self.batch_size
        items = iter(stream)
        if shuffle and stream.may_shuffle:
            items = _shuffle_in_buffer(items, random.Random(f"{self._seed} {self._pass} {stream.number}"))
        pending = list(islice(items, size + 2))
        if not pending:
            raise ValueError(
                "a stream has no items for a further pass; let its __iter__ begin anew each time"
            )
        while len(pending) >= (size if self.drop_last else 1):
            joins_last = self.joins_single and len(pending) == size + 1 > 2
            end = size + joins_last
            yield stream.number, pending[:end]
            pending = [*pending[end:], *islice(items, size)]

    def _finish(self, batches: Iterator[tuple[int, list[Any]]]) -> Iterator[Any]:
        """Collate and transform the items of each batch, and count them."""
        share = self.dataset
        datasets = share.datasets
        samples = 0
        for number, items in batches:
            samples += len(items)
            share.streamed_samples = samples
            if share.is_raw:
                yield datasets.layout.split(datasets.collate_fn(datasets.offsets[number])(items), len(items))
            else:
                inputs, labels = datasets.pairs_of(number, items)
                x, y = stack_pairs(inputs, labels, None, share.data.options)
                yield share.finish.pair(x, share.data.targets.encode(y))
