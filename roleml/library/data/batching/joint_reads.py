"""Several small batches of a table in one read, since a read costs little more for further rows."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema

#: the most numbers that are read together, so that they stay in the processor's cache
_MOST_VALUES = 2**16
_MOST_BATCHES = 32


def batches_per_read(schema: Schema, batch_size: int) -> int:
    """Return the number of batches to read together, which is 1 for large ones."""
    values = math.prod(schema.shape) + len(schema.target_mean)
    return min(max(_MOST_VALUES // max(values * batch_size, 1), 1), _MOST_BATCHES)


def read_jointly(
    read: Callable[[list[int]], tuple[Array, Array]], index_batches: Iterable[list[int]], count: int
) -> Iterator[tuple[Array, Array]]:
    """Yield `read(batch)` for each batch, with one call for `count` batches. Each has its own memory."""
    remaining = iter(index_batches)
    batches = list(islice(remaining, 1))  # a trial needs no more
    while batches:
        x, y = read(list(chain.from_iterable(batches)))
        begin = 0
        for batch in batches:
            end = begin + len(batch)
            yield x[begin:end].copy(), y[begin:end].copy()
            begin = end
        batches = list(islice(remaining, count))
