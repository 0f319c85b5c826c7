"""Some items of each client's stream, usually the first, which stand for it before the training.

They are an ordinary dataset, from which the guesses and the parts for validation and test come.
`stream_batches.py` reads the stream itself.
"""

from __future__ import annotations

import io
import logging
import pickle
import random
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.dataset_items import fields_of
from roleml.library.data.keras_data import KerasSamples
from roleml.library.data.options import DataOptions, listed
from roleml.library.data.progress import ScanProgress
from roleml.library.data.scans import label_without_tensor
from roleml.library.data.sources import Array, Piece, SpooledArray
from roleml.library.floors import floors
from roleml.library.models.arrays import is_tensor, leaves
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


def is_stream(data: Any) -> bool:
    """Return True for an `IterableDataset` of torch or Hugging Face, and for a loader that batches one."""
    if isinstance(data, KerasSamples):
        return True
    if getattr(type(data), "__iter__", None) is None:
        return False
    if hasattr(data, "batch_sampler") and data.batch_sampler is not None:
        data = data.dataset
    return any(base.__name__ == "IterableDataset" for base in type(data).__mro__)


def divides_anew(options: DataOptions) -> bool:
    """Return True if the options pool the clients' samples, and divide them again."""
    return options.by is False or bool(options.ways)


class StoredItems:
    """A dataset with items of a stream. Unless they are small, they are in a temporary file."""

    def __init__(self, content: Array, spans: dict[int, tuple[int, int]], stream: Any) -> None:
        self._content = content
        self._spans = list(spans.values())
        #: the place of each item in the stream
        self.places = list(spans)
        #: the training stream that has these items; None for validation and test
        self.stream = stream

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, index: int) -> Any:
        begin, end = self._spans[index]
        return pickle.loads(self._content[begin:end].tobytes())


def with_stored_streams(
    pieces: list[Piece], options: DataOptions, findings: Callable[[], dict[Any, Any]], warnings: list[str]
) -> list[Piece]:
    """Replace each stream by its `StoredItems`, if each client has its own stream.

    Other streams stay as they are: they have to be divided or counted, and so are read to their end.

    Raises:
        ValueError: an option or a site's rule does not work with streams.
    """
    training = [piece for piece in pieces if piece.part in (None, "train")]
    streams = [piece for piece in training if is_stream(piece.content)]
    is_one_site = options.reader is not None and (options.clients or 1) == 1
    if not streams or not (is_one_site or all(piece.client for piece in streams)):
        return pieces
    if len(streams) < len(training) or divides_anew(options):
        return [piece._replace(content=_with_required_end(piece.content)) for piece in pieces]
    if floors().min_count > 1:
        if all(hasattr(_without_loader(piece.content), "__len__") for piece in streams):
            return pieces
        raise ValueError(
            "its rule 'min_count' cannot count the rows of a stream; use a dataset with an index"
        )
    if options.loader_workers:
        raise option_error("loader_workers", "has no effect on a stream, which is read in order; remove it")
    if any(getattr(piece.content, "num_workers", 0) for piece in streams):
        warnings.append("a stream is read without its loader's workers, since its order would depend on them")
    known = findings()
    key = ("streams", len(pieces))
    if key not in known:
        known[key] = _store(pieces, options)
    return list(known[key])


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


def _store(pieces: Sequence[Piece], options: DataOptions) -> list[Piece]:
    """Return the pieces with `StoredItems` in the place of each stream. A loader keeps its settings."""
    streams = {
        at: _without_loader(piece.content) for at, piece in enumerate(pieces) if is_stream(piece.content)
    }
    with SpooledArray() as store:
        spans = {at: _write_items(stream, pieces[at], store, options) for at, stream in streams.items()}
        content = store.array(np.uint8)
    stored = list(pieces)
    for at, stream in streams.items():
        given, client, part = pieces[at]
        items: Any = StoredItems(content, spans[at], stream if part in (None, "train") else None)
        if given is not stream:
            from torch.utils.data import DataLoader

            items = DataLoader(
                items, given.batch_size, collate_fn=given.collate_fn, drop_last=given.drop_last
            )
        stored[at] = Piece(items, client, part)
    return stored


def _without_loader(data: Any) -> Any:
    return data.dataset if hasattr(data, "batch_sampler") else data


