"""The interface between the codec and the rows of its type table.

A value that msgpack does not know travels as a msgpack array ``[ext(tag, ''), part, part, ...]``: its row's
tag, and parts that are again values. The parser meets the parts before the whole and keeps its own stack, so
decoding calls `Row.value` from the leaves up and never recurses, however deeply a hostile sender nests.
"""

from __future__ import annotations

import math
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from msgpack import ExtType

from roleml.messaging.exceptions import DecodeError

#: A table of this many keys is always built quickly. In a larger one, at most this many may share a hash.
MANY_KEYS, MAX_ALIKE = 1000, 100


class Unsupported(Exception):
    """A row cannot encode this value, although it has its type. The text is the reason."""


class Encoding(Protocol):
    """The encoding of one value. Rows encode parts with it, so all levels follow the same rules."""

    def write(self, value: Any) -> Any:
        """Return the msgpack form of any value that can be sent."""

    def items(self, values: Collection[Any]) -> list[Any]:
        """Return the msgpack form of each value."""

    def pairs(self, mapping: Mapping[Any, Any]) -> list[Any]:
        """Return the msgpack forms of key, value, key, value. `paired` reverses this."""

    def buffer(self, memory: memoryview) -> int:
        """Send flat memory beside the header, without a copy. Returns its number."""

    def blob(self, data: bytes | bytearray | memoryview) -> bytes | int:
        """Send bytes: a few in the header, many as a buffer."""


class Decoding(Protocol):
    """The decoding of one body. Nothing in it can be trusted."""

    @property
    def refuse_pickle(self) -> str:
        """The reason for which pickles are refused; empty if they are accepted."""

    def buffer(self, index: Any) -> memoryview:
        """Return the buffer with that number, once. So a small header cannot cause many copies."""

    def may_keep(self, buffer: memoryview) -> bool:
        """Return True if a value may use this buffer as its own memory, instead of copying it."""

    def blob(self, part: Any) -> bytes | memoryview:
        """Return the bytes that `Encoding.blob` sent."""


@dataclass(frozen=True, slots=True, eq=False)
class Row:
    """One type that can be sent.

    `parts` returns the msgpack forms that follow the tag, or raises Unsupported. `value` creates a new,
    mutable value from them. Its errors become a DecodeError. It must not allocate a size that a part claims.
    """

    tag: int
    type: type[Any]
    parts: Callable[[Any, Encoding], Iterable[Any]]
    value: Callable[[list[Any], Decoding], Any]
    marker: ExtType = field(init=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "marker", ExtType(self.tag, b""))


def shown(part: Any) -> str:
    """Return a received part as text for an error message.

    Only strings and numbers are shown. Anything else could take long, and run code of its class.
    """
    if type(part) is str:
        return part[:100]
    return str(part) if type(part) is int and abs(part) < 1 << 64 else f"a {type(part).__name__}"


def paired(parts: list[Any]) -> Iterable[tuple[Any, Any]]:
    """Return the (key, value) pairs of a list that alternates between the two."""
    if len(parts) % 2:
        raise DecodeError("a mapping has a key without a value")
    return zip(hashable(parts[::2]), parts[1::2], strict=True)


def hashable(keys: list[Any]) -> list[Any]:
    """Return the keys, after checking that a table of them can be built quickly.

    A sender can choose integers, or tuples of them, that all have the same hash. A table of n such keys takes
    n² steps.
    """
    if len(keys) > MANY_KEYS:
        ((_, alike),) = Counter(map(hash, keys)).most_common(1)
        if alike > MAX_ALIKE:
            raise DecodeError(f"{alike} of {len(keys)} keys have the same hash")
    return keys


def checked_shape(shape: Any, itemsize: int, buffer: memoryview) -> tuple[int, ...]:
    """Return the shape, after checking that it describes exactly this buffer. Only then allocate memory."""
    if type(shape) is not list or len(shape) > 64:
        raise DecodeError("the shape of an array is not a short list")
    if not all(type(n) is int and 0 <= n <= sys.maxsize for n in shape):
        raise DecodeError("the shape of an array is not made of sizes")
    if itemsize < 1 or itemsize * math.prod(shape) != buffer.nbytes:
        raise DecodeError(f"an array of shape {tuple(shape)} does not fill {buffer.nbytes} bytes")
    return tuple(shape)
