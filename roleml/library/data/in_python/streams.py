"""The stored items that stand for each client's stream.

Streams that end, and give the same items twice, are stored whole, and serve as ordinary datasets until they
change. Of other streams, one reading or a sample is stored, from which the guesses and the parts for
validation and test come. `stream_batches.py` reads both kinds in each pass.
"""

from __future__ import annotations

import copy
import hashlib
import logging
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby, islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.common.field_layout import fields_of
from roleml.library.data.common.options import DataOptions, listed
from roleml.library.data.common.pickling import pickle_item
from roleml.library.data.common.progress import ScanProgress
from roleml.library.data.common.reader_tools import Piece, SpooledArray
from roleml.library.data.in_python.keras_data import KerasSamples
from roleml.library.data.in_python.recorded_streams import RecordedStream
from roleml.library.data.in_python.scans import label_without_tensor
from roleml.library.data.in_python.stored_items import (
    SLOW_AFTER_S,
    Beginning,
    SecondReading,
    SlowStreamError,
    Spans,
    StoredItems,
    read_again,
    read_beginnings,
    read_whole,
)
from roleml.library.floors import floors
from roleml.library.models.arrays import as_array, leaves
from roleml.library.models.fields import LABELS
from roleml.shared.errors import option_error

logger = logging.getLogger("roleml.data")

#: the number of items that stand for a stream
STORED_ITEMS = 256
#: up to this length, they are drawn from the whole stream, which may be sorted by class
_LONGEST_SCANNED = 100_000
#: the first item of so many classes is stored in any case
_MOST_CLASSES = 1000
#: a stream for validation or test that has no length, and more items or bytes, is taken for endless
_MOST_TEST_ITEMS = 100_000
_MOST_STORED_BYTES = 4 << 30
#: the limit of items for a stream that has to be divided
_MOST_DIVIDED_ITEMS = 1_000_000
_CANNOT_BE_DIVIDED = "cannot be divided or mixed with other data; give each client one stream"
_CANNOT_BE_COUNTED = "its rule 'min_count' cannot count the rows of a stream; use a dataset with an index"
_SAME_IN_EACH_EPOCH = (
    "with {option!r}, a stream is read only once, so its random items are the same in each epoch; remove "
    "{option!r} to get new ones"
)
_HAS_NO_COPY = (
    "is false, but a stream has no stored copy if it is too long, comes from Keras, or is read with "
    "'local_steps'; remove it"
)
_TOO_LONG = (
    "a stream is too long to be stored, so each pass reads it again, and shuffles only neighbouring items"
)
_STORED_FOR_COUNTING = (
    "the rule 'min_count' needs fixed rows, so a stream is read only once, and each epoch trains on that "
    "stored copy"
)
SLOW_STREAM = (
    f"a slow stream has not ended within {SLOW_AFTER_S:g} s, so the streams are not stored: 'fit' gets them "
    "in their own order, and validation and test can only take their first items. To store them, give them "
    "a __len__, or pass roleml.library.data.read(streams, in_steps=False) as the data. To choose this "
    "reading without the wait, write in_steps=True there, or set 'local_steps'"
)
_SEEMS_SORTED = "a stream seems sorted by class, and cannot be shuffled as a whole; shuffle its source"


class UnreadStreamsError(Exception):
    """The clients have streams, and the caller has asked to stop at them, or at one that `is_slow`."""

    def __init__(
        self, pieces: list[Piece], warnings: list[str], beginnings: Mapping[int, Beginning] | None = None
    ) -> None:
        """`beginnings` has the items that were read before a stream proved slow."""
        super().__init__(pieces, warnings)
        self.is_slow = beginnings is not None
        self.beginnings = beginnings or {}
        self.pieces = pieces
        self.warnings = warnings


def is_stream(data: Any) -> bool:
    """Return True for an `IterableDataset` of torch or Hugging Face, and for a loader that batches one."""
    if isinstance(data, KerasSamples):
        return True
    if getattr(type(data), "__iter__", None) is None:
        return False
    if hasattr(data, "batch_sampler") and data.batch_sampler is not None:
        data = data.dataset
    return any(base.__name__ == "IterableDataset" for base in type(data).__mro__)


@contextmanager
def explain_missing_worker() -> Iterator[None]:
    """Add a remedy to the error of a dataset that expects a result of torch's `get_worker_info`."""
    try:
        yield
    except AttributeError as error:
        if error.obj is None and error.name in ("id", "num_workers", "seed", "dataset"):
            error.args = (
                f"{error}; RoleML reads a stream without workers, so get_worker_info() returns None. "
                "In that case, let the stream yield all its items",
            )
        raise


