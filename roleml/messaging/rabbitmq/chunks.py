"""Bodies of any size, in chunks that every broker accepts.

A body of up to ``WHOLE_BYTES`` travels in its message. `large_bodies` describes the protocol for a larger
one. Senders `split` it, and on a cluster keep it in `Uploads`. Receivers assemble it in `Chunks`.
"""

from __future__ import annotations

import mmap
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.messaging.codec import Body
from roleml.messaging.codec.frame import huge_pages, start_of_buffers
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.progress import Gauge, TransferProgress
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.large_bodies import (
    Chunk,
    Lost,
    Note,
    Reference,
    note_headers,
)
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher
from roleml.messaging.rabbitmq.redeliveries import Recent
from roleml.shared.deadline import StopDeadline
from roleml.shared.spool import SpoolFile, belongs_on_disk, warn_of_fallback

try:
    from zlib_ng.zlib_ng import crc32
except ImportError:  # not every machine has it; the checksums are the same, and take longer
    from zlib import crc32


#: RabbitMQ disconnects a receiver that needs more than 30 s for a message. 1 MiB takes 8.4 s at 1 Mbit/s.
WHOLE_BYTES = CHUNK_BYTES = 1 << 20
#: From this size on, memory is allocated in huge pages. The first write to it then takes a quarter of the
#: time.
HUGE_BYTES = 4 << 20
#: A transfer fails if no chunk arrives for this time, since its sender must be gone.
STALLED_S = 120.0
#: The number of finished transfers to remember.
OVER = 1000


def split(body: Body, transfer: str, *, kept: bool = False) -> Iterator[tuple[Chunk, bytes]]:
    """Yield each chunk with its content. The caller gets a copy of each in turn."""
    parts = [memoryview(part) for part in body.parts()]
    total = sum(part.nbytes for part in parts)
    for number, content in enumerate(_pieces(parts)):
        yield Chunk(transfer, number, crc32(content), kept, total), content


def note_to(actor: str, sender: str, note: Note) -> Outgoing:
    """Return the message that carries a note to the process of an actor."""
    return Outgoing(topology.CALL, topology.process_key(actor), note_headers(sender, note))


def _pieces(parts: list[memoryview]) -> Iterator[bytes]:
    pieces: list[memoryview] = []
    room = CHUNK_BYTES
    for part in parts:
        left = part
        while left.nbytes:
            pieces.append(left[:room])
            left = left[room:]
            room -= pieces[-1].nbytes
            if not room:
                yield b"".join(pieces)
                pieces, room = [], CHUNK_BYTES
    if pieces:
        yield b"".join(pieces)


class Assembly:
    """A body whose chunks are arriving. A large one goes to a temporary file, as long as the disk has room.

    ``total`` is not trusted: a wrong type is ignored, and a wrong size does no harm. If it is too large, this
    only costs virtual memory.
    """

    __slots__ = ("_filled", "_memory", "total")

    def __init__(self, total: Any = None) -> None:
        self._memory: bytearray | mmap.mmap | SpoolFile = bytearray()
        self._filled = 0
        self.total = total if isinstance(total, int) else None

    def __len__(self) -> int:
        return self._filled

    def append(self, chunk: bytes) -> None:
        end = self._filled + len(chunk)
        if not self._filled:
            self._memory = _storage_for(self.total or 0, chunk)
        if isinstance(self._memory, SpoolFile):
            try:
                self._memory.append(chunk)
            except OSError as error:
                warn_of_fallback(error)
                self._memory = self._memory.read()
                self._memory += chunk
        elif isinstance(self._memory, bytearray):
            self._memory += chunk
        elif end <= len(self._memory):
            self._memory[self._filled : end] = chunk
        else:
            self._memory = bytearray(memoryview(self._memory)[: self._filled])
            self._memory += chunk
        self._filled = end

    def frame(self) -> memoryview:
        """Return the received chunks. No others can be added afterwards."""
        if isinstance(self._memory, SpoolFile):
            return self._memory.view()
        return memoryview(self._memory)[: self._filled]


def _storage_for(total: int, first_chunk: bytes) -> bytearray | mmap.mmap | SpoolFile:
    """Return an empty file or new memory for a body of the announced size."""
    if first_chunk and belongs_on_disk(total):
        try:
            return SpoolFile(start_of_buffers(first_chunk))
        except OSError as error:
            warn_of_fallback(error)
    if total >= HUGE_BYTES:
        return huge_pages(total) or bytearray()
    return bytearray()


@dataclass(eq=False)
class Transfer:
    """A large body in transit."""

    source: str
    data: Assembly = field(default_factory=Assembly)
    next_index: int = 0
    #: number of messages to this process that use the body
    uses: int = 1
    #: deliveries to acknowledge when the body is no longer needed
    tags: list[int] = field(default_factory=list)
    #: callbacks for the next change
    waiting: list[Callable[[], None]] = field(default_factory=list)
    #: whether the sender keeps the body, and can send missing chunks again
    kept: bool = False
    last_s: float = field(default_factory=time.monotonic)
    gauge: Gauge = field(default_factory=Gauge)

    def changed(self) -> None:
        """Call the callbacks. They wait again if the body is still incomplete."""
        waiting, self.waiting = self.waiting, []
        for callback in waiting:
            callback()


