"""The spool: temporary files that keep large values out of a process's memory.

The files are read through memory maps, so the kernel loads their pages on demand, and may drop them again.
They are written with plain system calls, since a write to a map ends the process if the disk is full.
Values that only wait are records in one shared file, so that any number of them needs one descriptor.
Whoever cannot use a file falls back to memory.
"""

from __future__ import annotations

import bisect
import errno
import logging
import math
import mmap
import os
import shutil
import tempfile
import threading
import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import IO, NamedTuple

from roleml.shared.allocator import LARGE_BYTES, return_freed_memory
from roleml.shared.forks import call_in_forks
from roleml.shared.paths import exists

logger = logging.getLogger("roleml.messaging")

#: the environment variables for the folder, the limit of all files, and the size from which values use one
FOLDER = "ROLEML_SPOOL_FOLDER"
LIMIT_MB = "ROLEML_SPOOL_LIMIT_MB"
FROM_MB = "ROLEML_SPOOL_FROM_MB"
DEFAULT_FROM_MB = 8.0
#: the alignment that torch gives its own tensors
ALIGNMENT = 64
#: A file and its maps need up to three descriptors. Most descriptors must stay free for other uses.
_DESCRIPTORS_PER_FILE = 8
_BLOCK_BYTES = 1 << 20
_LIMIT_REACHED = "their files have reached ROLEML_SPOOL_LIMIT_MB"

#: the size of each open file. It has no lock, since the garbage collector may remove an entry at any time.
_sizes: dict[IO[bytes], int] = {}
_has_warned = False


class SpoolSettings(NamedTuple):
    """The sizes that the environment sets."""

    from_bytes: float
    limit_bytes: float


@cache
def spool_settings() -> SpoolSettings:
    """Read the environment, once. Raises ValueError if a variable is not a size."""
    return SpoolSettings(size_in(os.environ, FROM_MB, DEFAULT_FROM_MB), size_in(os.environ, LIMIT_MB))


def belongs_on_disk(nbytes: int) -> bool:
    """Return True if a value of this size should go to a file."""
    settings = spool_settings()
    return settings.limit_bytes > 0 and nbytes > settings.from_bytes


def spool(parts: Iterable[bytes | memoryview], aligned_at: int = 0) -> SpoolFile | None:
    """Write flat bytes to a new file. Return None if that fails. For `aligned_at`, see `SpoolFile`."""
    try:
        file = SpoolFile(aligned_at)
        for part in parts:
            file.append(part)
    except OSError as error:
        warn_of_fallback(error)
        return None
    return file


def spool_record(parts: Iterable[bytes | memoryview]) -> SpoolRecord | None:
    """Write flat bytes to a new record of the shared file. Return None if that fails."""
    if not spool_settings().limit_bytes:
        return None
    try:
        record = SpoolRecord()
        for part in parts:
            record.append(part)
    except OSError as error:
        warn_of_fallback(error)
        return None
    return record


def moved_to_disk(content: bytes | memoryview) -> bytes | memoryview:
    """Return large bytes as a read-only view of a file, if that is possible, and otherwise as they are."""
    file = spool([content]) if belongs_on_disk(len(content)) else None
    if file is None:
        return content
    return file.view()


def warn_of_fallback(error: OSError) -> None:
    """Log once for this process why large values stay in memory."""
    global _has_warned
    if _has_warned:
        return
    _has_warned = True
    advice = "set ROLEML_SPOOL_FOLDER to a writable folder on a disk with enough space"
    if error.strerror == _LIMIT_REACHED or error.errno == errno.EMFILE:
        advice = "raise that limit"
    logger.warning(
        "large messages and models stay in memory while they cannot be written to disk (%s); to save "
        "memory, %s",
        error.strerror,
        advice,
    )


