"""Patches: the exact differences between two versions of a buffer. The protocol's page specifies them.

A buffer consists of *words* of 16 bits, or of 8 if its size is odd. A patch has the gaps between the changed
words of one block, and their steps. Both are mostly small numbers, so a Huffman code suits them.
"""

from __future__ import annotations

import zlib
from typing import Any, NamedTuple

import numpy as np

from roleml.messaging.exceptions import DecodeError

Memory = np.ndarray[Any, np.dtype[Any]]

#: The words of a block. This bounds the temporary memory of both sides.
BLOCK_WORDS = 1 << 20
#: A buffer with a larger share of changed words is not worth the CPU time.
MOST_CHANGED = 0.25
#: A sample shows early that most words have changed. A prime does not fall into step with a matrix's rows.
_SAMPLE_STRIDE = 1021
#: The byte that continues a gap, or stands for a large step.
_ESCAPE = 255
#: A Huffman code needs a bit for each byte. So the work for a damaged patch is in proportion to its size.
_MOST_EXPANSION = 8


class Patch(NamedTuple):
    """The changes of one block in one version."""

    version: int
    block: int
    gaps: bytes
    steps: bytes
    large_steps: bytes

    @property
    def nbytes(self) -> int:
        return len(self.gaps) + len(self.steps) + len(self.large_steps)


def words_of(buffer: memoryview) -> Memory:
    """Return a view of flat bytes as words."""
    return np.frombuffer(buffer, "u1" if buffer.nbytes % 2 else "<u2")


def blocks_of(words: Memory) -> list[Memory]:
    """Return views of the blocks of a buffer."""
    return [words[start : start + BLOCK_WORDS] for start in range(0, len(words), BLOCK_WORDS)]


def find_patches(old: Memory, new: Memory, version: int) -> list[Patch] | None:
    """Return the patches that turn one buffer's words into another's, or None if too much has changed."""
    if old.nbytes != new.nbytes:
        return None
    if len(new) > BLOCK_WORDS and np.mean(old[::_SAMPLE_STRIDE] != new[::_SAMPLE_STRIDE]) > MOST_CHANGED:
        return None
    patches = []
    changed_words = 0
    for block, (before, after) in enumerate(zip(blocks_of(old), blocks_of(new), strict=True)):
        is_changed = before != after
        changed_words += int(np.count_nonzero(is_changed))
        if changed_words > MOST_CHANGED * len(new):
            return None
        places = np.flatnonzero(is_changed)
        if len(places):
            steps = after[places] - before[places]
            patches.append(Patch(version, block, _encode_places(places), *_encode_steps(steps)))
    return patches


def apply_patch(patch: Patch, block: Memory) -> None:
    """Change the words of a block in place. Raises DecodeError if the patch is damaged."""
    gaps = _inflate(patch.gaps, len(block))
    ends = np.cumsum(np.minimum(gaps, _ESCAPE - 1) + 1, dtype=np.int64)
    places = ends[gaps != _ESCAPE] - 1
    if len(ends) and ends[-1] > len(block):
        raise DecodeError("a patch reaches beyond its block")
    numbers = _inflate(patch.steps, len(places)).astype(np.uint16)
    is_large = numbers == _ESCAPE
    if len(numbers) != len(places) or 2 * np.count_nonzero(is_large) != len(patch.large_steps):
        raise DecodeError("a patch does not have one step for each changed word")
    numbers[is_large] = np.frombuffer(patch.large_steps, "<u2")
    steps = (numbers >> 1) ^ -(numbers & 1)
    block[places] += steps.astype(block.dtype)


def _encode_places(places: Memory) -> bytes:
    """Return the numbers of unchanged words before each place, as sums of bytes that end below 255."""
    escapes, rests = np.divmod(np.diff(places, prepend=-1).astype(np.int32) - 1, _ESCAPE)
    ends = np.cumsum(escapes + 1)
    gaps = np.full(ends[-1], _ESCAPE, np.uint8)
    gaps[ends - 1] = rests
    return _deflate(gaps)


def _encode_steps(steps: Memory) -> tuple[bytes, bytes]:
    """Return a byte for each step, and two more for each large one. 0, -1, 1, -2 become 0, 1, 2, 3."""
    signed = steps.view(f"i{steps.itemsize}").astype(np.int16)
    numbers = ((signed << 1) ^ (signed >> 15)).view(np.uint16)
    small = np.minimum(numbers, _ESCAPE).astype(np.uint8)
    return _deflate(small), numbers[small == _ESCAPE].astype("<u2").tobytes()


def _deflate(content: Memory) -> bytes:
    packer = zlib.compressobj(1, memLevel=9, strategy=zlib.Z_HUFFMAN_ONLY)
    return packer.compress(content.data) + packer.flush()


def _inflate(packed: bytes, most_bytes: int) -> Memory:
    most_bytes = min(most_bytes, _MOST_EXPANSION * len(packed))
    unpacker = zlib.decompressobj()
    try:
        content = unpacker.decompress(packed, most_bytes + 1)
    except zlib.error as error:
        raise DecodeError(f"a patch cannot be decompressed: {error}") from error
    if len(content) > most_bytes or not unpacker.eof or unpacker.unused_data:
        raise DecodeError(f"a patch does not have one complete stream of at most {most_bytes} bytes")
    return np.frombuffer(content, np.uint8)
