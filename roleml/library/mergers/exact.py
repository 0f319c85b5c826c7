"""Sums of arrays that do not depend on the order of their terms.

Floating-point addition is not associative. The last bits of an average of five models depend on which client
finished first, and after a few rounds of training the difference is visible. Sorting the models first would
require all of them in memory.

Instead, every sum is kept as a pair of float64 arrays, `high + low`. `low` collects the rounding error of
each addition, which is itself a float64 (TwoSum: Knuth, The Art of Computer Programming, vol. 2, section
4.2.2; the accumulation is that of Ogita, Rump and Oishi, "Accurate Sum and Dot Product", SIAM J. Sci. Comput.
26(6), 2005).

The pair has 106 bits. It holds the sum of up to a thousand terms of one element exactly, and therefore
independently of their order. This requires that their magnitudes differ by a factor of less than 2**50 for
float32 terms (weighted with integers), and 2**30 for float64 terms. Otherwise, the error is about 2**-106 of
the largest term. A different order then changes the rounded result only if the sum is that close to the
middle between two floats.

The memory is at most 16 bytes per element, regardless of the number of terms. Most additions of float32 terms
are exact. So `low` is stored as a sparse array, and such a sum needs little more than the 8 bytes of `high`.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import numpy.typing as npt

# The number of elements to process at a time, so that TwoSum's temporary arrays fit in the processor's cache.
BLOCK = 1 << 14
# A block of `low` is sparse as long as at most this share of its elements has a rounding error.
_SPARSE_SHARE = 0.25


class ArraySum:
    """A running sum of arrays of one shape. It reads the terms, but does not keep them."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        self.shape = shape
        self._high = np.zeros(math.prod(shape))
        #: by their first index, the blocks of `low` that have had a rounding error
        self._low: dict[int, npt.NDArray[np.float64]] = {}
        #: for each sparse block of `low`, the positions of its values
        self._positions: dict[int, npt.NDArray[np.uint16]] = {}
        self._is_empty = True

    def add(self, term: npt.NDArray[Any], weight: float = 1.0) -> None:
        """Add `weight * term`. The product is rounded to float64 first.

        It is exact for float32 terms and integer weights below 2**29.
        """
        flat = np.reshape(term, -1)
        # infinities and NaN from a diverged model are accepted here, and handled in `value`
        with np.errstate(invalid="ignore", over="ignore"):
            for start in range(0, len(flat), BLOCK):
                high = self._high[start : start + BLOCK]
                value = flat[start : start + BLOCK].astype(np.float64)
                if weight != 1.0:
                    value *= weight
                if self._is_empty:  # adding to zero is exact
                    high += value
                    continue
                total = high + value
                moved = total - high
                # value = (high - (total - moved)) + (value - moved), without new arrays
                value -= moved
                high -= np.subtract(total, moved, out=moved)
                value += high
                high[:] = total
                if start in self._low and start not in self._positions:
                    self._low[start] += value
                elif (value != 0).any():
                    self._add_to_sparse_block(start, value)
        self._is_empty = False

    def _add_to_sparse_block(self, start: int, errors: npt.NDArray[np.float64]) -> None:
        """Add rounding errors to a block of `low` that is empty or sparse. This may keep their array."""
        if start in self._positions:
            errors[self._positions.pop(start)] += self._low[start]
        positions = np.flatnonzero(errors != 0)
        if len(errors) == BLOCK and len(positions) <= _SPARSE_SHARE * BLOCK:
            self._positions[start] = positions.astype(np.uint16)
            errors = errors[positions]
        self._low[start] = errors

    def parts(self) -> list[npt.NDArray[np.float64]]:
        """Return two new arrays whose sum is this one, without rounding. Another sum can add them."""
        low = np.zeros(len(self._high))
        for start in self._low:
            low[start : start + BLOCK] = self._error(start)
        return [self._high.reshape(self.shape).copy(), low.reshape(self.shape)]

    def value(self, divisor: float = 1.0, dtype: npt.DTypeLike = np.float64) -> npt.NDArray[Any]:
        """Return the sum divided by `divisor`, as a new array. The float64 result is rounded to `dtype`."""
        result = np.empty(len(self._high), dtype)
        with np.errstate(invalid="ignore", over="ignore"):
            for start in range(0, len(result), BLOCK):
                total = self._high[start : start + BLOCK]
                if start in self._low:
                    total = total + self._error(start)
                result[start : start + BLOCK] = total / divisor
        return result.reshape(self.shape)

    def _error(self, start: int) -> npt.NDArray[np.float64]:
        """Return a block of `low`. If a sum is infinite, the recorded error is NaN and has no meaning."""
        low = self._low[start]
        if start in self._positions:
            low = np.zeros(BLOCK)
            low[self._positions[start]] = self._low[start]
        return np.where(np.isfinite(self._high[start : start + BLOCK]), low, 0.0)
