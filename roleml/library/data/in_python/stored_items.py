"""The items of streams in a temporary file, and the test whether one reading can stand for all others."""

from __future__ import annotations

import hashlib
import mmap
import pickle
import time
from collections import Counter
from collections.abc import Generator, Iterator, Mapping, Sequence
from enum import Enum, auto
from itertools import chain, islice
from typing import Any, NamedTuple

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.advisories import OptionalSearch
from roleml.core.role.helpers import check_cancelled
from roleml.library.data.common.pickling import pickle_item
from roleml.library.data.common.progress import ScanProgress
from roleml.library.data.common.reader_tools import IN_MEMORY_BYTES, Array, SpooledArray

#: the first and the last offset of each item's bytes, by the item's place in its stream
Spans = dict[int, tuple[int, int]]

#: the limits for storing whole streams: the items of one, without and with a length, and the bytes of all
MOST_ITEMS = 100_000
MOST_SIZED_ITEMS = 1_000_000
MOST_BYTES = 1 << 30
#: the factor of these limits for a stream that may have no second reading
_READ_ONCE_FACTOR = 10
#: A stream without a length is slow if it has not ended after this time, and has fewer items a second.
SLOW_AFTER_S = 10.0
SLOW_BELOW_ITEMS_PER_S = 2000
#: the system maps at least so much of a file for one access
_MAPPED_AT_ONCE_BYTES = 1 << 16
_USES_STORED_COPY = (
    "the training uses the copy that was stored before round 1; if the stream never changes, write "
    "'reread_streams: false'"
)


class Beginning(NamedTuple):
    """The items that the search for a stream's end has taken, and the rest of that reading."""

    items: StoredItems
    rest: Iterator[Any]


class SlowStreamError(Exception):
    """A stream gives its items too slowly for a search for its end."""

    def __init__(self, beginnings: Mapping[int, Beginning]) -> None:
        super().__init__()
        #: for the number of each stream that the search has opened
        self.beginnings = beginnings


class _Stop(Enum):
    """The reason why the search for a stream's end has stopped."""

    ENDED = auto()
    TOO_LONG = auto()
    SLOW = auto()


class StoredItems:
    """A dataset with items of a stream. Unless they are small, they are in a temporary file."""

    #: the stream that these items replace as long as it gives them again; None if they always do
    origin: Any = None
    #: True if these items are all that a stream with only one reading has given
    are_only_reading = False
    #: the `RecordedStream` through which each pass reads `stream`, in a run that has a slow one
    recording: Any = None

    def __init__(self, content: Array, spans: Spans) -> None:
        self._content = content
        self._spans = np.array(list(spans.values()), np.int64)
        self._mapped_bytes = 0
        #: the place of each item in the stream
        self.places = np.array(list(spans), np.int64)
        #: the stream that each training pass reads; None if these items replace it
        self.stream: Any = None
        #: True if these items only come from the beginning of that stream
        self.are_first = False
        #: True if the option `shuffle` applies to that stream
        self.may_shuffle = False
        #: True if that stream changes both its order and its items, so that none of these is found again
        self.are_unrecognisable = False
        #: True if the search for that stream's end has used up items, unless the stream can begin anew
        self.needs_restart = False

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, index: int) -> Any:
        return pickle.loads(self.pickled(index))

    def __iter__(self) -> Iterator[Any]:
        return map(self.__getitem__, range(len(self)))

    def pickled(self, index: int) -> bytes:
        """Return the bytes of one item. The pages of the file do not pile up in this process's memory."""
        begin, end = self._spans[index].tolist()
        self._mapped_bytes += end - begin + _MAPPED_AT_ONCE_BYTES
        if self._mapped_bytes > IN_MEMORY_BYTES:
            self._mapped_bytes = 0
            _release_pages(self._content)
        return self._content[begin:end].tobytes()

    def hashes(self) -> list[bytes]:
        """Return a hash of each item."""
        return [_hash(self.pickled(index)) for index in range(len(self))]

    def sort_by_content(self) -> None:
        """Give the items an order that is the same in each process, however the stream has shuffled them."""
        self._spans = self._spans[np.argsort(np.array(self.hashes()))]


def _hash(pickled: bytes) -> bytes:
    return hashlib.sha256(pickled).digest()[:12]


def _release_pages(content: Any) -> None:
    """Unmap the pages of an array that is a memory map. They are mapped again when they are read."""
    while isinstance(content, np.ndarray):
        content = content.base
    if isinstance(content, mmap.mmap) and hasattr(mmap, "MADV_DONTNEED"):
        content.madvise(mmap.MADV_DONTNEED)