def divides_anew(options: DataOptions) -> bool:
    """Return True if the options pool the clients' samples, and divide them again."""
    return options.by is False or bool(options.ways)


def with_stored_streams(
    pieces: list[Piece],
    options: DataOptions,
    findings: Callable[[], dict[Any, Any]],
    warnings: list[str],
    *,
    may_store_whole: bool,
    stops_at_streams: bool,
    stops_if_slow: bool,
    lengths: Sequence[int],
    beginnings: Mapping[int, Beginning] | None = None,
) -> list[Piece]:
    """Replace each stream by its `StoredItems`, if each client has its own stream.

    Other streams stay as they are: they have to be divided or counted, and so are read to their end.
    Without `may_store_whole`, the streams are read in each pass, and in their own order. A resumed run
    whose streams have grown passes their first `lengths`. A run with a slow stream passes the `beginnings`
    that it has read, if any, and its streams are recorded.

    Raises:
        ValueError: an option or a site's rule does not work with streams.
        UnreadStreamsError: `stops_at_streams` is set, and there is more than one way to read the streams. Or
            `stops_if_slow` is set, and the search for the end of a stream would take long.
    """
    training = [piece for piece in pieces if piece.part in (None, "train")]
    streams = [piece for piece in training if is_stream(piece.content)]
    is_one_site = options.reader is not None and (options.clients or 1) == 1
    keeps_copy = options.reread_streams is False
    if keeps_copy and not streams and options.reader is None:
        raise option_error("reread_streams", "has no effect, since the data have no stream; remove it")
    if not streams or not (is_one_site or all(piece.client for piece in streams)):
        return pieces
    if len(streams) < len(training) or divides_anew(options):
        return [piece._replace(content=_with_required_end(piece.content)) for piece in pieces]
    if floors().min_count > 1:
        warnings.append(_STORED_FOR_COUNTING)
        if all(hasattr(_without_loader(piece.content), "__len__") for piece in streams):
            return pieces
        if not may_store_whole:
            raise ValueError(_CANNOT_BE_COUNTED)
    if options.loader_workers:
        raise option_error("loader_workers", "has no effect on a stream, which is read in order; remove it")
    is_of_keras = any(isinstance(piece.content, KerasSamples) for piece in streams)
    if stops_at_streams and not is_of_keras and floors().min_count <= 1:
        raise UnreadStreamsError(pieces, warnings)
    known = findings()
    key = ("streams", len(pieces))
    if stops_if_slow and "slow stream" in known:
        raise UnreadStreamsError(pieces, warnings, known["slow stream"])
    if key not in known:
        try:
            known[key] = _store(
                pieces,
                options,
                lengths,
                beginnings,
                may_store_whole=may_store_whole,
                stops_if_slow=stops_if_slow,
            )
        except SlowStreamError as error:
            known["slow stream"] = error.beginnings
            raise UnreadStreamsError(pieces, warnings, error.beginnings) from None
    if any(getattr(piece.content, "num_workers", 0) for piece in streams):
        warnings.append("a stream is read without its loader's workers, since its order would depend on them")
    stored, further_warnings = known[key]
    if keeps_copy and any(
        getattr(_without_loader(each.content), "stream", None) is not None for each in stored
    ):
        raise option_error("reread_streams", _HAS_NO_COPY)
    warnings += further_warnings
    return list(stored)


def _with_required_end(data: Any) -> Any:
    """Return data that will be read to their end. A stream without a length raises if it seems endless."""
    if not is_stream(data) or hasattr(_without_loader(data), "__len__"):
        return data
    if isinstance(data, KerasSamples) or hasattr(data, "column_names"):
        raise ValueError(f"this stream {_CANNOT_BE_DIVIDED}")
    return _EndingStream(data)


