"""Successive versions of an encoded value: the sender's `History`, and the receiver's `rebuild`.

A version travels as its header, a checksum, and one *entry* for each buffer. An entry is one of these:

- an array with the buffer's bytes;
- a list of the patches since a version that the receiver has;
- the index of an earlier buffer with the same content, as for tied weights.

No entry states a size, so a receiver allocates memory only in proportion to what it has received.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any

import numpy as np

from roleml.messaging.codec.frame import Body, start_of_buffers
from roleml.messaging.codec.patches import Memory, Patch, apply_patch, blocks_of, find_patches, words_of
from roleml.messaging.exceptions import DecodeError
from roleml.shared.crc import crc32
from roleml.shared.spool import belongs_on_disk, spool

#: A buffer's patches are from at most so many versions, and have at most this share of its size. A member
#: whose whole download outlasts these limits never catches up, so they are generous.
MOST_VERSIONS, MOST_PATCH_SHARE = 1024, 0.25
#: the number of entries that may name the same earlier buffer
MOST_REPEATS = 3


@dataclass(eq=False)
class Buffer:
    """The latest content of one buffer, and the patches that have led to it."""

    words: Memory
    #: the oldest version on which its patches can build
    since: int
    #: the patches of each version that has any, the oldest first, and their total size
    changes: deque[list[Patch]] = field(default_factory=deque)
    patch_bytes: int = 0
    #: has an item for each upload that reads `words`, which must not change meanwhile
    readers: list[None] = field(default_factory=list)

    @property
    def content(self) -> Memory:
        return self.words.view(np.uint8)

    def add_patches(self, patches: list[Patch], needed_after: int) -> None:
        """Keep a version's patches. Drop those that nobody needs, and the oldest ones beyond the limits."""
        if patches:
            self.changes.append(patches)
            self.patch_bytes += sum(patch.nbytes for patch in patches)
        while self.changes:
            oldest = self.changes[0][0].version
            is_too_large = self.patch_bytes > MOST_PATCH_SHARE * self.words.nbytes
            if oldest > needed_after and len(self.changes) <= MOST_VERSIONS and not is_too_large:
                break
            self.patch_bytes -= sum(patch.nbytes for patch in self.changes.popleft())
            self.since = oldest

    def patches_after(self, base: int) -> list[Patch]:
        """Return the patches since a version, in a time that does not depend on older ones."""
        newer = list(takewhile(lambda patches: patches[0].version > base, reversed(self.changes)))
        return [patch for patches in reversed(newer) for patch in patches]


class History:
    """The sender's only copy of a value, and its recent patches. Not thread-safe."""

    def __init__(self) -> None:
        self.version = 0
        self.header = b""
        self.crc = 0
        self._buffers: list[Buffer | int] = []

    def add(self, body: Body, needed_after: int) -> None:
        """Make a body the next version. Receivers have the version `needed_after`, or later ones."""
        self.version += 1
        try:
            self._take(body, needed_after)
        except BaseException:  # such as Ctrl-C, which must not leave a mixture of two versions
            self._buffers = []
            self._take(body, needed_after)
            raise

    def _take(self, body: Body, needed_after: int) -> None:
        self.header = body.header
        del self._buffers[len(body.buffers) :]
        self._buffers += [0] * (len(body.buffers) - len(self._buffers))
        same_memory = defaultdict[tuple[int, int], list[int]](list)
        for index, words in enumerate(map(words_of, body.buffers)):
            earlier = same_memory[words.ctypes.data, words.nbytes]
            if 0 < len(earlier) <= MOST_REPEATS:
                self._buffers[index] = earlier[0]
            else:
                earlier.clear()
                self._buffers[index] = self._update(self._buffers[index], words, needed_after)
            earlier.append(index)
        self.crc = 0
        for part in whole_body(self.header, self.entries(0)[0]).parts():
            self.crc = crc32(part, self.crc)

    def _update(self, buffer: Buffer | int, words: Memory, needed_after: int) -> Buffer:
        """Return a buffer with these words. It has the old one's memory, unless an upload reads that."""
        if isinstance(buffer, int):
            return Buffer(words.copy(), self.version)
        patches = find_patches(buffer.words, words, self.version)
        if patches is None:
            if buffer.readers or buffer.words.nbytes != words.nbytes:
                return Buffer(words.copy(), self.version)
            buffer.words[:] = words
            return Buffer(buffer.words, self.version)
        if patches and buffer.readers:
            buffer = replace(buffer, words=buffer.words.copy(), readers=[])
        blocks = blocks_of(buffer.words)
        for patch in patches:
            apply_patch(patch, blocks[patch.block])
        buffer.add_patches(patches, needed_after)
        return buffer

    def entries(self, base: int) -> tuple[list[Any], list[Buffer]]:
        """Return the entries that build on the version `base`, or on none for 0, and their buffers."""
        entries: list[Any] = []
        used = []
        for buffer in self._buffers:
            if isinstance(buffer, int):
                entries.append(buffer)
            elif base >= buffer.since:
                entries.append([list(patch) for patch in buffer.patches_after(base)])
            else:
                entries.append(buffer.content)
                used.append(buffer)
        return entries, used


