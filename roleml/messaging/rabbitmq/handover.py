"""The last step of received messages: they go to their actor in order, each when its body has arrived.

Everything here runs in the consuming connection's thread.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import partial

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Address, Answer, Envelope, Failure, FailureKind, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.rabbitmq.chunks import BODY_MISSING_S, FAST_FROM_BYTES, Chunks, Transfer, TransferError
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.large_bodies import (
    Arrived,
    Check,
    Reference,
    Speed,
    has_transfer,
)
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.process import Nobody
from roleml.messaging.rabbitmq.redeliveries import Ledger
from roleml.messaging.rabbitmq.validation import Incoming, Validator
from roleml.messaging.transport import Receiver

logger = logging.getLogger("roleml.messaging.rabbitmq")


class Handover:
    """The messages of one actor that wait for a body from the queue of the process, or behind such a one."""

    def __init__(
        self,
        name: str,
        validator: Validator,
        ledger: Ledger,
        outbound: Outbound,
        receiver: Receiver,
        connection: Connection,
        process_chunks: Chunks,
    ) -> None:
        self._name = name
        self._validator = validator
        self._ledger = ledger
        self._outbound = outbound
        self._receiver = receiver
        self._connection = connection
        self._process_chunks = process_chunks
        #: (source, target) -> waiting messages
        self._waiting: dict[tuple[Address, Address], deque[Incoming]] = {}
        #: the bodies of messages that have waited for `BODY_MISSING_S`
        self._overdue: set[Reference] = set()

    def stop(self) -> None:
        """Stop delivering. Later messages are for the next process. Thread-safe."""
        self._receiver = Nobody()

    def deliver(self, message: Incoming) -> None:
        """Deliver a message after earlier ones, and when its body has arrived."""
        is_large = has_transfer(message.headers)
        if not is_large and not self._waiting:  # the usual case
            self.deliver_now(message)
            return
        route = (message.envelope.source, message.envelope.target)
        first = route not in self._waiting
        self._waiting.setdefault(route, deque()).append(message)
        if is_large:
            self._connection.after(BODY_MISSING_S, partial(self._look_for_body, message))
        if first:
            self._advance(route)

    def deliver_now(self, message: Incoming) -> None:
        """Deliver a message that has its body."""
        try:
            body = message.to_body()
        except DecodeError as e:
            self.fail(message.envelope, e)
        else:
            self._receiver.deliver(message.envelope, body)

    def waiting_tasks(self) -> list[Incoming]:
        """Return the tasks that wait here, and are not cancelled."""
        return [
            message
            for waiting in self._waiting.values()
            for message in waiting
            if message.envelope.kind is Kind.TASK and self._ledger.held(message.request) is not None
        ]

    def attach_body(self, message: Incoming, transfer: Transfer) -> Incoming:
        """Return a message with its complete body. The sender of a huge one learns how it has travelled.

        Raises:
            TransferError: the body is damaged.
        """
        if len(transfer.data) > FAST_FROM_BYTES:
            is_fast = transfer.gauge.attempt == 1 and not transfer.is_slow
            self._outbound.send_note(transfer.source, Speed(is_fast))
        try:
            is_task = message.envelope.kind is Kind.TASK
            body = transfer.data.waiting_body() if is_task else transfer.data.frame()
        except DecodeError as error:
            raise TransferError(str(error), transfer.tags) from error
        return message.with_body(body, transfer.gauge.seconds)

    def fail(self, envelope: Envelope, error: DecodeError) -> None:
        """Report a missing or damaged body to the side that waits for an answer."""
        self.reject(envelope.source[0], error)
        if envelope.kind in (Kind.SERVICE, Kind.TASK):
            self._outbound.fail(envelope, f"{envelope.where} was not called: {error}")
        elif envelope.kind is Kind.RESULT:
            self.deliver_unreadable(envelope, error)

    def deliver_unreadable(self, reply: Envelope, error: Exception) -> None:
        """Deliver a failure in place of a reply that cannot be read."""
        failure = Failure(FailureKind.FAILED, f"the reply cannot be read: {error}", "", "")
        self._receiver.deliver(reply._replace(answer=Answer.FAILURE), Codec().encode(failure.parts()))

    def reject(self, user: str | None, error: BaseException) -> None:
        """Count a message that cannot be used, and log the first of its kind."""
        if self._validator.reject(error, user):
            text = "actor %s rejected a message from broker user %s: %s; similar ones are only counted"
            logger.error(text, self._name, user, error)

    def _advance(self, route: tuple[Address, Address]) -> None:
        waiting, source = self._waiting[route], route[0][0]
        first = waiting[0]
        while waiting:
            message = waiting[0]
            envelope, headers = message.envelope, message.headers
            if envelope.kind is Kind.TASK and self._ledger.held(message.request) is None:
                waiting.popleft()  # it was cancelled in the meantime
            elif has_transfer(headers):
                try:
                    transfer = self._process_chunks.take(source, headers)
                    complete = message if transfer is None else self.attach_body(message, transfer)
                except TransferError as e:
                    waiting.popleft()
                    self.fail(envelope, e)
                    continue
                if transfer is None:
                    self._process_chunks.wait(source, headers, partial(self._advance, route))
                    if message is not first:  # checks had no effect while it was behind another message
                        self._check_if_overdue(message)
                    return
                waiting.popleft()
                if transfer.kept and envelope.kind is not Kind.TASK:
                    self._outbound.send_note(source, Arrived(envelope.id))
                self.deliver_now(complete)
            else:
                waiting.popleft()
                self.deliver_now(message)
        del self._waiting[route]

    def _look_for_body(self, message: Incoming) -> None:
        """If a message still waits, check whether its body can still arrive."""
        envelope, reference = message.envelope, Reference.of(message.headers)
        waiting = self._waiting.get((envelope.source, envelope.target), ())
        if reference is not None and any(each is message for each in waiting):
            self._overdue.add(reference)
            self._check_if_overdue(message)
            self._connection.after(BODY_MISSING_S, partial(self._look_for_body, message))
        elif reference is not None:
            self._overdue.discard(reference)

    def _check_if_overdue(self, message: Incoming) -> None:
        reference = Reference.of(message.headers)
        if reference in self._overdue:
            check = Check(reference.transfer, message.envelope.source[0], reference.size)
            self._outbound.send_note(self._name, check)
