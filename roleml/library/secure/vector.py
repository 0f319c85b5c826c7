"""Named arrays as integers in rings, in which masks hide them completely and sums are exact."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from roleml.library.models.arrays import as_array
from roleml.library.secure.messages import Field

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers import CipherContext


Arrays = dict[str, npt.NDArray[Any]]

#: the sizes that integers can have in a sum
BITS = (16, 32, 48, 64)
#: A float is a multiple of 2**-80, plus an offset that makes it positive. Two million of them fit in a slot.
FRACTION_BITS, OFFSET, SLOT_BYTES = 80, 1 << 170, 24
LARGEST_FLOAT = 2.0**90
#: the number of bytes to mask at a time, so that they stay in the processor's cache
BLOCK = 1 << 17


class HandedOver(np.ndarray[Any, Any]):
    """A large array that was made only for a sum. Its maker never changes it, so a client keeps no copy."""


def checked(values: Mapping[str, Any]) -> Arrays:
    """Return copies of values, as arrays. Raises ValueError, without any value, if they cannot be summed."""
    arrays = {
        name: np.array(as_array(value), copy=not isinstance(value, HandedOver))
        for name, value in values.items()
    }
    for name, array in arrays.items():
        if array.dtype.kind not in "fiub":
            raise ValueError(f"{name!r} cannot be summed: it does not hold real numbers")
        if array.dtype.kind == "f" and not (np.abs(array) < np.float64(LARGEST_FLOAT)).all():
            raise ValueError(f"{name!r} cannot be summed: it is not finite, or exceeds {LARGEST_FLOAT:.0e}")
    return arrays


def fields_of(values: Mapping[str, Any]) -> tuple[Field, ...]:
    """Return the descriptions of arrays."""
    arrays = {name: as_array(value) for name, value in values.items()}
    return tuple(Field(name, array.shape, array.dtype.kind != "f") for name, array in arrays.items())


class Vector:
    """The values of one client, or a sum. It begins with zeros.

    Integers are `words`, modulo 2**bits. Floats have unknown magnitudes, so each gets a slot of 192 bits in
    one `wide` integer.
    """

    def __init__(self, fields: Sequence[Field], bits: int) -> None:
        self._bits = bits
        self._places: dict[Field, slice] = {}
        ends = {True: 0, False: 0}
        for field in fields:
            start = ends[field.whole]
            ends[field.whole] += math.prod(field.shape)
            self._places[field] = slice(start, ends[field.whole])
        self._word = np.dtype(f"<u{8 if bits > 32 else bits // 8}")
        #: the words as they are sent, with a row for each 16 of their bits
        self._rows = np.zeros((bits // 16, ends[True]), "<u2")
        #: True if `packed` has given the rows away, so that they must not change
        self._is_shared = False
        self._wide, self._wide_bytes = 0, ends[False] * SLOT_BYTES

    def fill(self, arrays: Arrays, terms: int) -> None:
        """Set the values of a client, which `checked` has returned.

        Raises ValueError if a sum of this many terms could overflow. The server could not notice that.
        """
        slots, most = [], 2 ** (self._bits - 1) // terms
        for field, place in self._places.items():
            flat = arrays[field.name].reshape(-1)
            if field.whole:
                if int(flat.min(initial=0)) < -most or int(flat.max(initial=0)) * terms >> self._bits - 1:
                    raise ValueError(
                        f"{field.name!r} exceeds {most}, so a sum of {terms} clients may not fit in "
                        f"{self._bits} bits; use more 'bits', or smaller integers"
                    )
                for block in self._blocks(len(flat)):
                    self._store(place.start + block.start, flat[block].astype(self._word))
            else:
                scaled = np.ldexp(flat.astype(np.float64), FRACTION_BITS).tolist()
                slots += [(round(each) + OFFSET).to_bytes(SLOT_BYTES, "little") for each in scaled]
        self._wide = int.from_bytes(b"".join(slots), "little")

    def mask(self, streams: Sequence[tuple[int, CipherContext]]) -> None:
        """Add masks, each with its sign, 1 or -1.

        Each stream runs on from block to block. A mask that repeated would reveal differences of the values.
        """
        zeros, buffer = memoryview(bytes(BLOCK)), bytearray(BLOCK + 16)  # a cipher wants a spare block
        for block in self._blocks(self._rows.shape[1]):
            words = self._words_of(self._rows[:, block])
            plain, mask = zeros[: words.nbytes], np.frombuffer(buffer, words.dtype, len(words))
            for sign, stream in streams:
                stream.update_into(plain, buffer)
                (np.add if sign > 0 else np.subtract)(words, mask, out=words)
            self._store(block.start, words)
        for sign, stream in streams:
            self._wide += sign * int.from_bytes(stream.update(bytes(self._wide_bytes)), "little")

    def packed(self) -> tuple[npt.NDArray[Any], bytes]:
        """Return the words, with a row for each 16 of their bits, and the wide integer."""
        self._is_shared = True
        return self._rows, self._slots()

    def add(self, rows: Any, wide: Any) -> None:
        """Add a packed vector. Raises ValueError, and adds nothing, if it has another form."""
        own = self._rows
        fits = isinstance(rows, np.ndarray) and (rows.shape, rows.dtype) == (own.shape, own.dtype)
        if not (fits and isinstance(wide, bytes) and len(wide) == self._wide_bytes):
            raise ValueError("its masked values do not have the size of the sum")
        for block in self._blocks(own.shape[1]):
            self._store(block.start, self._words_of(own[:, block]) + self._words_of(rows[:, block]))
        self._wide += int.from_bytes(wide, "little")

    def arrays(self, terms: int) -> Arrays:
        """Return a sum of this many vectors, without masks, as arrays of int64 and float64."""
        unused, slots = 64 - self._bits, self._slots()
        integers = np.empty(self._rows.shape[1], np.int64)
        for block in self._blocks(len(integers)):
            integers[block] = self._words_of(self._rows[:, block]).astype(np.int64) << unused >> unused
        wide = (int.from_bytes(slots[i : i + SLOT_BYTES], "little") for i in range(0, len(slots), SLOT_BYTES))
        floats = np.array([(each - terms * OFFSET) / (1 << FRACTION_BITS) for each in wide])
        return {
            field.name: (integers if field.whole else floats)[place].reshape(field.shape)
            for field, place in self._places.items()
        }

    def _blocks(self, count: int) -> Iterator[slice]:
        """Divide so many words into blocks."""
        step = BLOCK // self._word.itemsize
        return (slice(start, start + step) for start in range(0, count, step))

    def _words_of(self, rows: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return a block of packed rows as a new array of words."""
        words = np.zeros(rows.shape[1], self._word)
        for index, row in enumerate(rows):
            words.view("<u2")[index :: words.itemsize // 2] = row
        return words

    def _store(self, start: int, words: npt.NDArray[Any]) -> None:
        """Replace the words from a position on, modulo 2**bits."""
        if self._is_shared:
            self._rows = self._rows.copy()
            self._is_shared = False
        for index, row in enumerate(self._rows):
            row[start : start + len(words)] = words.view("<u2")[index :: words.itemsize // 2]

    def _slots(self) -> bytes:
        return (self._wide & (1 << 8 * self._wide_bytes) - 1).to_bytes(self._wide_bytes, "little")
