"""The option `local_steps`: rounds of a fixed number of batches, which go on where the last one stopped."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import chain, islice
from typing import Any

import numpy as np

from roleml.core.role.helpers import check_cancelled
from roleml.library.data.generic.views import DatasetBatchView
from roleml.library.floors import floors
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.shared.errors import option_error
from roleml.shared.running_passes import count_batch


def split_steps(options: Mapping[str, Any]) -> tuple[int | None, dict[str, Any]]:
    """Return the `local_steps` among the options of a training, or None, and the other options."""
    others = dict(options)
    steps = others.pop(LOCAL_STEPS, None)
    if steps is not None and (not isinstance(steps, int) or steps < 1):
        raise option_error("local_steps", f"is {steps!r}; write an integer of at least 1")
    return steps, others


class DataPosition:
    """A client's place in its data: the batches of the current pass that no round has had yet.

    They are stored as indices, since the user's sampler may be unable to draw the same pass again.
    """

    def __init__(self, indices: Any = (), batch_sizes: Any = (), data_size: int = 0) -> None:
        """Begin before the first pass, or continue with the entries of a `state_dict`."""
        self._indices = np.array(indices)
        self._batch_sizes = np.array(batch_sizes)
        self._data_size = data_size

    def state_dict(self) -> dict[str, Any]:
        """Return the arguments with which the constructor continues at this place."""
        return {"indices": self._indices, "batch_sizes": self._batch_sizes, "data_size": self._data_size}

    def take(self, data: Any, count: int) -> RoundBatches:
        """Return the next `count` batches, which are read on demand. A new pass follows each one that ends.

        Raises:
            TypeError: the data cannot continue at a position.
        """
        if hasattr(data, "next_batches"):  # a stream keeps its own position
            return RoundBatches(data, count)
        if not isinstance(data, DatasetBatchView):
            raise option_error(
                "local_steps",
                f"cannot continue within a {type(data).__qualname__}; read it with the constructor 'data'",
                TypeError,
            )
        batches: list[list[int]] = []
        while len(batches) < count:
            if not len(self._batch_sizes) or len(data) != self._data_size:
                self._draw_pass(data)
            if not len(self._batch_sizes):
                break
            size = int(self._batch_sizes[0])
            batches.append(self._indices[:size].tolist())
            self._indices = self._indices[size:]
            self._batch_sizes = self._batch_sizes[1:]
        floors().require_round(sum(map(len, batches)), len(data))
        return ChosenBatches(data, batches)

    def _draw_pass(self, data: DatasetBatchView) -> None:
        """Draw the order of the next pass, without reading a sample."""
        batches = list(islice(data._index_batches(), len(data)))  # a sampler may be endless
        self._data_size = len(data)
        self._indices = np.fromiter(chain.from_iterable(batches), np.min_scalar_type(len(data)))
        self._batch_sizes = np.fromiter(map(len, batches), np.int32)


class RoundBatches:
    """The batches of one round, from a stream. They have the other attributes of the client's data."""

    def __init__(self, data: Any, count: int) -> None:
        self._data = data
        self.number_of_batches = self.expected_batches = count

    def __iter__(self) -> Iterator[Any]:
        for batch in self._read():
            check_cancelled()
            count_batch()
            yield batch

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._data, name)

    def _read(self) -> Any:
        return self._data.next_batches(self.number_of_batches)


class ChosenBatches(RoundBatches):
    """The batches of one round, from a dataset with an index. Each `iter` gives the same samples."""

    def __init__(self, data: DatasetBatchView, index_batches: list[list[int]]) -> None:
        super().__init__(data, len(index_batches))
        self._index_batches = index_batches

    def __len__(self) -> int:
        """Return the number of samples, as a view does."""
        return sum(map(len, self._index_batches))

    @cached_property
    def dataset(self) -> Any:
        """The round's samples, so that a `fit` may divide its summed loss by their number."""
        whole = self._data.dataset
        if not hasattr(whole, "subset"):
            return whole
        return whole.subset(np.fromiter(chain.from_iterable(self._index_batches), np.intp))

    def _read(self) -> Any:
        return self._data.load(self._index_batches)
