"""The items of a stream that are for training."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.in_python.stored_items import SecondReading, StoredItems, read_again, reopen
from roleml.library.data.in_python.streams import hash_of, have_same_label

logger = logging.getLogger("roleml.data")

_LOST_ITEMS = (
    "a stream is too long to be stored and cannot start over, so training would miss its first items; make "
    "its __iter__ start over each time, or use a dataset with an index"
)
_GIVES_NOTHING = (
    "a stream has no items any more, or cannot be opened, so the training uses the copy that was stored "
    "before round 1"
)
_SKIPS_EQUAL_ITEMS = (
    "the training skips further items of a stream that equal one for validation or test. If different "
    "samples can be equal, as with yes/no columns, pass separate data as 'validation' and 'test'"
)


class TrainingItems:
    """The items of one stream, without those of its stored items that are for validation or test."""

    def __init__(self, number: int, stored: StoredItems, held_out: Array, options: DataOptions) -> None:
        """`number` is that of the stream in its source, and `held_out` has indices of `stored` items."""
        self.number = number
        self._stored = stored
        self.stream = stored.stream
        self.may_shuffle = stored.may_shuffle or stored.stream is None
        self._needs_restart = stored.needs_restart
        self._options = options
        #: the items that the last pass has read, but not yet put into a batch
        self.read_ahead: list[Any] = []
        self._held_out = {stored.places[index] for index in held_out}

    @cached_property
    def _hashes(self) -> dict[int, bytes]:
        return {int(place): hash_of(self._stored[index]) for index, place in enumerate(self._stored.places)}

    @property
    def has_held_out(self) -> bool:
        """True if some of the stream's items are for validation or test."""
        return bool(self._held_out)

    def read_origin(self) -> SecondReading:
        """Begin a new reading of a stream that is stored whole, for the next `iter`, and compare the two.

        The stored items stand for a stream that has no `origin`, gives nothing, or fails before a change.
        """
        self.stream = self._stored
        if self._stored.origin is None:
            return SecondReading.SAME
        difference, items = read_again(self._stored.origin, self._stored)
        if difference is SecondReading.NONE:
            warn_once(logger, _GIVES_NOTHING)
        elif difference in (SecondReading.REORDERED, SecondReading.OTHERS):
            self.stream = items
        return difference

    def __iter__(self) -> Iterator[Any]:
        items = self._without_held_out()
        recording = self._stored.recording
        if recording is not None:
            first = list(islice(items, 1))  # only an open stream shows whether it continues
            yield from [*self.read_ahead, *first] if recording.has_continued else first
        yield from items
        if self._needs_restart:
            with rng_state.preserved():
                if reopen(self.stream) is None:
                    raise ValueError(_LOST_ITEMS)
            self._needs_restart = False

    def _without_held_out(self) -> Iterator[Any]:
        """Know a held-out item by its place, and by its content, since a stream may shuffle or repeat."""
        recording = self._stored.recording
        placed = enumerate(self.stream) if recording is None else recording.next_pass()
        if not self._held_out:
            yield from (item for _, item in placed if item is not None)
            return
        hashes = self._hashes
        known = set(hashes.values())
        only_held_out = known - {each for place, each in hashes.items() if place not in self._held_out}
        has_same_order = True
        moves_labels = False
        not_found = set(only_held_out)
        skipped = 0
        for place, item in placed:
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