def read_whole(streams: Mapping[int, Any], *, stops_if_slow: bool) -> dict[int, StoredItems]:
    """Store all items of these numbered streams.

    After the first stream that exceeds the limits, only those are tried that may have no second reading.

    Raises:
        SlowStreamError: `stops_if_slow` is set, and a stream without a length is slow.
    """
    spans: dict[int, Spans] = {}
    readings = {}
    stops: dict[int, _Stop] = {}
    with SpooledArray() as store:
        for number, stream in streams.items():
            if _Stop.TOO_LONG in stops.values() and not _holds_iterator(stream):
                continue
            readings[number] = _opened_on_demand(stream)
            with rng_state.seeded("stream train"):
                spans[number], stops[number] = _write_within_limits(
                    stream, readings[number], store, stops_if_slow=stops_if_slow
                )
            if stops[number] is _Stop.SLOW:
                break
            if stops[number] is _Stop.TOO_LONG:
                readings[number].close()
        content = store.array(np.uint8)
    stored = {at: StoredItems(content, each) for at, each in spans.items() if stops[at] is not _Stop.TOO_LONG}
    if _Stop.SLOW in stops.values():
        raise SlowStreamError({at: Beginning(items, readings[at]) for at, items in stored.items()})
    return stored


def _opened_on_demand(stream: Any) -> Generator[Any]:
    """Yield a stream's items. Closing this generator never closes an iterator that the stream holds."""
    for item in stream:  # noqa: UP028  # `yield from` would pass on `close`
        yield item


def read_beginnings(streams: Mapping[int, Any], lengths: Sequence[int]) -> dict[int, StoredItems]:
    """Store so many items of these numbered streams as a resumed run had when it began."""
    spans = {}
    with SpooledArray() as store:
        for (number, stream), length in zip(streams.items(), lengths, strict=True):
            with rng_state.seeded("stream train"):
                spans[number] = dict(
                    enumerate(store.add(pickle_item(item)) for item in islice(stream, length))
                )
        content = store.array(np.uint8)
    stored = {number: StoredItems(content, each) for number, each in spans.items()}
    for number, items in stored.items():
        items.origin = streams[number]
    return stored


def _holds_iterator(stream: Any) -> bool:
    """Return True if a stream, or one of its attributes, is an iterator, such as an open file or a cursor."""
    return any(isinstance(each, Iterator) for each in (stream, *vars(stream).values()))


def _write_within_limits(
    stream: Any, items: Iterator[Any], store: SpooledArray, *, stops_if_slow: bool
) -> tuple[Spans, _Stop]:
    """Store the `items` of a stream until they end, or until the stream proves too long or too slow."""
    length = len(stream) if hasattr(stream, "__len__") else 0
    factor = _READ_ONCE_FACTOR if _holds_iterator(stream) else 1
    if length > factor * MOST_SIZED_ITEMS:
        return {}, _Stop.TOO_LONG
    most_items = max(length, factor * MOST_ITEMS)
    noun = "items" if length else "items at most (an endless stream needs 'local_steps' or 'in_steps')"
    is_timed = stops_if_slow and not hasattr(stream, "__len__")
    if is_timed:
        noun = f"items at most (for a slow stream, this stops after {SLOW_AFTER_S:g} s)"
    progress = ScanProgress(length or most_items, noun)
    spans = {}
    waited_s = asked_s = 0.0
    for place, item in enumerate(items):
        if place:  # opening a file or a connection may take long, so only the time between items counts
            waited_s += time.monotonic() - asked_s
        spans[place] = store.add(pickle_item(item))
        if is_timed and waited_s > SLOW_AFTER_S and place <= waited_s * SLOW_BELOW_ITEMS_PER_S:
            return spans, _Stop.SLOW
        if place >= most_items or spans[place][1] > factor * MOST_BYTES:
            return {}, _Stop.TOO_LONG
        progress.add(1)
        asked_s = time.monotonic()
    return spans, _Stop.ENDED


class SecondReading(Enum):
    """The items that a stream gives when it is read again."""

    NONE = auto()
    SAME = auto()
    REORDERED = auto()
    OTHERS = auto()
    #: the reading has raised an error before it gave a new item
    FAILED = auto()


def reopen(stream: Any) -> Iterator[Any] | None:
    """Return the items of a stream that was read to its end, or None if it does not begin anew."""
    try:
        items = iter(stream)
        first = list(islice(items, 1))
    except OSError, RuntimeError, ValueError:  # such as a file that the first reading has closed
        return None
    return chain(first, items) if first else None


def read_again(stream: Any, stored: StoredItems) -> tuple[SecondReading, Iterator[Any]]:
    """Read a stream up to the first item that its stored reading lacks.

    Return how the two readings differ, and all items of the new one, whose rest is read on demand.
    """
    expected = stored.hashes()
    indices = {content: index for index, content in enumerate(expected)}
    remaining = Counter(expected)
    found: list[bytes] = []
    repeated = (stored[indices[content]] for content in found)
    with OptionalSearch("whether a stream has changed", _USES_STORED_COPY):
        items = reopen(stream) or iter(())
        for item in items:
            check_cancelled()
            content = _hash(pickle_item(item))
            if not remaining[content]:
                return SecondReading.OTHERS, chain(repeated, [item], items)
            remaining[content] -= 1
            found.append(content)
        return _compare_readings(found, expected), repeated
    return SecondReading.FAILED, iter(stored)


def _compare_readings(found: list[bytes], expected: list[bytes]) -> SecondReading:
    """Compare a reading without new items with the stored reading, by their hashes."""
    if not found:
        return SecondReading.NONE
    if len(found) < len(expected):
        return SecondReading.OTHERS
    return SecondReading.SAME if found == expected else SecondReading.REORDERED
