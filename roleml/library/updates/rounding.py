"""Steps that send each number with fewer bits."""

from __future__ import annotations

from typing import Any, ClassVar

import numpy as np

from roleml.library.updates.step import Array, Stage, Step, Transfer

#: the number of values that share a scale
BLOCK = 256


class Half(Step):
    """Send 16 bits for each number, in half precision."""

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        # many changes are too small for half precision, so they are first scaled to its range
        largest = float(np.abs(values).max(initial=0))
        scale = 2.0**15 / largest if largest > 0 else 1.0
        return (values * values.dtype.type(scale)).astype(np.float16), scale

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        numbers = values.astype(np.float32)
        numbers /= np.float32(extra)
        return numbers


class Int8(Step):
    """Send 8 bits for each number: a multiple of the 127th part of the largest number nearby.

    Numbers are rounded up or down at random, so that the mean of many updates is right. Alistarh et al.,
    "QSGD: Communication-Efficient SGD via Gradient Quantization and Encoding", NIPS 2017 (arXiv:1610.02132).
    """

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        return rounded(values, 127, transfer.random)

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        return scaled(values, extra)


class Int4(Step):
    """Send 4 bits for each number, like `Int8`. What was lost by rounding is added to the next update."""

    stage: ClassVar[Stage] = Stage.ROUND
    summable: ClassVar[bool] = True

    def __init__(self, feedback: bool = True) -> None:
        self.feedback = feedback

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        levels, scales = rounded(values, 7, transfer.random)
        pairs = np.append(levels, np.zeros(len(levels) % 2, np.int8)).view(np.uint8) & 15
        return pairs[::2] << 4 | pairs[1::2], [scales, len(levels) % 2]

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        scales, odd = extra
        levels = np.empty(2 * len(values), np.int8)
        levels[::2], levels[1::2] = values.view(np.int8) >> 4, (values << 4).view(np.int8) >> 4
        return scaled(levels[: len(levels) - bool(odd)], scales)


def rounded(values: Array, most: int, random: np.random.Generator) -> tuple[Array, Array]:
    """Round to integers from `-most` to `most`, at random. Return them with the scale of each block."""
    padded = np.zeros((-(-len(values) // BLOCK), BLOCK), np.float32)
    padded.reshape(-1)[: len(values)] = values
    scales = np.abs(padded).max(axis=1) / np.float32(most)
    padded /= np.where(scales > 0, scales, 1)[:, None]
    padded += random.random(padded.shape, dtype=np.float32)
    np.floor(padded, out=padded)
    np.clip(padded, -most, most, out=padded)
    return padded.astype(np.int8).reshape(-1)[: len(values)], scales


def scaled(levels: Array, scales: Array) -> Array:
    """Return the numbers of `rounded`, as far as possible."""
    if scales.shape != (-(-len(levels) // BLOCK),):
        raise ValueError(f"{len(levels)} values have {scales.shape} scales")
    return levels * np.repeat(scales.astype(np.float32), BLOCK)[: len(levels)]
