"""The bytes of a checkpoint's file, which stores the frame of an encoded value.

- Format 1 is that frame.
- Format 2 is the frame, and a checksum of four bytes.
- Format 3 has equal arrays only once. It is an outer frame and a checksum. The outer frame's buffers are the
  distinct pieces of the value's frame, and its header has the byte ranges from which to put that together.

A reader always gets the value's whole frame, so equal arrays are independent objects again.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import IO, NamedTuple

import msgpack

from roleml.messaging.codec import Body
from roleml.messaging.codec.frame import sizes_in_frame, start_of_buffers
from roleml.messaging.codec.types import row_of
from roleml.messaging.exceptions import DecodeError
from roleml.shared.crc import crc32
from roleml.shared.replacing import replacing
from roleml.shared.spool import belongs_on_disk, spool

FORMAT = 3
CHECKSUM_BYTES = 4
_BLOCK_BYTES = 1 << 20
#: Pieces up to this size are not worth comparing.
_SMALL_BYTES = 4096


class _Range(NamedTuple):
    """A range of bytes, without its end."""

    start: int
    end: int


def write_frame(path: Path, body: Body) -> None:
    """Replace a file atomically by one with this value. Raises OSError."""
    pieces, ranges = _deduplicate(_pieces_of(body))
    # As a value of the codec, the outer frame tells each release the format, and is not taken for damage.
    buffers = [[row_of(bytes).marker, index] for index in range(len(pieces))]
    outer = Body(msgpack.packb({"format": FORMAT, "ranges": ranges, "pieces": buffers}), tuple(pieces))
    with replacing(path, only_writer=True) as draft, draft.open("wb") as file:
        checksum = 0
        for part in outer.parts():
            file.write(part)
            checksum = crc32(part, checksum)
        file.write(checksum.to_bytes(CHECKSUM_BYTES, "big"))


def _pieces_of(body: Body) -> Iterator[memoryview]:
    """Yield a frame in pieces. Each array is one piece, also within a task's result, which is a frame too."""
    prefix, header, *buffers = body.parts()
    yield memoryview(prefix)
    yield memoryview(header)
    for buffer in buffers:
        try:
            parts = list(Body.from_frame(buffer).parts())
        except DecodeError:
            parts = [buffer]
        for part in parts:
            yield memoryview(part)


def _deduplicate(pieces: Iterable[memoryview]) -> tuple[list[memoryview], list[_Range]]:
    """Return the pieces to store one after another, and the ranges of these bytes that give all `pieces`."""
    stored: list[memoryview] = []
    stored_bytes = 0
    ranges: list[_Range] = []
    #: a stored piece and its start, by its size and checksum
    known: dict[tuple[int, int], tuple[memoryview, int]] = {}
    for piece in pieces:
        start = stored_bytes
        if len(piece) > _SMALL_BYTES:
            first, first_start = known.setdefault((len(piece), crc32(piece)), (piece, start))
            if first_start != start and _are_equal(first, piece):
                start = first_start
        if start == stored_bytes:
            stored.append(piece)
            stored_bytes += len(piece)
        end = start + len(piece)
        if ranges and ranges[-1].end == start:
            start = ranges.pop().start
        ranges.append(_Range(start, end))
    return stored, ranges


def _are_equal(first: memoryview, second: memoryview) -> bool:
    """Compare two pieces of the same size. Blocks of `bytes` compare many times as fast as memoryviews."""
    blocks = (slice(start, start + _BLOCK_BYTES) for start in range(0, len(first), _BLOCK_BYTES))
    return all(bytes(first[block]) == bytes(second[block]) for block in blocks)


def read_frame(path: Path) -> tuple[memoryview, bool]:
    """Return a private copy of the frame in a file of any format, and whether the file's checksum is right.

    Without a right checksum, the frame is the whole file. A large copy is in the spool, and not in memory.

    Raises:
        OSError: the file cannot be read.
    """
    with path.open("rb") as file:
        file_bytes = os.fstat(file.fileno()).st_size
        is_checked = _has_checksum(file, file_bytes)
        ranges = [_Range(0, file_bytes)]
        if is_checked:
            ranges = _ranges_of_value(file, file_bytes - CHECKSUM_BYTES)
        if belongs_on_disk(sum(end - start for start, end in ranges)):
            blocks = _read_blocks(file, ranges)
            beginning = next(blocks)
            copied = spool(chain([beginning], blocks), start_of_buffers(beginning))
            if copied is not None:
                return copied.view(), is_checked
        frame = bytearray()
        for block in _read_blocks(file, ranges):
            frame += block
    return memoryview(frame), is_checked


def _has_checksum(file: IO[bytes], file_bytes: int) -> bool:
    """Return True if the last bytes of a file are the checksum of the others."""
    checksum = 0
    for block in _read_blocks(file, [_Range(0, file_bytes - CHECKSUM_BYTES)]):
        checksum = crc32(block, checksum)
    return file.read() == checksum.to_bytes(CHECKSUM_BYTES, "big")


def _ranges_of_value(file: IO[bytes], frame_bytes: int) -> list[_Range]:
    """Return the ranges of a file that give the value's frame. Unless it has format 3, that is its frame."""
    file.seek(0)
    header_bytes, buffer_bytes = sizes_in_frame(file.read(_SMALL_BYTES), frame_bytes)
    first_buffer = frame_bytes - buffer_bytes
    file.seek(first_buffer - header_bytes)
    try:
        header = msgpack.unpackb(file.read(header_bytes))
    except ValueError:  # the headers of other formats may need the codec
        header = None
    if not isinstance(header, dict) or header.get("format") != FORMAT:
        return [_Range(0, frame_bytes)]
    return [_Range(first_buffer + start, first_buffer + end) for start, end in header["ranges"]]


def _read_blocks(file: IO[bytes], ranges: Iterable[_Range]) -> Iterator[bytes]:
    """Yield the content of these ranges of a file, in small blocks."""
    for start, end in ranges:
        file.seek(start)
        for position in range(start, end, _BLOCK_BYTES):
            yield file.read(min(end - position, _BLOCK_BYTES))