class SpoolFile:
    """A file without a name, which only its user may read. It is freed with this object and its last view.

    Args:
        aligned_at: a position in the content that should get an aligned address, such as that of an array.

    Raises:
        OSError: there is no writable folder on a disk, or the process has too many of these files.
    """

    def __init__(self, aligned_at: int = 0) -> None:
        if hasattr(os, "sysconf") and 0 < os.sysconf("SC_OPEN_MAX") <= len(_sizes) * _DESCRIPTORS_PER_FILE:
            raise OSError(errno.EMFILE, "the limit for open files is too low")
        self._folder, self._file = _create_file()
        _sizes[self._file] = 0
        weakref.finalize(self, _close, self._file).atexit = False  # other threads may still read it then
        self._start = self._file.seek(-aligned_at % ALIGNMENT)
        self._reading = threading.Lock()
        self.nbytes = 0

    def append(self, data: bytes | memoryview) -> None:
        """Add flat bytes. Raises OSError if they do not fit; the earlier content can then still be read."""
        rest = memoryview(data)
        _grow(self._file, self._folder, self.nbytes, len(data))
        if self.nbytes < LARGE_BYTES <= self.nbytes + len(data):
            return_freed_memory()  # else each thread keeps the memory of the models that it has freed
        while rest:
            rest = rest[self._file.write(rest) :]
        self.nbytes += len(data)

    def view(self, *, writable: bool = False) -> memoryview:
        """Return the content. A write to a `writable` view copies that page, and changes no other view."""
        access = mmap.ACCESS_COPY if writable else mmap.ACCESS_READ
        try:
            pages = _Map(self._file.fileno(), self._start + self.nbytes, access=access)
        except OSError as error:  # no descriptor is left, or the file system has no maps
            warn_of_fallback(error)
            return memoryview(self.read())
        pages.file = self
        return memoryview(pages)[self._start :]

    def read(self) -> bytearray:
        """Return a copy of the content in memory."""
        content = bytearray()
        with self._reading:
            self._file.seek(self._start)
            while len(content) < self.nbytes:
                block = self._file.read(min(self.nbytes - len(content), _BLOCK_BYTES))
                if not block:
                    raise OSError(errno.EIO, "a temporary file has lost its end")
                content += block
        return content


class _Map(mmap.mmap):
    """A map that keeps its file counted."""

    file: SpoolFile


def file_behind(view: memoryview) -> SpoolFile | None:
    """Return the file of a read-only `SpoolFile.view`, or None for any other memory."""
    if isinstance(view.obj, _Map) and view.readonly:
        return view.obj.file
    return None


class _Extent(NamedTuple):
    """A range of bytes in the shared file."""

    start: int
    end: int


class _SharedFile:
    """The file of all records. It reuses the space of freed ones, and is closed after the last one."""

    def __init__(self) -> None:
        self._folder, self._file = _create_file()
        _sizes[self._file] = 0
        weakref.finalize(self, _close, self._file).atexit = False
        self._process = os.getpid()
        self._lock = threading.Lock()
        self._size = 0
        #: the unused extents, in order
        self._gaps: list[_Extent] = []
        #: extents that are not among the gaps yet, since the lock was taken when they were freed
        self._freed = deque[_Extent]()

    def write(self, data: memoryview) -> _Extent:
        """Write the beginning of the data to the first free space, and return its place. Raises OSError."""
        with self._locked():
            if self._gaps:
                start, end = self._gaps[0]
            else:
                start, end = self._size, self._size + len(data)
            try:
                if not self._gaps:
                    _grow(self._file, self._folder, self._size, len(data))
                self._file.seek(start)
                written = _Extent(start, start + self._file.write(data[: end - start]))
                self._gaps[:1] = [_Extent(written.end, end)] if self._gaps and written.end < end else []
                self._size = max(self._size, written.end)
            finally:
                _sizes[self._file] = self._size
        return written

    def read(self, start: int, nbytes: int) -> bytes:
        """Return at least one byte from this position, and at most `nbytes`. Raises OSError."""
        with self._locked():
            self._file.seek(start)
            block = self._file.read(nbytes)
        if not block:
            raise OSError(errno.EIO, "a temporary file has lost its end")
        return block

    def free(self, extents: Iterable[_Extent]) -> None:
        """Give space back. This never blocks, since the garbage collector may call it at any time."""
        if os.getpid() == self._process:  # otherwise, the parent still uses it
            self._freed.extend(extents)
            self._reclaim()

    @contextmanager
    def _locked(self) -> Iterator[None]:
        if os.getpid() != self._process:
            raise OSError(errno.EBADF, "the file belongs to the parent of this process")
        try:
            with self._lock:
                yield
        finally:
            self._reclaim()

    def _reclaim(self) -> None:
        """Turn the freed extents into gaps, and shorten the file. If the lock is taken, its holder does."""
        while self._freed and self._lock.acquire(blocking=False):
            try:
                while self._freed:
                    self._add_gap(self._freed.popleft())
                if self._gaps and self._gaps[-1].end == self._size:
                    with suppress(OSError):  # the gap then remains in use
                        self._file.truncate(self._gaps[-1].start)
                        self._size = _sizes[self._file] = self._gaps.pop().start
            finally:
                self._lock.release()

    def _add_gap(self, gap: _Extent) -> None:
        gaps = self._gaps
        index = bisect.bisect(gaps, gap)
        if index < len(gaps) and gaps[index].start == gap.end:
            gap = _Extent(gap.start, gaps.pop(index).end)
        if index and gaps[index - 1].end == gap.start:
            gaps[index - 1] = _Extent(gaps[index - 1].start, gap.end)
        else:
            gaps.insert(index, gap)


