"""The codec: it encodes a value as a small msgpack header and the memory of its arrays.

Types that arrive as the same type:

- None, bool, int of any size, float, complex, str, bytes, bytearray, Decimal, UUID
- date, time, datetime, timedelta, timezone (not ZoneInfo, whose rules depend on the machine)
- list, tuple, set, frozenset, deque, dict, OrderedDict, Counter, with anything above or below inside
- frozendict, except on Python 3.14, which lacks that type and gets a dict
- a view of a relationship's members
- numpy arrays, scalars and dtypes; torch tensors, sizes and dtypes
- enum members, registered dataclasses and named tuples (see `register_dataclass`, `register_named_tuple`)

These change: memoryview becomes bytes, views of a dict become lists, a numpy memmap becomes an array, a torch
Parameter becomes a plain tensor, and every tensor arrives detached and on the CPU. Other subclasses of these
types cannot be sent, because a part of them would be lost silently: convert a defaultdict with `dict(it)`.

An object that occurs twice arrives as two independent objects. An object that contains itself is refused.
`Codec(allow_pickle=True)` sends everything else by pickle.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any, NamedTuple

import msgpack

from roleml.messaging.codec.classes import (
    NAMED_TUPLE,
    register_dataclass,
    register_named_tuple,
    row_of_class,
    wire_name,
)
from roleml.messaging.codec.errors import Refused, full_name
from roleml.messaging.codec.frame import Body
from roleml.messaging.codec.registry import Row, Unsupported, shown
from roleml.messaging.codec.types import PLAIN, ROW_OF_TAG, find_row, load_row, pickle_row, row_of
from roleml.messaging.exceptions import DecodeError, EncodeError
from roleml.shared.spool import file_behind

__all__ = ["MAPPED_BYTES", "Body", "Codec", "register_dataclass", "register_named_tuple"]

MAX_DEPTH = 100  # of nesting when encoding; when decoding, msgpack's parser refuses more than 1,024
INLINE_BYTES = 4096  # bytes up to this size travel in the header
MAPPED_BYTES = 64 << 10  # smaller arrays are copied out of a file, so that a metric does not keep it open
NO_PICKLE = (
    "a pickled object was received, which could run code here. If every peer is trusted, set allow_pickle: "
    "true in this actor's configuration. Otherwise, the sender must send plain data"
)
CHECKED_BYTES = 4096  # a header up to this size cannot announce enough to hurt


class _Usual(NamedTuple):
    """A named tuple class, with its name on the wire and its number of fields."""

    kind: Any
    name: str
    fields: int

    @staticmethod
    def of(kind: Any) -> _Usual:
        return _Usual(kind, wire_name(kind), len(kind._fields))


class Codec:
    """Encodes values as bodies, and decodes them. It has no state, so any number of threads may share it.

    With `allow_pickle`, types without a row are sent by pickle (cloudpickle, if installed). This lets every
    peer run code in this process, so set it only if all of them are trusted.

    `usual` is a named tuple of RoleML that most bodies contain. The codec looks up its name once, and not
    for each body. This does not change the bytes.
    """

    def __init__(self, *, allow_pickle: bool = False, usual: type[tuple[Any, ...]] | None = None) -> None:
        self.allow_pickle = allow_pickle
        self._usual = _Usual.of(usual) if usual and row_of_class(usual) is NAMED_TUPLE else None

    def encode(self, value: Any) -> Body:
        """Encode a value. Arrays are not copied; see `Body.snapshot`.

        Raises EncodeError if a part cannot be sent. It names the path and type of that part, and ways out.
        """
        out = _Outgoing(self.allow_pickle, self._usual)
        try:
            form = out.write(value)
            try:
                header = msgpack.packb(form, default=out.integer, strict_types=True)
            except UnicodeEncodeError:  # lone surrogates, as in undecodable file names; rare, and slower
                header = msgpack.packb(
                    form, default=out.integer, strict_types=True, unicode_errors="surrogatepass"
                )
        except Refused as refused:
            raise refused.explained(value) from refused.__cause__
        except (ValueError, TypeError, RuntimeError, OverflowError, MemoryError) as error:
            # too large for msgpack, changed by another thread meanwhile, or called with little stack left
            raise EncodeError(f"cannot encode a {type(value).__name__}: {error}") from error
        return Body(header, tuple(out.buffers), bool(out.pickles), out.pickles)

    def decode(self, body: Body, *, refuse_pickle: str = "") -> Any:
        """Decode a new value, which shares nothing with the body or with other decoded values.

        If the body is in a file, large arrays stay there: their pages are loaded when they are read, and
        copied when they are changed.

        Raises DecodeError for any bytes that are not a value of the type table. It runs no code from the
        body, imports no module that it names, and allocates memory only in proportion to its size.
        `refuse_pickle` is the reason if this body must not contain a pickle, although others may.
        """
        body = body.loaded()
        source = _Incoming(refuse_pickle if self.allow_pickle else NO_PICKLE, body, self._usual)
        try:
            if len(body.header) > CHECKED_BYTES:
                _check_complete(body.header)
            value = msgpack.unpackb(
                body.header,
                ext_hook=source.tag,
                list_hook=source.array,
                strict_map_key=False,
                timestamp=1,  # msgpack has one of its own, which we never send: let it be a float
                unicode_errors="surrogatepass",
            )
            source.finish()
        except DecodeError:
            raise
        except Exception as error:  # a stranger's bytes must not choose which exception the receiver dies of
            raise DecodeError(
                f"the body is not a value: {type(error).__name__}: {str(error)[:200]}"
            ) from error
        return value

    def opener(self, _envelope: object, body: Body) -> Callable[[], Any]:
        """Return a function that decodes the body. Only a signature would depend on the envelope."""
        return partial(self.decode, body)


def _check_complete(header: bytes) -> None:
    """Raise an error if the header announces more than it contains.

    msgpack allocates a list when it reads its length. So a few kilobytes of nested lengths would reserve
    gigabytes before the parser finds nothing after them. Skipping over them first allocates nothing.
    """
    parser = msgpack.Unpacker(max_buffer_size=len(header))
    parser.feed(header)
    parser.skip()


# -- encoding ---------------------------------------------------------------------------------------------


class _Outgoing:
    """The encoding of one value; see `registry.Encoding`."""

    __slots__ = ("_allow_pickle", "_depth", "_usual", "buffers", "pickles")

    def __init__(self, allow_pickle: bool, usual: _Usual | None) -> None:
        self._usual = usual
        self.buffers: list[memoryview] = []
        self.pickles: tuple[str, ...] = ()
        self._allow_pickle = allow_pickle
        self._depth = 0

    def write(self, value: Any) -> Any:
        kind = type(value)
        if kind in PLAIN:
            return value
        if self._depth == MAX_DEPTH:
            raise Refused(value, f"is nested deeper than {MAX_DEPTH} levels, or contains itself")
        self._depth += 1
        if native := _NATIVE.get(kind):
            form = native(self, value)
        elif (usual := self._usual) and kind is usual.kind:
            form = [NAMED_TUPLE.marker, usual.name, *map(self.write, value)]
        else:
            form = self.row(find_row(kind), value)
        self._depth -= 1
        return form

    def row(self, row: Row | None, value: Any) -> list[Any]:
        try:
            if row is None:
                raise Unsupported("")
            return [row.marker, *row.parts(value, self)]
        except Unsupported as unsupported:
            reason = str(unsupported)
        if not self._allow_pickle:
            raise Refused(value, reason)
        pickle = pickle_row()
        if (name := full_name(type(value)) + (reason and f" ({reason})")) not in self.pickles:
            self.pickles += (name,)
        try:
            return [pickle.marker, *pickle.parts(value, self)]
        except Unsupported as unsupported:
            raise Refused(value, str(unsupported)) from unsupported.__cause__

    def mapping(self, value: dict[Any, Any]) -> Any:
        if not PLAIN.issuperset(map(type, value)):
            return self.row(row_of(dict), value)
        if PLAIN.issuperset(map(type, value.values())):
            return value
        return {key: item if type(item) in PLAIN else self.write(item) for key, item in value.items()}

    def octets(self, value: bytes) -> Any:
        return value if len(value) <= INLINE_BYTES else self.row(row_of(bytes), value)

    def view(self, value: memoryview) -> Any:
        if file_behind(value) is None:
            return self.octets(value.tobytes())
        return self.row(row_of(bytes), value)  # it cannot change, so it needs no copy

    def items(self, values: Collection[Any]) -> list[Any]:
        if PLAIN.issuperset(map(type, values)):
            return list(values)
        return [item if type(item) in PLAIN else self.write(item) for item in values]

    def pairs(self, mapping: Mapping[Any, Any]) -> list[Any]:
        return [self.write(part) for pair in mapping.items() for part in pair]

    def buffer(self, memory: memoryview) -> int:
        self.buffers.append(memory)
        return len(self.buffers) - 1

    def blob(self, data: bytes | bytearray | memoryview) -> bytes | int:
        return bytes(data) if len(data) <= INLINE_BYTES else self.buffer(memoryview(data))

    def integer(self, value: Any) -> list[Any]:
        """Encode an int that is too large for msgpack."""
        if type(value) is not int:
            raise TypeError(f"a {type(value).__name__} appeared while it was being encoded")
        return self.row(row_of(int), value)


# Functions for types without a row: msgpack can write what they return.
_NATIVE: dict[type[Any], Callable[[_Outgoing, Any], Any]] = {
    dict: _Outgoing.mapping,
    list: _Outgoing.items,
    bytes: _Outgoing.octets,
    memoryview: _Outgoing.view,
    **{
        type(view): _Outgoing.items
        for mapping in (dict[Any, Any](), OrderedDict[Any, Any]())
        for view in (mapping.keys(), mapping.values(), mapping.items())
    },
}


# -- decoding ---------------------------------------------------------------------------------------------


class _Incoming:
    """The decoding of one body; see `registry.Decoding`."""

    __slots__ = ("_buffers", "_is_private", "_open_tags", "_usual", "refuse_pickle")

    def __init__(self, refuse_pickle: str, body: Body, usual: _Usual | None) -> None:
        self._usual = usual
        self.refuse_pickle = refuse_pickle
        self._is_private = body.file is not None
        buffers = body.private_buffers() if self._is_private else body.buffers
        self._buffers: list[memoryview | None] = list(buffers)
        self._open_tags = 0

    def tag(self, code: int, data: bytes) -> Row:
        if data:
            raise DecodeError(f"type tag {code} has data of its own")
        self._open_tags += 1
        return ROW_OF_TAG.get(code) or load_row(code)

    def array(self, parts: list[Any]) -> Any:
        if parts and type(parts[0]) is Row:
            self._open_tags -= 1
            if parts[0] is NAMED_TUPLE and (usual := self._usual) and len(parts) == usual.fields + 2:
                name = parts[1]
                if type(name) is str and name == usual.name:
                    return usual.kind._make(parts[2:])
            try:
                return parts[0].value(parts[1:], self)
            except (TypeError, ValueError, IndexError) as error:
                text = f"type tag {parts[0].tag} has wrong parts: {str(error)[:200]}"
                raise DecodeError(f"the body is not a value: {text}") from error
        return parts

    def buffer(self, index: Any) -> memoryview:
        if type(index) is not int or not 0 <= index < len(self._buffers):
            raise DecodeError(f"there is no buffer {shown(index)} among {len(self._buffers)}")
        memory = self._buffers[index]
        if memory is None:
            raise DecodeError(f"buffer {index} is used twice")
        self._buffers[index] = None
        return memory

    def may_keep(self, buffer: memoryview) -> bool:
        return self._is_private and buffer.nbytes >= MAPPED_BYTES

    def blob(self, part: Any) -> bytes | memoryview:
        return part if type(part) is bytes else self.buffer(part)

    def finish(self) -> None:
        """Raise an error if a part of the body belongs to no value."""
        if self._open_tags:
            raise DecodeError("a type tag stands where a value should be")
        if self._buffers and (unused := sum(buffer is not None for buffer in self._buffers)):
            raise DecodeError(f"{unused} of {len(self._buffers)} buffers belong to no value")
