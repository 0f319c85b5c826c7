"""Bodies of any size, in chunks that every broker accepts.

A body of up to ``WHOLE_BYTES`` travels in its message. `large_bodies` describes the protocol for a larger
one. Senders `split` it, and receivers assemble it in `Chunks`.
"""

from __future__ import annotations

import mmap
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.messaging.budget import CountedBody, ExcessBody, Share, SpilledBody, load_frame, reserve_for
from roleml.messaging.codec import Body
from roleml.messaging.codec.frame import huge_pages, sizes_in_frame, start_of_buffers
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.progress import Gauge, TransferProgress
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import wrong_header, wrong_type
from roleml.messaging.rabbitmq.large_bodies import (
    Chunk,
    Note,
    Reference,
    Resend,
    note_headers,
)
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.redeliveries import Recent
from roleml.messaging.rabbitmq.validation import Incoming
from roleml.shared.crc import crc32
from roleml.shared.spool import SpoolFile, SpoolRecord, belongs_on_disk, spool_record, warn_of_fallback

#: RabbitMQ disconnects a receiver that needs more than 30 s for a message. This takes 8.2 s at 256 kbit/s.
#: It fills two frames of AMQP.
WHOLE_BYTES = CHUNK_BYTES = 2 * ((128 << 10) - 8)
#: A cut wastes the chunks that are on their way, and each chunk costs processor time. So a body is divided
#: into this number of chunks, as far as their size is between `SMALL_CHUNK_BYTES` and `CHUNK_BYTES`.
USUAL_CHUNKS = 64
SMALL_CHUNK_BYTES = 64 << 10
#: Bodies above the first size go to receivers on fast lines in larger chunks. They still pass 256 kbit/s.
FAST_FROM_BYTES, FAST_CHUNK_BYTES = USUAL_CHUNKS * CHUNK_BYTES, 3 * CHUNK_BYTES
#: The broker must accept this size: dead letters, whole bodies on a cluster, and chunks of other programs.
LARGEST_BYTES = 1 << 20
#: A download is slow if it is below this rate, 100 Mbit/s, after this time.
SLOW_BYTES_PER_S, SLOW_AFTER_S = 12.5e6, 0.25
#: From this size on, memory is allocated in huge pages. The first write to it then takes a quarter of the
#: time.
HUGE_BYTES = 4 << 20
#: A transfer fails if no chunk arrives for this time, since its sender must be gone.
STALLED_S = 120.0
#: The same for the body of a task or a reply, whose sender may return after an outage.
ABANDONED_S = 3600.0
#: After a pause of this length, a body no longer has precedence over later tasks, and may be an orphan.
PAUSE_S = 10.0
#: The time that a message waits for its body, before a check whether the body can still arrive.
BODY_MISSING_S = 1.0
#: The number of finished transfers to remember.
OVER = 1000


def frame_bytes(body: Body) -> int:
    """Return the size of all chunks of a body."""
    return sum(memoryview(part).nbytes for part in body.parts())


