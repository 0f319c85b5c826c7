"""Long rows of numbers that are computed block by block, so that a step needs no copy of the model."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, cast

import numpy as np
import numpy.typing as npt

from roleml.library.models.arrays import as_array, is_tensor

Array = npt.NDArray[Any]

#: the number of values to compute at a time, so that temporary arrays fit in the processor's cache
BLOCK = 1 << 16
#: A row of at most this length is an ordinary array, since its copies do not matter.
MOST_IN_ONE_PIECE = 1 << 20


class LazyRow:
    """A row that stores no numbers. A slice computes them, and `row[:]` gives a new array with all.

    `read(start, end)` returns a part of at most `BLOCK` numbers, and the same numbers each time.
    """

    def __init__(self, size: int, read: Callable[[int, int], Array]) -> None:
        self.size = size
        self.shape = (size,)
        self.read = read
        self.dtype = read(0, 0).dtype

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, part: slice) -> Array:
        first, end, _ = part.indices(self.size)
        numbers = np.empty(end - first, self.dtype)
        for start in range(first, end, BLOCK):
            stop = min(start + BLOCK, end)
            numbers[start - first : stop - first] = self.read(start, stop)
        return numbers


type Row = Array | LazyRow


def blocks_of(row: Row) -> Iterator[tuple[int, Array]]:
    """Yield the position and the numbers of each block of a row. Do not modify them."""
    for start in range(0, len(row), BLOCK):
        yield start, part_of(row, start, min(start + BLOCK, len(row)))


def part_of(row: Row, start: int, end: int) -> Array:
    """Return at most a block of a row, without a copy if possible. Do not modify it."""
    return row.read(start, end) if isinstance(row, LazyRow) else row[start:end]


def lazy_if_long(row: Row, full_size: int = 0) -> Row:
    """Return a long array as a `LazyRow`, so that rows which are derived from it take no memory.

    An array also counts as long if it was selected from a long row, whose length is `full_size`.
    """
    if not isinstance(row, np.ndarray) or row.ndim != 1 or max(len(row), full_size) <= MOST_IN_ONE_PIECE:
        return row
    return LazyRow(len(row), lambda start, end: row[start:end])


def in_one_piece(row: Row) -> Array:
    """Return a row as an array."""
    return row[:] if isinstance(row, LazyRow) else row


def elementwise[SomeRow: Row](function: Callable[..., Array], first: SomeRow, *others: Row) -> SomeRow:
    """Apply a function to rows, number by number. The result is a `LazyRow` if `first` is one.

    Raises:
        ValueError: the rows have different lengths.
    """
    if not isinstance(first, LazyRow):
        return cast(SomeRow, function(first, *map(in_one_piece, others)))
    for other in others:
        if other.shape != first.shape:
            raise ValueError(f"a row has {first.size} values instead of {other.size}")
    rows = (first, *others)
    lazy = LazyRow(len(first), lambda start, end: function(*(part_of(row, start, end) for row in rows)))
    return cast(SomeRow, lazy)


def concatenated(arrays: Sequence[Any], dtype: npt.DTypeLike) -> LazyRow:
    """Return the numbers of arrays or tensors as one row. They must not change while the row is in use."""
    flat = [(each if is_tensor(each) else as_array(each)).reshape(-1) for each in arrays]
    return row_of_arrays(flat.__getitem__, list(map(len, flat)), dtype)


def row_of_arrays(array_at: Callable[[int], Any], sizes: Sequence[int], dtype: npt.DTypeLike) -> LazyRow:
    """Return flat arrays of these sizes as one row. `array_at(index)` is called whenever one is read."""
    starts = [0, *accumulate(sizes)]

    def read(start: int, end: int) -> Array:
        parts = [np.empty(0, dtype)]
        while start < end:
            index = bisect_right(starts, start) - 1
            parts.append(as_array(array_at(index)[start - starts[index] : end - starts[index]]))
            start = starts[index + 1]
        return np.concatenate(parts, dtype=dtype)

    return LazyRow(starts[-1], read)


def gather(row: Row, positions: Array) -> Array:
    """Return the numbers at sorted positions of a row."""
    if not isinstance(row, LazyRow):
        return row[positions]
    numbers = np.empty(len(positions), row.dtype)
    for start, block in blocks_of(row):
        first, last = np.searchsorted(positions, (start, start + len(block)))
        numbers[first:last] = block[positions[first:last] - start]
    return numbers


def check_positions(values: Row, positions: Array, size: int) -> None:
    """Raise ValueError unless each value has a position in a row of this size, in ascending order."""
    if positions.shape != values.shape or np.diff(positions, prepend=-1, append=size).min() < 1:
        raise ValueError(f"{values.size} values need as many ascending positions below {size}")


def scatter[SomeRow: Row](values: SomeRow, positions: Array, size: int) -> SomeRow:
    """Return a row of zeros with values at sorted positions. It is a `LazyRow` if `values` is one.

    Raises:
        ValueError, IndexError: the positions do not fit the values or the size.
    """
    if not isinstance(values, LazyRow):
        row = np.zeros(size, values.dtype)
        row[positions] = values
        return cast(SomeRow, row)
    check_positions(values, positions, size)

    def read(start: int, end: int) -> Array:
        first, last = np.searchsorted(positions, (start, end)).tolist()
        return scatter(part_of(values, first, last), positions[first:last] - start, end - start)

    return cast(SomeRow, LazyRow(size, read))


def largest_magnitude(row: Row) -> float:
    """Return the largest absolute value in a row, 0 for an empty row, or NaN if the row has one."""
    return float(np.max([np.abs(block).max() for _, block in blocks_of(row)], initial=0))