def _write_item(item: Any, store: SpooledArray) -> tuple[int, int]:
    file = io.BytesIO()
    _ItemPickler(file, pickle.HIGHEST_PROTOCOL).dump(item)
    return store.add(file.getvalue())


def _class_of(item: Any, options: DataOptions) -> Any:
    """Return the label of an item if it may be a class, and else None."""
    fields = fields_of(item)
    if len(fields) < 2 or options.task not in (None, "classification"):
        return None
    key = next(key for key in (*listed(options.target), *LABELS, *reversed(fields)) if key in fields)
    if getattr(fields[key], "shape", ()):
        return None
    label = label_without_tensor(fields[key])
    is_class = isinstance(label, int | str) or (isinstance(label, float) and label.is_integer())
    return label if is_class else None


def _seem_sorted(classes: list[Any]) -> bool:
    """Return True if these labels repeat, and equal ones stand together."""
    runs = [label for label, _ in groupby(classes)]
    return None not in runs and len(runs) == len(set(runs)) <= len(classes) // 2


def _scanned_length(stream: Any, first_classes: list[Any]) -> int:
    """Return how far a stream that begins with these classes is read, to find the others."""
    seems_sorted = _seem_sorted(first_classes)
    if hasattr(stream, "__len__") and (seems_sorted or len(stream) <= _LONGEST_SCANNED):
        return len(stream)
    return _LONGEST_SCANNED if seems_sorted else 0


def _write_sample(stream: Any, store: SpooledArray, options: DataOptions) -> dict[int, tuple[int, int]]:
    """Store a stream's first items. If it is scanned, store a random sample and each class's first item."""
    items = enumerate(stream)
    spans = {}
    classes = []
    for place, item in islice(items, STORED_ITEMS):
        spans[place] = _write_item(item, store)
        classes.append(_class_of(item, options))
    if options.classes or len(spans) < STORED_ITEMS:
        return spans
    further = max(0, _scanned_length(stream, classes) - STORED_ITEMS)
    progress = ScanProgress(further, "items at most")
    generator = random.Random(0)
    drawn = list(spans)
    first_places = {label: classes.index(label) for label in classes}
    for place, item in islice(items, further):
        label = _class_of(item, options)
        slot = generator.randint(0, place)  # reservoir sampling
        if label not in first_places and len(first_places) < _MOST_CLASSES:
            first_places[label] = place
            spans[place] = _write_item(item, store)
        elif slot < STORED_ITEMS:
            drawn[slot] = place
            spans[place] = _write_item(item, store)
        progress.add(1)
    if len(first_places) > 1 and _seem_sorted(classes):
        warn_once(logger, "a stream seems sorted by class, and is trained on in that order; shuffle it")
    return {place: spans[place] for place in sorted({*drawn, *first_places.values()})}


def _write_all(stream: Any, part: str, store: SpooledArray) -> dict[int, tuple[int, int]]:
    """Store a stream for validation or test. Raise ValueError if it seems endless."""
    spans = {}
    for place, item in enumerate(stream):
        spans[place] = _write_item(item, store)
        is_long = len(spans) > _MOST_TEST_ITEMS or spans[place][1] - spans[0][0] > _MOST_STORED_BYTES
        if is_long and not hasattr(stream, "__len__"):
            raise option_error(part, "is a stream that seems endless; shorten it, or give it a __len__")
    return spans


def _write_items(
    stream: Any, piece: Piece, store: SpooledArray, options: DataOptions
) -> dict[int, tuple[int, int]]:
    """Store some items of a training stream, or all of another one. Return their spans by their places."""
    part = piece.part or "train"
    with rng_state.seeded(f"stream {part}"):
        spans = _write_sample(stream, store, options) if part == "train" else _write_all(stream, part, store)
    if not spans:
        raise ValueError(
            f"a stream for the part {part!r} has no items; let its __iter__ begin anew each time"
        )
    return spans


class _ItemPickler(pickle.Pickler):
    """A pickler that stores only a tensor's own numbers. torch stores all of which it is a view."""

    def reducer_override(self, value: Any) -> Any:
        if is_tensor(value) and hasattr(value, "detach"):  # its storage comes here, too
            return value.detach().clone().__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        return NotImplemented
