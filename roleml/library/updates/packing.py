"""The step that compresses without loss."""

from __future__ import annotations

from typing import Any, ClassVar

import numpy as np

from roleml.library.updates.rows import LazyRow, Row, blocks_of
from roleml.library.updates.step import Array, Stage, Step, Transfer

#: Smaller arrays are left as they are.
LEAST_BYTES = 128
#: A higher level takes much longer, and finds nothing more in numbers.
LEVEL = 1
#: the largest size of a number in an update
MOST_BYTES = 8
#: the most numbers that all steps together may add for each number of the model
_MOST_EXTRAS = 4


class Zstd(Step):
    """Compress with Zstandard (RFC 8878).

    This also compresses the values that other steps add, such as positions.
    """

    stage: ClassVar[Stage] = Stage.PACK
    _reads_blocks = True

    def __init__(self) -> None:
        try:
            from compression import zstd
        except ImportError as error:  # the module is an optional part of Python
            raise ImportError(
                "the step 'zstd' needs a Python that was built with libzstd; "
                "use another build, or remove the step"
            ) from error
        self._zstd: Any = zstd

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        transfer.extras[:] = [self._packed(extra) for extra in transfer.extras]
        packed = self._packed(values)
        return (
            (packed["zstd"], [packed["type"], packed["size"]]) if isinstance(packed, dict) else (packed, None)
        )

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        most = MOST_BYTES * transfer.layout.size
        if (nbytes := _unpacked_bytes(transfer.extras)) > _MOST_EXTRAS * most:
            raise ValueError(f"arrays of {nbytes} bytes are too large for this model")
        transfer.extras[:] = [self._unpacked(each, most) for each in transfer.extras]
        if extra is None:
            return values
        kind, size = extra
        return self._array(values, kind, size, most)

    def _packed(self, value: Any) -> Any:
        if isinstance(value, list | tuple):
            return [self._packed(each) for each in value]
        if not isinstance(value, np.ndarray | LazyRow) or value.size * value.dtype.itemsize < LEAST_BYTES:
            return value
        packed = np.frombuffer(self._zstd.compress(_byte_planes(value), level=LEVEL), np.uint8)
        return {"zstd": packed, "type": value.dtype.str, "size": len(value)}

    def _unpacked(self, value: Any, most: int) -> Any:
        if isinstance(value, list | tuple):
            return [self._unpacked(each, most) for each in value]
        if isinstance(value, dict):
            return self._array(value["zstd"], value["type"], value["size"], most)
        return value

    def _array(self, packed: Array, kind: str, size: int, most: int) -> Array:
        nbytes = np.dtype(kind).itemsize * size
        if not 0 <= nbytes <= most:
            raise ValueError(f"an array of {nbytes} bytes is too large for this model")
        try:
            planes = self._zstd.ZstdDecompressor().decompress(packed, max_length=nbytes)
        except self._zstd.ZstdError as error:
            raise ValueError(f"an array cannot be decompressed: {error}") from error
        array: Array = np.frombuffer(planes, np.uint8).reshape(-1, size).T.copy().view(kind).reshape(-1)
        return array


def _unpacked_bytes(value: Any) -> int:
    """Return the size that all compressed arrays in a value claim to have."""
    if isinstance(value, list | tuple):
        return sum(map(_unpacked_bytes, value))
    if isinstance(value, dict):
        return int(np.dtype(value["type"]).itemsize) * abs(int(value["size"]))
    return 0


def _byte_planes(row: Row) -> Array:
    """Return the first bytes of all numbers, then the second ones, and so on, since exponents are alike."""
    width = row.dtype.itemsize
    if not isinstance(row, LazyRow):
        return np.ascontiguousarray(row.view(np.uint8).reshape(-1, width).T)
    planes = np.empty((width, row.size), np.uint8)
    for start, block in blocks_of(row):
        planes[:, start : start + len(block)] = _byte_planes(block)
    return planes
