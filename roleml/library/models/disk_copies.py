"""Copies of a model's parameters that wait on disk, such as those of the best round."""

from __future__ import annotations

import copy
import sys
from typing import Any

import numpy as np

from roleml.library.models.arrays import is_tensor, leaves
from roleml.messaging.codec import MAPPED_BYTES, Codec
from roleml.shared.allocator import LARGE_BYTES
from roleml.shared.spool import belongs_on_disk


def copy_to_disk[Params](params: Params) -> Params:
    """Return a deep copy whose large arrays are mapped from a temporary file, and so need no memory.

    The arrays can be read and changed as usual. Small models are copied in memory, and so are all models if
    there is no writable disk.
    """
    large = {id(value): value for value in leaves(params) if _can_be_mapped(value)}
    nbytes = sum(array.nbytes for array in large.values())
    if nbytes < LARGE_BYTES or not belongs_on_disk(nbytes):
        return copy.deepcopy(params)
    # in this order, each array is aligned for its type
    arrays = sorted(large.values(), key=lambda array: -array.dtype.itemsize)
    codec = Codec()
    copies = codec.decode(codec.encode(arrays).on_disk())
    return copy.deepcopy(params, dict(zip(map(id, arrays), copies, strict=True)))


def _can_be_mapped(value: Any) -> bool:
    """Return True for a large array that the codec restores with its class, its layout and its device."""
    if type(value) is np.ndarray:
        is_plain = value.dtype.kind in "biufc" and not value.dtype.metadata and value.flags.c_contiguous
    elif is_tensor(value) and type(value) is sys.modules["torch"].Tensor:
        is_dense = value.layout is sys.modules["torch"].strided and not value.is_quantized
        is_plain = is_dense and value.is_cpu and value.is_contiguous() and not value.requires_grad
    else:
        return False
    return bool(is_plain and value.nbytes >= MAPPED_BYTES)