class _CurrentFile:
    """The shared file of this process, while it has records."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        self._reference: weakref.ref[_SharedFile] | None = None

    def get_or_create(self) -> _SharedFile:
        """Return the file. If two threads each create one, both files work. Raises OSError."""
        file = None if self._reference is None else self._reference()
        if file is None:
            file = _SharedFile()
            self._reference = weakref.ref(file)
        return file


_current_file = _CurrentFile()
call_in_forks(_current_file.forget)


class SpoolRecord:
    """Bytes in the shared file. They cannot be mapped, and their space is freed with this object.

    Raises:
        OSError: there is no writable folder on a disk.
    """

    def __init__(self) -> None:
        self._file = _current_file.get_or_create()
        self._extents: list[_Extent] = []
        weakref.finalize(self, self._file.free, self._extents).atexit = False
        self.nbytes = 0

    def append(self, data: bytes | memoryview) -> None:
        """Add flat bytes. Raises OSError if they do not fit; the earlier content can then still be read."""
        rest = memoryview(data)
        while rest:
            extent = self._file.write(rest[:_BLOCK_BYTES])
            rest = rest[extent.end - extent.start :]
            if self._extents and self._extents[-1].end == extent.start:
                extent = _Extent(self._extents.pop().start, extent.end)
            self._extents.append(extent)
        self.nbytes += len(data)

    def blocks(self) -> Iterator[bytes]:
        """Yield the content in order, in small blocks. Raises OSError."""
        left = self.nbytes
        for start, end in self._extents:
            position = start
            while left and position < end:
                block = self._file.read(position, min(end - position, left, _BLOCK_BYTES))
                position += len(block)
                left -= len(block)
                yield block

    def read(self) -> bytearray:
        """Return a copy of the content in memory."""
        content = bytearray()
        for block in self.blocks():
            content += block
        return content


def _grow(file: IO[bytes], folder: str, nbytes: int, added_bytes: int) -> None:
    """Count bytes that are about to be added to a file. Raises OSError if the spool has no room for them."""
    _sizes[file] = nbytes + added_bytes
    total = sum(_sizes.copy().values())
    if total > spool_settings().limit_bytes:
        raise OSError(errno.ENOSPC, _LIMIT_REACHED)
    if total > shutil.disk_usage(folder).free - added_bytes:  # checkpoints need space, too
        raise OSError(errno.ENOSPC, "their files would take more than half of the free space")


def _close(file: IO[bytes]) -> None:
    _sizes.pop(file, None)
    file.close()


def _create_file() -> tuple[str, IO[bytes]]:
    """Return the first usable folder, and a new file in it. Raises OSError if there is no such folder."""
    chosen = os.environ.get(FOLDER)
    folders = [chosen] if chosen else [tempfile.gettempdir(), "/var/tmp"]
    reason: tuple[int | None, str] = (errno.ENODEV, "the folder for temporary files is itself in memory")
    for folder in folders:
        try:
            if not _is_in_memory(folder):
                return folder, tempfile.TemporaryFile(buffering=0, prefix="roleml-", dir=folder)
        except OSError as error:
            reason = (error.errno, f"no file can be created in {folder}: {error.strerror}")
    raise OSError(*reason)


@cache
def _is_in_memory(folder: str) -> bool:
    """Return True if Linux keeps the files of a folder in memory, as it often does for /tmp."""
    mounts = Path("/proc/self/mountinfo")
    if not exists(mounts):
        return False
    device = Path(folder).stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}".encode()
    return any(
        line.split()[2] == number and line.partition(b" - ")[2].startswith((b"tmpfs ", b"ramfs "))
        for line in mounts.read_bytes().splitlines()
    )


def size_in(environment: Mapping[str, str], variable: str, default_mb: float = math.inf) -> float:
    """Return the megabytes in an environment variable as bytes. Raises ValueError if it is not a size."""
    text = environment.get(variable)
    if not text:
        return default_mb * 1e6
    if not text.replace(".", "", 1).isdecimal():
        raise ValueError(f"{variable} is {text!r}; write a number of megabytes, such as 500")
    return float(text) * 1e6