class TransferError(DecodeError):
    """A body is damaged, incomplete or lost. ``tags`` are the deliveries of its chunks."""

    def __init__(self, message: str, tags: Collection[int] = ()) -> None:
        super().__init__(message)
        self.tags = tags


class Chunks:
    """The transfers that come through one queue, whose messages are for these ``actors``."""

    def __init__(self, actors: Collection[str] = ()) -> None:
        self._actors = actors
        self._transfers: dict[tuple[str, str], Transfer] = {}
        self._failed = Recent(OVER)
        self._used = Recent(OVER)

    def __len__(self) -> int:
        return len(self._transfers)

    def arriving(self) -> list[TransferProgress]:
        """Return the payloads that have arrived in part. Thread-safe."""
        return [each.gauge.read(each.source, each.data.total) for each in list(self._transfers.values())]

    def add(self, source: str, headers: Mapping[str, Any], content: bytes, tag: int = 0) -> Transfer:
        """Add a chunk to its transfer, and ignore duplicates. Call :meth:`Transfer.changed` afterwards.

        Raises:
            TransferError: the chunk is damaged or out of order, or cannot be stored. The transfer fails.
        """
        chunk = Chunk.of(headers)
        if chunk is None:
            raise TransferError("a chunk has no transfer id or no index", [tag])
        transfer_id, index = chunk.transfer, chunk.number
        key = (source, transfer_id)
        if key in self._failed:
            raise TransferError(self._failed[key], [tag])
        if index and key in self._used and key not in self._transfers:
            return Transfer(source)  # delivered again after a lost connection
        transfer = self._transfers.get(key) or self._begin(key)
        transfer.tags.append(tag)
        transfer.kept |= chunk.kept
        if index < transfer.next_index or (transfer.kept and index > transfer.next_index):
            return transfer
        if index > transfer.next_index or chunk.crc != crc32(content):
            what = (
                "damaged" if index == transfer.next_index else f"out of order: expected {transfer.next_index}"
            )
            self.fail(source, transfer_id, f"chunk {index} of a body from {source} is {what}")
            raise TransferError(self._failed[key], transfer.tags)
        try:
            if index == 0:
                transfer.uses = self._uses_here(chunk.uses)
                transfer.data = Assembly(chunk.total)
            transfer.data.append(content)
        except (MemoryError, OSError) as e:
            self.fail(source, transfer_id, f"the receiver cannot store a body from {source}: {e!r}")
            raise TransferError(self._failed[key], transfer.tags) from e
        transfer.next_index += 1
        transfer.gauge.advance(len(content))
        transfer.last_s = time.monotonic()
        return transfer

    def take(self, source: str, headers: Mapping[str, Any]) -> Transfer | None:
        """Return the transfer that a message refers to, or None while it is incomplete.

        Raises:
            TransferError: it will never be complete.
        """
        transfer_id, size, _ = _reference_in(headers)
        key = (source, transfer_id)
        if key in self._failed:
            raise TransferError(self._failed[key])
        transfer = self._transfers.get(key)
        if transfer is None or len(transfer.data) < size:
            return None
        transfer.uses -= 1
        transfer.last_s = time.monotonic()
        if transfer.uses <= 0:
            del self._transfers[key]
            self._used.record(key)
        if len(transfer.data) > size:
            raise TransferError(f"{source} sent {len(transfer.data)} bytes instead of {size}", transfer.tags)
        return transfer

    def take_complete(self, source: str, headers: Mapping[str, Any]) -> Transfer:
        """Return a transfer that came through the same queue as its message. Raises ``TransferError``."""
        transfer = self.take(source, headers)
        if transfer is None:
            raise TransferError(f"{source} refers to a body that has not arrived")
        return transfer

    def wait(self, source: str, headers: Mapping[str, Any], callback: Callable[[], None]) -> None:
        """Call back after the next change of the transfer of a message, which may not have begun yet."""
        reference = _reference_in(headers)
        key = (source, reference.transfer)
        transfer = self._transfers.get(key) or self._begin(key)
        transfer.waiting.append(callback)
        transfer.kept |= reference.kept

    def fail(self, source: str, transfer_id: str, reason: str) -> None:
        """End a transfer with an error, and call its callbacks."""
        transfer = self._transfers.pop((source, transfer_id), None)
        self._failed.record((source, transfer_id), reason)
        if transfer is not None:
            transfer.changed()

    def forget_held(self) -> None:
        """Drop unacknowledged chunks, since the broker redelivers them on a new channel."""
        for key, transfer in list(self._transfers.items()):
            if any(transfer.tags):
                del self._transfers[key]

    def check_complete(self, source: str, transfer_id: str, size: int) -> int | None:
        """Handle a transfer that is incomplete although all sent chunks have arrived.

        Chunks were lost while this process was disconnected. Return the index from which the sender must send
        them again. If the sender does not keep the body, or is offline, the transfer fails.
        """
        transfer = self._transfers.get((source, transfer_id))
        if transfer is None or not transfer.waiting or len(transfer.data) >= size:
            return None
        if transfer.kept and time.monotonic() - transfer.last_s < STALLED_S:
            return transfer.next_index
        text = f"the body from {source} was sent while this actor was disconnected"
        self.fail(source, transfer_id, text)
        return None

    def _begin(self, key: tuple[str, str]) -> Transfer:
        transfer = self._transfers[key] = Transfer(key[0])
        return transfer

    def _uses_here(self, uses: Mapping[str, int] | None) -> int:
        return 1 if uses is None else sum(n for actor, n in uses.items() if actor in self._actors)

    def drop_stalled(self) -> None:
        """Drop transfers without progress, and bodies that are no longer used."""
        now = time.monotonic()
        for key, transfer in list(self._transfers.items()):
            if transfer.waiting or now - transfer.last_s <= STALLED_S:
                continue
            if transfer.kept:  # a task may still need it
                del self._transfers[key]
            else:
                self.fail(*key, f"no chunk of a body from {transfer.source} arrived for {STALLED_S:.0f} s")


