"""Numbers as rows of integers. Their sums are exact in any order, and `secure-sum` can hide them."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from fractions import Fraction
from typing import Any, NamedTuple, Protocol

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]

#: A real number is written with 16 digits of 32 bits, and 7 of them follow the point.
DIGITS, BITS, ONE = 16, 32, 1 << 224
MOMENTS = 1 + 2 * DIGITS
"""The length of the row that `moments` returns."""


class Ask(Protocol):
    """A function that returns the sum of the clients' answers to a question: `length` integers."""

    def __call__(self, question: str, length: int, /, **details: Any) -> Array: ...


def joined(rows: Iterable[npt.ArrayLike]) -> Array:
    """Return several rows of integers as one."""
    return np.concatenate([np.zeros(0, np.int64), *(np.asarray(row, np.int64).ravel() for row in rows)])


def split(row: Array, lengths: Sequence[int]) -> list[Array]:
    """Return the rows that were joined."""
    return np.split(row, np.cumsum(lengths, dtype=int))[:-1]


def moments(values: Array) -> Array:
    """Return the count, the sum and the sum of squares. A large mean costs the deviation no digits."""
    middle = float(values.mean()) if len(values) else 0.0
    rest = values - middle
    centre, first, second = Fraction(middle), Fraction(float(rest.sum())), Fraction(float(rest @ rest))
    total = len(values) * centre + first
    return joined([len(values), _digits(total), _digits(centre * (total + first) + second)])


class Moments(NamedTuple):
    """The number of values, their mean, and the mean of their squared distances from it."""

    size: int
    mean: float
    variance: float

    @staticmethod
    def of(row: Array) -> Moments:
        """Read a sum of the rows that `moments` returns."""
        if not (size := int(row[0])):
            return Moments(0, math.nan, math.nan)
        mean, square = (_number(digits) / size for digits in row[1:].reshape(2, DIGITS))
        return Moments(size, float(mean), max(float(square - mean**2), 0.0))


def _digits(number: Fraction) -> list[int]:
    whole, digits = round(number * ONE), []
    for _ in range(DIGITS - 1):
        whole, digit = divmod(whole, 1 << BITS)
        digits.append(digit)
    return [*digits, whole]


def _number(digits: Array) -> Fraction:
    return Fraction(sum(int(digit) << BITS * place for place, digit in enumerate(digits)), ONE)


def pack(row: Array) -> list[Array]:
    """Return a row without its zeros, of which the histograms of a client mostly consist."""
    used = row != 0
    values = row[used]
    short = values.astype(np.int32)
    return [np.packbits(used), short if np.array_equal(short, values) else values]


def unpack(packed: Any, length: int) -> Array:
    """Return the row that was packed. Raises ValueError unless it has `length` integers."""
    match packed:
        case [np.ndarray() as bits, np.ndarray() as values] if (
            bits.dtype == np.uint8 and bits.shape == ((length + 7) // 8,) and values.dtype.kind == "i"
        ):
            used = np.unpackbits(bits, count=length).view(bool)
            if values.shape == (np.count_nonzero(used),):
                row = np.zeros(length, np.int64)
                row[used] = values
                return row
    raise ValueError(f"the answer is not a row of {length} integers")
