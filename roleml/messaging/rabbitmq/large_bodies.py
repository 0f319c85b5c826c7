"""The protocol for large bodies: its messages, and their headers. Pure: no sockets, no state.

::

    sender                            receiver
      | --- Chunk 0, 1, ... ----------> |    once for any number of receivers
      | --- message with a Reference -> |
      |                                 | -- Check, to itself, while the body is incomplete
      | <-- Resend -------------------- |    these only if the sender keeps the body
      | --- Chunks again, or Lost ----> |
      | --- Sending, while they wait -> |
      | <-- Receiving, now and then --- |
      | <-- Arrived ------------------- |

Chunks go through the same queue as their message. Only those of services go to the queue of the target's
process, which gets one copy for all of its actors. So a service request may arrive before its body, and then
waits.

A receiver keeps its chunks when it loses its connection, and the queues of tasks and replies keep the rest.
The queue of a process is lost, so the sender keeps the bodies of service requests and events. An event itself
is lost with that queue, too. So its first chunk has its headers.

The broker must keep the chunks of a task for the next process, but would then deliver all of them again after
each cut. So the sender keeps a *spare* copy, which lets a receiver acknowledge them early: see `tasks`.

On a cluster, the queues of requests and replies are replicated, which would copy a large body to several
nodes. So all chunks go to the queue of the receiving process, which exists on one node only, and the sender
keeps the body. A task needs its body until it has a result, since another process may have to run it again.
The values of a `LatestValue` with ``changes=True`` take this route on any broker.

`chunks` has the state of the receiver, and `uploads` that of the sender.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

#: The header ``kind`` of chunks and notes.
KIND = "chunk"


class Chunk(NamedTuple):
    """The headers of a chunk of a body."""

    transfer: str
    number: int
    crc: int | None
    kept: bool = False
    #: the size of the body; sent with the first chunk
    total: int | None = None
    #: actor -> number of messages to it that use the body; sent with the first chunk to a process
    uses: Mapping[str, int] | None = None
    spare: bool = False
    #: the headers of the event that follows; sent with the first chunk
    event: Mapping[str, Any] | None = None

    def headers(self, sender: str) -> dict[str, Any]:
        headers = _common(sender) | {"transfer": self.transfer, "index": self.number, "crc": self.crc}
        if self.number == 0:
            headers["total"] = self.total
            if self.uses:
                headers["uses"] = dict(self.uses)
            if self.event:
                headers["event"] = dict(self.event)
        return headers | _flags(kept=self.kept, spare=self.spare)

    @staticmethod
    def of(headers: Mapping[str, Any]) -> Chunk | None:
        """Read the headers. Return None without an id or an index. Other wrong values count as missing."""
        transfer, index, crc, total, uses = map(headers.get, ("transfer", "index", "crc", "total", "uses"))
        if not isinstance(transfer, str) or not isinstance(index, int):
            return None
        return Chunk(
            transfer,
            index,
            crc if isinstance(crc, int) else None,
            is_kept(headers),
            total if isinstance(total, int) else None,
            {actor: n for actor, n in uses.items() if isinstance(n, int)}
            if isinstance(uses, Mapping)
            else None,
            has_spare(headers),
            headers["event"] if isinstance(headers.get("event"), Mapping) else None,
        )


class Reference(NamedTuple):
    """The headers that a request, a reply or an event has instead of its body."""

    transfer: str
    size: int
    kept: bool = False
    spare: bool = False

    def headers(self) -> dict[str, Any]:
        return {"transfer": self.transfer, "size": self.size, **_flags(kept=self.kept, spare=self.spare)}

    @staticmethod
    def of(headers: Mapping[str, Any]) -> Reference | None:
        """Read the headers. Return None without an id or a size."""
        transfer, size = headers.get("transfer"), headers.get("size")
        if not isinstance(transfer, str) or not isinstance(size, int):
            return None
        return Reference(transfer, size, is_kept(headers), has_spare(headers))


def has_transfer(headers: Mapping[str, Any]) -> bool:
    """Return true for a chunk, and for a message that refers to chunks."""
    return "transfer" in headers


def is_kept(headers: Mapping[str, Any]) -> bool:
    """Return true if the sender keeps the body, and can send it again."""
    return "kept" in headers


def has_spare(headers: Mapping[str, Any]) -> bool:
    """Return true if the chunks are in the queue of their task, and the sender can also send them again."""
    return "spare" in headers


def without_reference(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers of a message that has got its body."""
    return {name: value for name, value in headers.items() if name not in Reference._fields}


def as_kept(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers of a task whose body has to come from the sender's spare copy."""
    return {**headers, **_flags(kept=True)}


class Check(NamedTuple):
    """A receiver's note to the queue of its own process. When it arrives, so have all earlier chunks."""

    transfer: str
    owner: str
    size: int


class Resend(NamedTuple):
    """A receiver's request for the chunks from number ``first`` on."""

    transfer: str
    owner: str
    first: int
    #: A request is repeated, since it may be lost. This id changes only when chunks were lost again.
    attempt: str = ""


class Sending(NamedTuple):
    """The answer to a repeated `Resend` whose chunks have not all left, as behind other uploads."""

    transfer: str


class Receiving(NamedTuple):
    """A receiver's note that it is still downloading, so the sender should keep the bodies for it."""

    owner: str


class Lost(NamedTuple):
    """The answer to `Resend` of a sender that no longer has the body, or whose chunks are refused."""

    transfer: str


class Arrived(NamedTuple):
    """A receiver's note that the sender may free the body of a message."""

    request_id: str


class Speed(NamedTuple):
    """A receiver's note whether a huge body has arrived quickly. Later ones then need fewer precautions."""

    is_fast: bool


Note = Speed | Check | Resend | Sending | Receiving | Lost | Arrived

#: note -> the header and the type of each of its fields. The first header identifies the note.
_NOTES: dict[type[Note], dict[str, type]] = {
    Check: {"complete": str, "of": str, "size": int},
    Resend: {"wanted": str, "of": str, "index": int, "attempt": str},
    Sending: {"sending": str},
    Receiving: {"receiving": str},
    Lost: {"lost": str},
    Arrived: {"arrived": str},
    Speed: {"fast": bool},
}
#: the values of headers that may be missing
_OPTIONAL = {"attempt": ""}


def note_headers(sender: str, note: Note) -> dict[str, Any]:
    """Return the headers of a note, which has no body."""
    fields = dict(zip(_NOTES[type(note)], note, strict=True))
    return _common(sender) | dict(fields.items() - _OPTIONAL.items())


def note_in(headers: Mapping[str, Any]) -> Note | None:
    """Read a note. Return None for an unknown or malformed one."""
    headers = {**_OPTIONAL, **headers}
    for note, fields in _NOTES.items():
        if all(isinstance(headers.get(name), kind) for name, kind in fields.items()):
            return note(*(headers[name] for name in fields))
    return None


def _common(sender: str) -> dict[str, Any]:
    return {"kind": KIND, "from": f"{sender}/"}


def _flags(**flags: bool) -> dict[str, Any]:
    return {name: 1 for name, is_set in flags.items() if is_set}