def _reference_in(headers: Mapping[str, Any]) -> Reference:
    reference = Reference.of(headers)
    if reference is None:
        raise TransferError("a message has no id or no size of its body")
    return reference


#: (receiver of a message, id of its request)
Use = tuple[str, str]


@dataclass(eq=False)
class Kept:
    """A body that receivers may request again."""

    owner: str
    body: Body
    #: actor -> number of messages to it that use the body
    uses: Mapping[str, int]
    #: messages whose receivers still need the body
    open: set[Use]
    #: time at which the body is dropped in any case, since its receivers may be gone
    until_s: float
    #: the actors to which it is being sent again
    sending: set[str] = field(default_factory=set)


class Uploads:
    """Large bodies that the actors of this process have sent on a cluster.

    If they are lost with a node, they are sent again. Thread-safe.
    """

    def __init__(self, publisher: Publisher) -> None:
        self._publisher = publisher
        self._lock = threading.Lock()
        self._kept: dict[str, Kept] = {}
        self._of: dict[Use, str] = {}

    def __len__(self) -> int:
        return len(self._kept)

    def keep(
        self,
        transfer: str,
        owner: str,
        body: Body,
        uses: Mapping[str, int],
        open_: Collection[Use],
        *,
        task: bool,
    ) -> None:
        """Keep a body. Its memory must not change."""
        now = time.monotonic()
        until_s = float("inf") if task else now + STALLED_S
        with self._lock:
            for old in [name for name, kept in self._kept.items() if kept.until_s < now]:
                self._forget(old)
            self._kept[transfer] = Kept(owner, body, uses, set(open_), until_s)
            self._of.update(dict.fromkeys(open_, transfer))

    def release(self, receiver: str, request_id: str) -> None:
        """Record that a receiver no longer needs the body of a message. Unknown messages are ignored."""
        if not self._of:
            return
        with self._lock:
            transfer = self._of.pop((receiver, request_id), None)
            if transfer is not None:
                kept = self._kept[transfer]
                kept.open.discard((receiver, request_id))
                if not kept.open:
                    self._forget(transfer)

    def _forget(self, transfer: str) -> None:
        for use in self._kept.pop(transfer).open:
            self._of.pop(use, None)

    def send_again(self, transfer: str, owner: str, receiver: str, first: int) -> None:
        """Send the chunks from index ``first`` on to one receiver, in a new thread.

        If the body is not kept here, tell the receiver.
        """
        with self._lock:
            kept = self._kept.get(transfer)
            known = kept is not None and kept.owner == owner and receiver in kept.uses
            if kept is not None and known:
                if receiver in kept.sending:
                    return
                kept.sending.add(receiver)
        if kept is None or not known:
            self._publisher.publish(note_to(receiver, owner, Lost(transfer)))
            return
        threading.Thread(
            target=self._send_again, args=(kept, transfer, receiver, first), name="roleml-upload", daemon=True
        ).start()

    def _send_again(self, kept: Kept, transfer: str, receiver: str, first: int) -> None:
        key, uses = topology.process_key(receiver), {receiver: kept.uses[receiver]}
        for chunk, content in split(kept.body, transfer, kept=True):
            if chunk.number >= first:
                headers = chunk._replace(uses=uses).headers(kept.owner)
                self._publisher.publish(Outgoing(topology.CALL, key, headers, content), stop=StopDeadline())
        with self._lock:
            kept.sending.discard(receiver)
