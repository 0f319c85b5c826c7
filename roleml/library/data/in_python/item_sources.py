"""The sources whose samples are the items of the user's datasets, loaders and streams."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.advisories import advisory
from roleml.core.logs import warn_once
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.common.decisions import LOADS_AS_RELEASED, RESTARTS_EACH_PASS, STREAM_LENGTHS
from roleml.library.data.common.field_layout import FieldLayout
from roleml.library.data.common.options import DataOptions, ReadOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.source import Selection, Source
from roleml.library.data.common.strings import some
from roleml.library.data.common.target_counts import TargetCounts
from roleml.library.data.common.workers import Workers
from roleml.library.data.in_python.dataset_items import Items
from roleml.library.data.in_python.datasets import Datasets
from roleml.library.data.in_python.stacking import as_label_array, gather, stack_samples
from roleml.library.data.in_python.training_items import TrainingItems
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import NamedPair
from roleml.shared.errors import option_error

logger = logging.getLogger("roleml.data")

_SKIPS_ITEMS = (
    "the items that are None are skipped, but count for a client's size; remove 'classes' to find them first"
)
_RECORDS_OF_STORED_COPY = (
    "record-level DP needs fixed records, so each epoch trains on the copy of a stream that was stored "
    "before round 1"
)


@dataclass(kw_only=True)
class ItemSource(Source, ABC):
    """Items that each epoch reads anew, with the samplers and workers of the user's loaders."""

    datasets: Datasets

    may_change = True

    @property
    def item_sets(self) -> Sequence[Items]:
        """Each of the user's datasets, with its loader."""
        return self.datasets.each

    @property
    def reads_on_demand(self) -> bool:
        return self.datasets.reads_on_demand

    def check_records(self, indices: Array) -> None:
        if self.datasets.has_sampler(indices):
            raise option_error(
                "of",
                f"is records, which draws each record with the same chance, and the loader has the "
                f"sampler {self.datasets.samplers[0]}; remove the sampler, and weight the loss instead",
            )

    def workers(self, indices: Array, options: ReadOptions) -> Workers:
        return self.datasets.workers(indices)

    @property
    def is_random(self) -> bool:
        return self.datasets.is_random

    @property
    def is_streamed(self) -> bool:
        return self.datasets.are_streams

    @property
    def has_restartable_streams(self) -> bool:
        """True if streams are stored whole, and may still change."""
        return any(each.origin is not None for each in self.datasets.of_streams)

    @property
    def drops_last(self) -> bool:
        return any(items.drop_last for items in self.datasets.each)

    def own_sampler(self, indices: Array) -> Callable[..., Iterator[list[int]]] | None:
        return self.datasets.draw_batches if self.datasets.has_sampler(indices) else None

    def held_out_batch_size(self, indices: Array) -> int | None:
        return self.datasets.held_out_batch_size(indices)

    def training_streams(self, train: Array, options: DataOptions) -> Iterator[TrainingItems]:
        """Yield the streams that the samples `train` stand for, without their other stored items."""
        for number in self.datasets.numbers_of(train):
            items = self.datasets.each[number]
            is_trained = np.isin(self.datasets.offsets[number] + np.arange(len(items)), train)
            yield TrainingItems(number, items.dataset, items.indices[~is_trained], options)

    @abstractmethod
    def stream_batch(self, number: int, items: list[Any], encode: Callable[[Array], Array]) -> Any:
        """Make a batch for `finish_batches` from items of one stream. `encode` preprocesses labels."""

    @property
    def is_scanned(self) -> bool:
        return self.datasets.is_scanned

    @property
    def target_counts(self) -> TargetCounts | None:
        return None if self.labels is None else self.datasets.counts

    @property
    def layout(self) -> FieldLayout:
        return self.datasets.layout

    @property
    def stacked_fields(self) -> Sequence[Any]:
        """The fields whose values have several entries, such as two views, which preprocessing stacks."""
        return self.datasets.stacked_fields

    @advisory("the loading of the dataset")
    def loading_notes(self, schema: Schema, train: Array, options: DataOptions) -> Iterator[str]:
        datasets = self.datasets
        layout = datasets.layout
        if datasets.raw or len(layout.keys) > 2:
            if layout.target:
                target = f"the target is {some(layout.target)}"
            else:
                target = "there is no target"
            yield (
                f"of the fields {some(layout.keys)}, the model gets {some(layout.columns)}, and {target}. "
                "To change this, set 'columns' and 'target'"
            )
        if datasets.raw and schema.task != "custom" and not options.task:
            yield f"the task is assumed to be {schema.task}. To change this, set 'task'"
        if datasets.are_streams:
            yield (
                "the counts cover only some items of each stream; an epoch reads a stream to its end, so an "
                "endless one needs 'local_steps'"
            )
        if any(each.are_only_reading for each in datasets.of_streams):
            yield "a stream can be read only once, so each epoch trains on its stored copy"
        if not datasets.is_scanned:
            yield "with 'classes', the items are not scanned, so the run has no baseline"
        if datasets.has_sampler(train):
            yield (
                f"the {some(datasets.samplers)} draws from each client's training set, and is not used for "
                "evaluation"
            )

    def notes_for_records(self) -> list[str]:
        return [_RECORDS_OF_STORED_COPY] if self.has_restartable_streams else []

    def held_out_caveats(self) -> list[Caveat]:
        if not self.is_streamed:
            return []
        stored = self.datasets.of_streams
        applies = {
            CaveatKind.FIRST_ITEMS_TESTED: any(each.are_first for each in stored),
            CaveatKind.TESTED_ITEMS_UNRECOGNISED: any(each.are_unrecognisable for each in stored),
        }
        return [Caveat(kind) for kind in applies if applies[kind]]

    def fingerprints(self, indices: Array, chosen: Array) -> Iterator[Array]:
        yield indices.astype(np.int64)  # the items may be random

    def loading_decisions(self) -> dict[str, Any]:
        datasets = self.datasets
        has_whole_labels = self.target_counts is None and self.is_scanned
        if has_whole_labels and not datasets.workers().count and not datasets.of_streams:
            return {}
        if datasets.restarts_each_pass:
            return {LOADS_AS_RELEASED: False}
        decisions: dict[str, Any] = {LOADS_AS_RELEASED: False, RESTARTS_EACH_PASS: False}
        if self.has_restartable_streams:
            decisions[STREAM_LENGTHS] = [len(each) for each in datasets.of_streams if each.origin is not None]
        return decisions


