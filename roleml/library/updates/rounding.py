"""Steps that send each number with fewer bits."""

from __future__ import annotations

from typing import Any, ClassVar, cast

import numpy as np

from roleml.library.updates.rows import (
    LazyRow,
    Row,
    blocks_of,
    elementwise,
    in_one_piece,
    largest_magnitude,
    lazy_if_long,
)
from roleml.library.updates.step import Array, Stage, Step, Transfer

#: the number of values that share a scale
BLOCK = 256


class Half(Step):
    """Send 16 bits for each number, in half precision."""

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True
    _reads_blocks = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        # many changes are too small for half precision, so they are first scaled to its range
        largest = largest_magnitude(values)
        scale = 2.0**15 / largest if largest > 0 else 1.0
        factor = values.dtype.type(scale)
        return elementwise(lambda block: (block * factor).astype(np.float16), values), scale

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        scale = np.float32(float(extra))
        return elementwise(lambda block: block.astype(np.float32) / scale, values)


class Int8(Step):
    """Send 8 bits for each number: a multiple of the 127th part of the largest number nearby.

    Numbers are rounded up or down at random, so that the mean of many updates is right. Alistarh et al.,
    "QSGD: Communication-Efficient SGD via Gradient Quantization and Encoding", NIPS 2017 (arXiv:1610.02132).
    """

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True
    _reads_blocks = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        return rounded(values, 127, transfer.random)

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        return scaled(values, extra)


class Int4(Step):
    """Send 4 bits for each number, like `Int8`. What was lost by rounding is added to the next update."""

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True
    _reads_blocks = True

    def __init__(self, feedback: bool = True) -> None:
        """
        Args:
            feedback: add what was lost by rounding to the next update.
        """
        self.feedback = feedback

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        levels, scales = rounded(values, 7, transfer.random)
        pairs = np.append(levels, np.zeros(len(levels) % 2, np.int8)).view(np.uint8) & 15
        return pairs[::2] << 4 | pairs[1::2], [scales, len(levels) % 2]

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        scales, odd = extra
        pairs = in_one_piece(values)
        levels = np.empty(2 * len(pairs), np.int8)
        levels[::2], levels[1::2] = pairs.view(np.int8) >> 4, (pairs << 4).view(np.int8) >> 4
        levels = levels[: len(levels) - bool(odd)]
        if pairs is not values:  # a lazy row gives a lazy row
            levels = cast(Array, lazy_if_long(levels))
        return scaled(levels, scales)


def rounded(values: Row, most: int, random: np.random.Generator) -> tuple[Array, Array]:
    """Round to integers from `-most` to `most`, at random. Return them with the scale of each block."""
    levels = np.empty(len(values), np.int8)
    all_scales = np.empty(-(-len(values) // BLOCK), np.float32)
    for start, part in blocks_of(values):  # each begins at a multiple of BLOCK
        padded = np.zeros((-(-len(part) // BLOCK), BLOCK), np.float32)
        padded.reshape(-1)[: len(part)] = part
        scales = np.abs(padded).max(axis=1) / np.float32(most)
        padded /= np.where(scales > 0, scales, 1)[:, None]
        padded += random.random(padded.shape, dtype=np.float32)
        np.floor(padded, out=padded)
        np.clip(padded, -most, most, out=padded)
        levels[start : start + len(part)] = padded.reshape(-1)[: len(part)]
        all_scales[start // BLOCK :][: len(scales)] = scales
    return levels, all_scales


def scaled[SomeRow: Row](levels: SomeRow, scales: Array) -> SomeRow:
    """Return the numbers of `rounded`, as far as possible."""
    if scales.shape != (-(-len(levels) // BLOCK),):
        raise ValueError(f"{len(levels)} values have {scales.shape} scales")

    def scale_of_each(start: int, end: int) -> Array:
        needed = scales[start // BLOCK : -(-end // BLOCK)].astype(np.float32)
        return np.repeat(needed, BLOCK)[start % BLOCK :][: end - start]

    return elementwise(np.multiply, levels, LazyRow(len(levels), scale_of_each))