class _EndingStream:
    """A stream, or its loader, that must end. It has the other attributes of the object that it wraps."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __iter__(self) -> Iterator[Any]:
        total_bytes = 0
        for count, item in enumerate(self._stream, 1):
            total_bytes += sum(getattr(value, "nbytes", 0) for value in leaves(item))
            if count > _MOST_DIVIDED_ITEMS or total_bytes > _MOST_STORED_BYTES:
                raise ValueError(f"a stream that has no __len__ and seems endless {_CANNOT_BE_DIVIDED}")
            yield item

    def __getattr__(self, name: str) -> Any:
        stream = object.__getattribute__(self, "_stream")  # a copy does not have it yet
        return getattr(stream, name)


def _store(
    pieces: Sequence[Piece],
    options: DataOptions,
    lengths: Sequence[int],
    beginnings: Mapping[int, Beginning] | None,
    *,
    may_store_whole: bool,
    stops_if_slow: bool,
) -> tuple[list[Piece], list[str]]:
    """Return the pieces with `StoredItems` in the place of each stream, and warnings about that."""
    streams = {
        at: _without_loader(piece.content) for at, piece in enumerate(pieces) if is_stream(piece.content)
    }
    training = {at: stream for at, stream in streams.items() if pieces[at].part in (None, "train")}
    warnings: list[str] = []
    is_of_keras = any(isinstance(stream, KerasSamples) for stream in training.values())
    if lengths:
        stored = read_beginnings(training, lengths)
    elif may_store_whole and not is_of_keras:  # reading Keras's data calls their hooks, as an epoch does
        stored = _store_whole_or_samples(training, options, warnings, stops_if_slow=stops_if_slow)
    else:
        stored = _store_samples(training, options, beginnings)
    with SpooledArray() as store:
        spans = {
            at: _write_all(streams[at], str(pieces[at].part), store) for at in streams if at not in stored
        }
        content = store.array(np.uint8)
    stored |= {at: StoredItems(content, each) for at, each in spans.items()}
    return [
        _with_items(each, stored[at]) if at in stored else each for at, each in enumerate(pieces)
    ], warnings


def _with_items(piece: Piece, items: StoredItems) -> Piece:
    """Return a piece with stored items in the place of its stream. A loader keeps its settings."""
    if not len(items):
        raise ValueError(
            f"a stream for the split {piece.part or 'train'!r} has no items; make its __iter__ start over "
            "each time"
        )
    given = piece.content
    content: Any = items
    if given is not _without_loader(given):
        from torch.utils.data import DataLoader

        content = DataLoader(
            content, given.batch_size, collate_fn=given.collate_fn, drop_last=given.drop_last
        )
    return piece._replace(content=content)


def _store_whole_or_samples(
    streams: dict[int, Any], options: DataOptions, warnings: list[str], *, stops_if_slow: bool
) -> dict[int, StoredItems]:
    """Store these numbered training streams in place of all their passes, if that suits all of them."""
    needs_fixed_rows = floors().min_count > 1
    keeps_copy = bool(options.prefetch) or options.reread_streams is False
    whole = read_whole(streams, stops_if_slow=stops_if_slow and not (needs_fixed_rows or keeps_copy))
    again = {}
    for at, items in whole.items():
        with rng_state.seeded("stream again"):
            again[at], _ = read_again(streams[at], items)
        items.are_only_reading = again[at] in (SecondReading.NONE, SecondReading.FAILED)
    changes = {SecondReading.OTHERS} if options.shuffle else {SecondReading.OTHERS, SecondReading.REORDERED}
    has_changes = not changes.isdisjoint(again.values())
    if len(whole) < len(streams):
        warnings.append(_TOO_LONG)
    elif keeps_copy or not has_changes:
        if has_changes:
            option = "prefetch" if options.prefetch else "reread_streams"
            warnings.append(_SAME_IN_EACH_EPOCH.format(option=option))
        for at, items in whole.items():
            if again[at] is SecondReading.REORDERED and options.shuffle:
                items.sort_by_content()
            if not (items.are_only_reading or again[at] in changes or needs_fixed_rows):
                items.origin = streams[at]
        return whole
    samples = _store_samples({at: each for at, each in streams.items() if at not in whole}, options)
    for items in samples.values():
        items.may_shuffle = True
        items.needs_restart = True
    for at, items in whole.items():
        items.stream = copy.copy(items) if items.are_only_reading else streams[at]
        items.may_shuffle = True
        items.are_unrecognisable = again[at] is SecondReading.OTHERS and _moves_labels(items, options)
        spread = range(0, len(items), max(1, len(items) // STORED_ITEMS))
        classes = [_class_of(items[index], options) for index in spread]
        if len(items) > STORED_ITEMS and len(set(classes)) > 1 and _seem_sorted(classes):
            warn_once(logger, _SEEMS_SORTED)
    return samples | whole


def _moves_labels(stored: StoredItems, options: DataOptions) -> bool:
    """Return True if a stream begins with other labels than its whole stored reading."""
    with rng_state.seeded("stream again"):
        pairs = islice(zip(stored, stored.stream, strict=False), STORED_ITEMS)
        return not all(have_same_label(first, second, options) for first, second in pairs)


def have_same_label(first: Any, second: Any, options: DataOptions) -> bool:
    """Return True if two items have the same target. An item with only one field is its own target."""
    return hash_of(_label_of(first, options)) == hash_of(_label_of(second, options))


def hash_of(item: Any) -> bytes:
    """Return a hash of the values in an item."""
    digest = hashlib.sha256()
    for value in leaves(item):
        is_array = hasattr(value, "shape") or hasattr(value, "getbands")
        digest.update(as_array(value).tobytes() if is_array else f"{value!r},".encode(errors="replace"))
    return digest.digest()


def _store_samples(
    streams: dict[int, Any], options: DataOptions, beginnings: Mapping[int, Beginning] | None = None
) -> dict[int, StoredItems]:
    """Store some items of each of these numbered training streams. With `beginnings`, record the streams."""
    if floors().min_count > 1:
        raise ValueError(_CANNOT_BE_COUNTED)
    written = {}
    recordings = {}
    with SpooledArray() as store:
        for at, stream in streams.items():
            if beginnings is not None:
                recordings[at] = RecordedStream(stream, beginnings.get(at))
            with rng_state.seeded("stream train"):
                placed = recordings[at].preview() if at in recordings else enumerate(stream)
                written[at] = _write_sample(stream, placed, store, options)
        content = store.array(np.uint8)
    samples = {}
    for at, (spans, has_ended) in written.items():
        samples[at] = items = StoredItems(content, spans)
        items.stream = streams[at]
        items.recording = recordings.get(at)
        items.are_first = not has_ended
    return samples


def _without_loader(data: Any) -> Any:
    return data.dataset if hasattr(data, "batch_sampler") else data


def _label_of(item: Any, options: DataOptions) -> Any:
    fields = fields_of(item)
    keys = (*listed(options.target), *LABELS, *reversed(fields))
    return next((fields[key] for key in keys if key in fields), None)


def _class_of(item: Any, options: DataOptions) -> Any:
    """Return the label of an item if it may be a class, and else None."""
    if len(fields_of(item)) < 2 or options.task not in (None, "classification"):
        return None
    label = _label_of(item, options)
    if getattr(label, "shape", ()):
        return None
    label = label_without_tensor(label)
    is_class = isinstance(label, int | str) or (isinstance(label, float) and label.is_integer())
    return label if is_class else None


def _seem_sorted(classes: list[Any]) -> bool:
    """Return True if these labels repeat, and equal ones stand together."""
    runs = [label for label, _ in groupby(classes)]
    return None not in runs and len(runs) == len(set(runs)) <= len(classes) // 2


def _scanned_length(stream: Any, first_classes: list[Any], options: DataOptions) -> int:
    """Return how far a stream that begins with these classes is read, to find the others."""
    if options.classes:
        return 0
    seems_sorted = _seem_sorted(first_classes)
    if hasattr(stream, "__len__") and (seems_sorted or len(stream) <= _LONGEST_SCANNED):
        return len(stream)
    return _LONGEST_SCANNED if seems_sorted else 0


def _write_sample(
    stream: Any, items: Iterator[tuple[int, Any]], store: SpooledArray, options: DataOptions
) -> tuple[Spans, bool]:
    """Store a stream's first items. If it is scanned, store a random sample and each class's first item.

    `items` yields them with their places. The second result is True if the stream was read to its end.
    """
    spans = {}
    classes = []
    for place, item in islice(items, STORED_ITEMS):
        spans[place] = store.add(pickle_item(item))
        classes.append(_class_of(item, options))
    if len(spans) < STORED_ITEMS:
        return spans, True
    further = max(0, _scanned_length(stream, classes, options) - STORED_ITEMS)
    progress = ScanProgress(further, "items at most")
    generator = random.Random(0)
    drawn = list(spans)
    first_places = {label: classes.index(label) for label in classes}
    for place, item in islice(items, further):
        label = _class_of(item, options)
        slot = generator.randint(0, place)  # reservoir sampling
        if label not in first_places and len(first_places) < _MOST_CLASSES:
            first_places[label] = place
            spans[place] = store.add(pickle_item(item))
        elif slot < STORED_ITEMS:
            drawn[slot] = place
            spans[place] = store.add(pickle_item(item))
        progress.add(1)
    if further and len(first_places) > 1 and _seem_sorted(classes):
        warn_once(logger, _SEEMS_SORTED)
    count = place + 1
    has_ended = count < STORED_ITEMS + further or (hasattr(stream, "__len__") and count >= len(stream))
    return {place: spans[place] for place in sorted({*drawn, *first_places.values()})}, has_ended


def _write_all(stream: Any, part: str, store: SpooledArray) -> Spans:
    """Store a stream for validation or test. Raise ValueError if it seems endless."""
    spans = {}
    with rng_state.seeded(f"stream {part}"):
        for place, item in enumerate(stream):
            spans[place] = store.add(pickle_item(item))
            is_long = len(spans) > _MOST_TEST_ITEMS or spans[place][1] - spans[0][0] > _MOST_STORED_BYTES
            if is_long and not hasattr(stream, "__len__"):
                raise option_error(part, "is a stream that seems endless; shorten it, or give it a __len__")
    return spans
