"""An encoded value, and its frame on the wire.

frame:  magic  version  buffer count  header size  buffer size * count  header  buffers
        4      u16      u32           u64          u64 each
"""

from __future__ import annotations

import contextlib
import hashlib
import mmap
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate, pairwise

from roleml.messaging.exceptions import DecodeError
from roleml.shared.spool import SpoolFile, belongs_on_disk, file_behind, spool

_MAGIC = b"RMLb"
_VERSION = 1
_PREFIX = struct.Struct("<4sHIQ")
_HUGE_BYTES = 32 * 1024 * 1024  # where glibc stops to keep freed memory


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False)
class Body:
    """An encoded value: a small header, and the memory of its arrays.

    The buffers of a body from `Codec.encode` are views of the sender's memory. Until `snapshot`, they show
    what the sender writes to its arrays. `pickled` is true for such a body if reading it runs code,
    and `pickles` then names the types that need this.
    """

    header: bytes
    buffers: tuple[memoryview, ...] = ()
    pickled: bool = False
    pickles: tuple[str, ...] = ()
    #: the temporary file that begins with this body's frame, if the buffers are views of one
    file: SpoolFile | None = field(default=None, kw_only=True)

    @property
    def nbytes(self) -> int:
        """The size of header and buffers, without the frame."""
        if not self.buffers:
            return len(self.header)
        return len(self.header) + sum(buffer.nbytes for buffer in self.buffers)

    @property
    def buffer_bytes(self) -> int:
        """The size of the buffers alone."""
        return sum(buffer.nbytes for buffer in self.buffers)

    def loaded(self) -> Body:
        """Return the body with its header and buffers. Only one that waits on disk lacks them."""
        return self

    def snapshot(self) -> Body:
        """Return the same body with its own memory. Each buffer that may change is copied once."""
        if not self.buffers or self.file is not None:
            return self
        return Body(
            self.header, tuple(_frozen(buffer) for buffer in self.buffers), self.pickled, self.pickles
        )

    def on_disk(self) -> Body:
        """Return a copy of a large body in a temporary file. Otherwise, or without a disk, return self."""
        if self.file is not None or not belongs_on_disk(self.nbytes):
            return self
        file = spool(self.parts(), start_of_buffers(next(self.parts())))
        if file is None:
            return self
        return Body.from_frame(file.view())

    def private_buffers(self) -> tuple[memoryview, ...]:
        """Map the buffers of a body with a `file` anew. Writes to them change neither it nor other maps."""
        assert self.file is not None
        size = sum(map(len, self.parts()))
        return Body.from_frame(self.file.view(writable=True)[:size]).buffers

    def parts(self) -> Iterator[bytes | memoryview]:
        """Yield the pieces of the frame in order, without copying buffers."""
        sizes = [buffer.nbytes for buffer in self.buffers]
        prefix = _PREFIX.pack(_MAGIC, _VERSION, len(sizes), len(self.header))
        yield prefix + struct.pack(f"<{len(sizes)}Q", *sizes)
        yield self.header
        yield from self.buffers

    def digest(self) -> bytes:
        """Return the SHA-256 of the frame, without copying buffers."""
        checksum = hashlib.sha256()
        for part in self.parts():
            checksum.update(part)
        return checksum.digest()

    def to_frame(self) -> bytes:
        """Return the frame in one piece. This copies everything once."""
        if not self.buffers:  # most messages
            return _PREFIX.pack(_MAGIC, _VERSION, 0, len(self.header)) + self.header
        return b"".join(self.parts())

    @classmethod
    def from_frame(cls, frame: bytes | bytearray | memoryview) -> Body:
        """Read a frame. The buffers are views of it, so it must not change while the body is used.

        Raises DecodeError if this is not one complete frame of a known version.
        """
        view = memoryview(frame)
        if view.format != "B" or view.ndim != 1 or not view.c_contiguous:
            raise DecodeError(f"a frame is flat bytes, not a memoryview of format {view.format!r}")
        if view.nbytes < _PREFIX.size:
            raise DecodeError(f"a frame of {view.nbytes} bytes is shorter than its own prefix")
        magic, version, count, header_size = _PREFIX.unpack_from(view)
        if magic != _MAGIC:
            raise DecodeError(f"this is not a RoleML frame: it starts with {magic!r} instead of {_MAGIC!r}")
        if version != _VERSION:
            raise DecodeError(f"the frame has version {version}, this RoleML reads version {_VERSION}")
        start = _PREFIX.size + 8 * count
        if not count and view.nbytes == start + header_size:  # most messages
            return cls(bytes(view[start:]))
        if view.nbytes < start:
            raise DecodeError(f"a frame of {view.nbytes} bytes cannot list {count} buffers")
        sizes = struct.unpack_from(f"<{count}Q", view, _PREFIX.size)
        ends = list(accumulate(sizes, initial=start + header_size))
        if ends[-1] != view.nbytes:
            raise DecodeError(f"the frame announces {ends[-1]} bytes but has {view.nbytes}")
        buffers = tuple(view[begin:end] for begin, end in pairwise(ends))
        return cls(bytes(view[start : ends[0]]), buffers, file=file_behind(view))

    def __repr__(self) -> str:
        return f"<Body of {self.nbytes} bytes: header {len(self.header)}, {len(self.buffers)} buffers>"


def start_of_buffers(beginning: bytes | memoryview) -> int:
    """Return the position of the first buffer, given the beginning of a frame, or 0 if that is too short."""
    if len(beginning) < _PREFIX.size:
        return 0
    _, _, count, header_size = _PREFIX.unpack_from(beginning)
    return int(_PREFIX.size + 8 * count + header_size)


def sizes_in_frame(beginning: bytes | memoryview, frame_bytes: int) -> tuple[int, int]:
    """Return the size of the header and that of all buffers, given the beginning and the size of a frame."""
    start = start_of_buffers(beginning)
    if not 0 < start <= frame_bytes:  # it is damaged, as its reader will find
        return frame_bytes, 0
    return _PREFIX.unpack_from(beginning)[3], frame_bytes - start


def huge_pages(nbytes: int) -> mmap.mmap | None:
    """Return new memory, in huge pages if the kernel has them. Return None if it cannot be mapped."""
    if not hasattr(mmap, "MADV_HUGEPAGE"):
        return None
    try:
        pages = mmap.mmap(-1, nbytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    except OSError, OverflowError, ValueError:
        return None
    with contextlib.suppress(OSError):  # the kernel of Raspberry Pi OS does not know this advice
        pages.madvise(mmap.MADV_HUGEPAGE)
    return pages


def _frozen(buffer: memoryview) -> memoryview:
    """Return a copy that nobody writes to, or the buffer itself if nobody can."""
    if type(buffer.obj) in (bytes, mmap.mmap):  # the sender's arrays are neither, our own copies are
        return buffer
    # malloc returns such sizes to the system at once, so each copy would fault in its pages 4 KiB at a time:
    # a third of the speed
    pages = huge_pages(buffer.nbytes) if buffer.nbytes >= _HUGE_BYTES else None
    if pages is None:
        return memoryview(bytes(buffer))
    pages[:] = buffer
    return memoryview(pages).toreadonly()