def split(
    body: Body, transfer: str, *, first: int = 0, is_fast: bool = False
) -> Iterator[tuple[Chunk, bytes]]:
    """Yield each chunk from number ``first`` on, with its content. The caller gets a copy of each in turn."""
    total = frame_bytes(body)
    usual_bytes = min(CHUNK_BYTES, max(SMALL_CHUNK_BYTES, total // USUAL_CHUNKS + 1))
    chunk_bytes = FAST_CHUNK_BYTES if is_fast else usual_bytes
    for number, pieces in enumerate(_pieces([memoryview(part) for part in body.parts()], chunk_bytes)):
        if number >= first:
            content = b"".join(pieces)
            yield Chunk(transfer, number, crc32(content), total=total), content


def note_to(actor: str, sender: str, note: Note) -> Outgoing:
    """Return the message that carries a note to the process of an actor."""
    return Outgoing(topology.CALL, topology.process_key(actor), note_headers(sender, note))


def _pieces(parts: list[memoryview], chunk_bytes: int) -> Iterator[list[memoryview]]:
    pieces: list[memoryview] = []
    room = chunk_bytes
    for part in parts:
        left = part
        while left.nbytes:
            pieces.append(left[:room])
            left = left[room:]
            room -= pieces[-1].nbytes
            if not room:
                yield pieces
                pieces, room = [], chunk_bytes
    if pieces:
        yield pieces


class Assembly:
    """A body whose chunks are arriving. A large one goes to a temporary file, as long as the disk has room.

    ``total`` is not trusted: a wrong type is ignored, and a wrong size does no harm. If it is too large, this
    only costs virtual memory.
    """

    __slots__ = ("_filled", "_is_counted", "_memory", "_share", "total")

    def __init__(self, total: Any = None) -> None:
        self._memory: bytearray | mmap.mmap | SpoolFile | SpoolRecord = bytearray()
        self._is_counted = False
        self._share: Share | None = None
        self._filled = 0
        self.total = total if isinstance(total, int) else None

    def __len__(self) -> int:
        return self._filled

    def append(self, chunk: bytes) -> None:
        end = self._filled + len(chunk)
        if not self._filled:
            self._memory = _storage_for(self.total or 0, chunk)
        if isinstance(self._memory, SpoolFile | SpoolRecord):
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

    @property
    def is_complete(self) -> bool:
        return self.total is not None and self._filled >= self.total

    def enter_budget(self) -> None:
        """Count the body for the budget of waiting ones. Beyond it, move the body to the shared file."""
        if self._is_counted or not self._filled:
            return
        self._is_counted = True
        nbytes = max(self.total or 0, self._filled)
        self._share = reserve_for(nbytes, has_file=isinstance(self._memory, SpoolFile))
        if self._share is None:
            self._memory = spool_record([self.frame()]) or self._memory

    def frame(self) -> memoryview:
        """Return the received chunks. Raises ``DecodeError`` if the disk has failed."""
        if isinstance(self._memory, SpoolRecord):
            return load_frame(self._memory)
        if isinstance(self._memory, SpoolFile):
            return self._memory.view()
        return memoryview(self._memory)[: self._filled]

    def waiting_body(self) -> Body:
        """Return the complete body in the form in which it waits. Raises ``DecodeError`` if it is damaged."""
        self.enter_budget()
        if isinstance(self._memory, SpoolRecord):
            sizes = sizes_in_frame(next(self._memory.blocks()), self._filled)
            return SpilledBody(b"", record=self._memory, sizes=sizes)
        body = Body.from_frame(self.frame())
        return ExcessBody.of(body) if self._share is None else CountedBody.of(body, self._share)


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
    #: see `Resend.attempt`; empty until chunks are requested on this connection
    attempt: str = ""
    #: the event that its first chunk has announced
    event: Incoming | None = None
    #: for a task: whether its caller is connected; None until that is asked
    has_caller: bool | None = None
    #: whether a task waits for it. Its caller may return after a long outage.
    is_for_task: bool = False

    @property
    def is_slow(self) -> bool:
        return self.gauge.seconds > max(SLOW_AFTER_S, len(self.data) / SLOW_BYTES_PER_S)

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
        """Return the payloads that have arrived in part, unless they are stalled. Thread-safe."""
        return [
            each.gauge.read(each.source, each.data.total)
            for each in list(self._transfers.values())
            if time.monotonic() - each.last_s <= STALLED_S
        ]

    def announced_events(self) -> list[Incoming]:
        """Return the events whose bodies have begun to arrive."""
        return [each.event for each in self._transfers.values() if each.event is not None]

    def paused(self) -> dict[tuple[str, str], Transfer]:
        """Return the transfers that have not advanced for `PAUSE_S`, by source and id."""
        now = time.monotonic()
        return {key: each for key, each in self._transfers.items() if now - each.last_s >= PAUSE_S}

    def has_failed(self, source: str, transfer_id: str) -> bool:
        return (source, transfer_id) in self._failed

    def keepers(self) -> set[str]:
        """Return the actors from which missing chunks could be requested."""
        return {each.source for each in self._transfers.values() if each.kept}

    def add(self, source: str, headers: Mapping[str, Any], content: bytes, tag: int = 0) -> Transfer:
        """Add a chunk to its transfer, and ignore duplicates. Call :meth:`Transfer.changed` afterwards.

        Raises:
            TransferError: the chunk is damaged or out of order, or cannot be stored. The transfer fails.
        """
        chunk = Chunk.of(headers)
        if chunk is None:
            error = wrong_type(headers, transfer=str, index=int)
            raise TransferError(f"a chunk has no transfer id or no index: {error}", [tag]) from error
        transfer_id, index = chunk.transfer, chunk.number
        key = (source, transfer_id)
        if key in self._failed:
            raise TransferError(self._failed[key], [tag])
        if index and key in self._used and key not in self._transfers:
            return Transfer(source, tags=[tag])  # delivered again after a lost connection
        transfer = self._transfers.get(key) or self._begin(key)
        transfer.tags.append(tag)
        transfer.kept |= chunk.kept or chunk.spare
        transfer.last_s = time.monotonic()
        if index < transfer.next_index or (transfer.kept and index > transfer.next_index):
            return transfer
        if index > transfer.next_index or chunk.crc != crc32(content):
            what = f"out of order: expected {transfer.next_index}"
            cause = None
            if index == transfer.next_index:
                cause = wrong_header("crc", "is not the CRC-32 of its content, as an unsigned integer")
                what = f"damaged: {cause}"
            self.fail(source, transfer_id, f"chunk {index} of a body from {source} is {what}")
            raise TransferError(self._failed[key], transfer.tags) from cause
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
        if self._actors and transfer.data.is_complete:  # on a cluster, its task may be far behind
            transfer.data.enter_budget()
        return transfer

    def take(self, source: str, headers: Mapping[str, Any]) -> Transfer | None:
        """Return the transfer that a message refers to, or None while it is incomplete.

        Raises:
            TransferError: it will never be complete.
        """
        transfer_id, size, *_ = _reference_in(headers)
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
        transfer.is_for_task |= headers.get("kind") == Kind.TASK.value

    def prolong(self, source: str, transfer_id: str) -> None:
        """Go on waiting for a transfer, since its sender is about to continue it."""
        transfer = self._transfers.get((source, transfer_id))
        if transfer is not None:
            transfer.last_s = time.monotonic()

    def is_catching_up(self) -> bool:
        """Return true if a message waits for a body whose sender is not silent."""
        now = time.monotonic()
        return any(each.waiting and now - each.last_s < PAUSE_S for each in self._transfers.values())

    def fail(self, source: str, transfer_id: str, reason: str) -> None:
        """End a transfer with an error, and call its callbacks."""
        transfer = self._transfers.pop((source, transfer_id), None)
        self._failed.record((source, transfer_id), reason)
        if transfer is not None:
            transfer.changed()

    def discard(self, source: str, headers: Mapping[str, Any]) -> list[int]:
        """Drop the incomplete body of a message, and return the deliveries of its chunks."""
        return self.drop(source, _reference_in(headers).transfer)

    def drop(self, source: str, transfer_id: str) -> list[int]:
        """Drop a transfer without an error, and return the deliveries of its chunks."""
        transfer = self._transfers.pop((source, transfer_id), None)
        return [] if transfer is None else transfer.tags

    def reconnected(self) -> None:
        """Continue on a new channel, where the old delivery tags mean other messages."""
        for transfer in self._transfers.values():
            transfer.tags = []
            transfer.attempt = ""
            transfer.gauge.attempt += 1

    def check_complete(self, source: str, transfer_id: str, size: int) -> Resend | None:
        """Handle a transfer that is incomplete although all sent chunks have arrived.

        Chunks were lost while this process was disconnected. Return the request to send them again.
        If the sender does not keep the body, or is offline, the transfer fails.
        """
        transfer = self._transfers.get((source, transfer_id))
        if transfer is None or not transfer.waiting or len(transfer.data) >= size:
            return None
        if not transfer.attempt:  # the sender's silence counts from the first request
            transfer.attempt = uuid.uuid4().hex
            transfer.last_s = time.monotonic()
        heard_s = max(each.last_s for each in self._transfers.values() if each.source == source)
        most_silence_s = ABANDONED_S if transfer.is_for_task else STALLED_S
        if transfer.kept and time.monotonic() - heard_s < most_silence_s:
            return Resend(transfer_id, source, transfer.next_index, transfer.attempt)
        text = f"the body from {source} was sent while this actor was disconnected"
        self.fail(source, transfer_id, text)
        return None

    def _begin(self, key: tuple[str, str]) -> Transfer:
        transfer = self._transfers[key] = Transfer(key[0])
        return transfer

    def _uses_here(self, uses: Mapping[str, int] | None) -> int:
        return 1 if uses is None else sum(n for actor, n in uses.items() if actor in self._actors)

    def drop_stalled(self, silence_s: float) -> None:
        """Drop transfers without progress, and bodies that are no longer used."""
        now = time.monotonic()
        for key, transfer in list(self._transfers.items()):
            if transfer.waiting or now - transfer.last_s <= silence_s:
                continue
            if transfer.kept:  # a task may still need it
                del self._transfers[key]
            else:
                self.fail(*key, f"no chunk of a body from {transfer.source} arrived for {silence_s:.0f} s")


def _reference_in(headers: Mapping[str, Any]) -> Reference:
    reference = Reference.of(headers)
    if reference is None:
        error = wrong_type(headers, transfer=str, size=int)
        raise TransferError(f"a message has no id or no size of its body: {error}") from error
    return reference