def whole_body(header: bytes, entries: list[Any]) -> Body:
    """Return the body for a sender's entries that have no patches. It shares their memory."""
    arrays = (entries[entry] if type(entry) is int else entry for entry in entries)
    return Body(header, tuple(array.data for array in arrays))


# the receiver

#: the bytes from which a buffer starts, and the patches for each of its blocks
_Recipe = tuple[memoryview, dict[int, list[Patch]]]


def rebuild(header: bytes, entries: list[Any], crc: int, held: dict[int, memoryview], version: int) -> Body:
    """Return a new body from received entries, and from the buffers `held` of an earlier `version`.

    A large body is in a file. The held buffers stay as they are.

    Raises:
        DecodeError: the entries are damaged, or do not lead to a frame with this checksum.
    """
    recipes = _read_entries(entries, held, version)
    prefix = next(Body(header, tuple(start for start, _ in recipes)).parts())

    def parts() -> Iterator[bytes | memoryview]:
        yield prefix
        yield header
        checksum = crc32(header, crc32(prefix))
        for recipe in recipes:
            for block in _patched_blocks(recipe):
                checksum = crc32(block, checksum)
                yield block
        if checksum != crc:
            raise DecodeError("the rebuilt value has another checksum than the published one")

    is_large = belongs_on_disk(sum(start.nbytes for start, _ in recipes))
    file = spool(parts(), start_of_buffers(prefix)) if is_large else None
    if file is not None:
        return Body.from_frame(file.view())
    frame = bytearray()
    for part in parts():
        frame += part
    return Body.from_frame(frame)


def _read_entries(entries: list[Any], held: dict[int, memoryview], version: int) -> list[_Recipe]:
    recipes: list[_Recipe] = []
    repeats = Counter[int]()
    for index, entry in enumerate(entries):
        if type(entry) is np.ndarray and entry.dtype == np.uint8 and entry.ndim == 1:
            recipes.append((entry.data, {}))
        elif type(entry) is list and index in held:
            recipes.append((held[index], _read_patches(entry, held[index], version)))
        elif type(entry) is int and 0 <= entry < index and type(entries[entry]) is not int:
            repeats[entry] += 1
            if repeats[entry] > MOST_REPEATS:
                raise DecodeError(f"buffer {entry} is repeated more than {MOST_REPEATS} times")
            recipes.append(recipes[entry])
        else:
            raise DecodeError(f"entry {index} is not bytes, an earlier index, or patches for a held buffer")
    return recipes


def _read_patches(entry: list[Any], buffer: memoryview, version: int) -> dict[int, list[Patch]]:
    """Return the patches after a version, by block."""
    blocks = len(blocks_of(words_of(buffer)))
    patches = defaultdict[int, list[Patch]](list)
    for fields in entry:
        if type(fields) is not list or list(map(type, fields)) != [int, int, bytes, bytes, bytes]:
            raise DecodeError("a patch is not a list of two integers and three byte strings")
        patch = Patch(*fields)
        if not 0 <= patch.block < blocks:
            raise DecodeError("a patch is for a block that its buffer does not have")
        if patch.version > version:
            patches[patch.block].append(patch)
            if len(patches[patch.block]) > MOST_VERSIONS:
                raise DecodeError(f"a block has more than {MOST_VERSIONS} patches")
    return patches


def _patched_blocks(recipe: _Recipe) -> Iterator[memoryview]:
    start, patches = recipe
    for index, old in enumerate(blocks_of(words_of(start))):
        block = old.copy() if index in patches else old
        for patch in patches.get(index, ()):
            apply_patch(patch, block)
        yield block.view(np.uint8).data
