"""Copies of frozen weights that share their memory until one of them is written. This works only on Linux.

The values are in one file in memory, which each copy maps privately. The kernel copies a page when it is
first written. So a training may change a frozen weight in any way, and no other copy sees that.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import sys
import threading
import weakref
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from roleml.library.models.torch.aliases import address_of

#: Frozen weights are shared if they have at least this size together.
LEAST_SHARED_BYTES = 16_000_000
#: The bytes that are compared at a time. NumPy needs a temporary array of the same size.
_COMPARED_BYTES = 1 << 20

#: `MFD_CLOEXEC`: see memfd_create(2)
_CLOSE_ON_EXEC = 1

_PAGE_TABLE = "/proc/self/pagemap"
# the bits of its entries: see proc_pid_pagemap(5)
_PRESENT_OR_SWAPPED = np.uint64(3 << 62)
_OF_FILE = np.uint64(1 << 61)


class _MappedBytes(np.ndarray[Any, np.dtype[np.uint8]]):
    """The memory of one copy of a weight. It keeps its file open for further copies."""

    file: _WeightsFile


class _WeightsFile:
    """A file in memory with some arrays of bytes, each of which begins a page. It never changes."""

    def __init__(self, arrays: Sequence[npt.NDArray[np.uint8]]) -> None:
        self._sizes = list(map(len, arrays))
        padded_sizes = (_count_pages(size) * mmap.PAGESIZE for size in self._sizes)
        *self._offsets, self._nbytes = accumulate(padded_sizes, initial=0)
        with open(_create_memory_file(), "wb") as file:
            file.truncate(self._nbytes)
            for offset, array in zip(self._offsets, arrays, strict=True):
                file.seek(offset)
                file.write(array.data)
            # a file that is open for writing would rule out forked workers
            descriptor = os.open(f"/proc/self/fd/{file.fileno()}", os.O_RDONLY)
        weakref.finalize(self, os.close, descriptor)
        self._path = f"/proc/self/fd/{descriptor}"

    def map_arrays(self) -> list[_MappedBytes]:
        """Return a new copy of each array, which takes no memory until it is written."""
        # unlike Python's `mmap`, this needs no file descriptor for each copy
        whole = torch.from_file(self._path, shared=False, size=self._nbytes, dtype=torch.uint8, device="cpu")
        arrays = []
        for offset, size in zip(self._offsets, self._sizes, strict=True):
            array = whole.numpy()[offset : offset + size].view(_MappedBytes)
            array.file = self
            arrays.append(array)
        return arrays

    def has_same_bytes(self, arrays: Sequence[npt.NDArray[np.uint8]]) -> bool:
        """Tell whether a new file of these arrays would equal this one."""
        if self._sizes != list(map(len, arrays)):
            return False
        for stored, array in zip(self.map_arrays(), arrays, strict=True):
            for start in range(0, len(array), _COMPARED_BYTES):
                block = slice(start, start + _COMPARED_BYTES)
                if not np.array_equal(stored[block], array[block]):
                    return False
            _discard_pages(stored)
        return True


_files_lock = threading.Lock()
_files = weakref.WeakSet[_WeightsFile]()
#: the memory of the copies that are not known to have been written, by its address
_unwritten = weakref.WeakValueDictionary[int | None, _MappedBytes]()


def copy_frozen_weights(module: nn.Module) -> dict[int, nn.Parameter]:
    """Return copies of a module's large frozen parameters on the CPU, by the `id` of their originals.

    All copies of the same values share their memory, but not with the originals. The result is empty if
    the parameters are small, or if the system cannot share them.
    """
    weights = list(filter(_can_be_shared, module.parameters()))
    if sum(weight.nbytes for weight in weights) < LEAST_SHARED_BYTES or sys.platform != "linux":
        return {}
    try:
        file = _find_or_write_file([weight.detach().view(-1).view(torch.uint8).numpy() for weight in weights])
    except OSError:  # such as a limit for the size of files, or a sandbox without /proc
        return {}
    copies = {}
    for weight, memory in zip(weights, file.map_arrays(), strict=True):
        values = torch.frombuffer(memory, dtype=weight.dtype).as_strided(weight.shape, weight.stride())
        copies[id(weight)] = nn.Parameter(values, requires_grad=False)
        _unwritten[address_of(values)] = memory
    return copies


def shares_pages(tensor: torch.Tensor) -> bool:
    """Tell whether a tensor is from `copy_frozen_weights`, and `unmap_shared_pages` has found no write."""
    return bool(_unwritten) and address_of(tensor) in _unwritten


def unmap_shared_pages(weights: Iterable[torch.Tensor]) -> None:
    """Remove unwritten copies from the page table until their next use. No thread may be writing them.

    The resident size of a process counts a shared page once for each copy that has read it. That would
    mislead users, and schedulers that end a job by this size.
    """
    if not _unwritten or not os.access(_PAGE_TABLE, os.R_OK):
        return
    for weight in filter(shares_pages, weights):
        memory = _unwritten[address_of(weight)]
        address = memory.ctypes.data
        with open(_PAGE_TABLE, "rb") as table:
            table.seek(8 * (address // mmap.PAGESIZE))
            pages = np.frombuffer(table.read(8 * _count_pages(len(memory))), np.uint64)
        used_pages = pages[(pages & _PRESENT_OR_SWAPPED) != 0]
        if not (used_pages & _OF_FILE).all():
            del _unwritten[address]
        elif len(used_pages):
            _discard_pages(memory)


def _create_memory_file() -> int:
    """Return the descriptor of a new file in memory. Raises OSError.

    This calls the C library, since some builds of Python lack `os.memfd_create`. A file in `/dev/shm` would
    not do: Docker gives that folder only 64 MB.
    """
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"roleml-frozen-weights", _CLOSE_ON_EXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor


def _discard_pages(memory: _MappedBytes) -> None:
    """Remove a copy from the page table. Its next use reads the file's values again."""
    address = ctypes.c_void_p(memory.ctypes.data)
    ctypes.CDLL(None).madvise(address, ctypes.c_size_t(len(memory)), mmap.MADV_DONTNEED)


def _can_be_shared(weight: nn.Parameter) -> bool:
    """Tell whether a parameter is frozen, and is plain memory of at least one page on the CPU."""
    if weight.requires_grad or type(weight) is not nn.Parameter or address_of(weight) is None:
        return False
    is_plain = weight.is_cpu and weight.is_floating_point() and weight.is_contiguous()
    return is_plain and weight.nbytes >= mmap.PAGESIZE


def _find_or_write_file(arrays: Sequence[npt.NDArray[np.uint8]]) -> _WeightsFile:
    """Return a file with these bytes. They are compared, since a user may change a module between runs."""
    with _files_lock:
        for file in _files:
            if file.has_same_bytes(arrays):
                return file
        file = _WeightsFile(arrays)
        _files.add(file)
        return file


def _count_pages(nbytes: int) -> int:
    return -(-nbytes // mmap.PAGESIZE)
