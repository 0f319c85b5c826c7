"""The protocol for large bodies: its messages, and their headers. Pure: no sockets, no state.

::

    sender                            receiver
      | --- Chunk 0, 1, ... ----------> |    once for any number of receivers
      | --- message with a Reference -> |
      |                                 | -- Check, to itself, while the body is incomplete
      | <-- Resend -------------------- |    these three only if the sender keeps the body
      | --- Chunks again, or Lost ----> |
      | <-- Arrived ------------------- |

Chunks go through the same queue as their message. Only those of services go to the queue of the target's
process, which gets one copy for all of its actors. So a service request may arrive before its body, and then
waits.

On a cluster, the queues of requests and replies are replicated, which would copy a large body to several
nodes. So all chunks go to the queue of the receiving process, which exists on one node only, and the sender
keeps the body. A task needs its body until it has a result, since another process may have to run it again.

`chunks` has the state of both sides.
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

    def headers(self, sender: str) -> dict[str, Any]:
        headers = _common(sender) | {"transfer": self.transfer, "index": self.number, "crc": self.crc}
        if self.number == 0:
            headers["total"] = self.total
            if self.uses:
                headers["uses"] = dict(self.uses)
        return headers | _kept(self.kept)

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
        )


class Reference(NamedTuple):
    """The headers that a request, a reply or an event has instead of its body."""

    transfer: str
    size: int
    kept: bool = False

    def headers(self) -> dict[str, Any]:
        return {"transfer": self.transfer, "size": self.size, **_kept(self.kept)}

    @staticmethod
    def of(headers: Mapping[str, Any]) -> Reference | None:
        """Read the headers. Return None without an id or a size."""
        transfer, size = headers.get("transfer"), headers.get("size")
        if not isinstance(transfer, str) or not isinstance(size, int):
            return None
        return Reference(transfer, size, is_kept(headers))


def has_transfer(headers: Mapping[str, Any]) -> bool:
    """Return true for a chunk, and for a message that refers to chunks."""
    return "transfer" in headers


def is_kept(headers: Mapping[str, Any]) -> bool:
    """Return true if the sender keeps the body, and can send it again."""
    return "kept" in headers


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


class Lost(NamedTuple):
    """The answer to `Resend` of a sender that no longer has the body."""

    transfer: str


class Arrived(NamedTuple):
    """A receiver's note that the sender may free the body of a message."""

    request_id: str


Note = Check | Resend | Lost | Arrived

#: note -> the header and the type of each of its fields. The first header identifies the note.
_NOTES: dict[type[Note], dict[str, type]] = {
    Check: {"complete": str, "of": str, "size": int},
    Resend: {"wanted": str, "of": str, "index": int},
    Lost: {"lost": str},
    Arrived: {"arrived": str},
}


def note_headers(sender: str, note: Note) -> dict[str, Any]:
    """Return the headers of a note, which has no body."""
    return _common(sender) | dict(zip(_NOTES[type(note)], note, strict=True))


def note_in(headers: Mapping[str, Any]) -> Note | None:
    """Read a note. Return None for an unknown or malformed one."""
    for note, fields in _NOTES.items():
        if all(isinstance(headers.get(name), kind) for name, kind in fields.items()):
            return note(*(headers[name] for name in fields))
    return None


def _common(sender: str) -> dict[str, Any]:
    return {"kind": KIND, "from": f"{sender}/"}


def _kept(kept: bool) -> dict[str, Any]:
    return {"kept": 1} if kept else {}
