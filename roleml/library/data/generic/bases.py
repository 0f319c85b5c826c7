"""The protocols of datasets, and of the callables that dataset views consist of."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from typing import Any, Protocol, runtime_checkable


@runtime_checkable
class Dataset(Protocol):
    """A finite collection of samples with indices `0..len-1`."""

    def __getitem__(self, index: Any, /) -> Any: ...

    def __len__(self) -> int: ...


@runtime_checkable
class DataStreams(Protocol):
    """An iterable over samples or batches, depending on the consumer."""

    def __iter__(self) -> Iterator[Any]: ...


@runtime_checkable
class IterableDataset(Dataset, DataStreams, Protocol):
    """A dataset that also defines the order and the batches in which it is read."""


@runtime_checkable
class DatasetConverter(Protocol):
    """A function that converts a whole dataset to another one, once, before it is read."""

    def __call__(self, dataset: Any, /) -> Any: ...


@runtime_checkable
class DataModifier(Protocol):
    """A function that changes a sample each time it is read, for example to augment it."""

    def __call__(self, sample: Any, /) -> Any: ...


@runtime_checkable
class DataCombiner(Protocol):
    """A function that combines samples to a batch. The iterable can be consumed once: see `Samples`."""

    def __call__(self, samples: Iterable[Any], /) -> Any: ...


class IndexSampler(ABC):
    """The samples of `source` that one pass reads, and their order.

    Subclasses accept their options as further keyword arguments of `__init__`.
    """

    def __init__(self, source: Dataset) -> None:
        """Remember the dataset whose indices this sampler yields."""
        self.source = source

    @abstractmethod
    def __iter__(self) -> Iterator[int]:
        """Yield the sample indices of a new pass over the dataset. A pass may be endless."""
