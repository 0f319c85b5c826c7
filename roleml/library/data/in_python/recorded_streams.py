"""Streams that were too slow to be stored before the training, and that may have only one reading."""

from __future__ import annotations

import pickle
import weakref
from array import array
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, count
from queue import Queue, SimpleQueue
from socket import socket
from tempfile import SpooledTemporaryFile
from typing import Any, cast

from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.pickling import pickle_item
from roleml.library.data.in_python.stored_items import MOST_BYTES, MOST_SIZED_ITEMS, Beginning, reopen

#: items with their places in the stream
Placed = Iterator[tuple[int, Any]]

#: the types of objects that give each item only once
_CONSUMED = (Iterator, Queue, SimpleQueue, deque, socket)
_IN_MEMORY_BYTES = 1 << 20


class RecordedStream:
    """A stream whose items are recorded until it shows that it can begin anew.

    If it does, each pass is a new reading. Otherwise, a pass continues with the first item that no training
    has had, and the passes after the stream's end repeat the recording.
    """

    def __init__(self, stream: Any, beginning: Beginning | None = None) -> None:
        self._stream = stream
        self._tape = _Tape()
        #: the reading whose items follow the recorded ones
        self._rest: Iterator[Any] = iter(())
        #: the index of the first recorded item that no training has had
        self._unused = 0
        #: the index of the recorded item that has the place 0
        self._offset = 0
        self._first: bytes | None = None
        #: True once the stream has shown that it begins anew, or that reading uses up its items
        self._restarts = self._is_consumed = False
        self._has_ended = False
        #: True if the latest pass has continued an earlier one
        self.has_continued = False
        if beginning is not None:
            self._rest = beginning.rest
            for index in range(len(beginning.items)):
                self._record(beginning.items.pickled(index))

    def __reduce__(self) -> tuple[Any, ...]:
        return RecordedStream, (self._stream,)  # an open reading cannot leave its process

    def preview(self) -> Placed:
        """Yield the first items, for guesses and held-out samples. The training still gets them."""
        reading = self._open()
        if reading is None:
            yield from self._replay(0, is_training=False)
        else:
            self._offset = len(self._tape)
            yield from enumerate(reading)

    def next_pass(self) -> Placed:
        """Yield the items of a training pass."""
        self.has_continued = False
        reading = self._open()
        if reading is not None:
            yield from enumerate(reading)
            return
        self.has_continued = self._has_item(self._unused)
        if not self.has_continued and self._tape.start == 0:
            self._unused = 0
        yield from self._replay(self._unused, is_training=True)

    def _open(self) -> Iterator[Any] | None:
        """Open the stream, and return that reading. Return None if the pass has to follow the recording."""
        if self._restarts:
            return cast(Iterator[Any], iter(self._stream))
        if self._first is None:
            self._rest = iter(self._stream)
            return None
        if self._is_consumed and not self._has_ended:
            return None
        reading = None
        with OptionalSearch("whether a stream starts over", "the training continues its first reading"):
            reading = reopen(self._stream)
        if reading is None:
            self._is_consumed = True
            return None
        first = next(reading)
        pickled = pickle_item(first)
        is_repeated = pickled == self._first
        if not is_repeated and _holds_consumable(self._stream):
            self._record(pickled)
            self._rest = reading if self._has_ended else _joined(self._rest, reading)
            self._is_consumed = True
            self._has_ended = False
            return None
        if is_repeated or self._has_ended:
            self._stop_recording()
        # Otherwise, the stream may be random, or keep its position. Only its end will tell.
        self._rest = reading
        return self._recorded(chain([first], reading))

    def _recorded(self, reading: Iterator[Any]) -> Iterator[Any]:
        for item in reading:
            if self._tape.is_full:
                self._stop_recording()
            if not self._restarts:
                self._record(pickle_item(item))
            yield item
        self._has_ended = True

    def _stop_recording(self) -> None:
        self._restarts = True
        self._tape.erase()

    def _replay(self, start: int, *, is_training: bool) -> Placed:
        """Yield the recorded items from this index, and then record and yield further ones."""
        for index in count(start):
            if is_training and index == len(self._tape) and self._tape.is_full:
                self._tape.erase()
            if not self._has_item(index):
                return
            if is_training:
                self._unused = index + 1
            yield index - self._offset, pickle.loads(self._tape[index])

    def _has_item(self, index: int) -> bool:
        """Record items up to this index. Return False if the stream ends before it."""
        while len(self._tape) <= index:
            try:
                item = next(self._rest)
            except StopIteration:
                self._has_ended = True
                return False
            self._record(pickle_item(item))
        return True

    def _record(self, pickled: bytes) -> None:
        self._first = self._first or pickled
        self._tape.append(pickled)


class _Tape:
    """A growing list of byte strings in a temporary file. Erased entries keep their indices."""

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115  # it lives as long as this object
        weakref.finalize(self, self._file.close)
        self._bounds = array("q", [0])
        #: the index of the first entry that is not erased
        self.start = 0

    def __len__(self) -> int:
        return self.start + len(self._bounds) - 1

    def __getitem__(self, index: int) -> bytes:
        at = index - self.start
        self._file.seek(self._bounds[at])
        return self._file.read(self._bounds[at + 1] - self._bounds[at])

    @property
    def is_full(self) -> bool:
        return len(self._bounds) > MOST_SIZED_ITEMS or self._bounds[-1] > MOST_BYTES

    def append(self, entry: bytes) -> None:
        self._file.seek(self._bounds[-1])
        self._file.write(entry)
        self._bounds.append(self._bounds[-1] + len(entry))

    def erase(self) -> None:
        self.start = len(self)
        self._bounds = array("q", [0])
        self._file.truncate(0)


def _joined(earlier: Iterator[Any], later: Iterator[Any]) -> Iterator[Any]:
    """Return the rest of two readings of one source. Each may have items in a buffer of its own."""

    def rest_of_later() -> Iterator[Any]:
        yield from reopen(later) or ()

    return chain(earlier, rest_of_later())


def _holds_consumable(stream: Any) -> bool:
    """Return True if a stream, its attributes or theirs include an iterator, a queue or a socket."""
    values = [stream, *vars(stream).values()]
    for cell in getattr(type(stream).__iter__, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            values.append(cell.cell_contents)
    owners = [value for value in values[1:] if not callable(value)]
    inner = [each for owner in owners for each in getattr(owner, "__dict__", {}).values()]
    return any(isinstance(value, _CONSUMED) for value in (*values, *inner))
