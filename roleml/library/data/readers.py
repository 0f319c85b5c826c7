"""The table of the readers that recognise their own data.

What none of them recognises is read as a table, a folder of images, or arrays and datasets.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from roleml.library.data.builtin.cifar_10.reader import is_cifar, read_cifar
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.leaf import is_leaf, read_leaf


class Reader(NamedTuple):
    """A kind of data, and the function that reads it."""

    #: the word for such data in messages, in the plural
    name: str
    #: gets the `Path` of an existing file or folder, or any object of the user's; it must be quick
    recognises: Callable[[Any], bool]
    #: gets all recognised paths or objects, each with its client and part, and returns their samples
    read: Callable[[Sequence[Piece], ReadOptions], Source]


READERS = [
    Reader("files of LEAF", is_leaf, read_leaf),
    Reader("CIFAR files", is_cifar, read_cifar),
]


def reader_of(content: Any) -> Reader | None:
    """Return the first reader that recognises a path or an object, if any does."""
    return next((reader for reader in READERS if reader.recognises(content)), None)