@dataclass(kw_only=True)
class PairSource(ItemSource):
    """Items of one array and one label, which are preprocessed like arrays. Arrays may stand among them."""

    options: ReadOptions
    #: the index of each object's first sample, and then the number of all samples
    bounds: Sequence[int]
    #: for each object: its number among the `datasets` or None, and the names of its classes or None
    dataset_indices: Sequence[int | None]
    class_names: Sequence[list[str] | None]

    def read_pairs(self, share: Selection, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        """Read each item once, so that its input and its label match even if it is random."""
        if self.labels is None:
            return super().read_pairs(share, positions)
        indices = share.indices[positions]
        x, labels = gather(self.bounds, indices, self._read_object)
        is_short = len(labels) < len(indices) and not self.is_scanned
        if is_short and not self.datasets.workers(share.indices).count:
            warn_once(logger, _SKIPS_ITEMS)
        return x, share.encode_read_labels(indices, labels)

    def read_labels(self, indices: Array, encode: Callable[[Array], Array]) -> Array:
        return encode(gather(self.bounds, indices, self._read_object)[1])

    def _read_object(self, at: int, positions: Array) -> tuple[Array, Array]:
        """Return the samples and labels at these positions of the dataset or array with the number `at`."""
        dataset_index = self.dataset_indices[at]
        if dataset_index is None:
            assert self.labels is not None
            indices = self.bounds[at] + positions
            return self.take(indices), self.labels[indices]
        inputs, labels = self.datasets.read_pairs(dataset_index, positions)
        return stack_samples(inputs, self.options), as_label_array(labels, self.class_names[at])

    def stream_batch(self, number: int, items: list[Any], encode: Callable[[Array], Array]) -> Any:
        inputs, labels = self.datasets.pairs_of(number, items)
        return stack_samples(inputs, self.options), encode(as_label_array(labels, None))

    def with_field_names(self, batches: Iterator[Any]) -> Iterator[Any]:
        layout = self.layout
        if 0 in layout.keys:
            return batches
        return (NamedPair.of(pair, (*layout.columns, *layout.target)) for pair in batches)

    def receive_batches(self, results: Iterator[Any], sizes: Iterable[int]) -> Iterator[Any]:
        for (x, y), size in zip(results, sizes, strict=True):
            if len(y) < size and not self.is_scanned:
                warn_once(logger, _SKIPS_ITEMS)
            if len(y):
                yield as_array(x), as_array(y)

    def sample_shape(self, preprocess_first: Callable[[], Array]) -> tuple[int, ...]:
        with rng_state.preserved():
            return super().sample_shape(preprocess_first)


class RawSource(ItemSource):
    """Items whose batches stay as the user's `collate_fn` makes them."""

    raw = True

    def read_labels(self, indices: Array, encode: Callable[[Array], Array]) -> Array:
        return as_array(self.datasets.batch(indices)[1])

    def read_batch(self, share: Selection, positions: list[int]) -> Any:
        return self.datasets.batch(share.indices[positions])

    def stream_batch(self, number: int, items: list[Any], encode: Callable[[Array], Array]) -> Any:
        collate = self.datasets.collate_fn(self.datasets.offsets[number])
        return self.layout.split(collate(items), len(items))

    def finish_batches(self, share: Selection, batches: Iterator[Any]) -> Iterator[Any]:
        return batches

    def read_record(self, share: Selection, position: int) -> Any:
        return self.datasets.items(share.indices[[position]])[0]

    def check_records(self, indices: Array) -> None:
        super().check_records(indices)
        raise option_error(
            "of",
            "is records, which needs items that are pairs of one array and one label, all of the same "
            "shape; pad the samples in the dataset, or use client-level DP",
        )

    def check_preprocessing(self, options: DataOptions) -> None:
        for name in ("augment", "transforms", "normalize"):
            if getattr(options, name):
                raise option_error(name, "has no effect on raw batches; do this in the dataset")

    def read_in_worker(self, share: Selection, positions: list[int], *, transforms: bool) -> Any:
        return self.datasets.collated(share.indices[positions])

    def receive_batches(self, results: Iterator[Any], sizes: Iterable[int]) -> Iterator[Any]:
        return map(self.layout.split, results, sizes, strict=False)

    def measure_inputs(self, schema: Schema, train: Array, options: DataOptions) -> Schema:
        return schema

    def sample_shape(self, preprocess_first: Callable[[], Array]) -> tuple[int, ...]:
        shapes = self.datasets.shapes
        return tuple(*shapes) if len(shapes) == len(self.layout.columns) == 1 else ()

    def prediction_options(self, options: DataOptions) -> DataOptions:
        return replace(options, raw=True, columns=list(self.layout.columns))
