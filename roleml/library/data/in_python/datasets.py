"""Several of the user's datasets or DataLoaders, read as one.

Each epoch reads their items anew.

Items that are one array and one label give batches `(x, y)`, with the preprocessing of arrays. All others
give *raw* batches, which stay as `collate_fn` makes them.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from numbers import Number
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.common.field_layout import FieldLayout, fields_of
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.progress import ScanProgress
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.source import MissingItemError
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.common.target_counts import ItemCounts, TargetCounts
from roleml.library.data.common.workers import Job, Workers
from roleml.library.data.in_python.dataset_items import Items, collate, next_draws
from roleml.library.data.in_python.scans import Scan, Scanner, is_list_of_numbers, label_without_tensor
from roleml.library.data.in_python.stored_items import StoredItems
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import IGNORED, RawBatch
from roleml.shared.errors import option_error

#: the number of items in one job of a scan
_SCANNED_AT_ONCE = 16


@dataclass(frozen=True)
class ScanRules:
    """The rules for scanning datasets, which follow from the whole run."""

    #: returns the findings that all readings of the same data in one run share
    findings: Callable[[], dict[Any, Any]] = dict
    #: False if no decision or rule needs the class of each item
    needs_classes: bool = True
    #: False if large targets are kept whole
    counts_targets: bool = True
    #: True for a run that continues with earlier rules for streams and workers: see `data/compat.py`
    restarts_each_pass: bool = False


class Datasets:
    """The concatenation of several datasets or DataLoaders, with the labels found in a scan.

    Raises:
        ValueError: the options do not fit the items.
    """

    #: the fields whose values have several entries, such as two views, which preprocessing stacks
    stacked_fields: Sequence[Any] = ()

    def __init__(self, pieces: Sequence[Piece], options: ReadOptions, rules: ScanRules) -> None:
        """Wrap the user's datasets or DataLoaders, and find their fields, shapes and labels.

        Items that are None are left out.
        """
        self._options = options
        self.restarts_each_pass = rules.restarts_each_pass
        self._is_held_out = [piece.part not in (None, "train") for piece in pieces]
        with rng_state.seeded("data"):
            self.each = [
                Items(piece.content, options.loader_workers, restarts_each_pass=rules.restarts_each_pass)
                for piece in pieces
            ]
            for items in self.each:  # else one part or client would get the samples of another
                if items.sampler is not None and sum(each.dataset is items.dataset for each in self.each) > 1:
                    items.drop_undrawn_items()
        #: False if all items are in lists or tensors
        self.reads_on_demand = not all(_is_in_memory(items.dataset) for items in self.each)
        #: the datasets that have the items of a stream: see `streams.py`
        self.of_streams = [items.dataset for items in self.each if isinstance(items.dataset, StoredItems)]
        #: True if the training items only stand for streams, which each pass reads
        self.are_streams = any(stored.stream is not None for stored in self.of_streams)
        custom_collate = next((each.collate for each in self.each if each.collate), None)
        self._collate_fns = [each.collate if each.is_loader else custom_collate for each in self.each]
        selection = tuple(
            (zlib.crc32(each.indices.tobytes()), bool(each.workers.count)) for each in self.each
        )
        #: the results of reading these items earlier in the run
        self.findings: dict[Any, Any] = rules.findings().setdefault((selection, rules.counts_targets), {})

        if "keys" not in self.findings:
            with rng_state.seeded("data"):
                self.findings["keys"] = self.workers().call(self._first_item_keys, None)
        self.layout = layout = FieldLayout.of(self.findings["keys"], options)
        is_pair = len(layout.columns) == len(layout.target) == 1 and layout.keys != (0,)
        #: True if the batches stay as they are
        self.raw = bool(options.raw) or not is_pair
        #: False if only the first item of each dataset was read
        self.is_scanned = True
        #: True if reading an item without workers may draw random numbers
        self.is_random = False
        self._adopt(self._scans(rules))
        if self.raw and options.raw is False:
            raise option_error("raw", "is false, but the items are not pairs of one array and one label")
        #: the index of each dataset's first item among all samples. Arrays may stand between the datasets.
        self.offsets = np.cumsum([0, *map(len, self.each)])[:-1]
        self._sizes = np.array(list(map(len, self.each)))

    def _scans(self, rules: ScanRules) -> list[Scan]:
        """Return the findings about each dataset, and read only those items that are still needed."""
        may_be_tokens = self.raw and self._options.task in (None, "classification")
        scanner = Scanner(self.each, self._collate_fns, self.layout, rules.counts_targets, may_be_tokens)
        numbers = range(len(self.each))
        if self.reads_on_demand and not (rules.needs_classes or self.raw or any(self._collate_fns)):
            first_items = self._scan_once(scanner, tuple(min(1, len(items)) for items in self.each))
            labels = [self._labels_in(number, first_items[number]) for number in numbers]
            if all(each and type(each[0]) is int for each in labels):
                self.is_scanned = list(map(len, labels)) == list(map(len, self.each))
                self.is_random |= not self.is_scanned
                return first_items
        sizes = (1 if self._listed_labels(number) else len(self.each[number]) for number in numbers)
        scans = self._scan_once(scanner, tuple(sizes))
        for number, scan in enumerate(scans):
            if len(self._labels_in(number, scan)) + len(scan.missing) < len(self.each[number]):
                return self._scan_once(scanner, tuple(map(len, self.each)))  # `targets` has other labels
        return scans

    def _scan_once(self, scanner: Scanner, sizes: tuple[int, ...]) -> list[Scan]:
        """Scan the first `sizes[i]` items of each dataset, unless an earlier scan has kept their labels."""
        earlier: tuple[list[Scan], bool] = self.findings.get(sizes, ([], False))
        scans, self.is_random = earlier
        if scans and all(
            scan.fields[key].labels is not None for scan in scans for key in self.layout.target[:1]
        ):
            return scans
        scans = [scanner((number, ())) for number in range(len(sizes))]
        progress = ScanProgress(sum(sizes), "items")
        jobs = []
        with rng_state.seeded("data"):
            draws_without_reading = next_draws()
        with rng_state.seeded("data"):
            for number, size in enumerate(sizes):
                if self._options.reader is not None:
                    # A site scans only its own datasets, so random labels must not depend on other clients.
                    self.is_random |= next_draws() != draws_without_reading
                    rng_state.seed("data")
                for begin in range(0, size, _SCANNED_AT_ONCE):
                    positions = range(begin, min(begin + _SCANNED_AT_ONCE, size))
                    if self.each[number].workers.count:
                        jobs.append(Job((number, positions), f"scan {begin}"))
                    else:
                        scans[number].extend(scanner((number, positions)))
                        progress.add(len(positions))
            self.is_random |= next_draws() != draws_without_reading
        for job, scan in zip(jobs, self.workers().map(scanner, jobs), strict=True):
            number, positions = job.argument
            scans[number].extend(scan)
            progress.add(len(positions))
        self.findings[sizes] = scans, self.is_random
        return scans

    def _adopt(self, scans: Sequence[Scan]) -> None:
        """Record the labels and shapes in the scans, leave out missing items, and decide on raw batches."""
        inputs = [scan.fields[self.layout.columns[0]] for scan in scans]
        targets = [scan.fields[key] for scan in scans for key in self.layout.target[:1]]
        #: the shapes of one sample's first input; `()` stands for a value that is not an array
        self.shapes = set().union(*(each.shapes for each in inputs))
        #: True if the samples are images of whole numbers, which are scaled unless they are raw
        self.has_pixels = any(each.has_pixels for each in inputs)
        #: the number of items that are None, and so are left out
        self.missing = sum(len(scan.missing) for scan in scans)
        #: the labels of each dataset
        self.labels: list[Any] = [self._labels_in(number, scan) for number, scan in enumerate(scans)]
        for number, items in enumerate(self.each):
            items.indices = np.delete(items.indices, scans[number].missing)
            if not self.is_scanned:
                self.labels[number] = self.labels[number][:1] * len(items)

        self.raw |= not all(each.is_array for each in (*inputs, *targets))
        if any(self._collate_fns):  # it may pad the samples, or mix the labels of only the training part
            dimensions = {getattr(labels[0], "ndim", 0) for labels in self.labels if labels}
            self.raw |= len(self.shapes) > 1 or len(dimensions) > 1
        elif len(self.shapes) > 1:
            self.raw |= self._loaders_keep_shapes_apart([each.shapes for each in inputs])
        if self.raw:
            self.labels = [
                [np.array(label) if is_list_of_numbers(label) else label for label in labels]
                for labels in self.labels
            ]
        else:
            used = (*self.layout.columns, *self.layout.target)
            self.stacked_fields = [key for key in used if any(scan.fields[key].has_entries for scan in scans)]
        #: the counts of the targets if they are large. The `labels` then have only the values that occur.
        self.counts = self._target_counts()
        if self.counts is not None:
            self.labels = np.split(self.counts.values(), np.cumsum(list(map(len, self.each)))[:-1])

    def _loaders_keep_shapes_apart(self, shapes: Sequence[set[tuple[int, ...]]]) -> bool:
        """Tell whether no batch mixes shapes, as with patches to train and whole scans to test."""
        for_training: set[tuple[int, ...]] = set()
        for items, own, is_held_out in zip(self.each, shapes, self._is_held_out, strict=True):
            if getattr(items.loader, "batch_size", None) == 1:
                continue
            if not (is_held_out and items.is_loader):
                for_training |= own
            elif len(own) > 1:
                return False
        return len(for_training) <= 1

    def _target_counts(self) -> TargetCounts | None:
        """Return the counts of all targets if any of them is large, and else None."""
        labels = [label for each in self.labels for label in each]
        if not any(isinstance(label, ItemCounts) for label in labels):
            return None
        if not all(isinstance(label, ItemCounts | np.ndarray | Number) for label in labels):
            self.raw = True
            return None
        counts = TargetCounts(
            [label if isinstance(label, ItemCounts) else ItemCounts.of(np.asarray(label)) for label in labels]
        )
        if len(counts.shapes) > 1 and not self.raw:
            noun, shapes = ("samples", self.shapes) if len(self.shapes) > 1 else ("labels", counts.shapes)
            raise ValueError(
                f"the {noun} have different shapes, {some(sorted(shapes), 3)}; resize or pad them"
            )
        return counts

    def workers(self, indices: Array | None = None) -> Workers:
        """Return the workers that read the samples with these indices, or all samples."""
        numbers = range(len(self.each)) if indices is None else self.numbers_of(indices)
        return Workers.joined([self.each[number].workers for number in numbers])

    def held_out_batch_size(self, indices: Array) -> int | None:
        """Return the smallest batch size of the loaders for validation or test that have these samples."""
        loaders = (self.each[at].loader for at in self.numbers_of(indices) if self._is_held_out[at])
        sizes = (
            getattr(loader.batch_sampler, "batch_size", None) for loader in loaders if loader is not None
        )
        return min(filter(None, sizes), default=None)

    def numbers_of(self, indices: Array) -> list[int]:
        """Return the numbers of the datasets that have any of these samples."""
        return [number for number in np.unique(self._dataset_indices(indices)).tolist() if number >= 0]

    @property
    def samplers(self) -> list[str]:
        """The class names of the loaders' samplers, except those that only select a subset or shuffle."""
        return sorted({type(items.sampler).__name__ for items in self.each if items.sampler is not None})

    def classes(self, dataset_index: int) -> list[str] | None:
        """Return the class names of one dataset, or None unless it is torchvision's, with
        unchanged labels.
        """
        dataset = self.each[dataset_index].dataset
        if self._has_torchvision_labels(dataset_index):
            return list(map(name_of, getattr(dataset, "classes", ())))
        return None

    def read_pairs(self, dataset_index: int, positions: Array) -> tuple[Any, list[Any]]:
        """Read the items at `positions` of one dataset, and return `(inputs, labels)`."""
        items = self.each[dataset_index].read(positions.tolist())
        if not self.is_scanned and any(item is None for item in items):
            raise MissingItemError
        return self.pairs_of(dataset_index, items)

    def pairs_of(self, dataset_index: int, items: list[Any]) -> tuple[Any, list[Any]]:
        """Return `(inputs, labels)` of some items of one dataset."""
        (input_key,) = self.layout.columns
        (target_key,) = self.layout.target
        collate_fn = self._collate_fns[dataset_index]
        if collate_fn is not None:
            fields = fields_of(collate_fn(items))
            return fields[input_key], list(map(label_without_tensor, fields[target_key]))
        return [item[input_key] for item in items], [label_without_tensor(item[target_key]) for item in items]

    def batch(self, indices: Array) -> RawBatch:
        """Read the samples with these indices, and collate them into one batch, without any preprocessing."""
        return self.layout.split(self.collated(indices), len(indices))

    def collated(self, indices: Array) -> Any:
        """Read the samples with these indices, and return the batch that their `collate_fn` makes."""
        return self.collate_fn(indices[0])(self.items(indices))

    def items(self, indices: Array) -> list[Any]:
        """Read the samples with these indices, as the user's datasets give them."""
        items = []
        numbers = self._dataset_indices(indices)
        positions = indices - self.offsets[numbers]
        for number, places in groupby(range(len(indices)), key=numbers.tolist().__getitem__):
            items += self.each[number].read(positions[list(places)])
        return items

    def collate_fn(self, index: int) -> Callable[[list[Any]], Any]:
        """Return the function that collates the sample with this index, and those of the same dataset."""
        (number,) = self.numbers_of(np.array([index]))
        return self._collate_fns[number] or collate

    def draw_batches(self, indices: Array, batch_size: int, *, drop_last: bool) -> Iterator[list[int]]:
        """Yield one epoch's batches of the samples `indices`, as the samplers of the user's loaders draw
        them.

        Each batch is a list of positions in `indices`. The batches of a custom `batch_sampler` keep their
        size.
        """
        dataset_indices = self._dataset_indices(indices)
        unbatched = []
        batches = []
        for dataset_index in np.unique(dataset_indices):
            places = np.flatnonzero(dataset_indices == dataset_index)
            items = self.each[dataset_index]
            if dataset_index < 0 or items.sampler is None:
                unbatched += places.tolist()
                continue
            for draw in items.draw_from(indices[places] - self.offsets[dataset_index]):
                if items.draws_batches:
                    batches.append(places[draw].tolist())
                else:
                    unbatched += places[draw].tolist()
        if len(np.unique(dataset_indices)) > 1:
            np.random.shuffle(unbatched)
        yield from batches
        whole, rest = divmod(len(unbatched), batch_size)
        ends = [*range(batch_size, len(unbatched) + 1, batch_size)]
        if rest and not drop_last:
            if rest == 1 and whole > 0:  # batch normalisation cannot train on one sample
                ends.pop()
            ends.append(len(unbatched))
        yield from (unbatched[begin:end] for begin, end in pairwise([0, *ends]))

    def has_sampler(self, indices: Array) -> bool:
        """Return True if any of these samples comes from a loader with a weighted or custom sampler."""
        return any(self.each[at].sampler is not None for at in self.numbers_of(indices))

    def raw_labels(self) -> Array | None:
        """Stack the labels of all items into one array, padding integer sequences with -100.

        Return None if the labels are not numbers, or are floating-point arrays of different shapes, unless
        the option `task` says that they are classes.
        """
        are_classes = self._options.task == "classification"
        if self.counts is not None:
            values = np.concatenate(self.labels)
            is_padded = len(self.counts.shapes) > 1
            return None if is_padded and values.dtype.kind == "f" and not are_classes else values
        labels = [label for dataset_labels in self.labels for label in dataset_labels]
        if not all(isinstance(value, np.ndarray | Number) for value in labels):
            return None
        arrays = list(map(np.asarray, labels))
        if any(value.dtype.kind not in "fiub" for value in arrays):
            return None
        if len({value.shape for value in arrays}) == 1:
            return np.stack(arrays)
        if any(value.dtype.kind == "f" and (not are_classes or (value % 1).any()) for value in arrays):
            return None
        padded = np.full((len(arrays), max(value.size for value in arrays)), IGNORED)
        for row, value in zip(padded, arrays, strict=True):
            row[: value.size] = value.ravel()
        return padded

    def _dataset_indices(self, indices: Array) -> Array:
        """Return the number of the dataset that has each of these samples, or -1 for that of an array."""
        numbers = np.searchsorted(self.offsets, indices, side="right") - 1
        return np.where(indices < self.offsets[numbers] + self._sizes[numbers], numbers, -1)

    def _first_item_keys(self, _: None) -> list[Any]:
        """Return the keys of the fields of the first item that is not None, after its `collate_fn`."""
        for items, collate_fn in zip(self.each, self._collate_fns, strict=True):
            positions = range(len(items))
            first = _first_present(items, positions)
            if first is None:
                continue
            if collate_fn is None:
                return list(fields_of(first))
            keys = list(fields_of(collate_fn([first])))
            two = [_first_present(items, positions), _first_present(items, positions[::-1])]
            is_list_of_samples = len(fields_of(collate_fn(two))) != len(keys)
            return [0] if is_list_of_samples else keys
        raise ValueError("the data have no samples")

    def _has_torchvision_labels(self, dataset_index: int) -> bool:
        """Return True if a dataset is torchvision's, and no `target_transform` or `collate_fn` changes its
        labels.
        """
        dataset = self.each[dataset_index].dataset
        is_custom = not type(dataset).__module__.startswith("torchvision.")
        return not (
            is_custom or self._collate_fns[dataset_index] or getattr(dataset, "target_transform", None)
        )

    def _listed_labels(self, dataset_index: int) -> list[Any]:
        """Return the labels that a dataset of torchvision lists as its `targets`, and else none."""
        items = self.each[dataset_index]
        if not self._has_torchvision_labels(dataset_index) or self.layout.target != (1,):
            return []
        targets = getattr(items.dataset, "targets", None)
        if targets is None or not len(targets) or type(label_without_tensor(targets[0])) is not int:
            return []
        return list(as_array(targets)[items.indices].tolist())

    def _labels_in(self, dataset_index: int, scan: Scan) -> list[Any]:
        """Return those labels of one dataset that are known after a scan."""
        if not self.layout.target:
            return [None] * (len(self.each[dataset_index]) - len(scan.missing))
        labels = scan.fields[self.layout.target[0]].labels or []
        if len(labels) == 1 and type(labels[0]) is int:
            return self._listed_labels(dataset_index) or labels
        return labels


def _first_present(items: Items, positions: range) -> Any:
    """Return the first item at these positions that is not None, if there is one."""
    return next((item for position in positions for item in items.read([position]) if item is not None), None)


def _is_in_memory(dataset: Any) -> bool:
    """Return True for a list or a `TensorDataset`, and for a `Subset` of one. Their scan is cheap."""
    if hasattr(dataset, "indices") and hasattr(dataset, "dataset"):
        return _is_in_memory(dataset.dataset)
    return isinstance(dataset, list | StoredItems) or hasattr(dataset, "tensors")
