"""Chunks whose message never follows, since their sender has died or has cancelled its upload.

The chunks of a task would stay in its queue for ever. They are acknowledged if nothing more is in the queue,
and their caller is not connected: should it return, it has a spare copy. A receiver drops its own part of a
body when the sender reports it as `Lost`, or after `ABANDONED_S`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial

from roleml.messaging.rabbitmq.chunks import ABANDONED_S, Chunks, Transfer
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.large_bodies import Resend
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.redeliveries import Acks, Ledger

#: The interval of checks while there are transfers.
REVIEW_S = 2.5
#: No body has a chunk of this number. So a sender answers a request for it only if the body is `Lost`.
BEYOND_THE_END = 2**31 - 1


class Orphans:
    """The search for orphans in the queues of one actor. For the consuming connection's thread."""

    def __init__(
        self,
        chunks: Mapping[str, Chunks],
        process_chunks: Chunks,
        ledger: Ledger,
        outbound: Outbound,
        connection: Connection,
    ) -> None:
        """``chunks`` has the transfers by consumer tag. ``process_chunks`` learns which ones are `Lost`."""
        self._chunks = chunks
        self._process_chunks = process_chunks
        self._ledger = ledger
        self._outbound = outbound
        self._connection = connection
        #: finds out whether all messages from the queue of a consumer tag have arrived; it may never answer
        self.check_drained: Callable[[str, Callable[[bool], None]], None] = lambda *_: None
        #: consumer tag -> the acknowledgements of its channel, while it has transfers
        self._watched: dict[str, Acks] = {}

    def watch(self, consumer_tag: str, acks: Acks) -> None:
        """Look for orphans in a queue from which a chunk has arrived."""
        if not self._watched:
            self._connection.after(REVIEW_S, self._review)
        self._watched[consumer_tag] = acks

    def _review(self) -> None:
        self._watched = {tag: acks for tag, acks in self._watched.items() if self._chunks.get(tag)}
        for tag in self._watched:
            paused = self._chunks[tag].paused()
            is_due = any(self._is_over(key, each) or _could_leave_queue(each) for key, each in paused.items())
            if is_due and self._connection.is_open:
                self.check_drained(tag, partial(self._review_queue, tag))
        if self._watched:
            self._connection.after(REVIEW_S, self._review)

    def _review_queue(self, tag: str, is_drained: bool) -> None:
        """Settle the paused transfers of a queue, unless their messages may be further back in it."""
        chunks, acks = self._chunks.get(tag), self._watched.get(tag)
        if chunks is None or acks is None or not is_drained or self._ledger.requeuing:
            return
        for (source, transfer_id), transfer in chunks.paused().items():
            if self._is_over((source, transfer_id), transfer):
                acks.release(chunks.drop(source, transfer_id))
            elif _could_leave_queue(transfer):
                take_answer = partial(self._take_answer, acks, transfer_id, transfer, transfer.last_s)
                self._outbound.ask_whether_connected(source, take_answer)

    def _is_over(self, key: tuple[str, str], transfer: Transfer) -> bool:
        return self._process_chunks.has_failed(*key) or time.monotonic() - transfer.last_s > ABANDONED_S

    def _take_answer(
        self, acks: Acks, transfer_id: str, transfer: Transfer, last_s: float, is_connected: bool
    ) -> None:
        if transfer.last_s != last_s:  # it has continued
            return
        if is_connected:  # perhaps as a new process
            self._outbound.send_note(transfer.source, Resend(transfer_id, transfer.source, BEYOND_THE_END))
        else:
            acks.release(transfer.tags)
            transfer.tags = []


def _could_leave_queue(transfer: Transfer) -> bool:
    """Return true if chunks are still in their queue, and their sender has a copy."""
    return transfer.kept and bool(transfer.tags)
