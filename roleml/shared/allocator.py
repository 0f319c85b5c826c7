"""Hints to the memory allocator of the GNU C library. With another C library, they have no effect."""

from __future__ import annotations

import ctypes
from collections.abc import Callable

#: From this size of a model or a message on, saving memory matters more than the time for page faults.
LARGE_BYTES = 32_000_000
#: The allocator would adapt to blocks of up to 32 MiB, but each thread then keeps more.
_LARGEST_REUSED_BYTES = 16 * 2**20

try:
    _malloc_trim: Callable[[int], object] | None = ctypes.CDLL(None).malloc_trim
except AttributeError, TypeError, OSError:
    _malloc_trim = None


def reuse_freed_memory(block_bytes: int = _LARGEST_REUSED_BYTES) -> None:
    """Let each thread keep two such blocks of freed memory, for example for its next training step.

    Otherwise, the activations of each step go back to the system, and the next step has a page fault for each
    of their pages. The allocator keeps twice as much as the largest block that has been freed so far: see the
    "dynamic mmap threshold" in mallopt(3). It does not adapt if the user has set its limits.
    """
    bytes(block_bytes)  # its pages are never touched, so it takes no memory


def return_freed_memory() -> None:
    """Give the memory that the allocator keeps back to the system."""
    if _malloc_trim is not None:
        _malloc_trim(0)
